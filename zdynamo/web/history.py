"""The facts about a session's saves that an overlapping page needs. They are stored as the value's content type.

The value itself is the output of the site's serializer, which other programs may read. The history has two parts:

- The session that the latest change of the ID replaces, and its revision.
- The *inputs* of each field: the fields that pages have read before they assigned it.
"""

import json
from collections.abc import Collection
from typing import Any, NamedTuple

from zdynamo.protocol.linearizable import CONTENT_TYPE_MAX

PREFIX = "application/x-session; "
EVERY_FIELD = ""

Former = tuple[str, int]  # The hash of an ID, and a revision.
Inputs = dict[str, set[str]]


class History(NamedTuple):
    """Most pages only pass the content type on, so it is decoded on demand."""

    content_type: str = ""

    @property
    def former(self) -> Former:
        return self._decode()[0]

    def after_move(self, former: Former) -> "History":
        return _encode(former, self._decode()[1])

    def after_save(self, fields: Collection[Any], assigned: Collection[Any], read: Collection[Any]) -> "History":
        """Return the history after a page has read and assigned some fields, and left a session with `fields`."""
        if not read:
            return self
        former, inputs = self._decode()
        present = {EVERY_FIELD, *map(str, fields)}
        for name in assigned:
            inputs.setdefault(str(name), set()).update(map(str, read))
        return _encode(former, {name: each & present for name, each in inputs.items() if name in present})

    def depends(self, names: Collection[Any], on: Collection[Any]) -> bool:
        """Return True if one of the named fields may depend on one of the others."""
        inputs = self._decode()[1]
        read = {each for name in (EVERY_FIELD, *names) for each in inputs.get(str(name), ())}
        return bool(names and on and read & {EVERY_FIELD, *map(str, on)})

    def _decode(self) -> tuple[Former, Inputs]:
        if not self.content_type.startswith(PREFIX):
            return ("", 0), {}
        former_hash, revision, masks = json.loads(self.content_type.removeprefix(PREFIX))
        inputs = {name: {each for bit, each in enumerate(masks) if mask >> bit & 1} for name, mask in masks.items()}
        return (former_hash, revision), inputs


def _encode(former: Former, inputs: Inputs) -> History:
    """Use a bit for each input. Beyond the limit of a content type, every field depends on every other."""
    bits = {name: 1 << bit for bit, name in enumerate(sorted(set(inputs).union(*inputs.values())))}
    masks = {name: sum(bits[each] for each in inputs.get(name, ())) for name in bits}
    content_type = PREFIX + json.dumps([*former, masks], separators=(",", ":"))
    if len(content_type) > CONTENT_TYPE_MAX:
        return _encode(former, {EVERY_FIELD: {EVERY_FIELD}})
    return History(content_type)
