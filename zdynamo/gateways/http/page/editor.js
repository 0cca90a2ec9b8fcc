// The form that edits a value. It holds the value that is shown or the user's draft, and every draft belongs to one key.

import { RequestError } from "./api.js";
import { byId, html, setText } from "./dom.js";
import { BYTES, DATA, TEXT, hasOnly } from "./stored.js";

const TYPES = new Map([[TEXT, "text"], [DATA, "JSON"], [BYTES, "bytes"]]);  // A stored value can add its own type.
const EAGER_CHARACTERS_MAX = 200_000;  // A longer value enters the form only on request, because its layout can take seconds.

const idOf = ({ bucket, key }) => JSON.stringify([bucket, key]);
const containsTyping = draft => Boolean(draft?.text) && draft.text !== draft.sibling?.text;

export class Editor {
  #form = byId("put-form"); #fields = this.#form.elements;
  #id = "";  // Identifies the selected key.
  #stored = null;  // The result of `readKey` for that key, or null if it has not been read.
  #isEditing = false;  // The user has begun to edit this key.
  // {text, type, base, sibling} by key. `base` is the context of the value that the edit began with, or null.
  #drafts = new Map();
  #carriedId = null;  // The key of the draft that follows the Key field: the user has just typed it, for a new key.
  #onChange;

