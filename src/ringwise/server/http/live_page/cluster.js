// Asks the node for the state of the cluster again and again, and shows it.

const PAUSE_MS = 1500, OLD_MS = 10000;
const PROBE_PAUSE_MS = 500, PROBE_TIMEOUT_MS = 2000; // together, they bound how long a frozen node looks well
const byName = (one, other) => one.localeCompare(other, "en", {numeric: true});
const WINDOW = 4; // overviews that a rate spans: nodes time only one command in 16, so a shorter one would jitter
const recent = [], news = {arrivedMs: 0, timer: 0};
let memberRates = new Map();

function showCluster(cluster) {
  for (const member of cluster.members) {
    member.name ||= member.id;
    member.away = member.name !== cluster.node && (member.state === "down" || member.cut_off || !member.linked); // for this node
  }
  cluster.members.sort((one, other) => byName(one.datacenter, other.datacenter) || byName(one.name, other.name));
  if (cluster.time_ms !== ring.cluster?.time_ms) {
    if (recent.length) {
      memberRates = addSample(recent[0], cluster);
      addEvents(recent.at(-1), cluster);
    }
    if (recent.push(cluster) > WINDOW) recent.shift();
  }
  ring.cluster = cluster;
  const datacenters = new Set(cluster.members.map(member => member.datacenter)).size;
  const versions = [...new Set(cluster.members.map(member => member.version).filter(Boolean))];
  const behind = cluster.members.filter(member => member.missed_keys && !member.away);
  showClients(cluster.clients);
  if (cluster.attention.length) showVerdict(cluster.clients.tone === "good" ? "warn" : "bad", trouble(cluster), "#attention");
  else if (behind.length) showVerdict("warn", `Catching up: ${namesOf(behind)}`, "#behind");
  else if (cluster.change) showVerdict("warn", "Slots are moving", "#change");
  else showVerdict("good", "All is well", "#");
  show("summary", [
    plural(cluster.members.length, "node") + (datacenters > 1 ? ` in ${datacenters} data centres` : ""),
    `${plural(cluster.replicas, "copy", "copies")} of each key`, `version ${versions.join(" and ")}`, `seen from ${cluster.node}`,
  ].join(" · "));
  byId("attention").hidden = !cluster.attention.length;
  show("remedies", ...cluster.attention.map(line => html("li", {}, line)));
  byId("next-step").hidden = !cluster.next_step;
  show("next-step", cluster.next_step ? `Next step: ${cluster.next_step.text}` : "");
  byId("behind").hidden = !behind.length;
  show("behind-lines", ...behind.map(({name, missed_keys}) => html("li", {}, `${name} still lacks writes to about ${plural(missed_keys, "key")}.`)));
  byId("notes").hidden = !cluster.notes.length;
  show("note-lines", ...cluster.notes.map(line => html("li", {}, line)));
  showChange(cluster.change);
  showMembers(cluster, datacenters > 1);
  showBackground(cluster);
  drawRing();
  drawPlots();
}

function showClients({tone, text, details}) {
  byId("clients").className = tone;
  show("clients", text);
  show("levels", details);
}

// It names the members, since among a hundred their rows may be out of sight.
function trouble({members}) {
  const cutOff = members.filter(member => member.cut_off), away = cutOff.length ? cutOff : members.filter(member => member.away);
  return away.length ? `Needs attention: ${namesOf(away)}` : "Needs attention";
}

const namesOf = members => members.slice(0, 3).map(member => member.name).join(", ") + (members.length > 3 ? ` and ${members.length - 3} more` : "");

function showVerdict(tone, text, href) {
  Object.assign(byId("verdict"), {className: `pill ${tone}`, href, hidden: false});
  show("verdict", text);
  document.title = `Ringwise: ${text}`;
}

function showChange(change) {
  byId("change").hidden = !change;
  if (!change) return;
  show("change-text", change.text);
  byId("change-progress").value = change.planning || !change.moves ? 0 : 1 - (change.moves_left - change.copied) / change.moves;
}

