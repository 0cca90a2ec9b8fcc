// The form for a key's expiry. It sends durations, which the cluster adds to its own time, and never reads the browser's clock.

import { RequestError } from "./api.js";
import { byId, setText } from "./dom.js";
import { timestamp } from "./format.js";
import { expiryOf } from "./stored.js";

const DATE_PRECISION_MS = 1_000;  // The header Date has whole seconds.
const ABOUT = {
  counter: "A counter's expiry can only be extended or removed. An increment sets it only for a new counter.",
  set: "A set's expiry can only be extended or removed. A member that you add gets the selected expiry.",
  map: "A map's expiry can only be extended or removed. A field that you put gets the selected expiry.",
};

export class ExpiryForm {
  #form = byId("expiry-form"); #fields = this.#form.elements;
  #stored = null;
  #draft = { hasDraft: false, expires: null };  // As in the Editor.

  /** `apply` is called when the user submits a new expiry. */
  constructor(apply) {
    this.#form.addEventListener("submit", event => {
      event.preventDefault();
      if (!this.isKept) apply();
    });
    this.#fields.choice.addEventListener("input", () => this.#render());
    this.#render();
  }

  /** Show the expiry of a result of `readKey`, or of an unknown key if it is null. */
  show(stored) {
    this.#stored = stored;
    this.#render();
  }

  /** Follow the editor. A draft is put together with the expiry, which by default is that of its sibling. */
  showDraft({ hasDraft, expires }) {
    this.#draft = { hasDraft, expires };
    this.#render();
  }

  /** Select the key's current expiry. */
  reset() {
    const hadFocus = this.#form.contains(document.activeElement);
    this.#form.reset();
    this.#render();
    if (hadFocus) this.#fields.choice.focus();
  }

  get isKept() {
    return this.#fields.choice.value === "keep";
  }

  /** Return the selected `ttl_ms`, or null to keep the expiry. Throws RequestError. */
  ttl() {
    if (this.isKept) return null;
    if (this.#fields.choice.value === "never") return 0;
    const duration = this.#fields.duration.value.trim();
    // The API would read a plain number as milliseconds.
    if (/^\d.*[a-z]$/i.test(duration) && /[1-9]/.test(duration)) return duration;
    throw new RequestError("Enter a duration above zero with a unit, such as 90s, 30m, 1h30m or 7d.");
  }

  #render() {
    const { choice, duration, apply } = this.#fields, stored = this.#stored, exists = stored?.values.length > 0;
    const expires = exists && (this.#draft.expires ?? expiryOf(stored)), current = expires ? timestamp(expires) : "never";
    setText(choice.options[0], exists ? `unchanged (${current})` : stored ? "the bucket's default" : "unchanged, or the bucket's default");
    duration.parentElement.hidden = choice.value !== "after";
    apply.hidden = this.isKept || !exists || this.#draft.hasDraft && !stored.dataType;
    setText(apply, stored?.dataType ? "Extend expiry" : "Set expiry");
    const about = !this.isKept && ABOUT[stored?.dataType] || "";
    setText(byId("expiry-about"), about);
    byId("expiry-about").hidden = !about;
  }
}

/** Return the `ttl_ms` that ends within a second before `expires`. `now` is from a fresh `readKey`. Throws RequestError. */
export function ttlUntil(expires, now) {
  if (!expires) return 0;
  const ttl = expires - now - DATE_PRECISION_MS;
  if (ttl > 0) return ttl;
  throw new RequestError("The value is expiring: get the key again, or select a new expiry.");
}
