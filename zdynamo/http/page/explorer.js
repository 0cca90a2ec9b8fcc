// The key explorer: get, put, update, delete, list, explain and sibling resolution.

import { saveTarget } from "./address.js";
import { byId, html, setText, table } from "./dom.js";
import { renderExplanation } from "./explanation.js";
import { RequestError, request, errorOf, jsonOf, listPath, partsOf, pathOf, textOf } from "./api.js";
import { bytes as formatSize, timestamp, plural } from "./format.js";
import { UpdateForm } from "./updates.js";

const CONTEXT = "zdynamo-context";
const VERSION = "zdynamo-version";  // Only linearizable buckets send this header.
const DATA_TYPE = "zdynamo-type";  // Only counter, set and map buckets send this header.
const EXPIRES = "zdynamo-expires-ms";
const DATA = "application/msgpack";
const STORED_TYPE = "zdynamo-stored-type";
const JSON_TYPE = "application/json", TEXT = "text/plain";
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const SHOWN_MAX = 20_000;  // Maximum characters shown of a value.
const BYTES_MAX = 256;  // Maximum bytes shown of a binary value.
const PAGE_KEYS = 50;  // Keys per page.
const KEY_MAX = 40;  // Maximum characters of a key in a button or heading.
const PREVIEW_MAX = 120;  // Maximum characters of a value in the table of a group.
const GROUP_COLUMNS = [{ title: "Key" }, { title: "Value" }];
const CONFIRM_MS = 5_000;  // Time allowed for the second click that confirms a delete.
const BAD_REQUEST = 400, ABSENT = 404, WRONG_TYPE = 409, SIBLINGS = 300;
const WRITES = ["PUT", "PATCH", "DELETE"];

/** The user started another action before the response arrived. */
class Superseded extends Error {}

export class Explorer {
  #form; #put; #updates; #response; #explained; #choose; #button;
  #action = 0;  // Number of the latest action. Responses to earlier actions are dropped.
  #version = null;  // {bucket, key, context, type, expires} of the displayed value.
  #explainedKey = null;  // {bucket, key} of the displayed explanation.
  #confirmTimer = 0;  // Timer of a delete that awaits confirmation, or 0.

  /** `choose` is called with the partition of an explained key, or null. */
  constructor(section, choose) {
    this.#choose = choose;
    [this.#form, this.#put] = ["key-form", "put-form"].map(byId);
    [this.#response, this.#explained] = ["answer", "explained"].map(byId);
    this.#updates = new UpdateForm(body => this.#try(request => this.#update(request, this.#formTarget(), body())));
    const actions = {
      explain: () => this.#try(request => this.#explain(request, this.#formTarget())),
      list: () => this.#try(request => this.#list(request, this.#formTarget())),
      delete: () => this.#deletePressed(),
    };
    section.addEventListener("click", event => {
      const act = actions[event.target.dataset?.do];
      if (act && event.detail < 2) act();  // A double click counts once.
    });
    this.#button = section.querySelector("[data-do=delete]");
    this.#button.addEventListener("keydown", event => event.repeat && event.preventDefault());  // Ignore auto-repeat.
    this.#onSubmit(this.#form, request => this.#get(request, this.#formTarget()));
    this.#onSubmit(this.#put, request => this.#putFormValue(request, this.#formTarget()));
    for (const name of ["bucket", "key"]) this.#form.elements[name].addEventListener("input", () => this.#onTargetChanged());
    this.#form.elements.bucket.addEventListener("input", event => this.#updates.select(event.target.value));
    this.#showReplace();
  }

  /** Select a bucket and list its keys. */
  open(bucket) {
    this.#select(bucket, "");
    this.#form.elements.key.focus();
    return this.#try(request => this.#list(request, { bucket, key: "" }));
  }

  /** Select a key and show its value. */
  openKey(bucket, key) {
    this.#select(bucket, key);
    return this.#try(request => this.#get(request, this.#formTarget()));
  }

  #select(bucket, key) {
    this.#form.elements.bucket.value = bucket;
    this.#form.elements.key.value = key;
    this.#updates.select(bucket);
    this.#onTargetChanged();
  }

  #onSubmit(form, work) {
    form.addEventListener("submit", event => {
      event.preventDefault();
      this.#try(work);
    });
  }

