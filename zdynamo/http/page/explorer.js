// The key explorer: get, put, delete, list and explain, with siblings side by side and a way to settle them.

import { byId, make, say } from "./dom.js";
import { explained } from "./explained.js";
import { NotAsked, ask, errorOf, jsonOf, listPath, partsOf, pathOf, textOf } from "./keys.js";
import { bytes as inBytes, moment, plural } from "./words.js";

const CONTEXT = "zdynamo-context";
const EXPIRES = "zdynamo-expires-ms";
const DATA = "application/msgpack";
const STORED_TYPE = "zdynamo-stored-type";
const JSON_TYPE = "application/json", TEXT = "text/plain";
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const SHOWN_MAX = 20_000;  // characters of a value; more are not shown
const BYTES_MAX = 256;     // that are shown of a value that is no text
const LISTED = 50;         // keys at a time
const KEY_MAX = 40;        // characters of a key in a button or a heading
const SURE_MS = 5_000;     // in which a second tap on Delete deletes
const ABSENT = 404, SIBLINGS = 300;
const WRITES = ["PUT", "DELETE"];

/** What was asked for is not what is wanted any more: another request was made meanwhile. */
class Overtaken extends Error {}

export class Explorer {
  #form; #put; #answer; #explained; #choose; #button;
  #turn = 0;     // of what is wanted last: answers to anything earlier are dropped
  #seen = null;  // {bucket, key, context, type}: what the last answer showed, which a put may replace
  #told = null;  // {bucket, key}: what is explained
  #sure = 0;     // the timer of a Delete that waits for its second tap; 0: none does

  /** `choose`: told the partition of a key that is explained. */
  constructor(section, choose) {
    this.#choose = choose;
    [this.#form, this.#put] = ["key-form", "put-form"].map(byId);
    [this.#answer, this.#explained] = ["answer", "explained"].map(byId);
    const actions = {
      explain: () => this.#try(ask => this.#explain(ask, this.#asked())),
      list: () => this.#try(ask => this.#list(ask, this.#asked())),
      delete: () => this.#deletePressed(),
    };
    section.addEventListener("click", event => {
      const act = actions[event.target.dataset?.do];
      if (act && event.detail < 2) act();  // a double click is one tap
    });
    this.#button = section.querySelector("[data-do=delete]");
    this.#button.addEventListener("keydown", event => event.repeat && event.preventDefault());  // held down is one tap
    this.#onSubmit(this.#form, ask => this.#get(ask, this.#asked()));
    this.#onSubmit(this.#put, ask => this.#putWhatIsGiven(ask, this.#asked()));
    for (const name of ["bucket", "key"]) this.#form.elements[name].addEventListener("input", () => this.#changed());
    this.#showReplace();
  }

  #onSubmit(form, work) {
    form.addEventListener("submit", event => {
      event.preventDefault();
      this.#try(work);
    });
  }

  async #get(ask, place) {
    const answer = await this.#show(ask, place);
    if (answer.status === ABSENT) this.#answer.replaceChildren(make("p.calm", {}, "There is no value under this key."));
  }

