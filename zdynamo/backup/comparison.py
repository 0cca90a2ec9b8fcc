"""Compares a line of a dump with the value that its key already has."""

import math
from itertools import cycle
from typing import Any, Literal

from zdynamo.admin.json_values import decode_context
from zdynamo.backup.convergent import element_names
from zdynamo.backup.jsonl import Stored
from zdynamo.client.values import decode_value
from zdynamo.core.records.context import clock_in
from zdynamo.core.records.lifetimes import end_of
from zdynamo.core.records.record import reaches
from zdynamo.errors import Malformed
from zdynamo.protocol.client import Found


def compare(stored: Stored, found: Found, now_ms: int) -> Literal["equal", "unfinished", "different"]:
    """Compare the siblings, members or fields, but not their expiry times. The line must suit the key's bucket.

    Some keys need several writes. Such a key is "unfinished" if it has exactly the parts that a load writes first,
    unless its context shows that it has changed since the dump. Another client has then removed the other parts.
    """
    wanted: dict[object, tuple[float, int]]  # The position of each part in the order of writing, and its expiry time.
    if found.kind in ("set", "map"):
        content_type, value, whole_ms = stored.unexpired(now_ms)[0]
        present: set[object] = set(_elements(decode_value(found.siblings[0].content_type, found.siblings[0].value)))
        elements = zip(_elements(decode_value(content_type, value)), cycle(stored.element_expires_ms or [whole_ms]))
        wanted = {element: (-end_of(at_ms), at_ms) for element, at_ms in elements}
    else:
        present = {(each.content_type, each.value) for each in found.siblings}
        wanted = {each[:2]: (position, each[2]) for position, each in enumerate(stored.siblings)}
    if not present <= wanted.keys():
        return "different"
    missing = [position for part, (position, at_ms) in wanted.items() if not (part in present or 0 < at_ms <= now_ms)]
    if not missing:
        return "equal"
    is_beginning = max((wanted[part][0] for part in present), default=-math.inf) < min(missing)
    return "unfinished" if is_beginning and not _descends_from(found, stored) else "different"


def _elements(value: Any) -> list[str]:
    """Return the members of a set or the fields of a map as text, so that NaN equals itself and 1.0 differs from 1."""
    return [repr((name, value[name]) if isinstance(value, dict) else name) for name in element_names(value)]


def _descends_from(found: Found, stored: Stored) -> bool:
    """Return True if the key's history includes the state that the line was dumped from."""
    try:
        return reaches(clock_in(found.context), clock_in(decode_context(stored.context)))
    except (ValueError, Malformed):  # Other programs may write any text in this field.
        return False