  async #get(request, target) {
    const response = await this.#show(request, target);
    if (response.status === ABSENT) this.#response.replaceChildren(html("p.empty", {}, "There is no value under this key."));
  }

  /** Fetch and display a key's value or siblings, and return the response. The caller handles a missing key. */
  async #show(request, target, tries = 3) {
    const response = await request("GET", pathOf("keys", target.bucket, target.key), { accept: "application/json" });
    saveTarget(target);
    this.#clearOtherExplanation(target);
    if (response.ok || response.status === SIBLINGS) this.#updates.learn(target.bucket, response.headers.get(DATA_TYPE));
    else if (response.status === ABSENT) this.#updates.refresh();
    this.#rememberVersion(response, target);
    if (response.status === SIBLINGS) return this.#siblings(request, response, target, tries);
    if (response.ok) {
      const shown = formatValue(response), until = expiry(response.headers.get(EXPIRES));
      const version = response.headers.get(VERSION), about = joined(shown.about, version && `version ${version}`, until);
      this.#response.replaceChildren(card(`Value of ${keyLabel(target)}`, { ...shown, about }));
    }
    else if (response.status !== ABSENT) this.#fail(errorOf(response));
    return response;
  }

  /** Store the form's value. The key keeps its expiry, and its stored type unless the user switches between text and JSON. */
  async #putFormValue(request, target) {
    const { value: { value }, type: { value: chosen }, replace } = this.#put.elements, hasVersion = this.#hasVersion(target);
    const headers = replace.checked && hasVersion ? { [CONTEXT]: this.#version.context } : {};
    const { type: stored, expires } = hasVersion ? this.#version : await fetchStored(target);
    const type = stored && editedAs(stored) === chosen ? stored : chosen;
    headers["content-type"] = type === DATA ? JSON_TYPE : type;
    const query = ttl => {
      const parameters = [type === DATA && "convert=1", expires !== null && ttl].filter(Boolean);
      return parameters.length ? `?${parameters.join("&")}` : "";
    };
    const put = ttl => request("PUT", pathOf("keys", target.bucket, target.key) + query(ttl), headers, value);
    let response = await put("keep_ttl=1");
    // Below feature level 3, nodes refuse keep_ttl, and the browser's clock has to do.
    if (response.status === BAD_REQUEST && expires !== null) response = await put(ttlUntil(expires));
    await this.#showWritten(request, target, response);
  }

  /** Update a counter, set or map. */
  #update(request, target, body) {
    return this.#write(request, "PATCH", target, { "content-type": JSON_TYPE }, body);
  }

  #deletePressed() {
    const target = this.#formTarget();
    if (target.key && !this.#confirmTimer) return this.#confirmDelete(target);
    this.#cancelConfirmation();
    return this.#try(request => this.#delete(request, target));
  }

  /** Delete the key, then read it again, because a concurrent write survives the delete. */
  async #delete(request, target) {
    const hasVersion = this.#hasVersion(target), headers = hasVersion ? { [CONTEXT]: this.#version.context } : {};
    const response = await request("DELETE", pathOf("keys", target.bucket, target.key), headers);
    if (!response.ok) {
      setText(byId("request"), response.line);
      return this.#fail(errorOf(response));
    }
    const { status, ok } = await this.#show(request, target);
    if (status === ABSENT) this.#response.replaceChildren(html("p.empty", {}, "Deleted."));
    else if (ok || status === SIBLINGS) {
      this.#response.prepend(html("p.note", {}, "The earlier value was deleted, but a concurrent write remains."));
    }
    setText(byId("request"), response.line);
  }

  #confirmDelete(target) {
    this.#confirmTimer = setTimeout(() => this.#cancelConfirmation(), CONFIRM_MS);
    setText(this.#button, `Delete ${keyLabel(target)}?`);
    setText(byId("request"), `Press Delete again to delete ${keyLabel(target)}.`);
  }

  #cancelConfirmation() {
    clearTimeout(this.#confirmTimer);
    this.#confirmTimer = 0;
    setText(this.#button, "Delete");
  }

  async #explain(request, { bucket, key }) {
    const response = await request("GET", pathOf("explain", bucket, key));
    setText(byId("request"), response.line);
    if (!response.ok) return this.#fail(errorOf(response));
    const explanation = jsonOf(response);
    this.#explained.replaceChildren(renderExplanation(explanation));
    this.#explainedKey = { bucket, key };
    saveTarget({ bucket, key });
    if (explanation.owners.length) this.#choose(explanation.partition);
  }

  /** List one page of the keys that have the prefix `key`, as buttons. */
  async #list(request, { bucket, key }, after = "") {
    saveTarget({ bucket });
    this.#clearOtherExplanation(null);
    if (!after && key.includes("/") && await isGrouped(request, bucket)) return this.#listGroup(request, { bucket, key });
    const query = new URLSearchParams({ limit: PAGE_KEYS });
    if (key) query.set("prefix", key);
    if (after) query.set("after", after);
    const response = await request("GET", `${listPath("keys", bucket)}?${query}`);
    setText(byId("request"), response.line);
    if (!response.ok) return this.#fail(errorOf(response));
    const lines = textOf(response.bytes).trim().split("\n").map(line => JSON.parse(line)), last = lines.pop();
    const keys = lines.filter(line => "key" in line).map(line => this.#keyButton(bucket, line.key));
    const more = () => this.#try(request => this.#list(request, { bucket, key }, last.cursor));
    const next = last.done || !last.cursor ? null : html("button.chip-button", { type: "button", onclick: more }, "more ...");
    this.#response.replaceChildren(keys.length || next
      ? html("div.keys", { role: "group", "aria-label": "Keys" }, ...keys, next) : html("p.empty", {}, "No keys match."));
    if (last.error) this.#fail(last.error.message);
  }

  /** Show one page of a group in order, with the start of each value. `after` is the cursor of the previous page. */
  async #listGroup(request, target, reverse = false, after = null) {
    const query = new URLSearchParams({ prefix: target.key, limit: PAGE_KEYS });
    if (reverse) query.set("reverse", 1);
    const response = await request("GET", `${listPath("range", target.bucket)}?${query}${after ? `&after=${encodeKey(after)}` : ""}`);
    setText(byId("request"), response.line);
    if (!response.ok) return this.#fail(errorOf(response));
    const { items, cursor } = jsonOf(response), exact = parseExactly(response)['"items"'];
    if (!items.length) return this.#response.replaceChildren(html("p.empty", {}, after ? "No further keys match." : "No keys match."));
    const rows = items.map((item, index) => [this.#keyButton(target.bucket, item.key), preview(item, exact[index]['"value"'])]);
    const button = (label, ...page) => html("button", {
      type: "button", onclick: () => this.#try(request => this.#listGroup(request, target, ...page)),
    }, label);
    const about = html("span.soft", {}, `${plural(items.length, "key")} in ${reverse ? "descending" : "ascending"} order`);
    this.#response.replaceChildren(
      html("div.group-head", {}, about, button("Reverse", !reverse), cursor && button("Next page", reverse, cursor)),
      html("div.group", {}, table("Keys of the group", GROUP_COLUMNS, rows)));
  }

  #keyButton(bucket, key) {
    if (typeof key !== "string" || /[\r\n]/.test(key)) {  // A text input cannot represent this key.
      const name = typeof key === "string" ? JSON.stringify(key) : `base64 ${key.base64}`;
      return html("span.chip-button.off", { title: "This key is binary or has line breaks: use the command line" }, name);
    }
    return html("button.chip-button", { type: "button", onclick: () => this.openKey(bucket, key) }, key);
  }

  /** Display siblings. The JSON response has their timestamps, and a multipart response has their exact bytes. */
  async #siblings(request, listed, target, tries) {
    const context = listed.headers.get(CONTEXT);
    const raw = await request("GET", pathOf("keys", target.bucket, target.key), { accept: "multipart/mixed" });
    if (raw.status !== SIBLINGS || raw.headers.get(CONTEXT) !== context) {  // The key changed between the reads.
      if (tries > 1) return this.#show(request, target, tries - 1);
      throw new RequestError("The siblings keep changing: get the key again.");
    }
    const parts = partsOf(raw), { siblings } = jsonOf(listed), exact = parseExactly(listed)['"siblings"'];
    const cards = siblings.map((sibling, index) => card(`Sibling ${index + 1} of ${keyLabel(target)}`, {
      ...(parts[index].type === DATA ? formatData(exact[index]['"value"']) : formatBytes(parts[index].type, parts[index].bytes)),
      about: joined(`written ${timestamp(sibling.written_ms)}`, expiry(sibling.expires_ms)),
    }, this.#keepButton(target, context, parts[index], sibling.expires_ms)));
    const summary = `${plural(siblings.length, "sibling")} from concurrent writes.`;
    this.#response.replaceChildren(
      html("p.note", {}, `${summary} Keep one, or put a merged value.`), html("div.siblings", {}, ...cards));
    return listed;
  }

  /** Create a button that replaces the displayed siblings with one of them, regardless of later edits to the form. */
  #keepButton(target, context, { type, bytes }, expires = 0) {
    const headers = { "content-type": type, [CONTEXT]: context };
    const keep = () => this.#try(request => this.#write(request, "PUT", target, headers, bytes, `?${ttlUntil(expires)}`));
    return html("button", { type: "button", onclick: keep }, "Keep this one");
  }

  async #write(request, method, target, headers, body, query = "") {
    const response = await request(method, pathOf("keys", target.bucket, target.key) + query, headers, body);
    await this.#showWritten(request, target, response);
  }

  async #showWritten(request, target, response) {
    if (response.status === WRONG_TYPE) this.#updates.refresh();
    if (!response.ok) {
      setText(byId("request"), response.line);
      return this.#fail(errorOf(response));
    }
    await this.#get(request, target);
    if (this.#explained.hasChildNodes()) await this.#explain(request, target);
    setText(byId("request"), response.line);
  }

  #formTarget() {
    const { bucket, key } = this.#form.elements;
    return { bucket: bucket.value, key: key.value };
  }

  #rememberVersion(response, { bucket, key }) {
    setText(byId("request"), response.line);
    const context = response.headers.get(CONTEXT), type = storedType(response);
    this.#version = context ? { bucket, key, context, type, expires: expiryOf(response) } : null;
    if (type) this.#put.elements.type.value = editedAs(type);
    this.#showReplace();
  }

  /** Remove the explanation unless it describes `target`. */
  #clearOtherExplanation(target) {
    if (!this.#explainedKey || target?.bucket === this.#explainedKey.bucket && target.key === this.#explainedKey.key) return;
    this.#explainedKey = null;
    this.#explained.replaceChildren();
    this.#choose(null);
  }

  /** Return true if a write can carry the displayed value's context. Counters, sets and maps refuse contexts. */
  #hasVersion({ bucket, key }) {
    if (this.#updates.typeOf(bucket)) return false;
    return this.#version !== null && this.#version.bucket === bucket && this.#version.key === key;
  }

  #onTargetChanged() {
    this.#cancelConfirmation();
    this.#showReplace();
  }

  #showReplace() {
    const hasVersion = this.#hasVersion(this.#formTarget());
    this.#put.elements.replace.disabled = !hasVersion;
    setText(byId("replace-about"), hasVersion ? "Replace only the version shown" : "Overwrite any existing value");
  }

  #fail(message) {
    this.#response.replaceChildren(html("p.failed", { role: "alert" }, message));
  }

  /** Run `work` with a request function and display any error. A later action drops its responses, except failed writes. */
  async #try(work) {
    const action = ++this.#action;
    const requestIfCurrent = async (method, ...more) => {
      const response = await request(method, ...more);
      if (action !== this.#action && (response.ok || !WRITES.includes(method))) throw new Superseded();
      return response;
    };
    try {
      await work(requestIfCurrent);
    } catch (error) {
      if (error instanceof Superseded) return;
      if (!(error instanceof RequestError)) console.error(error);
      this.#fail(error.message);
    }
  }
}