  /** What is under a key, and the answer that told it; nothing where there is nothing. */
  async #show(ask, place, tries = 3) {
    const answer = await ask("GET", pathOf("keys", place.bucket, place.key), { accept: "application/json" });
    this.#shows(place);
    this.#saw(answer, place);
    if (answer.status === SIBLINGS) return this.#siblings(ask, answer, place, tries);
    if (answer.ok) {
      const shown = valueShown(answer), until = expiry(answer.headers.get(EXPIRES));
      this.#answer.replaceChildren(card(`Value of ${named(place)}`, { ...shown, about: joined(shown.about, until) }));
    }
    else if (answer.status !== ABSENT) this.#fail(errorOf(answer));
    return answer;
  }

  /** Store the form's value. The key keeps its stored type, unless the user switches between text and JSON. */
  async #putWhatIsGiven(ask, place) {
    const { value: { value }, type: { value: chosen }, replace } = this.#put.elements, knows = this.#knows(place);
    const headers = replace.checked && knows ? { [CONTEXT]: this.#seen.context } : {};
    const stored = knows ? this.#seen.type : await fetchStoredType(place);
    const type = stored && editedAs(stored) === chosen ? stored : chosen;
    headers["content-type"] = type === DATA ? JSON_TYPE : type;
    await this.#write(ask, place, headers, value, type === DATA ? "?convert=1" : "");
  }

  #deletePressed() {
    const place = this.#asked();
    if (place.key && !this.#sure) return this.#askWhetherSure(place);
    this.#unsure();
    return this.#try(ask => this.#delete(ask, place));
  }

  /** A value that was written meanwhile stays, so it says what is there then. */
  async #delete(ask, place) {
    const knows = this.#knows(place), headers = knows ? { [CONTEXT]: this.#seen.context } : {};
    const answer = await ask("DELETE", pathOf("keys", place.bucket, place.key), headers);
    if (!answer.ok) {
      say(byId("request"), answer.line);
      return this.#fail(errorOf(answer));
    }
    const { status, ok } = await this.#show(ask, place);
    if (status === ABSENT) this.#answer.replaceChildren(make("p.calm", {}, "Deleted."));
    else if (ok || status === SIBLINGS) {
      const what = knows ? "shown" : "there";
      this.#answer.prepend(make("p.note", {}, `Deleted what was ${what}; what was written meanwhile is still there.`));
    }
    say(byId("request"), answer.line);
  }

  #askWhetherSure(place) {
    this.#sure = setTimeout(() => this.#unsure(), SURE_MS);
    say(this.#button, `Delete ${named(place)}?`);
    say(byId("request"), `Press Delete again to delete ${named(place)}.`);
  }

  #unsure() {
    clearTimeout(this.#sure);
    this.#sure = 0;
    say(this.#button, "Delete");
  }

  async #explain(ask, { bucket, key }) {
    const answer = await ask("GET", pathOf("explain", bucket, key));
    say(byId("request"), answer.line);
    if (!answer.ok) return this.#fail(errorOf(answer));
    const told = jsonOf(answer);
    this.#explained.replaceChildren(explained(told));
    this.#told = { bucket, key };
    if (told.owners.length) this.#choose(told.partition);
  }

  /** Keys that begin with what stands in the field; each is a button. */
  async #list(ask, { bucket, key }, after = "") {
    this.#shows(null);
    const query = new URLSearchParams({ limit: LISTED });
    if (key) query.set("prefix", key);
    if (after) query.set("after", after);
    const answer = await ask("GET", `${listPath(bucket)}?${query}`);
    say(byId("request"), answer.line);
    if (!answer.ok) return this.#fail(errorOf(answer));
    const lines = textOf(answer.bytes).trim().split("\n").map(line => JSON.parse(line)), last = lines.pop();
    const keys = lines.filter(line => "key" in line).map(line => this.#keyButton(bucket, line.key));
    const more = () => this.#try(ask => this.#list(ask, { bucket, key }, last.cursor));
    const next = last.done || !last.cursor ? null : make("button.chip-button", { type: "button", onclick: more }, "more ...");
    this.#answer.replaceChildren(keys.length || next
      ? make("div.keys", { role: "group", "aria-label": "Keys" }, ...keys, next) : make("p.calm", {}, "There is no such key."));
    if (last.error) this.#fail(last.error.message);
  }

  #keyButton(bucket, key) {
    if (typeof key !== "string" || /[\r\n]/.test(key)) {  // no field can hold it
      const name = typeof key === "string" ? JSON.stringify(key) : `base64 ${key.base64}`;
      return make("span.chip-button.off", { title: "not one line of text: use the command line" }, name);
    }
    const get = () => {
      this.#form.elements.bucket.value = bucket;
      this.#form.elements.key.value = key;
      this.#changed();
      return this.#try(ask => this.#get(ask, { bucket, key }));
    };
    return make("button.chip-button", { type: "button", onclick: get }, key);
  }

  /** In JSON they have their times, in multipart the bytes that are stored: what is shown is what can be kept. */
  async #siblings(ask, listed, place, tries) {
    const context = listed.headers.get(CONTEXT);
    const raw = await ask("GET", pathOf("keys", place.bucket, place.key), { accept: "multipart/mixed" });
    if (raw.status !== SIBLINGS || raw.headers.get(CONTEXT) !== context) {  // somebody has written in between
      if (tries > 1) return this.#show(ask, place, tries - 1);
      throw new NotAsked("The siblings are others each time: get the key again.");
    }
    const parts = partsOf(raw), { siblings } = jsonOf(listed), exact = parseExactly(listed)['"siblings"'];
    const cards = siblings.map((sibling, at) => card(`Sibling ${at + 1} of ${named(place)}`, {
      ...(parts[at].type === DATA ? dataShown(exact[at]['"value"']) : shownOf(parts[at].type, parts[at].bytes)),
      about: joined(`written ${moment(sibling.written_ms)}`, expiry(sibling.expires_ms)),
    }, this.#keepButton(place, context, parts[at], sibling.expires_ms)));
    const told = `${plural(siblings.length, "sibling")}: concurrent writes, of which none has seen the other.`;
    this.#answer.replaceChildren(
      make("p.note", {}, `${told} Keep one, or put what settles it.`), make("div.siblings", {}, ...cards));
    return listed;
  }

  /** It puts one in the place of all that are shown with it, under their key, whatever stands in the form by then. */
  #keepButton(place, context, { type, bytes }, expires = 0) {
    const headers = { "content-type": type, [CONTEXT]: context };
    const query = () => expires ? `?ttl_ms=${Math.max(1, expires - Date.now())}` : "?ttl_ms=0";
    const keep = () => this.#try(ask => this.#write(ask, place, headers, bytes, query()));
    return make("button", { type: "button", onclick: keep }, "Keep this one");
  }

  async #write(ask, place, headers, body, query = "") {
    const answer = await ask("PUT", pathOf("keys", place.bucket, place.key) + query, headers, body);
    if (!answer.ok) {
      say(byId("request"), answer.line);
      return this.#fail(errorOf(answer));
    }
    await this.#get(ask, place);
    if (this.#explained.hasChildNodes()) await this.#explain(ask, place);
    say(byId("request"), answer.line);
  }

  #asked() {
    const { bucket, key } = this.#form.elements;
    return { bucket: bucket.value, key: key.value };
  }

  #saw(answer, { bucket, key }) {
    say(byId("request"), answer.line);
    const context = answer.headers.get(CONTEXT), type = storedType(answer);
    this.#seen = context ? { bucket, key, context, type } : null;
    if (type) this.#put.elements.type.value = editedAs(type);
    this.#showReplace();
  }

  /** What was explained goes when something else is shown. */
  #shows(place) {
    if (!this.#told || place?.bucket === this.#told.bucket && place.key === this.#told.key) return;
    this.#told = null;
    this.#explained.replaceChildren();
    this.#choose(null);
  }

  #knows({ bucket, key }) {
    return this.#seen !== null && this.#seen.bucket === bucket && this.#seen.key === key;
  }

  #changed() {
    this.#unsure();
    this.#showReplace();
  }

  #showReplace() {
    const knows = this.#knows(this.#asked());
    this.#put.elements.replace.disabled = !knows;
    say(byId("replace-about"), knows ? "Replace exactly what is shown" : "Overwrite: nothing is shown yet");
  }

  #fail(message) {
    this.#answer.replaceChildren(make("p.failed", { role: "alert" }, message));
  }

  /** `work`: told how to ask. What it asks for is dropped once something else is wanted, but for writes that failed. */
  async #try(work) {
    const turn = ++this.#turn;
    const askInTurn = async (method, ...more) => {
      const answer = await ask(method, ...more);
      if (turn !== this.#turn && (answer.ok || !WRITES.includes(method))) throw new Overtaken();
      return answer;
    };
    try {
      await work(askInTurn);
    } catch (error) {
      if (error instanceof Overtaken) return;
      if (!(error instanceof NotAsked)) console.error(error);
      this.#fail(error.message);
    }
  }
}

