// The list of keys, one page at a time. `address.js` describes the `list` that selects a page.

import { RequestError, errorOf, jsonOf, listPath, messageOf, request, textOf } from "./api.js";
import { byId, html, replaceKeepingFocus, setText, table } from "./dom.js";
import { plural } from "./format.js";
import { formatExactly, parseExactly } from "./json.js";

const PAGE_KEYS = 50;
const PREVIEW_MAX = 120;  // Maximum characters of a value in the table of a group.
const GROUP_COLUMNS = [{ title: "Key" }, { title: "Value" }];
const STEPS = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1, End: Infinity, Home: -Infinity };

export const firstPage = (prefix, reverse = false) => ({ prefix, reverse, after: "", earlier: [] });

export class Listing {
  #element = byId("listing"); #go;
  #loads = 0;  // Number of the latest load. Responses to earlier ones are dropped.
  #requested = null;  // Identifies the page of that load. It is empty after a failure.
  #openKey = "";

  /** `go` is called with the bucket, and the list or key that the user has selected. */
  constructor(go) {
    this.#go = go;
    this.#element.addEventListener("keydown", event => this.#onKeyDown(event));
  }

  /** Show the page of a place, and mark its key. Without `reload`, a page that is already shown is not requested again. */
  async show({ bucket, key, list }, { reload = false } = {}) {
    this.#openKey = key;
    const requested = JSON.stringify([bucket, list]);
    if (requested === this.#requested && !reload) return this.#markOpenKey();
    this.#requested = requested;
    const load = ++this.#loads;
    this.#element.ariaBusy = String(Boolean(list));
    if (!list) return replaceKeepingFocus(this.#element);
    let content;
    try {
      const isGroup = list.prefix.includes("/") && await isGrouped(bucket);
      const page = await (isGroup ? readGroup : readKeys)(bucket, list);
      if (load === this.#loads && !key) setText(byId("request"), page.line);
      content = this.#render(bucket, list, page, isGroup);
    } catch (error) {
      if (load === this.#loads) this.#requested = "";
      content = [html("p.failed", { role: "alert" }, messageOf(error))];
    }
    if (load !== this.#loads) return;
    this.#element.ariaBusy = "false";
    replaceKeepingFocus(this.#element, ...content);
    this.#markOpenKey();
  }

  /** True if the last load has failed. */
  get hasFailed() {
    return this.#requested === "";
  }

  #render(bucket, list, { items, next }, isGroup) {
    const { after, earlier, prefix, reverse } = list;
    if (!items.length && !after && !next) return [html("p.pager.empty", {}, "No keys match.")];
    const button = (label, page) => html("button", {
      type: "button", "aria-disabled": !page && "true", onclick: () => page && this.#go({ bucket, list: page }),
    }, label);  // A disabled button would lose the focus.
    const order = isGroup ? `in ${reverse ? "descending" : "ascending"} order` : after || next ? "sorted within this page" : "";
    const isLinked = after && earlier[0] !== "";  // A link may lack the cursors of the earlier pages.
    const pager = html("nav.pager", { "aria-label": "Pages" },
      html("span.soft", { role: "status" }, [
        (after || next) && !isLinked && `Page ${earlier.length + 1}`, plural(items.length, "key"), order].filter(Boolean).join(" · ")),
      isGroup && button("Reverse", firstPage(prefix, !reverse)),
      ...after || next ? [
        button("First", after && firstPage(prefix, reverse)),
        button("Previous", earlier.length && { ...list, after: earlier.at(-1), earlier: earlier.slice(0, -1) }),
        button("Next", next && { ...list, after: next, earlier: [...earlier, after] }),
      ] : []);
    const keyOf = item => this.#keyButton(bucket, item.key);
    return [pager, isGroup
      ? table("Keys of the group", GROUP_COLUMNS, items.map(item => [keyOf(item), preview(item)]))
      : html("div.keys", { role: "toolbar", "aria-label": "Keys" }, ...items.map(keyOf))];
  }

  #keyButton(bucket, key) {
    if (typeof key !== "string" || /[\r\n]/.test(key)) {  // A text input cannot represent this key.
      const name = typeof key === "string" ? JSON.stringify(key) : `base64 ${key.base64}`;
      return html("span.chip-button.off", { title: "This key is binary or has line breaks: use the command line" }, name);
    }
    return html("button.chip-button", { type: "button", onclick: () => this.#go({ bucket, key }) }, key);
  }

  get #keyButtons() {
    return [...this.#element.querySelectorAll("button.chip-button")];
  }

  /** Mark the open key. Tab stops only at that key or the first one, and the arrow keys reach the others. */
  #markOpenKey() {
    const buttons = this.#keyButtons, open = buttons.find(button => button.textContent === this.#openKey);
    for (const button of buttons) {
      button.tabIndex = button === (open ?? buttons[0]) ? 0 : -1;
      button.ariaCurrent = button === open ? "true" : null;
    }
  }

  #onKeyDown(event) {
    const buttons = this.#keyButtons, at = buttons.indexOf(event.target);
    if (at < 0 || event.altKey || event.metaKey || !Object.hasOwn(STEPS, event.key)) return;  // Alt and the left arrow mean Back.
    event.preventDefault();
    const next = buttons[Math.max(0, Math.min(buttons.length - 1, at + STEPS[event.key]))];
    for (const button of buttons) button.tabIndex = button === next ? 0 : -1;
    next.focus();
  }
}

async function get(path, query) {
  const response = await request("GET", `${path}?${query}`);
  if (!response.ok) throw new RequestError(errorOf(response));
  return response;
}

async function isGrouped(bucket) {
  const response = await request("GET", "v1/buckets");
  return response.ok && jsonOf(response).buckets.some(({ name, grouped }) => grouped && name === bucket);
}

/** Return `{items, next, line}` for a page of keys. `next` is the cursor of the next page, or empty. Throws RequestError. */
async function readKeys(bucket, { prefix, after }) {
  const read = async (limit, cursor) => {
    const response = await get(listPath("keys", bucket), new URLSearchParams({ limit, prefix, after: cursor }));
    const lines = textOf(response.bytes).trim().split("\n").map(line => JSON.parse(line)), last = lines.at(-1);
    if (last.error) throw new RequestError(last.error.message);
    return { items: lines.filter(line => "key" in line), next: last.done ? "" : last.cursor ?? "", line: response.line };
  };
  const page = await read(PAGE_KEYS, after);
  page.items.sort((one, other) => String(one.key).localeCompare(other.key, "en", { numeric: true }));
  // A full page has a cursor even if no key follows. If this check fails, the next page shows the error.
  const hasNext = page.next && await read(1, page.next).then(({ items }) => items.length > 0, () => true);
  return hasNext ? page : { ...page, next: "" };
}

/** Like `readKeys`, but return the keys of a group in order, with their values. A cursor is a key in hexadecimal. */
async function readGroup(bucket, { prefix, reverse, after }) {
  const query = new URLSearchParams({ prefix, limit: PAGE_KEYS + 1, reverse: Number(reverse) });
  const response = await get(listPath("range", bucket), `${query}&after=${encodeURIComponent(after).replace(/../g, "%$&")}`);
  const { items, cursor } = jsonOf(response), exact = parseExactly(textOf(response.bytes))['"items"'];
  const last = items.length > PAGE_KEYS ? items[PAGE_KEYS - 1].key : cursor;
  const shown = items.slice(0, PAGE_KEYS).map((item, index) => ({ ...item, exact: exact[index]['"value"'] }));
  return { items: shown, next: last ? hexOf(last) : "", line: response.line };
}

/** Encode a key from a JSON response, which is text or `{base64}`. */
function hexOf(key) {
  const bytes = typeof key === "string" ? new TextEncoder().encode(key) : [...atob(key.base64)].map(byte => byte.charCodeAt(0));
  return [...bytes].map(byte => byte.toString(16).padStart(2, "0")).join("");
}

/** Summarize an item of a range in one line. */
function preview({ error, siblings, exact }) {
  if (error || siblings) return html("span.soft", {}, error?.message ?? plural(siblings.length, "sibling"));
  const text = formatExactly(exact).replace(/\n */g, " ");
  return html("code", {}, text.length > PREVIEW_MAX ? `${text.slice(0, PREVIEW_MAX)}…` : text);
}
