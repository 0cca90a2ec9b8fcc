// The explorer's writes, and what a response proves about them.
//
// A write is {target, verb, subject, prepare}. The verb and subject name it in messages. `prepare` returns
// {method, resource, query, headers, body}, or throws RequestError. It may read the key, but writes nothing. A write may also have:
//   onDone         A function to call after a success.
//   isFulfilledBy  A function that returns true if the values of the key show the write's result.
//   isUnchanged    A function that returns true if a success has changed nothing. It receives the later `readKey`, or null.
//   remark         A sentence for a success.
//   refusalHint    A sentence for an error with the code "refused".
//   isConditional  The write applies only to the version that was shown.
//   isRepeatable   `send` can be called again after an unknown outcome, and the write then applies only once.
//   ignoresExpiry  The write does not use the selected expiry.
// `send` keeps the result of `prepare` in `prepared`.

import { RequestError, errorOf, jsonOf, messageOf, pathOf, request } from "./api.js";
import { keyLabel } from "./cards.js";
import { ttlUntil } from "./expiry.js";
import { compact } from "./json.js";
import { DATA, JSON_TYPE, elementsOf, expiryOf, hasOnly, nameOf, readKey } from "./stored.js";

/**
 * Send a write, and return `{state, reason, line}`.
 *
 * The state is "done", "unknown", "refused", "conflict" if a condition failed, or "missed" if there was no value to change.
 */
export async function send(write) {
  let isSent = false;
  try {
    const { method, resource = "keys", query = {}, headers, body } = write.prepared ??= await write.prepare();
    const parameters = new URLSearchParams(Object.entries(query).filter(([, value]) => value !== null));
    const path = pathOf(resource, write.target.bucket, write.target.key) + (String(parameters) && `?${parameters}`);
    isSent = true;
    const response = await request(method, path, headers, body);
    return { ...resultOf(response, write), line: response.line };
  } catch (error) {
    return { state: isSent ? "unknown" : "refused", reason: messageOf(error), line: "" };
  }
}

function resultOf(response, { refusalHint }) {
  const { status } = response, answer = response.headers.get("content-type") === JSON_TYPE ? jsonOf(response) : {};
  if (answer.exists === false || answer.error?.code === "absent") return { state: "missed", reason: "The key has no value." };
  if (answer.touched === false) return { state: "missed", reason: "The key is absent, is about to expire, or has just changed." };
  if (response.ok) return { state: "done", reason: "" };
  if (status === 412) return { state: "conflict", reason: "" };
  // A 5xx proves that nothing was written only if it is the API's own 501 or 503, and not a proxy's.
  const isRefused = status < 500 || Boolean(answer.error) && (status === 501 || status === 503);
  const reason = answer.error ? reasonOf(errorOf(response)) : `The status was ${status}.`;
  if (refusalHint && answer.error?.code === "refused") return { state: "refused", reason: `${reason} ${refusalHint}` };
  return { state: isRefused ? "refused" : "unknown", reason };
}

/** Return an error of the API as a sentence. The form calls the parameter `ttl_ms` a duration. */
function reasonOf(error) {
  return error.startsWith("ttl_ms is ") ? "The duration is invalid or too long: enter one such as 90s, 1h30m or 7d." : sentence(error);
}

/**
 * Return the kind and the sentences of the message about a result of `send`.
 *
 * `before` and `after` come from `readKey`, or are null. `isInDoubt` means that a write of the key is still unresolved.
 */
export function describe(write, { state, reason }, before, after, isInDoubt) {
  const { verb, subject, remark, isFulfilledBy, isUnchanged, isRepeatable } = write;
  if (state === "done") {
    if (isUnchanged?.(after)) return ["warning", `Unchanged: ${subject}.`, remark];
    const remains = verb === "deleted" && after?.values.length > 0 && "A concurrent write has left the value that is shown.";
    return ["done", sentence(`${verb}: ${subject}`), remains, remark];
  }
  if (state === "unknown") {
    const advice = isRepeatable && "Press Repeat to make it count exactly once. Increment would add the amount again.";
    return ["warning", `Possibly ${verb}: ${subject}.`, reason, isInDoubt && "The write may still take effect.", advice];
  }
  // A browser repeats a request if its connection breaks, so a write can fail its condition because it has succeeded.
  if (state === "conflict" && after && isFulfilledBy?.(after.values)) {
    return ["warning", `Possibly ${verb}: ${subject}.`, `The key had changed, and now has ${after.values.length ? "this" : "no"} value.`];
  }
  const cause = before?.values.length ? "The key has changed since it was read." : "The key already has a value.";
  const causes = state === "conflict" ? [cause, after && "Its current state is shown."] : [reason];
  if (isInDoubt) return ["warning", `This attempt failed, but an earlier write of the key may take effect: ${subject}.`, ...causes];
  return ["failed", `Not ${verb}: ${subject}.`, ...causes];
}

const sentence = text => `${text[0].toUpperCase()}${text.slice(1)}${text.endsWith(".") ? "" : "."}`;

const named = (target, verb) => ({ target, verb, subject: keyLabel(target) });

/** Return the header that makes a write fail unless the key is as `stored` shows it. An unread key must be absent. */
const conditionOf = stored => stored?.values.length ? { "if-match": stored.context } : { "if-none-match": "*" };

