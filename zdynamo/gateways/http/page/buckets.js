// The table of buckets. A listing makes every node search its store, so it is loaded once and then on request.

import { byId, html, setText, table } from "./dom.js";
import { RequestError, errorOf, jsonOf, request } from "./api.js";
import { bytes, clock, count, duration, plural } from "./format.js";

const COLUMNS = [
  { title: "Bucket" }, { title: "Type" }, { title: "Expiry" }, { title: "Quorums", minor: true },
  { title: "Settings from", minor: true }, { title: "Keys", number: true }, { title: "Size", number: true },
];
const QUORUMS = ["r", "w", "pr", "pw"];
const COUNTING = new Map([[true, "sloppy"], [false, "strict"]]);  // By `sloppy`, if the bucket sets it.
const ROWS_MAX = 2_000;  // Further buckets are only counted.

export class Buckets {
  #open; #button = byId("buckets-refresh");
  #hasFailed = false;
  #condition = "";  // The states of the nodes in the last snapshot.

  /** `open` is called with the name of the bucket that the user has selected. */
  constructor(open) {
    this.#open = open;
    this.#button.addEventListener("click", () => this.#load());
    this.#load();
  }

  /** Repeat a failed listing once for each change of the nodes' states. `condition` is empty while the connection is lost. */
  retryAfterChange(condition) {
    if (this.#button.disabled) return;
    if (condition && this.#hasFailed && condition !== this.#condition) this.#load();
    this.#condition = condition;
  }

  async #load() {
    this.#button.disabled = true;
    this.#hasFailed = true;
    try {
      const all = await request("GET", "v1/buckets?all=1");
      const listed = all.ok ? all : await request("GET", "v1/buckets");
      if (!listed.ok) throw new RequestError(errorOf(listed));
      this.#hasFailed = !all.ok;
      const { buckets } = jsonOf(listed);
      buckets.sort((one, other) => !one.keys - !other.keys);  // Empty ones last, such as the unused Redis databases.
      this.#show(buckets.slice(0, ROWS_MAX));
      const shown = `${plural(buckets.length, "bucket")}${buckets.length > ROWS_MAX ? `, ${count(ROWS_MAX)} shown` : ""}`;
      setText(byId("buckets-about"), all.ok
        ? `${shown} at ${clock(Date.now())}. Keys and sizes are estimates for one replica.`
        : `Only buckets with settings are shown: ${errorOf(all)}`);
    } catch (error) {
      if (!(error instanceof RequestError)) console.error(error);
      setText(byId("buckets-about"), error.message);
    } finally {
      this.#button.disabled = false;
    }
  }

  #show(buckets) {
    byId("buckets").replaceChildren(table("Buckets", COLUMNS, buckets.map(bucket => this.#row(bucket))));
    byId("bucket-names").replaceChildren(...buckets.map(({ name }) => html("option", { value: name })));
  }

  #row(bucket) {
    const { name, consistency, conflict, state, obstacle, expiry_ms: expiryMs } = bucket;
    const type = (consistency === "linearizable" ? consistency : conflict) + (bucket.grouped ? ", grouped" : "");
    const counts = QUORUMS.filter(each => bucket[each]).map(each => `${each}=${bucket[each]}`).join(" ");
    const quorums = [counts, COUNTING.get(bucket.sloppy)].filter(Boolean).join(", ");
    return [
      this.#nameButton(name), state === "active" ? type : `${type} (${[state, obstacle].filter(Boolean).join(": ")})`,
      expiryMs % 1000 ? `${expiryMs} ms` : expiryMs ? duration(expiryMs) : "–", quorums || "–",
      bucket.source, count(bucket.keys), bytes(bucket.size_bytes),
    ];
  }

  #nameButton(name) {
    const label = /^\s|\s$|\p{C}/u.test(name) ? JSON.stringify(name) : name;
    if (/[\r\n]/.test(name)) return html("span.chip-button.off", { title: "This name has line breaks: use the command line" }, label);
    return html("button.chip-button", { type: "button", title: "List its keys", onclick: () => this.#open(name) }, label);
  }
}
