"""Convert the output of `etcdctl get -w json` to lines for `zdynamo load`. See docs/guide/loading.md."""

import argparse
import json
import sys

argparse.ArgumentParser(usage="%(prog)s < etcd.json > lines.jsonl", description=__doc__).parse_args()

try:
    export = json.load(sys.stdin.buffer)
    if export.get("more") or "header" not in export:
        raise ValueError("it is incomplete")
    for entry in export.get("kvs", []):  # etcd omits empty lists and values.
        if entry.get("lease"):
            print(f"skipped a key with a lease (Base64): {entry['key']!r}", file=sys.stderr)
            continue
        value = {"base64": entry.get("value", "")}
        print(json.dumps({"key": {"base64": entry["key"]}, "siblings": [{"value": value}]}))
except (ValueError, KeyError, TypeError, AttributeError) as error:
    sys.exit(f"cannot convert the input ({error}): pass the output of etcdctl get -w json, without --limit")