/** Return the query that sets the selected expiry, or else keeps `expires`, which is that of one of the stored values. */
async function expiryQuery(stored, expires, expiry) {
  const ttl = expiry.ttl();
  if (ttl === null && expires === expiryOf(stored)) return { keep_ttl: 1 };  // That keeps the last expiry.
  return { ttl_ms: ttl ?? ttlUntil(expires, (await readKey(stored.target)).now) };
}

/** Store the editor's content. If that began as a sibling, it keeps the sibling's expiry unless another is selected. */
export function putValue(target, stored, editor, expiry) {
  const write = { ...named(target, "stored"), isConditional: editor.isConditional };
  write.prepare = async () => {
    const { content, body, onStored } = editor.encode(), ttl = expiry.ttl(), convert = content.type === DATA;
    const condition = write.isConditional ? conditionOf(stored) : {}, isNew = "if-none-match" in condition;
    Object.assign(write, { onDone: onStored, isFulfilledBy: values => hasOnly(values, content) });
    const query = editor.expires === null
      ? { ttl_ms: ttl, keep_ttl: ttl === null && !isNew ? 1 : null } : await expiryQuery(stored, editor.expires, expiry);
    const headers = { "content-type": convert ? JSON_TYPE : content.type, ...condition };
    return { method: "PUT", query: { convert: convert ? 1 : null, ...query }, headers, body };
  };
  return write;
}

/** Replace the siblings that are shown with one of them, which keeps its bytes and, unless another is selected, its expiry. */
export function keepSibling(stored, sibling, expiry) {
  const { type, bytes, expires } = sibling, headers = { "content-type": type, ...conditionOf(stored) };
  const prepare = async () => ({ method: "PUT", query: await expiryQuery(stored, expires, expiry), headers, body: bytes });
  return { ...named(stored.target, "stored"), prepare, isConditional: true, isFulfilledBy: values => hasOnly(values, sibling) };
}

/** Delete a key. With `stored`, delete it only if it is unchanged. */
export function deleteKey(target, stored) {
  const prepare = () => ({ method: "DELETE", headers: stored ? conditionOf(stored) : {} });
  return { ...named(target, "deleted"), prepare, isConditional: Boolean(stored), isFulfilledBy: values => !values.length };
}

/** Change the expiry of a key, without sending its value. */
export function changeExpiry({ target, dataType }, expiry) {
  const remark = dataType ? `The expiry of a ${dataType} is never shortened.` : "";
  const write = { target, verb: "applied", subject: `the expiry of ${keyLabel(target)}`, remark };
  write.prepare = async () => {
    const query = { ttl_ms: expiry.ttl() }, current = await readKey(target);
    write.isUnchanged = after => after?.values.length > 0 && expiryOf(after) === expiryOf(current);
    return { method: "POST", resource: dataType ? "touch" : "expire", query };
  };
  return write;
}

/** Update a counter, set or map. `updateOf` comes from the UpdateForm. */
export function updateKey(target, updateOf, expiry) {
  const write = named(target, "updated");
  write.prepare = () => {
    const update = updateOf();
    return (update.increment ? prepareIncrement : prepareElement)(write, update, expiry.ttl());
  };
  return write;
}

const patch = (body, ttl) => ({ method: "PATCH", query: { ttl_ms: ttl }, headers: { "content-type": JSON_TYPE }, body });

/** Give an increment a new ID, so that it counts once if the browser repeats it. A counter that is full of IDs refuses it. */
async function prepareIncrement(write, { increment }, ttl) {
  const id = `dashboard-${crypto.getRandomValues(new BigUint64Array(1))[0].toString(36)}`;
  const isNew = (ttl !== null || increment === "0") && !(await readKey(write.target)).values.length;
  write.ignoresExpiry = ttl !== null && !isNew;
  write.remark = write.ignoresExpiry && "The counter has kept its expiry: press Extend expiry to change it.";
  write.isUnchanged = () => increment === "0" && !isNew;
  write.isRepeatable = true;
  write.refusalHint = 'The dashboard sends an ID with each increment. "zdynamo counter" adds without one.';
  return patch(`{"increment": ${increment}, "id": "${id}"}`, ttl);
}

/** Add, put or remove one member or field. Without `ttl`, it gets the key's expiry, which the bucket's TTL would change. */
async function prepareElement(write, { operation, name, value }, ttl) {
  const stored = await readKey(write.target), isRemoval = operation === "remove";
  if (stored.values.length && !["set", "map"].includes(stored.dataType)) throw new RequestError("The bucket's type has changed.");
  write.isFulfilledBy = values => {
    const found = elementsOf(values).get(nameOf(name));
    return isRemoval ? !found : Boolean(found) && (!value || found === compact(value));
  };
  const wasFulfilled = write.isFulfilledBy(stored.values);
  write.isUnchanged = () => wasFulfilled && (isRemoval || ttl === null);
  write.ignoresExpiry = isRemoval;
  if (write.isUnchanged()) write.remark = isRemoval ? absenceOf(name, stored) : `The key already has ${value ? "this field" : name}.`;
  const body = value ? `{"put": {${name}: ${value}}}` : `{"${operation}": [${name}]}`;
  if (isRemoval) return patch(body, null);
  return patch(body, ttl ?? (stored.values.length ? ttlUntil(expiryOf(stored), stored.now) : null));
}

function absenceOf(name, { dataType }) {
  const hint = dataType === "set" ? ' The format text enters a string, such as "7". For the number 7, select JSON.' : "";
  return `The key does not have ${name}.${hint}`;
}
