// The key explorer's form for counters, sets and maps. It replaces the put form, because these buckets refuse puts.

import { byId, html } from "./dom.js";
import { RequestError, jsonOf, request } from "./api.js";

const textInput = (label, name, attributes = {}) =>
  html("label.field", {}, label, html("input", { name, spellcheck: "false", autocapitalize: "off", ...attributes }));
const formatChoice = () => html("label.field", {}, "Format",
  html("select", { name: "format" }, html("option", { value: "text" }, "text"), html("option", { value: "json" }, "JSON")));

// For each type, the inputs and the PATCH body of each button. Bodies are built as text, so large integers stay exact.
const FORMS = {
  counter: {
    inputs: () => [textInput("Amount", "amount", { value: "1", required: true, pattern: "0|-?[1-9][0-9]*", title: "An integer" })],
    buttons: { "Increment": ({ amount }) => `{"increment": ${amount.value}}` },
  },
  set: {
    inputs: () => [textInput("Member", "member"), formatChoice()],
    buttons: {
      "Add member": ({ member, format }) => `{"add": [${jsonText(member, format)}]}`,
      "Remove member": ({ member, format }) => `{"remove": [${jsonText(member, format)}]}`,
    },
  },
  map: {
    inputs: () => [textInput("Field", "field"), textInput("Value", "value"), formatChoice()],
    buttons: {
      "Put field": ({ field, value, format }) => `{"put": {${fieldName(field, format)}: ${jsonText(value, format)}}}`,
      "Remove field": ({ field, format }) => `{"remove": [${fieldName(field, format)}]}`,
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

  /** `send` is called with a function that returns the PATCH body, or throws RequestError. */
  constructor(send) {
    this.#form.addEventListener("submit", event => {
      event.preventDefault();
      const body = FORMS[this.#shown].buttons[event.submitter.textContent];
      send(() => body(this.#form.elements));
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
    this.#form.replaceChildren(...inputs(), html("div.buttons", {},
      ...Object.keys(buttons).map((label, index) => html(index ? "button" : "button.primary", { type: "submit" }, label))));
  }
}

/** Return a field name as JSON. In that format, a quoted name is read as it is shown, so it can have line breaks. */
function fieldName(input, format) {
  return input.value.startsWith('"') ? jsonText(input, format) : JSON.stringify(input.value);
}

/** Return an input's content as one JSON value. Throws RequestError. */
function jsonText(input, format) {
  if (format.value === "text") return JSON.stringify(input.value);
  try {
    JSON.parse(input.value);
  } catch {
    throw new RequestError(`The ${input.name} is not valid JSON: correct it, or select the format text.`);
  }
  return input.value;
}
