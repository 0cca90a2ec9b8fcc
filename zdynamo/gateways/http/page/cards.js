// Renders the value or the siblings of a key, as `readKey` returns them.

import { html } from "./dom.js";
import { bytes as formatSize, duration, plural, timestamp } from "./format.js";
import { parseExactly } from "./json.js";
import { DATA } from "./stored.js";

const SHOWN_MAX = 20_000;  // Maximum characters shown of a value. The editor and a download have all of them.
const KEY_MAX = 40;  // Maximum characters of a key in a heading or message.

export function keyLabel({ bucket, key }) {
  const brief = key.length > KEY_MAX ? `${key.slice(0, KEY_MAX)}…` : key;
  return bucket === "default" ? brief : `${brief} in ${bucket}`;
}

/** Return the elements that show a key. `keep` and `edit` are called with the sibling whose button was pressed, and that button. */
export function renderKey(stored, { keep, edit }) {
  const { target, values } = stored, label = keyLabel(target);
  if (!values.length) return [html("p.empty", {}, "There is no value under this key.")];
  if (values.length === 1) return [card(`Value of ${label}`, stored, values[0])];
  const cards = values.map((value, index) => card(`Sibling ${index + 1} of ${label}`, stored, value,
    button("Keep this one", () => keep(value)), !value.obstacle && button("Edit this one", ({ target }) => edit(value, target))));
  const summary = `${plural(values.length, "sibling")} from concurrent writes. Keep one, or put a merged value.`;
  return [html("p.note", {}, summary), html("div.siblings", {}, ...cards)];
}

const button = (label, onclick) => html("button", { type: "button", onclick }, label);

function card(title, stored, value, ...buttons) {
  const { text } = value, rest = text.length - SHOWN_MAX;
  const cut = rest > 0 ? `${text.slice(0, SHOWN_MAX)}\n... (${plural(rest, "more character")})` : text;
  return html("article.value", {},
    html("header", {}, html("h3", {}, title), html("span.soft", {}, factsOf(stored, value))),
    html("pre", { tabindex: "0" }, cut),
    html("div.buttons", {}, ...buttons, (rest > 0 || value.isBinary) && button("Download", () => download(stored.target.key, value))));
}

function factsOf({ dataType, version, now }, value) {
  const { type, written, expires } = value;
  return [
    dataType ?? type, dataType ? sizeOfDataType(dataType, value) : isConverted(value) ? "as JSON" : formatSize(value.bytes.length),
    version && `version ${version}`, written && `written ${timestamp(written)}`,
    expires && `expires ${timestamp(expires)}, in ${duration(Math.max(0, expires - now))}`,
  ].filter(Boolean).join(" · ");
}

const isConverted = ({ type, bytes, isBinary }) => !bytes || type === DATA && !isBinary;

function sizeOfDataType(type, { text }) {
  return type === "counter" ? "" : plural(Object.keys(parseExactly(text)).length, type === "set" ? "member" : "field");
}

function download(name, value) {
  const href = URL.createObjectURL(new Blob([isConverted(value) ? value.text : value.bytes], { type: "application/octet-stream" }));
  html("a", { href, download: name }).click();
  URL.revokeObjectURL(href);
}