/** Return the stored type that an edit should keep, or null if there is no value or the form cannot produce one. */
function storedType(answer) {
  let type = null;
  if (answer.status === SIBLINGS) type = jsonOf(answer).siblings[0].content_type;
  else if (answer.ok) type = answer.headers.get(STORED_TYPE) ?? answer.headers.get("content-type");
  return /^(image|audio|video)\/(?!svg)|charset=(?!"?utf-8)/i.test(type) ? null : type;
}

async function fetchStoredType({ bucket, key }) {
  return storedType(await ask("GET", pathOf("keys", bucket, key), { accept: JSON_TYPE }));
}

const editedAs = type => type === DATA || type === JSON_TYPE ? JSON_TYPE : TEXT;

function valueShown(answer) {
  if (answer.headers.get(STORED_TYPE) === DATA) return dataShown(parseExactly(answer));
  return shownOf(answer.headers.get("content-type"), answer.bytes);
}

function shownOf(type, bytes) {
  const text = textOf(bytes), about = inBytes(bytes.length);
  if (text === null) {
    const digits = [...bytes.slice(0, BYTES_MAX)].map(byte => byte.toString(16).padStart(2, "0")).join(" ");
    return { type, about, text: bytes.length > BYTES_MAX ? `${digits} ...` : digits };
  }
  return { type, about, text: type === "application/json" ? indented(text) : text };
}

/** Unless it says something else then: large numbers do not come out of a browser as they went in. */
function indented(text) {
  try {
    const value = JSON.parse(text), compact = text.replace(/("(?:[^"\\]|\\.)*")|\s+/g, "$1");
    return JSON.stringify(value) === compact ? JSON.stringify(value, null, 2) : text;
  } catch {
    return text;
  }
}

const joined = (...facts) => facts.filter(Boolean).join(" · ");
const expiry = ms => ms ? `expires ${moment(Number(ms))}` : "";

function named({ bucket, key }) {
  const brief = key.length > KEY_MAX ? `${key.slice(0, KEY_MAX)}…` : key;
  return bucket === "default" ? brief : `${brief} in ${bucket}`;
}

/** Parse JSON, keeping each name, string and number as its source text, because JavaScript rounds large integers. */
function parseExactly({ bytes }) {
  return JSON.parse(textOf(bytes).replace(STRING_OR_NUMBER, source => JSON.stringify(source)));
}

/** Format a result of `parseExactly`. */
function dataShown(exact) {
  const text = JSON.stringify(exact, null, 2).replace(STRING_OR_NUMBER, quoted => JSON.parse(quoted));
  return { type: DATA, about: "as JSON", text };
}

function card(title, { type, about, text }, ...more) {
  const rest = text.length - SHOWN_MAX;
  const cut = rest > 0 ? `${text.slice(0, SHOWN_MAX)}\n... (${plural(rest, "more character")})` : text;
  const kind = make("span.soft", {}, joined(type, about));
  return make("article.value", {}, make("header", {}, make("h3", {}, title), kind), make("pre", { tabindex: "0" }, cut), ...more);
}