function showMembers(cluster, hasDatacenters) {
  const percent = slots => `${rounded(Math.round(1000 * slots / cluster.slots) / 10)}%`;
  const most = Math.max(1, ...cluster.members.map(member => member.slots));
  show("members", ...cluster.members.map(member => {
    const {commands = 0, errors = 0} = memberRates.get(member.id) ?? {};
    const cell = (text, classes = "number wide") => html("td", {class: classes}, member.answers ? text : "–");
    const tone = member.away ? "bad" : member.state === "up" ? "good" : "warn";
    const moves = cluster.change && percent(member.slots_planned) !== percent(member.slots);
    return html(
      "tr", {"data-member": member.name},
      html("td", {title: `${member.name} at ${member.address}`}, ...named(member.name),
        html("span", {class: "quiet"}, hasDatacenters ? ` ${member.datacenter}` : ""), html("span", {class: "quiet address"}, member.address)),
      html("td", {title: member.state}, html("span", {class: `pill ${tone}`}, member.state)),
      html("td", {class: "wide", title: plural(member.slots, "slot")},
        percent(member.slots) + (moves ? ` → ${percent(member.slots_planned)}` : ""),
        html("span", {...coloured(member.name, "share"), "--share": `${100 * member.slots / most}%`})),
      cell(member.keys === null ? "–" : brief(member.keys), "number keys"),
      cell(count(commands)), cell(brief(errors), errors && member.answers ? "number errors bad" : "number errors"),
      cell(count(member.clients)), cell(size(member.counters.used_memory)), cell(size(member.counters.disk_bytes)),
    );
  }));
}

function showBackground({members, hot, under_replicated_slots}) {
  const total = name => count(sum(members.map(member => member[name] ?? member.counters[name])));
  const list = (id, rows) => show(id, ...rows.flatMap(([name, value]) => [html("dt", {}, name), html("dd", {}, value)]));
  list("hints", [
    ["Waiting now", total("hints_waiting")], ["Handed over", total("hints_handed_over")],
    ["Dropped, and left to repair", total("hints_dropped")], ["Slots that lack a copy now", count(under_replicated_slots)],
  ]);
  list("repair", [
    ["Rounds", total("repair_rounds")], ["Keys that differed", total("repair_differing")],
    ["Keys repaired", total("repair_received")], ["Tombstones that wait", total("reap_waiting")],
  ]);
  list("hot", hot.length ? hot.map(hotKeyRow) : [["No key is used often.", ""]]);
}

function hotKeyRow({bucket, key, kind, per_second}) {
  const onclick = () => {
    byId("key").value = readable(key);
    byId("bucket").value = bucket;
    inspect(key, bucket);
    byId("inspector").scrollIntoView({block: "nearest"});
  };
  const name = (bucket === "0" ? "" : `${bucket} / `) + readable(key).slice(0, 80);
  return [html("button", {class: "key", title: readable(key), onclick}, name), `${rounded(per_second)} ${kind}/s`];
}

// It stays until the next overview arrives.
function showLoss(reason) {
  const {node = "This node", members = []} = ring.cluster ?? {};
  const others = members.filter(member => member.answers && member.http && member.name !== node).slice(0, 3);
  showClients({tone: "", text: "What clients can do is not known.", details: ""});
  showVerdict("bad", "No news", "#lost");
  show("lost", html("b", {}, news.arrivedMs ? `What you see is from ${timeOfDay(news.arrivedMs)}. ` : ""),
    `${node} does not tell the state of the cluster (${reason}). The page keeps asking.`,
    others.length ? " Or open it at:" : "", ...others.map(({name, http: [host, port]}) =>
      html("a", {href: `${location.protocol}//${host.includes(":") ? `[${host}]` : host}:${port}/live`}, name)));
  setStale(true);
}

function setStale(isStale) {
  byId("lost").hidden = !isStale;
  document.querySelector("main").classList.toggle("stale", isStale);
}

// A hidden tab gets no frames, so it asks nothing, and its news grow old.
const later = (call, pauseMs) => setTimeout(() => requestAnimationFrame(call), pauseMs);

async function follow() {
  const cluster = await ask("/live/cluster").catch(error => showLoss(error.message));
  later(follow, PAUSE_MS);
  if (!cluster) return;
  clearTimeout(news.timer);
  news.arrivedMs = Date.now();
  news.timer = setTimeout(showLoss, OLD_MS, `nothing new for ${OLD_MS / 1000} s`);
  setStale(false);
  showCluster(cluster);
}

// An overview takes seconds while any member is silent, so only a cheap request can tell quickly that this node is.
async function probe() {
  await ask("/health", {}, PROBE_TIMEOUT_MS).catch(error => showLoss(error.message));
  later(probe, PROBE_PAUSE_MS);
}

follow();
probe();
