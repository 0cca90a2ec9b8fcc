"""Convert the output of `consul kv export` to lines for `zdynamo load`. See docs/guide/loading.md."""

import json
import sys

try:
    for entry in json.load(sys.stdin.buffer):
        print(json.dumps({"key": entry["key"], "siblings": [{"value": {"base64": entry["value"]}}]}))
except (ValueError, KeyError, TypeError) as error:
    sys.exit(f"cannot convert the input ({error}): pass the output of consul kv export")
