"""Drafts: collections that commands change in place. A draft shares its elements until its first change.

A draft tracks its stored size, so the cost of a command follows the number of elements that it touches. A change that
would exceed the size limit raises Refusal before it modifies anything.

A collection is one value, which a batch decodes and encodes at most once. With a key per element, every
change would be a transaction.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Mapping, Sequence, Sized
from functools import cached_property
from operator import itemgetter
from typing import Any, ClassVar, Generic, TypeAlias, TypeVar

import msgspec

from zdynamo.gateways.redis.replies import Refusal

COLLECTION_BYTES_MAX = 2**20  # Each batch reads and writes the whole collection. Growth beyond this is refused.
RESORT_FRACTION = 1 / 8  # If a command changes more of a sorted set, one sort is faster than moving each member.

Pair: TypeAlias = tuple[bytes, float]  # A member and its score.
Elements = TypeVar("Elements", bound=Sized)

_by_score = itemgetter(1, 0)
_encode = msgspec.msgpack.Encoder().encode


class SortedSet(tuple[Pair, ...]):
    """Pairs of a member and its score, ordered by score and then member. No score is NaN."""

    @cached_property
    def scores(self) -> dict[bytes, float]:
        return dict(self)

    @cached_property
    def size_bytes(self) -> int:
        """The size of the stored form. A draft passes it on, like `scores`, because encoding the pairs is slow."""
        return len(_encode(self))

    @classmethod
    def from_scores(cls, scores: Mapping[bytes, float]) -> "SortedSet":
        return cls(sorted(scores.items(), key=_by_score))


Collection: TypeAlias = dict[bytes, bytes] | tuple[bytes, ...] | frozenset[bytes] | SortedSet


def too_large(type_name: bytes, size: int, limit: int) -> Refusal:
    return Refusal(
        f"ERR the {type_name.decode()} would have {size} bytes, but the limit is {limit}: split it across several keys"
    )


class Draft(Generic[Elements]):
    """A collection and its stored size. Commands read `elements`, but change them only through methods."""

    TYPE_NAME: ClassVar[bytes]
    MUTABLE: ClassVar[type]  # The type of `elements` after the first change.

    def __init__(self, collection: Any = ()) -> None:
        self.elements: Elements = collection or self.MUTABLE()
        self._is_shared = bool(collection)
        self.visited = 0  # The number of elements that commands have searched or listed.

    def __len__(self) -> int:
        return len(self.elements)

    @cached_property
    def size_bytes(self) -> int:
        """The size of the stored form."""
        return len(_encode(self.elements))

    def freeze(self) -> Collection:
        """Return a copy that later commands do not affect."""
        raise NotImplementedError

    def visit_all(self) -> Elements:
        self.visited += len(self)
        return self.elements

    def _resize(self, *, added: Sized = (), removed: Sized = ()) -> None:
        """Prepare for a change. Other clients can store oversized collections, which may shrink."""
        count = len(self)
        size = self.size_bytes + _content_bytes(added) - _content_bytes(removed)
        size += _header_bytes(count + len(added) - len(removed)) - _header_bytes(count)
        if size > max(COLLECTION_BYTES_MAX, self.size_bytes):
            raise too_large(self.TYPE_NAME, size, COLLECTION_BYTES_MAX)
        self.size_bytes = size
        if self._is_shared:
            self._unshare()

    def _unshare(self) -> None:
        self.elements = self.MUTABLE(self.elements)
        self._is_shared = False


def _content_bytes(elements: Sized) -> int:
    return len(_encode(elements)) - _header_bytes(len(elements)) if elements else 0


def _header_bytes(count: int) -> int:
    """Return the size of the header of a MessagePack array or map."""
    return 1 if count < 2**4 else 3 if count < 2**16 else 5


class HashDraft(Draft[dict[bytes, bytes]]):
    TYPE_NAME = b"hash"
    MUTABLE = dict

    def freeze(self) -> Collection:
        return self.visit_all().copy()

    def update(self, fields: dict[bytes, bytes]) -> int:
        """Set fields, and return the number of new ones."""
        replaced = self._select(fields)
        self._resize(added=fields, removed=replaced)
        self.elements.update(fields)
        return len(fields) - len(replaced)

    def remove(self, names: Iterable[bytes]) -> int:
        """Remove fields, and return the number that existed."""
        removed = self._select(names)
        self._resize(removed=removed)
        for name in removed:
            del self.elements[name]
        return len(removed)

    def _select(self, names: Iterable[bytes]) -> dict[bytes, bytes]:
        return {name: self.elements[name] for name in names if name in self.elements}


class ListDraft(Draft[list[bytes]]):
    TYPE_NAME = b"list"
    MUTABLE = list

    def freeze(self) -> Collection:
        return tuple(self.visit_all())

    def splice(self, start: int, stop: int, added: Sequence[bytes] = ()) -> list[bytes]:
        """Replace the items of a slice with `added`, and return the old ones."""
        removed = list(self.elements[start:stop])
        self._resize(added=added, removed=removed)
        self.elements[start:stop] = added
        return removed


class SetDraft(Draft[set[bytes]]):
    TYPE_NAME = b"set"
    MUTABLE = set

    def freeze(self) -> Collection:
        return frozenset(self.visit_all())

    def add(self, members: Iterable[bytes]) -> int:
        """Add members, and return the number of new ones."""
        added = set(members) - self.elements
        self._resize(added=added)
        self.elements |= added
        return len(added)

    def remove(self, members: Iterable[bytes]) -> int:
        """Remove members, and return the number that existed."""
        removed = self.elements.intersection(members)
        self._resize(removed=removed)
        self.elements -= removed
        return len(removed)


class SortedSetDraft(Draft[list[Pair]]):
    TYPE_NAME = b"zset"
    MUTABLE = list

    @cached_property
    def scores(self) -> dict[bytes, float]:
        return self.elements.scores if isinstance(self.elements, SortedSet) else dict(self.elements)

    @cached_property
    def size_bytes(self) -> int:
        return self.elements.size_bytes if isinstance(self.elements, SortedSet) else len(_encode(self.elements))

    def freeze(self) -> Collection:
        frozen = SortedSet(self.visit_all())
        frozen.scores = self.scores
        frozen.size_bytes = self.size_bytes
        self._is_shared = True
        return frozen

    def _unshare(self) -> None:
        self.scores = self.scores.copy()
        super()._unshare()

    def rank(self, pair: Pair) -> int:
        return bisect_left(self.elements, _by_score(pair), key=_by_score)

    def update(self, scores: dict[bytes, float]) -> int:
        """Set scores, and return the number of new members."""
        return len(scores) - self._replace(scores, list(scores.items()))

    def remove(self, members: Iterable[bytes]) -> int:
        """Remove members, and return the number that existed."""
        return self._replace(set(members), added=[])

    def remove_ranks(self, start: int, stop: int) -> list[Pair]:
        """Remove and return the pairs of a slice."""
        removed = list(self.elements[start:stop])
        self._resize(removed=removed)
        for member, _ in removed:
            del self.scores[member]
        del self.elements[start:stop]
        return removed

    def _replace(self, distinct_members: Iterable[bytes], added: list[Pair]) -> int:
        """Remove members and then add pairs. Return the number of members that existed."""
        removed = [(member, self.scores[member]) for member in distinct_members if member in self.scores]
        self._resize(added=added, removed=removed)
        scores = self.scores
        for member, _ in removed:
            del scores[member]
        scores.update(added)
        if len(added) + len(removed) > RESORT_FRACTION * len(self):
            self.elements = sorted(scores.items(), key=_by_score)
        else:
            for pair in removed:
                del self.elements[self.rank(pair)]
            for pair in added:
                insort(self.elements, pair, key=_by_score)
        return len(removed)
