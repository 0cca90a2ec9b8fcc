"""Convert the output of `consul kv export` to lines for `zdynamo load`. See docs/guide/loading.md."""

import argparse
import json
import sys

argparse.ArgumentParser(usage="%(prog)s < consul.json > lines.jsonl", description=__doc__).parse_args()

try:
    for entry in json.load(sys.stdin.buffer):
        print(json.dumps({"key": entry["key"], "siblings": [{"value": {"base64": entry["value"]}}]}))
except (ValueError, KeyError, TypeError) as error:
    sys.exit(f"cannot convert the input ({error}): pass the output of consul kv export")
