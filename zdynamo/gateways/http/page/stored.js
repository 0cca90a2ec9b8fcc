// Reads a key, and determines how each of its values is shown and whether it can be edited without loss.

import { RequestError, errorOf, jsonOf, partsOf, pathOf, request, textOf, timeOf } from "./api.js";
import { compact, formatExactly, isJson, parseExactly } from "./json.js";

export const TEXT = "text/plain", DATA = "application/msgpack", BYTES = "application/octet-stream", JSON_TYPE = "application/json";

const SIBLINGS = 300, ABSENT = 404;
const UNCONVERTIBLE = [406, 500];  // The statuses for data that is too complex for JSON, or malformed.
const READS_MAX = 3;  // A read of siblings fails if they change during this many attempts.
const HEX_MAX = 256;  // Maximum bytes shown of a binary value.
const LOSSES = {  // By the header Zdynamo-Json-Loss.
  "redis hash": "is a Redis hash (a dict of bytes)",
  "redis list": "is a Redis list (a list of bytes)",
  "redis set": "is a Redis set",
  "redis sorted set": "is a Redis sorted set",
  "bytes": "contains bytes, which JSON cannot represent",
  "datetime": "contains a date, which JSON cannot represent",
  "key": "has a dict key that is not text, which JSON cannot represent",
};
const OTHER_LOSS = "has a number, type or encoding that JSON cannot reproduce";

/**
 * Read a key. Throws RequestError.
 *
 * Return {target, line, now, context, version, dataType, values}. `values` is empty if the key is absent. A value has:
 *   type      The stored content type.
 *   text      The text that is shown and edited.
 *   obstacle  Null, or why the text cannot be stored without loss. It continues the sentence "The value ...".
 *   restore   A function that gives edited text the line endings or spacing of the stored value.
 *   bytes     The stored bytes, unless the value is the only one and was converted to JSON.
 *   expires   A Unix time, or 0. Siblings also have the time `written`.
 */
export async function readKey(target) {
  const path = pathOf("keys", target.bucket, target.key);
  const getBytes = () => request("GET", path, { accept: "multipart/mixed, */*" });
  for (let reads = 0; reads < READS_MAX; reads++) {
    const response = await request("GET", `${path}?json_loss=1`, { accept: JSON_TYPE });
    if (UNCONVERTIBLE.includes(response.status)) return unconverted(target, await getBytes(), errorOf(response));
    if (response.status !== SIBLINGS) return storedKey(target, response, valuesOf(response));
    const raw = await getBytes();  // The JSON has the siblings' times, and the multipart response their exact bytes.
    const isUnchanged = raw.status === SIBLINGS && raw.headers.get("etag") === response.headers.get("etag");
    if (isUnchanged) return storedKey(target, response, siblingsOf(response, partsOf(raw)));
  }
  throw new RequestError("The siblings keep changing: get the key again.");
}

export const isSameKey = (one, other) => one.bucket === other.bucket && one.key === other.key;

/** Return the Unix time at which a key's last value expires, or 0 if it never does. */
export function expiryOf({ values }) {
  const times = values.map(value => value.expires);
  return times.includes(0) ? 0 : Math.max(0, ...times);
}

/** Return true if a key's only value has this type and text, apart from the spacing of JSON. */
export function hasOnly(values, { type, text }) {
  const [value] = values, normal = each => type === DATA ? compact(each) : value.restore(each);
  return values.length === 1 && value.type === type && normal(value.text) === normal(text);
}

/** Return the members of a set or the fields of a map, as a Map from `nameOf` to compact JSON. */
export function elementsOf(values) {
  const exact = values.length ? parseExactly(values[0].text) : [];
  const entries = Array.isArray(exact) ? exact.map(member => [member, member]) : Object.entries(exact);
  return new Map(entries.map(([name, value]) => [nameOf(formatExactly(name)), compact(formatExactly(value))]));
}

/** Return one spelling for the JSON of a member or field name. As in the API, bytes that are UTF-8 equal their text. */
export function nameOf(json) {
  const name = JSON.parse(json);
  if (typeof name === "number") return String(BigInt(json));
  const text = typeof name === "string" ? name : textOf(Uint8Array.from(atob(name.base64), byte => byte.charCodeAt(0)));
  return JSON.stringify(text ?? name);
}

function storedKey(target, response, values) {
  const [context, version, dataType] = ["context", "version", "type"].map(name => response.headers.get(`zdynamo-${name}`));
  return { target, line: response.line, now: timeOf(response), context, version, dataType, values };
}

function valuesOf(response) {
  const { status, ok, headers, bytes } = response;
  if (status === ABSENT && headers.get("content-type") === JSON_TYPE && jsonOf(response).error.code === "absent") return [];
  if (!ok) throw new RequestError(errorOf(response));
  const storedType = headers.get("zdynamo-stored-type");
  const value = storedType
    ? dataValue(storedType, parseExactly(textOf(bytes)), headers.get("zdynamo-json-loss")) : bytesValue(headers.get("content-type"), bytes);
  return [{ ...value, expires: Number(headers.get("zdynamo-expires-ms")) }];
}

function siblingsOf(response, parts) {
  const exact = parseExactly(textOf(response.bytes))['"siblings"'];
  return jsonOf(response).siblings.map((sibling, index) => {
    const { type, bytes } = parts[index], isData = type === DATA || sibling.json_loss;
    const value = isData ? dataValue(type, exact[index]['"value"'], sibling.json_loss) : bytesValue(type, bytes);
    return { ...value, bytes, written: sibling.written_ms, expires: sibling.expires_ms ?? 0 };
  });
}

/** Return a key whose value the server cannot convert, so that it can still be replaced or deleted. Throws RequestError for siblings. */
function unconverted(target, response, cause) {
  if (!response.ok) throw new RequestError(cause);
  const values = valuesOf(response).map(value => ({ ...value, obstacle: "is malformed, or too complex for JSON" }));
  return storedKey(target, response, values);
}

const unchanged = text => text;

function dataValue(type, exact, loss) {
  return { type, text: formatExactly(exact), obstacle: loss === "none" ? null : LOSSES[loss] ?? OTHER_LOSS, restore: unchanged };
}

function bytesValue(contentType, bytes) {
  const type = contentType === `${TEXT}; charset=utf-8` ? TEXT : contentType, text = textOf(bytes);
  const value = { type, bytes, text, obstacle: null, restore: unchanged };
  if (text === null || type !== TEXT && /[\0-\x08\x0b\x0e-\x1a\x1c-\x1f]/.test(text)) {
    return { ...value, text: hex(bytes), isBinary: true, obstacle: "is binary" };
  }
  if (/charset=(?!"?utf-8)/i.test(type)) return { ...value, obstacle: "is not declared as UTF-8" };
  if (text.includes("\r")) {  // A text area turns every line ending into \n.
    const lines = text.replace(/\r\n?/g, "\n"), restore = edited => edited.replaceAll("\n", "\r\n");
    return restore(lines) === text ? { ...value, text: lines, restore } : { ...value, obstacle: "has mixed or unusual line endings" };
  }
  const indented = type === JSON_TYPE && isJson(text) ? formatExactly(parseExactly(text)) : null;
  return indented && compact(indented) === text ? { ...value, text: indented, restore: compact } : value;
}

function hex(bytes) {
  const digits = [...bytes.slice(0, HEX_MAX)].map(byte => byte.toString(16).padStart(2, "0")).join(" ");
  return bytes.length > HEX_MAX ? `${digits} ...` : digits;
}
