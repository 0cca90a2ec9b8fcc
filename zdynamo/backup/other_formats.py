"""Recognizes input for `load` that is not in its format, and names the remedy."""

import re

START_BYTES = 200  # Enough of a line to recognize its format.
EXPECTED = 'expected JSON Lines, such as {"key": "a", "value": 1}'
CONVERT = "convert it as in docs/guide/loading.md"
FORMATS = {
    rb"\x1f\x8b": "the input is compressed with gzip: pass it through gzip -dc",
    rb"\{\x00|\x00\{": "the input is UTF-16 without a byte order mark: save it as UTF-8",
    rb'\s*\{\s*"header"\s*:': f"the input looks like an etcd export: {CONVERT}",
    rb'\s*\{\s*"Items?"\s*:': f"the input looks like a DynamoDB export: {CONVERT}",
    rb"[^{\[\x00]*[,;\t|][^{\x00]*$": f"the input looks like CSV: {CONVERT}",
}
JSON_DOCUMENT = f"{EXPECTED}, one object per line: split an array with jq -c '.[]', or {CONVERT}"


def starts_json_document(line: bytes) -> bool:
    """Return True for the first line of a JSON array, or of an object that spans several lines."""
    return line.strip() in (b"[", b"{") or line.lstrip()[:16].replace(b" ", b"").startswith(b"[{")


def describe_format(start: bytes) -> str:
    """Return the error for input that starts with these bytes, or an empty string if its format is unknown."""
    for pattern, description in FORMATS.items():
        if re.match(pattern, start):
            return f"{EXPECTED}, but {description}"
    return ""
