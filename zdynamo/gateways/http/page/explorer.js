// The key explorer. It connects the list, the forms and the URL, and runs the reads and writes that they ask for.
//
// The value, the forms and the explanation always describe the key in the Key field. Changing that field clears them.

import { followPlace, savePlace } from "./address.js";
import { RequestError, errorOf, jsonOf, messageOf, pathOf, request, timeOf } from "./api.js";
import { keyLabel, renderKey } from "./cards.js";
import { byId, html, replaceKeepingFocus, setText } from "./dom.js";
import { Editor } from "./editor.js";
import { ExpiryForm } from "./expiry.js";
import { renderExplanation } from "./explanation.js";
import { Listing, firstPage } from "./listing.js";
import { Outcome } from "./outcome.js";
import { isSameKey, readKey } from "./stored.js";
import { Unresolved } from "./unresolved.js";
import { UpdateForm } from "./updates.js";
import { changeExpiry, deleteKey, describe, keepSibling, putValue, send, updateKey } from "./writes.js";

const RETRIES = 5;  // After a change of the cluster, this many snapshots cause a refresh. The server may notice it later than they do.

export class Explorer {
  #fields = byId("key-form").elements; #prefix = byId("list-form").elements.prefix;
  #answer = byId("answer"); #explained = byId("explained"); #choose;
  #outcome = new Outcome();
  #listing = new Listing(change => this.#go(change, { reload: "list" in change }));
  #expiry = new ExpiryForm(() => this.#changeExpiry());
  #editor = new Editor(button => this.#put(button), editor => this.#expiry.showDraft(editor));
  #unresolved = new Unresolved(write => this.#write(write));
  #updates = new UpdateForm(updateOf => this.#write(updateKey(this.#target, updateOf, this.#expiry)));
  #place = { bucket: "default", key: "", list: null };  // As in the URL.
  #target = { bucket: "", key: "" };  // As in the fields.
  #stored = null;  // The result of `readKey` for the target, or null.
  #reads = 0;  // Number of the latest read. Responses to earlier reads are dropped.
  #readFailure = null;  // The error message of that read, if it has failed.
  #loading = 0;  // The number of places and refreshes that are loading.
  #condition = ""; #retries = 0;  // The last argument of `retryAfterChange`, and the refreshes that remain for it.
  #isWriting = false;
  #ignored = "";  // The warning about a press that was ignored during that write.

