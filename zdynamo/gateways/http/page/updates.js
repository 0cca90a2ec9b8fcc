// The key explorer's form for counters, sets and maps. It replaces the put form, because these buckets refuse puts.

import { byId, html } from "./dom.js";
import { RequestError, jsonOf, request } from "./api.js";
import { isJson } from "./json.js";

const BASE64 = String.raw`([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?`;
const MEMBER = new RegExp(String.raw`^(".*"|-?\d+|\{\s*"base64"\s*:\s*"${BASE64}"\s*\})$`, "s");  // Applied to valid JSON.
const INTEGER_MIN = -(2n ** 63n), MEMBER_MAX = 2n ** 64n - 1n;

const textInput = (label, name, attributes = {}) =>
  html("label.field", {}, label, html("input", { name, spellcheck: "false", autocapitalize: "off", ...attributes }));
const formatChoice = () => html("label.field", {}, "Format",
  html("select", { name: "format" }, html("option", { value: "text" }, "text"), html("option", { value: "json" }, "JSON")));

// For each type, the inputs, and each button's update: {increment} or {operation, name, value}. JSON text keeps large integers exact.
const FORMS = {
  counter: {
    inputs: () => [textInput("Amount", "amount", { value: "1", required: true, pattern: "0|-?[1-9][0-9]*", title: "An integer" })],
    buttons: { "Increment": ({ amount }) => ({ increment: amountText(amount) }) },
  },
  set: {
    inputs: () => [textInput("Member", "member"), formatChoice()],
    buttons: {
      "Add member": ({ member, format }) => ({ operation: "add", name: memberText(member, format) }),
      "Remove member": ({ member, format }) => ({ operation: "remove", name: memberText(member, format) }),
    },
  },
  map: {
    inputs: () => [textInput("Field", "field"), textInput("Value", "value"), formatChoice()],
    buttons: {
      "Put field": ({ field, value, format }) => ({ operation: "put", name: fieldName(field, format), value: jsonText(value, format) }),
      "Remove field": ({ field, format }) => ({ operation: "remove", name: fieldName(field, format) }),
    },
  },
};

/** Return true if a bucket with this `conflict` setting stores counters, sets or maps. */
export const isDataType = conflict => Object.hasOwn(FORMS, conflict);

export class UpdateForm {
  #form = byId("update-form");
  #types = new Map();  // The type of each known counter, set or map bucket.
  #bucket = "";  // The bucket that the user has entered.
  #shown = null;  // The type for which the form was built, or null.
  #isListing = false;
  #inputs = {};  // By type. They keep their text while another type is shown.

  /** `send` is called with a function that returns the update, or throws RequestError. */
  constructor(send) {
    this.#form.addEventListener("submit", event => {
      event.preventDefault();
      const update = FORMS[this.#shown].buttons[event.submitter.textContent];
      send(() => update(this.#form.elements));
    });
  }

  /** Return "counter", "set" or "map", or null if the bucket is not known to have one of these types. */
  typeOf(bucket) {
    return this.#types.get(bucket) ?? null;
  }

  /** Record a bucket's type, and show the matching form. */
  learn(bucket, conflict) {
    if (isDataType(conflict)) this.#types.set(bucket, conflict);
    else this.#types.delete(bucket);
    this.#render();
  }

  /** Show the form for this bucket. */
  select(bucket) {
    this.#bucket = bucket;
    this.#render();
    this.refresh();
  }

  /** Look up the types of all buckets. A dropped bucket may have been replaced by one of another type. */
  async refresh() {
    if (this.#isListing) return;
    this.#isListing = true;
    try {
      const response = await request("GET", "v1/buckets");
      if (!response.ok) return;
      const typed = jsonOf(response).buckets.filter(({ conflict }) => isDataType(conflict));
      this.#types = new Map(typed.map(({ name, conflict }) => [name, conflict]));
      this.#render();
    } catch (error) {
      if (!(error instanceof RequestError)) console.error(error);  // The user's next action reports a lost connection.
    } finally {
      this.#isListing = false;
    }
  }

  #render() {
    const type = this.typeOf(this.#bucket);
    if (type === this.#shown) return;
    this.#shown = type;
    byId("put-form").hidden = type !== null;
    this.#form.hidden = type === null;
    if (type === null) return this.#form.replaceChildren();
    const { inputs, buttons } = FORMS[type];
    this.#form.replaceChildren(...this.#inputs[type] ??= inputs(), html("div.buttons", {},
      ...Object.keys(buttons).map((label, index) => html(index ? "button" : "button.primary", { type: "submit" }, label))));
  }
}

/** Return the amount of an increment. Throws RequestError. */
function amountText({ value }) {
  if (BigInt(value) >= INTEGER_MIN && BigInt(value) < -INTEGER_MIN) return value;
  throw new RequestError("The amount does not fit in a signed 64-bit integer: enter a smaller one.");
}

function requireText({ name, value }) {
  if (!value) throw new RequestError(`Enter a ${name}. For an empty one, select the format JSON and enter "".`);
}

/** Return a field name as JSON. In that format, a quoted name is read as it is shown, so it can have line breaks. */
function fieldName(input, format) {
  requireText(input);
  return input.value.startsWith('"') ? jsonText(input, format) : JSON.stringify(input.value);
}

/** Return a member of a set as JSON. Throws RequestError. */
function memberText(input, format) {
  requireText(input);
  const text = jsonText(input, format).trim();
  if (/^-?\d+$/.test(text) && (BigInt(text) < INTEGER_MIN || BigInt(text) > MEMBER_MAX)) {
    throw new RequestError("The member does not fit in 64 bits: enter a smaller integer, or select the format text.");
  }
  if (MEMBER.test(text)) return text;
  throw new RequestError('A member must be a string, an integer or {"base64": "..."}: correct it, or select the format text.');
}

/** Return an input's content as one JSON value. Throws RequestError. */
function jsonText(input, format) {
  if (format.value === "text") return JSON.stringify(input.value);
  if (!isJson(input.value)) throw new RequestError(`The ${input.name} is not valid JSON: correct it, or select the format text.`);
  return input.value;
}
