// The explorer's message line, which reports the outcome of an action or asks for a confirmation.
// It follows the form that was used last, so that it is in view without covering anything.

import { byId, html, setText } from "./dom.js";

const CONFIRM_MS = 5_000;  // Time allowed for the second press that confirms an action.

export class Outcome {
  #element = byId("outcome");
  #anchor = byId("key-form");  // The part of the explorer that the next message follows.
  #asking = null;  // {button, label, timer} of the action that awaits confirmation.

  /** Show later messages below the part of the explorer that contains this control. */
  follow(control) {
    this.#anchor = control.closest("#explorer > *");
  }

  /** Show a message. `kind` is "plain", "done", "warning" or "failed". With `isQuiet`, the page does not scroll to it. */
  show(kind, message, { isQuiet = false } = {}) {
    this.clear();
    if (this.#anchor.nextElementSibling !== this.#element) this.#anchor.after(this.#element);
    this.#element.append(html(`p.${kind}`, { role: kind === "failed" || kind === "warning" ? "alert" : null }, message));
    if (!isQuiet) this.#element.scrollIntoView({ block: "nearest" });
  }

  /** Remove the message if it is this one. */
  withdraw(message) {
    if (this.#element.textContent === message) this.clear();
  }

  /** Add a warning below the message, unless it is already there. */
  add(warning) {
    if (this.#element.lastChild?.textContent !== warning) this.#element.append(html("p.warning", { role: "alert" }, warning));
  }

  clear() {
    this.cancelConfirmation();
    this.#element.replaceChildren();
  }

  /** Return true if this press of the button confirms the previous one. Otherwise, show the question and return false. */
  confirm(button, question) {
    if (this.#asking?.button === button) {
      this.cancelConfirmation();
      return true;
    }
    this.show("warning", `${question} Press Confirm within ${CONFIRM_MS / 1000} seconds.`);
    this.#asking = { button, label: button.textContent, timer: setTimeout(() => this.cancelConfirmation(), CONFIRM_MS) };
    setText(button, "Confirm");
    button.scrollIntoView({ block: "nearest" });
    return false;
  }

  cancelConfirmation() {
    if (!this.#asking) return;
    const { button, label, timer } = this.#asking;
    this.#asking = null;
    clearTimeout(timer);
    setText(button, label);
    this.#element.replaceChildren();
  }
}