async function isGrouped(request, bucket) {
  const response = await request("GET", "v1/buckets");
  return response.ok && jsonOf(response).buckets.some(({ name, grouped }) => grouped && name === bucket);
}

/** Percent-encode a key from a JSON response, which is text or `{base64}`. */
function encodeKey(key) {
  if (typeof key === "string") return encodeURIComponent(key);
  return [...atob(key.base64)].map(byte => `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`).join("");
}

/** Summarize an item of a range in one line. `exact` is its value from `parseExactly`. */
function preview({ error, siblings }, exact) {
  if (error || siblings) return html("span.soft", {}, error?.message ?? plural(siblings.length, "sibling"));
  const text = formatData(exact).text.replace(/\n */g, " ");
  return html("code", {}, text.length > PREVIEW_MAX ? `${text.slice(0, PREVIEW_MAX)}…` : text);
}

/** Return the stored type that an edit should keep, or null if there is no value or the form cannot produce one. */
function storedType(response) {
  let type = null;
  if (response.status === SIBLINGS) type = jsonOf(response).siblings[0].content_type;
  else if (response.ok) type = response.headers.get(STORED_TYPE) ?? response.headers.get("content-type");
  return /^(image|audio|video)\/(?!svg)|x-redis-z?set|charset=(?!"?utf-8)/i.test(type) ? null : type;
}

/** Return the Unix time at which a key's last value expires, 0 for never, or null if it has no value. */
function expiryOf(response) {
  if (response.status !== SIBLINGS) return response.ok ? Number(response.headers.get(EXPIRES)) : null;
  const times = jsonOf(response).siblings.map(sibling => sibling.expires_ms ?? 0);
  return times.includes(0) ? 0 : Math.max(...times);
}

const ttlUntil = expires => `ttl_ms=${expires && Math.max(1, expires - Date.now())}`;

async function fetchStored({ bucket, key }) {
  const response = await request("GET", pathOf("keys", bucket, key), { accept: JSON_TYPE });
  return { type: storedType(response), expires: expiryOf(response) };
}

const editedAs = type => type === DATA || type === JSON_TYPE ? JSON_TYPE : TEXT;

function formatValue(response) {
  if (response.headers.has(DATA_TYPE)) return formatDataType(response.headers.get(DATA_TYPE), parseExactly(response));
  if (response.headers.get(STORED_TYPE) === DATA) return formatData(parseExactly(response));
  return formatBytes(response.headers.get("content-type"), response.bytes);
}

function formatBytes(type, bytes) {
  const text = textOf(bytes), about = formatSize(bytes.length);
  if (text === null) {
    const digits = [...bytes.slice(0, BYTES_MAX)].map(byte => byte.toString(16).padStart(2, "0")).join(" ");
    return { type, about, text: bytes.length > BYTES_MAX ? `${digits} ...` : digits };
  }
  return { type, about, text: type === "application/json" ? indented(text) : text };
}

/** Indent JSON, unless parsing would change it, for example by rounding a large integer. */
function indented(text) {
  try {
    const value = JSON.parse(text), compact = text.replace(/("(?:[^"\\]|\\.)*")|\s+/g, "$1");
    return JSON.stringify(value) === compact ? JSON.stringify(value, null, 2) : text;
  } catch {
    return text;
  }
}

const joined = (...facts) => facts.filter(Boolean).join(" · ");
const expiry = ms => ms ? `expires ${timestamp(Number(ms))}` : "";

function keyLabel({ bucket, key }) {
  const brief = key.length > KEY_MAX ? `${key.slice(0, KEY_MAX)}…` : key;
  return bucket === "default" ? brief : `${brief} in ${bucket}`;
}

/** Parse JSON, keeping each name, string and number as its source text, because JavaScript rounds large integers. */
function parseExactly({ bytes }) {
  return JSON.parse(textOf(bytes).replace(STRING_OR_NUMBER, source => JSON.stringify(source)));
}

/** Format a result of `parseExactly`. */
function formatData(exact) {
  const text = JSON.stringify(exact, null, 2).replace(STRING_OR_NUMBER, quoted => JSON.parse(quoted));
  return { type: DATA, about: "as JSON", text };
}

/** Format a counter, set or map from a result of `parseExactly`. */
function formatDataType(type, exact) {
  const about = type === "counter" ? "" : plural(Object.keys(exact).length, type === "set" ? "member" : "field");
  return { ...formatData(exact), type, about };
}

function card(title, { type, about, text }, ...more) {
  const rest = text.length - SHOWN_MAX;
  const cut = rest > 0 ? `${text.slice(0, SHOWN_MAX)}\n... (${plural(rest, "more character")})` : text;
  const kind = html("span.soft", {}, joined(type, about));
  return html("article.value", {}, html("header", {}, html("h3", {}, title), kind), html("pre", { tabindex: "0" }, cut), ...more);
}
