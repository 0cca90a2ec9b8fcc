"""Parts of paths and queries as they came over the wire: split first, then percent-decoded once, and strictly.

What servers put into `scope["path"]` will not do: there a slash inside a key is one between segments, and bytes that
are no UTF-8 are replaced.
"""

import re
from collections.abc import Iterable
from typing import Any, Literal, NamedTuple
from urllib.parse import parse_qsl, unquote_to_bytes

from zdynamo.http.framework.problems import malformed
from zdynamo.parsing.values import parse_duration_ms
from zdynamo.protocol.client import TTL_MS_MAX

BAD_PERCENT = re.compile(rb"%(?![0-9A-Fa-f]{2})")
NUMBER = re.compile(rb"[0-9]{1,18}")
PLACEHOLDER = re.compile(r"\{(\w+)\}")
COPIES_MAX = 16  # more than any N
TIMEOUT_MS_MAX = 60_000  # the longest deadline that a node takes, unless it is configured otherwise


class Query(NamedTuple):
    """A query parameter. Numbers have bounds; text is UTF-8, `octets` any bytes."""

    name: str
    about: str
    kind: Literal["number", "text", "octets"] = "number"
    least: int = 0
    most: int = 0

    def parse(self, value: bytes) -> Any:
        """Raises: Problem."""
        if self.kind == "octets":
            return value
        if self.kind == "text":
            return text(value, self.name)
        if self.name.endswith("_ms") and value[:1].isdigit() and value[-1:].isalpha():
            try:
                value = b"%d" % parse_duration_ms(text(value, self.name))
            except ValueError as error:
                raise malformed(f"{self.name} is {text(value, self.name)!r}: {error}") from None
        if not NUMBER.fullmatch(value) or not self.least <= int(value) <= self.most:
            wrong = text(value, self.name)
            raise malformed(f"{self.name} is {wrong!r}: use a number from {self.least} to {self.most}")
        return int(value)


R = Query("r", "Replicas that a read waits for; 0: as the bucket says.", most=COPIES_MAX)
W = Query("w", "Replicas that a write waits for; 0: as the bucket says.", most=COPIES_MAX)
PR = Query("pr", "How many of the answers have to come from owners of the key; 0: as the bucket says.", most=COPIES_MAX)
PW = PR._replace(name="pw")
TTL = Query("ttl_ms", "Milliseconds until the value expires; 0: never. Default: as the bucket says.", most=TTL_MS_MAX)
TIMEOUT = Query("timeout_ms", "Milliseconds until the request is given up.", least=1, most=TIMEOUT_MS_MAX)


def parse_query(raw: bytes, known: Iterable[Query]) -> dict[str, Any]:
    """The parameters of a query, by name. Raises: Problem for one that is unknown, repeated or wrong."""
    parameters = {query.name: query for query in known}
    found: dict[str, Any] = {}
    octets(raw, "query")
    try:
        pairs = parse_qsl(raw.decode("latin-1"), keep_blank_values=True, strict_parsing=True, encoding="latin-1")
    except ValueError:
        raise malformed("the query is to be NAME=VALUE, with & between several") from None
    for name, value in pairs:
        if name not in parameters:
            raise malformed(f"{name!r} is not a parameter of this request: it has {', '.join(parameters) or 'none'}")
        if name in found:
            raise malformed(f"{name} is to be given once")
        found[name] = parameters[name].parse(value.encode("latin-1"))
    return found


def pattern_of(template: str) -> re.Pattern[bytes]:
    """The pattern of paths such as `/buckets/{bucket}/keys/{key}`: the last part takes the rest, slashes and all."""
    for name in PLACEHOLDER.findall(template):
        what = ".*" if template.endswith(f"{{{name}}}") else "[^/]*"
        template = template.replace(f"{{{name}}}", f"(?P<{name}>{what})")
    return re.compile(template.encode(), re.DOTALL)


def octets(raw: bytes, what: str) -> bytes:
    """The bytes that a part of a path or query stands for. Raises: Problem."""
    if b"%" not in raw:
        return raw
    if BAD_PERCENT.search(raw):
        raise malformed(f"the {what} has a % without two hex digits: write it as %25")
    return unquote_to_bytes(raw)


def text(decoded: bytes, what: str) -> str:
    """Raises: Problem if it is not UTF-8."""
    try:
        return decoded.decode()
    except UnicodeDecodeError:
        raise malformed(f"the {what} is not UTF-8") from None
