// Keeps the explorer's key in the URL. It is in the fragment, which browsers send neither to servers nor as a referrer.

/** Put a bucket, and a key if there is one, in the URL without adding to the browser's history. */
export function saveTarget({ bucket, key }) {
  history.replaceState(null, "", `#${new URLSearchParams(key ? { bucket, key } : { bucket })}`);
}

/** Call `open(bucket, key)` if the URL names a bucket or key, now and whenever the user changes it. */
export function followTarget(open) {
  const follow = () => {
    const fields = new URLSearchParams(location.hash.slice(1));
    if (fields.has("bucket") || fields.has("key")) open(fields.get("bucket") || "default", fields.get("key") || "");
  };
  addEventListener("hashchange", follow);
  follow();
}
