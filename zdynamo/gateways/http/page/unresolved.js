// The writes whose outcome is unknown. Each stays listed until a read or a repetition resolves it, or the user dismisses it.
//
// A read that lacks a write's result resolves nothing, because the write can still take effect later.

import { byId, html, replaceKeepingFocus } from "./dom.js";
import { clock } from "./format.js";
import { isSameKey } from "./stored.js";

export class Unresolved {
  #element = byId("unresolved"); #repeat;
  #writes = new Map();  // {at, before} by write. `before` is the result of `readKey` that was shown, or null.

  /** `repeat` is called with a write that the user wants to send again. */
  constructor(repeat) {
    this.#repeat = repeat;
  }

  get isEmpty() {
    return !this.#writes.size;
  }

  has(target) {
    return [...this.#writes.keys()].some(write => isSameKey(write.target, target));
  }

  add(write, before) {
    if (!this.#writes.has(write)) this.#writes.set(write, { at: Date.now(), before });
    this.#render();
  }

  remove(write) {
    if (this.#writes.delete(write)) this.#render();
  }

  /** Remove the writes that a result of `readKey` resolves, and return a sentence about each. */
  resolveWith(stored) {
    const sentences = [];
    for (const [write, { at, before }] of this.#writes) {
      if (!isSameKey(write.target, stored.target) || stored.context === before?.context) continue;
      const isVisible = write.isFulfilledBy?.(stored.values);
      const isOvertaken = write.isConditional && before?.version && stored.version && stored.version !== before.version;
      if (isVisible) sentences.push(`The key now shows the result of your write of ${clock(at)}.`);
      else if (isOvertaken) sentences.push(`The key has a later version, which your write of ${clock(at)} cannot replace.`);
      if (isVisible || isOvertaken) this.remove(write);
    }
    return sentences;
  }

  #render() {
    const button = (label, onclick) => html("button", { type: "button", onclick }, label);
    replaceKeepingFocus(this.#element, ...[...this.#writes].map(([write, { at }]) => html("div.warning", {},
      html("p", {}, `Unknown outcome since ${clock(at)}: ${write.subject} may have been ${write.verb}, or may be ${write.verb} later.`),
      html("div.buttons", {},
        write.isRepeatable && button("Repeat", () => this.#repeat(write)), button("Dismiss", () => this.remove(write))))));
  }
}