  /** `put` is called with the Put button when the user submits the form, and `onChange` whenever the form is updated. */
  constructor(put, onChange) {
    this.#onChange = onChange;
    const { value, type, revert, unlock } = this.#fields;
    this.#form.addEventListener("submit", event => {
      event.preventDefault();
      put(this.#fields.put);
    });
    for (const field of [value, type]) field.addEventListener("input", () => this.#change({ text: value.value, type: type.value }));
    unlock.addEventListener("click", () => this.edit(this.#original));
    revert.addEventListener("click", () => {
      this.#drafts.delete(this.#id);
      this.#render();
      (unlock.hidden ? value : unlock).focus();
    });
    this.#render();
  }

  /** Select a key that has not been read. If the user is typing its name, the draft that they have just typed moves along. */
  select(target, { isTyped }) {
    const id = idOf(target), carried = this.#drafts.get(this.#carriedId);
    if (!isTyped || !carried) this.#carriedId = null;
    else if (!this.#drafts.has(id)) {
      this.#drafts.delete(this.#carriedId);
      this.#drafts.set(this.#carriedId = id, carried);
    }
    this.#id = id;
    this.#isEditing = false;
    this.#fields.conditional.checked = true;
    this.show(null);
  }

  /** Show what the selected key stores, or null if that is unknown. A draft stays, unless it adds nothing to the value. */
  show(stored) {
    this.#stored = stored;
    const draft = this.#draft;
    const isBlank = draft?.base === null && !draft.text && this.#values.length > 0;
    if (isBlank || draft && this.#editable && hasOnly(this.#values, draft)) this.#drafts.delete(this.#id);
    this.#render();
  }

  /** Fill the form with the text and type of a value, such as a sibling. */
  edit(value) {
    this.#drafts.delete(this.#id);
    this.#change(value, this.#values.length > 1 ? value : null);
    this.#fields.value.focus();
  }

  /** Put the form's content, as its button does. */
  submit() {
    this.#form.requestSubmit();
  }

  /** True if the form is shown, and has an edit to put. */
  get hasDraft() {
    return Boolean(this.#draft) && !this.#form.hidden;
  }

  /** True if the form has text that exists nowhere else. */
  get hasTypedText() {
    return containsTyping(this.#draft);
  }

  /** True if the draft of any key has such text. */
  get hasUnsavedText() {
    return [...this.#drafts.values()].some(containsTyping);
  }

  /** The expiry of the shown sibling that the draft began with, or null if there is none. */
  get expires() {
    return this.#values.length > 1 && !this.#isOutdated ? this.#draft?.sibling?.expires ?? null : null;
  }

  /** True if the form has the key's only value, as it is stored. */
  get isUnchanged() {
    return !this.#draft && this.#editable !== null;
  }

  /** True if a write must be refused when the key differs from what is shown. */
  get isConditional() {
    return this.#fields.conditional.checked;
  }

  /** Return what the user must confirm before a put, or null. */
  get risk() {
    if (this.#obstacle) return `${this.#obstacle}, and the text that you entered will replace it.`;
    if (this.#isOutdated) return "Your text does not come from the version that is shown, and will replace it.";
    if (!this.#stored && !this.isConditional) return "The key has not been read, and any value that it has will be replaced.";
    return this.#fields.value.value || this.#editable ? null : "The value is empty.";
  }

  /** Return `{content: {text, type}, body, onStored}` for a put of the form's content. Throws RequestError. */
  encode() {
    const id = this.#id, draft = this.#draft, { text, type } = draft ?? this.#original;
    if (!text.isWellFormed()) throw new RequestError("The value is not well-formed text: remove its lone surrogates.");
    const source = this.#values.find(value => !value.obstacle && value.type === type);
    const body = new TextEncoder().encode(source ? source.restore(text) : text);
    const onStored = () => this.#drafts.get(id) === draft && this.#drafts.delete(id);  // The user may have typed more since.
    return { content: { text, type }, body, onStored };
  }

  get #draft() {
    return this.#drafts.get(this.#id);
  }

  get #values() {
    return this.#stored?.values ?? [];
  }

  /** The key's value, if it has exactly one and that can be edited without loss. */
  get #editable() {
    return this.#values.length === 1 && !this.#obstacle ? this.#values[0] : null;
  }

  /** The content of the form without a draft. */
  get #original() {
    return this.#editable ?? { text: "", type: this.#values.find(value => !value.obstacle)?.type ?? TEXT };
  }

  get #obstacle() {
    const obstacle = this.#values.find(value => value.obstacle)?.obstacle;
    return obstacle ? `${this.#values.length > 1 ? "A sibling" : "The value"} ${obstacle}` : null;
  }

  get #isOutdated() {
    return Boolean(this.#draft) && this.#values.length > 0 && this.#draft.base !== this.#stored.context;
  }

  #change({ text, type }, sibling = this.#draft?.sibling) {
    this.#isEditing = true;
    const current = this.#values.length ? this.#stored.context : null, base = this.#draft ? this.#draft.base : current;
    const isOriginal = !sibling && !this.#obstacle && text === this.#original.text && type === this.#original.type;
    if (isOriginal) this.#drafts.delete(this.#id);
    else this.#drafts.set(this.#id, { text, type, base, sibling });
    this.#carriedId = base === null ? this.#id : null;
    this.#render();
  }

  #render() {
    const { value, type, put, revert, unlock } = this.#fields, content = this.#draft ?? this.#original;
    const isDeferred = content.text.length > EAGER_CHARACTERS_MAX && !this.#isEditing;
    const isLocked = !this.#draft && (Boolean(this.#obstacle) || isDeferred), hadFocus = this.#form.contains(document.activeElement);
    const text = isLocked ? "" : content.text;
    if (value.value !== text) value.value = text;
    const types = [...new Set([...TYPES.keys(), this.#original.type, content.type])];
    if (types.join() !== [...type.options].map(option => option.value).join()) {
      type.replaceChildren(...types.map(name => html("option", { value: name }, TYPES.get(name) ?? name)));
    }
    type.value = content.type;
    value.parentElement.hidden = put.closest(".put-side").hidden = isLocked;
    unlock.hidden = !isLocked;
    setText(unlock, this.#obstacle ? "Replace the value" : "Edit the value");
    revert.hidden = !this.#draft;
    if (hadFocus && isLocked) unlock.focus();
    setText(byId("condition-about"), this.#values.length ? "Put or delete only if the key is unchanged" : "Put only if the key is absent");
    const note = this.#note(isLocked);
    setText(byId("editor-about"), note);
    byId("editor-about").hidden = !note;
    this.#onChange(this);
  }

  #note(isLocked) {
    if (isLocked && !this.#obstacle) return "The value is long, so the browser may be slow to edit it.";
    if (isLocked) return `${this.#obstacle}. It is read-only here, because an edit would change more than you type.`;
    if (this.#obstacle) return `${this.#obstacle}. Put replaces it with the text below.`;
    return this.#isOutdated ? "Your text does not come from the version that is shown above. Revert discards your text." : "";
  }
}
