// Rates and latencies since the page was opened, from the growth of each member's histograms, and marks for events.

const HISTORY_MS = 5 * 60 * 1000, SPAN_MIN_MS = 60 * 1000;
const samples = [], events = [];

// Adds a sample for the time between two overviews. Returns the commands and errors a second of each member.
function addSample(before, now) {
  const seconds = (now.time_ms - before.time_ms) / 1000, rates = new Map(), counts = new Map();
  const sample = {time_ms: now.time_ms, read: 0, write: 0, errors: 0};
  for (const member of now.members) {
    const earlier = before.members.find(each => each.id === member.id);
    if (!earlier?.answers || !member.answers || member.uptime_s < earlier.uptime_s) continue;
    const rate = {commands: 0, errors: Math.max(0, member.errors - earlier.errors) / seconds};
    rates.set(member.id, rate);
    sample.errors += rate.errors;
    for (const [kind, buckets] of Object.entries(member.durations)) {
      if (!buckets.length || buckets.length !== earlier.durations[kind].length) continue;
      const growth = buckets.map(([, total], index) => Math.max(0, total - earlier.durations[kind][index][1]));
      buckets.forEach(([bound], index) => counts.set(bound, (counts.get(bound) ?? 0) + growth[index]));
      sample[kind] += growth.at(-1) / seconds;
      rate.commands += growth.at(-1) / seconds;
    }
  }
  samples.push({...sample, median: quantileMs([...counts], .5), p99: quantileMs([...counts], .99)});
  while (samples[0].time_ms < now.time_ms - HISTORY_MS) samples.shift();
  return rates;
}

// Adds one event for all that has changed between two overviews.
function addEvents(before, now) {
  const changes = [], stateOf = member => member.state.replace(/ \d+%$/, "");
  for (const member of now.members) {
    const earlier = before.members.find(each => each.name === member.name);
    if (!earlier) changes.push(["warn", `${member.name} joins`]);
    else if (stateOf(earlier) !== stateOf(member)) {
      changes.push([member.away ? "bad" : member.state === "up" ? "good" : "warn", `${member.name} ${stateOf(member)}`]);
    } else if (member.answers && member.uptime_s < earlier.uptime_s) changes.push(["warn", `${member.name} restarted`]);
  }
  for (const {name} of before.members) if (!now.members.some(each => each.name === name)) changes.push(["warn", `${name} gone`]);
  if (!before.change !== !now.change) changes.push(now.change ? ["warn", "slots move"] : ["good", "moves end"]);
  const tone = ["bad", "warn", "good"].find(each => changes.some(([its]) => its === each));
  if (tone) events.push({time_ms: now.time_ms, tone, texts: changes.map(([, text]) => text)});
  while (events[0]?.time_ms < samples[0].time_ms) events.shift();
}

// A label stands in the first of three lines that has room; without one, pointing at the mark tells the event.
function eventMarks(x, top, bottom, width) {
  const ends = [0, 0, 0];
  return events.map(event => {
    const text = event.texts.length > 2 ? `${event.texts[0]} +${event.texts.length - 1}` : event.texts.join(", ");
    const length = 6.5 * text.length, start = x(event) + 4 + length > width ? x(event) - 4 - length : x(event) + 4;
    const line = ends.findIndex(end => end <= start), isLeft = start < x(event);
    if (line >= 0) ends[line] = start + length + 8;
    return svg(
      "g", {class: `event ${event.tone}`},
      svg("title", {}, `${timeOfDay(event.time_ms)}: ${event.texts.join(", ")}`),
      svg("line", {x1: x(event), x2: x(event), y1: top, y2: bottom}),
      ...(line < 0 ? [] : [svg("text", {x: x(event) + (isLeft ? -4 : 4), y: top + 12 + 13 * line, "text-anchor": isLeft ? "end" : "start"}, text)]),
    );
  });
}

// As Prometheus estimates it: linear within a bucket. Null if there were no commands.
function quantileMs(buckets, quantile) {
  const rank = quantile * (buckets.at(-1)?.[1] ?? 0);
  if (!rank) return null;
  const index = buckets.findIndex(([, total]) => total >= rank);
  const [low, below] = index ? buckets[index - 1].map(Number) : [0, 0], [high, total] = buckets[index].map(Number);
  return 1000 * (Number.isNaN(high) ? low : low + (high - low) * (rank - below) / (total - below));
}

function drawPlots() {
  drawPlot("rates", {read: "reads", write: "writes", errors: "errors"});
  drawPlot("latencies", {median: "median", p99: "99th percentile"});
}

function drawPlot(id, series) {
  const {width, height} = byId(id).getBoundingClientRect(), fields = Object.keys(series), kinds = ["first", "second", "third"];
  const last = samples.at(-1), left = 44, top = 12, bottom = height - 18;
  const span = Math.max(SPAN_MIN_MS, last ? last.time_ms - samples[0].time_ms : 0);
  const most = Math.max(1, ...samples.flatMap(sample => fields.map(field => sample[field] ?? 0)));
  const ceiling = [1, 2, 4, 6, 8, 10].map(each => each * 10 ** Math.floor(Math.log10(most))).find(each => each >= most);
  const x = sample => width - 2 - (width - left - 2) * (last.time_ms - sample.time_ms) / span;
  const y = value => bottom - (bottom - top) * value / ceiling;
  const line = field => samples.map((sample, index) =>
    sample[field] === null ? "" : `${(samples[index - 1]?.[field] ?? null) === null ? "M" : "L"}${x(sample)},${y(sample[field])}h0`).join("");
  byId(id).replaceChildren(
    ...[0, ceiling / 2, ceiling].flatMap(value => [
      svg("line", {x1: left, x2: width, y1: y(value), y2: y(value)}),
      svg("text", {x: left - 6, y: y(value) + 4, "text-anchor": "end"}, value.toLocaleString("en", {notation: "compact"})),
    ]),
    svg("text", {x: left, y: height - 2}, `${count(span / 1000)} s ago`),
    svg("text", {x: width, y: height - 2, "text-anchor": "end"}, "now"),
    ...fields.map((field, index) => svg("path", {class: kinds[index], d: line(field)})),
    ...eventMarks(x, top, bottom, width),
  );
  show(`${id}-legend`, ...fields.map((field, index) => html(
    "span", {class: kinds[index]}, html("span", {class: "swatch"}), `${series[field]} `,
    html("b", {}, (last?.[field] ?? null) === null ? "–" : rounded(last[field])),
  )));
}

addEventListener("resize", drawPlots);