  /** `choose` is called with the partition of an explained key, or null. */
  constructor(section, choose) {
    this.#choose = choose;
    const { bucket, key, explain, delete: remove } = this.#fields, typed = () => ({ bucket: bucket.value, key: key.value });
    onSubmit(byId("key-form"), () => this.#hasKey() && this.#go(this.#target));
    onSubmit(byId("list-form"), () => this.#go({ bucket: bucket.value, key: "", list: firstPage(this.#prefix.value) }, { reload: true }));
    explain.addEventListener("click", () => this.#hasKey() && this.#openAndExplain());
    remove.addEventListener("click", () => this.#hasKey() && this.#delete(remove));
    for (const field of [bucket, key]) field.addEventListener("input", () => this.#select(typed(), { isTyped: true }));
    section.addEventListener("input", () => this.#outcome.cancelConfirmation());
    section.addEventListener("click", ({ target }) => target.matches("button") && this.#outcome.follow(target), { capture: true });
    addEventListener("beforeunload", event => {
      if (this.#editor.hasUnsavedText || this.#isWriting || !this.#unresolved.isEmpty) event.preventDefault();  // The browser asks.
    });
    // Only an update has a further effect when it is repeated, so other double clicks need no warning.
    ignoreRepeatedPresses(section, button => button.form?.id === "update-form" && this.#warn("Clicks in quick succession count once."));
    document.querySelector(".skip").addEventListener("click", event => {
      event.preventDefault();  // Following the link would replace the place in the URL.
      section.focus();
    });
    this.#select(typed(), { isTyped: true });
    followPlace(async place => {
      this.#outcome.follow(key);
      await this.#show(place);
      if (this.#stored && this.#place === place) this.#answer.scrollIntoView({ block: "nearest" });
    });
  }

  /** Select a bucket and list its keys. */
  open(bucket) {
    this.#prefix.focus();
    return this.#go({ bucket, key: "", list: firstPage("") }, { reload: true });
  }

  /** Refresh what depends on the states of the nodes, after they have changed. `condition` is empty while they are unknown. */
  async retryAfterChange(condition) {
    if (condition !== this.#condition) this.#retries = condition ? RETRIES : 0;
    this.#condition = condition;
    if (!this.#retries || this.#loading || this.#isWriting) return;
    this.#retries--;
    const isInDoubt = this.#readFailure || this.#stored && this.#unresolved.has(this.#target);
    await this.#load(
      this.#listing.hasFailed && this.#listing.show(this.#place),
      this.#explained.hasChildNodes() && this.#explain(),
      isInDoubt && this.#readAndReport({ isQuiet: true }));
  }

  /** Wait for requests. No refresh starts meanwhile. */
  async #load(...requests) {
    this.#loading++;
    await Promise.all(requests).finally(() => this.#loading--);
  }

  /** Change the key or the page, and add the new place to the history. `reload` means that the user has asked for a page. */
  async #go(change, { reload = false } = {}) {
    const kept = change.bucket === this.#place.bucket ? this.#place : { key: "", list: null }, place = { ...kept, ...change };
    savePlace(place);
    await this.#show(place, { reload });
    if (change.key && place.list && this.#place === place) this.#answer.scrollIntoView({ block: "nearest" });
  }

  async #show(place, { reload = false } = {}) {
    const { bucket, key, list } = this.#place = place;
    const listed = this.#listing.show(place, { reload });
    if (list) this.#prefix.value = list.prefix;
    if (!this.#isWriting) this.#outcome.clear();
    const isRepresentable = !/[\r\n]/.test(bucket + key);
    this.#fields.bucket.value = bucket;
    this.#fields.key.value = isRepresentable ? key : "";
    this.#select({ bucket: this.#fields.bucket.value, key: this.#fields.key.value }, { isTyped: false });
    if (!isRepresentable) return this.#outcome.show("failed", "This key or bucket has line breaks: use the command line.");
    await this.#load(listed, key && this.#readAndReport({ isQuiet: false }));
  }

  /** Read the target, and report what that resolves. Unless `isQuiet`, also report a failure. */
  async #readAndReport({ isQuiet }) {
    const earlier = this.#readFailure, { failure, resolutions } = await this.#read();
    if (resolutions.length) this.#outcome.show("plain", resolutions.join(" "), { isQuiet });
    if (failure && !isQuiet) this.#outcome.show("failed", failure);
    if (!failure) this.#outcome.withdraw(earlier);
    else if (isQuiet && earlier) this.#readFailure = earlier;  // That message is still shown.
  }

  /** Make a key the target, and clear everything that describes the previous one. */
  #select(target, { isTyped }) {
    if (isSameKey(target, this.#target)) return;
    if (this.#stored?.values.length || !isTyped) this.#expiry.reset();
    if (target.bucket !== this.#target.bucket) this.#updates.select(target.bucket);
    this.#target = target;
    this.#reads++;
    this.#readFailure = null;
    this.#editor.select(target, { isTyped });
    this.#display(null);
    setText(byId("request"), "");
    if (this.#explained.hasChildNodes()) this.#choose(null);
    this.#explained.replaceChildren();
  }

  #display(stored) {
    this.#stored = stored;
    this.#outcome.cancelConfirmation();
    const keep = value => this.#write(keepSibling(stored, value, this.#expiry));
    const edit = (value, button) => {
      if (!this.#editor.hasTypedText || this.#outcome.confirm(button, "Replace the text that you have typed?")) this.#editor.edit(value);
    };
    replaceKeepingFocus(this.#answer, ...stored ? renderKey(stored, { keep, edit }) : []);
    this.#editor.show(stored);
    this.#expiry.show(stored);
  }

  /**
   * Read and display the target, and return `{failure, resolutions}`.
   *
   * `failure` is an error message, after which the previous value stays in place. `resolutions` are sentences about earlier writes.
   */
  async #read() {
    const read = ++this.#reads, target = this.#target, dropped = { failure: null, resolutions: [] };
    try {
      const stored = await readKey(target);
      if (read !== this.#reads) return dropped;
      this.#readFailure = null;
      if (stored.values.length) this.#updates.learn(target.bucket, stored.dataType);
      else this.#updates.refresh();
      setText(byId("request"), stored.line);
      this.#display(stored);
      return { failure: null, resolutions: this.#unresolved.resolveWith(stored) };
    } catch (error) {
      if (read !== this.#reads) return dropped;
      this.#readFailure = messageOf(error);
      setText(byId("request"), "");
      return { failure: this.#readFailure, resolutions: [] };
    }
  }

  async #openAndExplain() {
    const [, partition] = await Promise.all([this.#go(this.#target), this.#explain()]);
    if (partition !== null) this.#choose(partition);
    this.#explained.scrollIntoView({ block: "nearest" });
  }

  /** Show the target's replicas, or why they are unknown. Return its partition, or null. */
  async #explain() {
    const target = this.#target;
    let content, partition = null;
    try {
      const response = await request("GET", pathOf("explain", target.bucket, target.key));
      if (!response.ok) throw new RequestError(errorOf(response));
      const explanation = jsonOf(response);
      content = renderExplanation(explanation, timeOf(response));
      if (explanation.owners.length) partition = explanation.partition;
    } catch (error) {
      content = html("p.explanation.failed", { role: "alert" }, `The key cannot be explained: ${messageOf(error)}`);
    }
    if (target !== this.#target) return null;
    if (!content.isEqualNode(this.#explained.firstChild)) this.#explained.replaceChildren(content);
    return partition;
  }

  /** Return true if a key can be requested. Otherwise, show why not. */
  #hasKey({ bucket, key } = this.#target) {
    try {
      return Boolean(pathOf("keys", bucket, key));
    } catch (error) {
      this.#outcome.show("failed", messageOf(error));
      return false;
    }
  }

  /** Return true unless a write is in progress, whose outcome must then not pass for that of this press. */
  #mayWrite() {
    if (this.#isWriting) this.#warn("A later press was ignored, because this write was in progress.");
    return !this.#isWriting;
  }

  /** Show a warning about an ignored press below the outcome of the latest write. */
  #warn(warning) {
    if (this.#isWriting) this.#ignored = warning;
    else this.#outcome.add(warning);
  }

  #put(button) {
    if (!this.#mayWrite() || !this.#hasKey()) return;
    if (this.#editor.isUnchanged && this.#expiry.isKept) return this.#outcome.show("plain", "Nothing to store: you have made no change.");
    const { risk } = this.#editor;
    if (risk && !this.#outcome.confirm(button, `${risk} Put ${keyLabel(this.#target)}?`)) return;
    this.#write(putValue(this.#target, this.#stored, this.#editor, this.#expiry));
  }

  #delete(button) {
    if (!this.#mayWrite()) return;
    const target = this.#target, isConditional = this.#stored && this.#editor.isConditional && !this.#updates.typeOf(target.bucket);
    const question = `Delete ${keyLabel(target)}${isConditional ? "" : ", whatever it contains now"}?`;
    if (this.#outcome.confirm(button, question)) this.#write(deleteKey(target, isConditional ? this.#stored : null));
  }

  #changeExpiry() {
    if (this.#editor.hasDraft) this.#editor.submit();  // A new expiry alone would make the draft's version outdated.
    else if (this.#stored?.values.length) this.#write(changeExpiry(this.#stored, this.#expiry));
    else this.#outcome.show("plain", "No value is shown. Get the key first, or write a value with this expiry.");
  }

  /** Send a write, read its key again and report the outcome. No other write starts meanwhile. */
  async #write(write) {
    const { target } = write;
    if (!this.#mayWrite() || !this.#hasKey(target)) return;
    this.#isWriting = true;
    try {
      const before = isSameKey(target, this.#target) ? this.#stored : null, isRepetition = Boolean(write.prepared);
      this.#outcome.show("plain", `Writing ${write.subject} ...`);
      const result = await send(write), isDone = result.state === "done";
      if (isDone) write.onDone?.();
      if (isDone) this.#unresolved.remove(write);
      if (result.state === "unknown") this.#unresolved.add(write, before);
      this.#updates.refresh();  // The write may have failed because the bucket's type has changed.
      const isShown = isSameKey(target, this.#target);
      if (isShown && isDone && !write.ignoresExpiry && !isRepetition) this.#expiry.reset();
      const { failure, resolutions = [] } = isShown && result.state !== "refused" ? await this.#readWritten(isDone) : {};
      if (isShown) setText(byId("request"), result.line);
      const after = this.#stored !== before && isSameKey(target, this.#target) ? this.#stored : null;
      const [kind, ...sentences] = describe(write, result, before, after, this.#unresolved.has(target));
      if (isDone && isRepetition) sentences.push("The amount has counted once.");
      sentences.push(...isDone ? [] : resolutions, failure && `The key could not be read afterwards: ${failure}`);
      this.#outcome.show(kind, sentences.filter(Boolean).join(" "));
      if (this.#ignored) this.#outcome.add(this.#ignored);
    } finally {
      this.#isWriting = false;
      this.#ignored = "";
    }
  }

  /** Show the target after a write that changed it or may have. Return the result of `#read`. */
  async #readWritten(isDone) {
    const { bucket, key } = this.#target, list = bucket === this.#place.bucket ? this.#place.list : null;
    savePlace(this.#place = { bucket, key, list });
    this.#listing.show(this.#place, { reload: true });
    const read = await this.#read();
    if (read.failure && isDone) this.#display(null);  // What is shown is known to be outdated.
    if (!read.failure && this.#explained.hasChildNodes()) this.#explain();
    return read;
  }
}

function onSubmit(form, act) {
  form.addEventListener("submit", event => {
    event.preventDefault();
    act();
  });
}

/**
 * Make a double click or a held key count as one press, even if the first press has finished. Paging may be that quick.
 *
 * `onIgnoredClick` is called with the button.
 */
function ignoreRepeatedPresses(section, onIgnoredClick) {
  const ignore = event => {
    event.preventDefault();
    event.stopPropagation();
  };
  const onClick = event => {
    const button = event.target.closest("button");
    if (event.detail < 2 || !button || button.closest("nav")) return;
    ignore(event);
    onIgnoredClick(button);
  };
  const onKeyDown = event => event.repeat && event.key === "Enter" && event.target.tagName !== "TEXTAREA" && ignore(event);
  section.addEventListener("click", onClick, { capture: true });
  section.addEventListener("keydown", onKeyDown, { capture: true });
}
