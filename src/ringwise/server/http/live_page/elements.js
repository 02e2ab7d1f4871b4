"use strict";
// Builds elements and formats numbers. Names and values come from users, so they only ever become text nodes.

const byId = id => document.getElementById(id);

function filled(made, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("--")) made.style.setProperty(name, value);
    else if (name.startsWith("on")) made.addEventListener(name.slice(2), value);
    else made.setAttribute(name, value);
  }
  made.append(...children);
  return made;
}
const html = (name, attributes = {}, ...children) => filled(document.createElement(name), attributes, children);
const svg = (name, attributes = {}, ...children) =>
  filled(document.createElementNS("http://www.w3.org/2000/svg", name), attributes, children);

// Leaves equal content alone, so that selected text survives an update. A link or a button that stays keeps the focus.
function show(id, ...children) {
  const fresh = html("div", {}, ...children), target = byId(id), focused = document.activeElement;
  if (fresh.innerHTML === target.innerHTML) return;
  const successor = target.contains(focused) ? [...fresh.querySelectorAll("a, button")].find(each => each.isEqualNode(focused)) : null;
  target.replaceChildren(...fresh.childNodes);
  successor?.focus({preventScroll: true});
}

const sum = numbers => numbers.reduce((total, each) => total + each, 0);
const count = number => Math.round(number).toLocaleString("en");
const rounded = number => number.toLocaleString("en", {maximumSignificantDigits: 3});
const timeOfDay = ms => new Date(ms).toLocaleTimeString("en-GB");
const brief = number => number.toLocaleString("en", {notation: "compact", maximumSignificantDigits: number < 1 ? 1 : 3});
const plural = (number, one, many = one + "s") => `${count(number)} ${number === 1 ? one : many}`;
function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log10(bytes * 1.0005 || 1) / 3));
  return `${rounded(bytes / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

// A member keeps its colour when others come and go. The golden angle keeps n1, n2, n3 … far apart.
function coloured(name, classes = "") {
  const number = Number(name.match(/\d{1,6}$/)?.[0] ?? [...name].reduce((hash, each) => (hash * 31 + each.charCodeAt(0)) % 997, 0));
  return {class: `member ${classes}`, "--hue": Math.round(155 + number * 137.5) % 360};
}
const named = name => [html("span", coloured(name, "swatch")), html("b", {}, name)];

// The JSON of an answer; throws an error with the node's own message.
async function ask(path, options = {}, timeoutMs = 30000) {
  try {
    const answer = await fetch(location.origin + path, {signal: AbortSignal.timeout(timeoutMs), ...options});
    const body = await answer.json();
    if (!answer.ok) throw new Error(body.message);
    return body;
  } catch (error) {
    throw error.name === "TimeoutError" ? new Error(`no answer within ${timeoutMs / 1000} s`) : error;
  }
}
