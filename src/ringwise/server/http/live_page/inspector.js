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
let draftName = null, isMerging = false;

const binaryOf = value => value.base64 ? atob(value.base64) : Array.from(new TextEncoder().encode(value), each => String.fromCharCode(each)).join("");
const escaped = (binary, pattern, prefix) => binary.replace(pattern, each => prefix + each.charCodeAt(0).toString(16).padStart(2, "0"));
function readable(value) {
  const text = value.base64 ? escaped(binaryOf(value), /[^ -~]/g, "\\x") : value;
  return text.length > SHOWN_MAX ? `${text.slice(0, SHOWN_MAX)}… (${count(text.length)} characters)` : text;
}
// Collections and counters are shown as text, which cannot be written back.
const isPlain = sibling => sibling.state === "live" && !sibling.type.startsWith("application/vnd.ringwise.");

// `outcome` tells how a merge has ended.
async function inspect(key, bucket, outcome = "") {
  const question = inspected = {key, bucket}, askedMs = Date.now();
  let explained = null, siblings = [], message;
  try {
    explained = await ask(`/live/key?key=${escaped(binaryOf(key), /\W/g, "%")}&bucket=${encodeURIComponent(bucket)}`);
    if (explained.may_conflict && explained.siblings.length > 1) siblings = explained.siblings;
    const hasAnswer = explained.owners.some(owner => owner.state === "answered");
    message = [
      html("code", {}, readable(key)), ` lies in slot ${explained.slot} of bucket ${explained.bucket}. `,
      !hasAnswer ? "No owner answers." : siblings.length ? `It has ${siblings.length} siblings.` : explained.read ? "It has one value." : "It has no value.",
      ` That was its state at ${timeOfDay(askedMs)}.`,
    ];
  } catch (error) {
    message = [errorLine(`The key cannot be inspected: ${error.message}`)];
  }
  if (question !== inspected) return;
  show("key-message", outcome, ...message);
  show("read", ...(explained?.read ? readLines(explained.read, siblings.length) : []));
  byId("conflict").hidden = !siblings.length;
  byId("siblings").replaceChildren(...siblings.map(siblingBox));
  byId("versions").hidden = !explained;
  const copies = explained ? [...explained.owners.map(copy => copyBox(copy, "owner")), ...explained.stand_ins.map(copy => copyBox(copy, "fallback"))] : [];
  byId("copies").replaceChildren(...copies);
  clearMergeError();
  if (explained) chooseDraft(JSON.stringify([explained.bucket, key]));
  ring.key = explained && {...explained, askedMs};
  drawRing();
}

// What was typed as the merged value stays until another key is shown.
function chooseDraft(name) {
  if (name !== draftName) byId("merged").value = "";
  draftName = name;
}

const errorLine = text => html("span", {class: "error", role: "alert"}, text);
const clearMergeError = () => byId("conflict").querySelector(".error")?.remove();
const factsLine = (version, ...facts) => html("p", {class: "quiet"}, [
  ...facts, version.type, version.flags && `flags ${version.flags}`, version.ttl_ms > 0 && `expires in ${count(version.ttl_ms / 1000)} s`,
].filter(Boolean).join(" · "));

const readLines = (read, hasSiblings) => [
  html("h3", {}, hasSiblings ? "What a Redis client reads" : "What a client reads"),
  html("p", {class: "value"}, readable(read.value)),
  factsLine(read.kind === "string" ? read : {ttl_ms: read.ttl_ms}, `type ${read.kind}`),
];

const versionLines = version => [
  ...(version.state === "deleted" ? [] : [html("p", {class: "value"}, readable(version.value))]),
  factsLine(version, `version ${version.dot}`, version.state === "live" ? "" : version.state),
];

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
  ...(isPlain(sibling) ? [html("button", {onclick: ({target}) => replaceSiblings(target, sibling)}, "Keep only this")] : []),
);

// Writes a value if the key is still as it is shown. Returns whether it was.
async function writeIfCurrent({key, bucket, context, askedMs}, {value, type, flags, ttl_ms}) {
  const item = {key_base64: btoa(binaryOf(key)), value_base64: btoa(binaryOf(value)), context, if_current: true, flags};
  if (type) item.content_type = type;
  if (ttl_ms > 0) item.ttl = (ttl_ms - (Date.now() - askedMs)) / 1000;
  if (item.ttl <= 0) return false;
  const {results: [result]} = await ask(`/api/v1/buckets/${encodeURIComponent(bucket)}/batch/put`,
    {method: "POST", headers: {"Content-Type": "application/json"}, body: JSON.stringify({items: [item]})});
  if (result.status !== 200 && result.error !== "context_overtaken") throw new Error(result.message);
  return result.status === 200;
}

async function replaceSiblings(button, version) {
  if (isMerging) return; // a second click would be refused because of the first
  const shown = ring.key;
  isMerging = true;
  clearMergeError();
  try {
    const isMerged = await writeIfCurrent(shown, version);
    if (isMerged) chooseDraft(null);
    await inspect(shown.key, shown.bucket, isMerged ? "Merged. " :
      errorLine("Not merged: the key was written, was deleted or has expired since it was shown. This is its present state. "));
    byId("key-message").focus(); // the button may be gone
  } catch (error) {
    button.after(errorLine(`The merge is not confirmed: ${error.message}. Inspect the key again to see what it has.`));
  } finally {
    isMerging = false;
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
  replaceSiblings(byId("merge").querySelector("button"), {value: byId("merged").value, type, flags, ttl_ms: lives.includes(-1) ? -1 : Math.max(...lives)});
});
