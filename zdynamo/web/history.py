"""The facts about a session's saves that an overlapping page needs. They are stored as the value's content type.

The value itself is the output of the site's serializer, which other programs may read.
"""

import json
from collections.abc import Collection
from typing import Any, NamedTuple, Self

from zdynamo.protocol.linearizable import CONTENT_TYPE_MAX

PREFIX = "application/x-session; "
EVERY_FIELD = ""


class History(NamedTuple):
    former_hash: str = ""  # The session that the latest change of the ID replaces,
    former_revision: int = 0  # and its revision.
    inputs: dict[str, list[str]] = {}  # For each field, those that pages have read before they assigned it.

    @classmethod
    def decode(cls, content_type: str) -> Self:
        if not content_type.startswith(PREFIX):
            return cls()
        former_hash, former_revision, masks = json.loads(content_type.removeprefix(PREFIX))
        inputs = {name: [each for bit, each in enumerate(masks) if mask >> bit & 1] for name, mask in masks.items()}
        return cls(former_hash, former_revision, inputs)

    def encode(self) -> str:
        """Return a content type, with a bit for each input. Beyond its limit, every field depends on every other."""
        if not any(self):
            return ""
        bits = {name: 1 << bit for bit, name in enumerate(sorted(set(self.inputs).union(*self.inputs.values())))}
        masks = {name: sum(bits[each] for each in self.inputs.get(name, ())) for name in bits}
        content_type = PREFIX + json.dumps([self.former_hash, self.former_revision, masks], separators=(",", ":"))
        if len(content_type) <= CONTENT_TYPE_MAX:
            return content_type
        return self._replace(inputs={EVERY_FIELD: [EVERY_FIELD]}).encode()

    def after_move(self, former_hash: str, former_revision: int) -> Self:
        return self._replace(former_hash=former_hash, former_revision=former_revision)

    def after_save(self, fields: Collection[Any], assigned: Collection[Any], inputs: Collection[Any]) -> Self:
        """Return the history after a page has read `inputs`, assigned some fields, and left a session with `fields`."""
        present = {EVERY_FIELD, *map(str, fields)}
        names = {name: set(read) for name, read in self.inputs.items()}
        for name in assigned if inputs else ():
            names.setdefault(str(name), set()).update(map(str, inputs))
        return self._replace(inputs={name: sorted(read & present) for name, read in names.items() if name in present})

    def depends(self, names: Collection[Any], on: Collection[Any]) -> bool:
        """Return True if one of the named fields may depend on one of the others."""
        read = {each for name in (EVERY_FIELD, *names) for each in self.inputs.get(str(name), ())}
        return bool(names and on and read & {EVERY_FIELD, *map(str, on)})
