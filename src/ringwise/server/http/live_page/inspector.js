// The key inspector. A key or a value is a string, or {base64} if its bytes are no text.

const SHOWN_MAX = 2000; // characters of a value
const VERSIONS_MAX = 12; // of one copy; a collection has one for each member
const COPY_STATES = {
  current: ["good", "current"],
  behind: ["warn", "behind", "The next read repairs it."],
  absent: ["warn", "absent", "The next read repairs it."],
  conflicting: ["warn", "conflicting", "It was written concurrently with another copy."],
  down: ["bad", "down", "This node cannot reach it."],
  silent: ["bad", "silent", "It did not answer in time."],
  refused: ["bad", "refused", "It cannot read its copy now."],
};
let inspected = null; // {key, bucket} of the last question

const binaryOf = value => value.base64 ? atob(value.base64) : Array.from(new TextEncoder().encode(value), each => String.fromCharCode(each)).join("");
const escaped = (binary, pattern, prefix) => binary.replace(pattern, each => prefix + each.charCodeAt(0).toString(16).padStart(2, "0"));
function readable(value) {
  const text = value.base64 ? escaped(binaryOf(value), /[^ -~]/g, "\\x") : value;
  return text.length > SHOWN_MAX ? `${text.slice(0, SHOWN_MAX)}… (${count(text.length)} characters)` : text;
}
// Collections and counters are shown as text, which cannot be written back.
const isPlain = sibling => sibling.state === "live" && !sibling.type.startsWith("application/vnd.ringwise.");

async function inspect(key, bucket, news = "") {
  const question = inspected = {key, bucket};
  let explained = null, message;
  try {
    explained = await ask(`/live/key?key=${escaped(binaryOf(key), /\W/g, "%")}&bucket=${encodeURIComponent(bucket)}`);
    const values = explained.siblings.length, hasAnswer = explained.owners.some(owner => owner.state === "answered");
    message = [
      html("code", {}, readable(key)), ` lies in slot ${explained.slot}. `,
      !hasAnswer ? "No owner answers." : values > 1 ? `It has ${values} siblings.` : values ? "It has one value." : "It has no value.",
      ` These were its copies at ${new Date().toLocaleTimeString("en-GB")}.`,
      explained.clock ? " A clock counts the writes that a copy has seen, by the node that took them." : "",
    ];
  } catch (error) {
    message = [`The key cannot be inspected: ${error.message}`];
  }
  if (question !== inspected) return;
  show("key-message", news, ...message);
  const copies = explained ? [...explained.owners.map(copy => copyBox(copy, "owner")), ...explained.stand_ins.map(copy => copyBox(copy, "fallback"))] : [];
  byId("copies").replaceChildren(...copies);
  const siblings = explained?.siblings ?? [];
  byId("conflict").hidden = siblings.length < 2;
  byId("siblings").replaceChildren(...siblings.map(siblingBox));
  byId("merged").value = "";
  ring.key = explained && {...explained, bucket};
  drawRing();
}

function versionLines(version) {
  const facts = [`version ${version.dot}`, version.state === "live" ? "" : version.state, version.type,
    version.ttl_ms > 0 ? `expires in ${count(version.ttl_ms / 1000)} s` : ""];
  return [
    ...(version.state === "deleted" ? [] : [html("p", {class: "value"}, readable(version.value))]),
    html("p", {class: "quiet"}, facts.filter(Boolean).join(" · ")),
  ];
}

function copyBox(copy, role) {
  const answered = copy.state === "answered", [tone, state, meaning] = COPY_STATES[answered ? copy.compared : copy.state];
  const remarks = [
    copy.versions.length > VERSIONS_MAX && `And ${count(copy.versions.length - VERSIONS_MAX)} more versions.`,
    answered && !copy.versions.length && "It has no version.",
    role === "owner" ? meaning : "It stands in for an owner.",
    copy.hints.length && `A hint for it waits at ${copy.hints.join(", ")}.`,
  ].filter(Boolean);
  return html(
    "div", {class: "box", "data-member": copy.node},
    html("p", {}, ...named(copy.node), html("span", {class: "quiet"}, ` ${role}`), html("span", {class: `pill ${tone}`}, state)),
    ...(copy.clock ? [html("p", {class: "quiet"}, "clock ", html("code", {}, copy.clock))] : []),
    ...copy.versions.slice(0, VERSIONS_MAX).flatMap(versionLines),
    ...(remarks.length ? [html("p", {class: "quiet"}, remarks.join(" "))] : []),
  );
}

const siblingBox = sibling => html(
  "div", {class: "box"}, ...versionLines(sibling),
  ...(isPlain(sibling) ? [html("button", {onclick: () => replaceSiblings(sibling)}, "Keep only this")] : []),
);

// The context makes the write replace exactly the versions that are shown.
async function replaceSiblings({value, type, flags, ttl_ms}) {
  const {key, bucket, context} = ring.key;
  const item = {key_base64: btoa(binaryOf(key)), value_base64: btoa(binaryOf(value)), context, flags};
  if (type) item.content_type = type;
  if (ttl_ms > 0) item.ttl = ttl_ms / 1000;
  try {
    const {results: [result]} = await ask(`/api/v1/buckets/${encodeURIComponent(bucket || "0")}/batch/put`,
      {method: "POST", headers: {"Content-Type": "application/json"}, body: JSON.stringify({items: [item]})});
    if (result.status !== 200) throw new Error(result.message);
    await inspect(key, bucket, "Merged. ");
  } catch (error) {
    show("key-message", `The merge is not confirmed: ${error.message}. Inspect the key again to see what it has.`);
  }
}

byId("inspect").addEventListener("submit", event => {
  event.preventDefault();
  const text = byId("key").value, isSame = inspected && readable(inspected.key) === text; // a binary key cannot be typed
  inspect(isSame ? inspected.key : text, byId("bucket").value.trim());
});

// The merged value has the type and the flags of the newest plain sibling, and lives as long as any sibling would.
byId("merge").addEventListener("submit", event => {
  event.preventDefault();
  const {siblings} = ring.key, {type, flags} = siblings.find(isPlain) ?? {type: "", flags: 0};
  const lives = siblings.map(sibling => sibling.ttl_ms);
  replaceSiblings({value: byId("merged").value, type, flags, ttl_ms: lives.includes(-1) ? -1 : Math.max(...lives)});
});
