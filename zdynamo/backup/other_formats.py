"""Recognizes input for `load` that is not in its format, and names the remedy."""

import re

START_BYTES = 200  # Enough of a line to recognize its format.
EXPECTED = 'expected JSON Lines, such as {"key": "a", "value": 1}'
CONVERT = "convert it as in docs/guide/loading.md"
# Without the error, all records that lack the field would overwrite the key "null".
RECORD_FILTER = '{key: (.id // error("no id") | tostring), value: .}'
JQ_REMARKS = "with a unique field in place of id (jq before 1.7 rounds long integers), or see docs/guide/loading.md"
FORMATS = {  # The first match applies.
    rb"\x1f\x8b": "the input is compressed with gzip: pass it through gzip -dc",
    rb"\{\x00|\x00\{": "the input is UTF-16 without a byte order mark: save it as UTF-8",
    rb"REDIS\d{4}|VALKEY\d{3}": "the input is a Redis snapshot: import it as in docs/guide/loading.md#redis-snapshots",
    rb'\s*\{\s*"header"\s*:': f"the input looks like an etcd export: {CONVERT}#etcd",
    rb'\s*\{(\s*"Items?"|.*"PutRequest")\s*:': f"the input looks like a DynamoDB export: {CONVERT}#dynamodb",
    rb"\s*\[\s*(\{|$)": f"the input is a JSON array: pass it through jq -c '.[] | {RECORD_FILTER}', {JQ_REMARKS}",
    rb"\s*\[": f"the input looks like a JSON array without records: {CONVERT}#json",
    rb"\s*\{\s*$": f"the input has an object that spans several lines: {CONVERT}#json",
    rb"[^{\[\x00]*[,;\t|][^{\x00]*$": f"the input looks like CSV: {CONVERT}#csv",
}
# Without `inputs`, jq skips a record that fails, and can still exit with 0.
UNKNOWN_FORMAT = f"{EXPECTED}: pass records with other fields through jq -cn 'inputs | {RECORD_FILTER}', {JQ_REMARKS}"


def starts_json_document(line: bytes) -> bool:
    """Return True for the first line of a JSON array, or of an object that spans several lines."""
    return line.strip() in (b"[", b"{") or line.lstrip()[:16].replace(b" ", b"").startswith(b"[{")


def describe_format(start: bytes) -> str:
    """Return the error for input that starts with these bytes, or an empty string if its format is unknown."""
    for pattern, description in FORMATS.items():
        if re.match(pattern, start):
            return f"{EXPECTED}, but {description}"
    return ""
