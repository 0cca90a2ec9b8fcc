"""Ranges of a sorted set, by rank, score or member, and the options of ZRANGE."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from enum import Enum, auto
from functools import partial
from operator import itemgetter
from typing import TypeAlias

from msgspec import Struct

from zdynamo.gateways.redis.commands.drafts import Pair
from zdynamo.gateways.redis.commands.entry import Arguments
from zdynamo.gateways.redis.commands.floats import parse_double_leniently
from zdynamo.gateways.redis.commands.integers import parse_integer
from zdynamo.gateways.redis.replies import SYNTAX_ERROR, CommandError


class Order(Enum):
    """The meaning of a range's bounds."""

    RANK = auto()
    SCORE = auto()
    LEX = auto()  # Members. As in Redis, the result is unspecified unless all scores are equal.


Range: TypeAlias = Callable[[Sequence[Pair]], range]  # Returns the ranks of the members in the range.
Bound: TypeAlias = Callable[[Sequence[Pair]], int]  # Returns the number of members that precede the bound.

_ORDER_OPTIONS = {b"byscore": Order.SCORE, b"bylex": Order.LEX}
_NO_LIMIT = -1


def parse_range(order: Order, low: bytes, high: bytes) -> Range:
    """Parse the bounds of a range. Raises: CommandError."""
    if order is Order.RANK:
        first, last = parse_integer(low), parse_integer(high)
        return lambda pairs: range(len(pairs))[first : None if last == -1 else last + 1]
    parse = _parse_score_bound if order is Order.SCORE else _parse_lex_bound
    start, stop = parse(low, is_low=True), parse(high, is_low=False)
    return lambda pairs: range(start(pairs), stop(pairs))


def _parse_score_bound(text: bytes, *, is_low: bool) -> Bound:
    score = parse_double_leniently(text.removeprefix(b"("), "ERR min or max is not a float")
    bisect = bisect_right if text.startswith(b"(") == is_low else bisect_left
    return partial(bisect, x=score, key=itemgetter(1))


def _parse_lex_bound(text: bytes, *, is_low: bool) -> Bound:
    if text == b"-":
        return lambda pairs: 0
    if text == b"+":
        return len
    if not text.startswith((b"(", b"[")):
        raise CommandError("ERR min or max not valid string range item")
    bisect = bisect_right if text.startswith(b"(") == is_low else bisect_left
    return partial(bisect, x=text[1:], key=itemgetter(0))


class Query(Struct):
    """The arguments of ZRANGE or one of its older forms."""

    order: Order
    wanted: Range
    is_reversed: bool
    with_scores: bool
    offset: int
    limit: int  # If negative, there is no limit.

    def select(self, pairs: Sequence[Pair]) -> range:
        """Return the ranks of the selected pairs, in the order of the reply."""
        ranks = self.wanted(pairs)
        if self.order is Order.RANK:  # In a reversed query, rank 0 is the highest score.
            return range(len(pairs))[::-1][ranks.start : ranks.stop] if self.is_reversed else ranks
        if self.offset < 0:
            return range(0)
        remaining = (ranks[::-1] if self.is_reversed else ranks)[self.offset :]
        return remaining if self.limit < 0 else remaining[: self.limit]


def parse_query(words: Arguments, order: Order | None, *, is_reversed: bool, allows_scores: bool = True) -> Query:
    """Parse two bounds and the options. BYSCORE, BYLEX and REV are valid only without `order`. Raises: CommandError."""
    may_reverse, with_scores, offset, limit = order is None, False, 0, _NO_LIMIT
    index = 2
    while index < len(words):
        option = words[index].lower()
        if option == b"withscores" and allows_scores:
            with_scores = True
        elif option == b"limit" and index + 2 < len(words):
            offset, limit = parse_integer(words[index + 1]), parse_integer(words[index + 2])
            index += 2
        elif option == b"rev" and may_reverse and not is_reversed:
            is_reversed = True
        elif option in _ORDER_OPTIONS and order is None:
            order = _ORDER_OPTIONS[option]
        else:
            raise CommandError(SYNTAX_ERROR)
        index += 1
    order = order or Order.RANK
    if order is Order.RANK and limit != _NO_LIMIT:
        raise CommandError(f"{SYNTAX_ERROR}, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    if order is Order.LEX and with_scores:
        raise CommandError(f"{SYNTAX_ERROR}, WITHSCORES not supported in combination with BYLEX")
    low, high = (words[1], words[0]) if is_reversed and order is not Order.RANK else words[:2]
    return Query(order, parse_range(order, low, high), is_reversed, with_scores, offset, limit)
