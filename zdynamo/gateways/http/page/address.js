// Keeps the explorer's place in the URL and the browser's history. It is in the fragment, which browsers do not send to servers.
//
// A place is {bucket, key, list}. `key` is empty if no key is open. `list` is null, or {prefix, reverse, after, earlier}:
// `after` is the cursor of the page, and `earlier` has those of the preceding pages, because a listing cannot go backwards.

/** Add a place to the history, unless it is the current one. */
export function savePlace({ bucket, key, list }) {
  const fields = new URLSearchParams({ bucket });
  if (list) fields.set("prefix", list.prefix);
  if (list?.reverse) fields.set("reverse", 1);
  if (list?.after) fields.set("after", list.after);
  for (const cursor of list?.earlier ?? []) fields.append("earlier", cursor);
  if (key) fields.set("key", key);
  const hash = `#${fields}`;
  history[hash === location.hash ? "replaceState" : "pushState"](null, "", hash);
}

/** Call `show` with the URL's place, now and whenever the user changes it, for example with Back. */
export function followPlace(show) {
  const follow = () => {
    const fields = new URLSearchParams(location.hash.slice(1)), text = name => fields.get(name) ?? "";
    const isListed = fields.has("prefix") || fields.has("bucket") && !text("key");
    const list = { prefix: text("prefix"), reverse: fields.has("reverse"), after: text("after"), earlier: fields.getAll("earlier") };
    show({ bucket: text("bucket") || "default", key: text("key"), list: isListed ? list : null });
  };
  addEventListener("popstate", follow);
  if (location.hash) follow();
}
