// Rates and latencies since the page was opened, from the growth of each member's histograms.

const HISTORY_MS = 5 * 60 * 1000, SPAN_MIN_MS = 60 * 1000;
const samples = [];

// Adds a sample for the time between two overviews. Returns the commands a second of each member.
function addSample(before, now) {
  const seconds = (now.time_ms - before.time_ms) / 1000, rates = new Map(), counts = new Map();
  const sample = {time_ms: now.time_ms, read: 0, write: 0};
  for (const member of now.members) {
    const earlier = before.members.find(each => each.id === member.id);
    if (!earlier || member.uptime_s < earlier.uptime_s) continue;
    for (const [kind, buckets] of Object.entries(member.durations)) {
      if (!buckets.length || buckets.length !== earlier.durations[kind].length) continue;
      const growth = buckets.map(([, total], index) => Math.max(0, total - earlier.durations[kind][index][1]));
      buckets.forEach(([bound], index) => counts.set(bound, (counts.get(bound) ?? 0) + growth[index]));
      sample[kind] += growth.at(-1) / seconds;
      rates.set(member.id, (rates.get(member.id) ?? 0) + growth.at(-1) / seconds);
    }
  }
  samples.push({...sample, median: quantileMs([...counts], .5), p99: quantileMs([...counts], .99)});
  while (samples[0].time_ms < now.time_ms - HISTORY_MS) samples.shift();
  return rates;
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
  drawPlot("rates", {read: "reads", write: "writes"});
  drawPlot("latencies", {median: "median", p99: "99th percentile"});
}

function drawPlot(id, series) {
  const {width, height} = byId(id).getBoundingClientRect(), fields = Object.keys(series), kinds = ["first", "second"];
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
  );
  show(`${id}-legend`, ...fields.map((field, index) => html(
    "span", {class: kinds[index]}, html("span", {class: "swatch"}), `${series[field]} `,
    html("b", {}, (last?.[field] ?? null) === null ? "–" : rounded(last[field])),
  )));
}

addEventListener("resize", drawPlots);
