"""The *joint* commands, in which the effect on one key depends on another key.

Each function receives the states of the request's keys, and writes by assigning to them. Two keys of a request may be
the same. A destination is changed first, because only growth can be refused.
"""

import math
from collections.abc import Callable, Iterable
from functools import reduce
from itertools import islice
from operator import and_, sub
from typing import Any

from zdynamo.gateways.redis.commands import lists, sets, sorted_sets
from zdynamo.gateways.redis.commands.drafts import ListDraft, SetDraft, SortedSet, SortedSetDraft
from zdynamo.gateways.redis.commands.entry import (
    Arguments,
    Entry,
    States,
    collection_in,
    freeze,
    type_name,
    with_collection,
)
from zdynamo.gateways.redis.commands.floats import parse_double
from zdynamo.gateways.redis.commands.integers import is_integer, parse_integer
from zdynamo.gateways.redis.commands.ranges import parse_query
from zdynamo.gateways.redis.replies import (
    NULL_ARRAY,
    OK,
    SYNTAX_ERROR,
    CommandError,
    Refusal,
    Reply,
    Scored,
    SetReply,
    arity_error,
)

SetOperator = Callable[[Any, Any], Any]  # `and_`, `or_` or `sub`.
Aggregate = Callable[[float, float], float]


def _add_scores(total: float, score: float) -> float:
    return 0.0 if math.isnan(total + score) else total + score


_AGGREGATES: dict[bytes, Aggregate] = {b"sum": _add_scores, b"min": min, b"max": max}


def rename(states: States, arguments: Arguments, *, may_replace: bool = True) -> Reply:
    _, source, target = arguments
    if states[source] is None:
        raise CommandError("ERR no such key")
    is_moved = source != target and (may_replace or states[target] is None)
    if is_moved:
        states[target] = states[source]
        states[source] = None
    return OK if may_replace else int(is_moved)


def copy(states: States, arguments: Arguments) -> Reply:
    _, source, target, *words = arguments
    options = [word.lower() for word in words]
    if b"db" in options[:-1]:
        raise Refusal("ERR COPY does not support the option DB: copy the key within its database")
    if set(options) - {b"replace"}:
        raise CommandError(SYNTAX_ERROR)
    if source == target:
        raise CommandError("ERR source and destination objects are the same")
    if (entry := states[source]) is None or (states[target] and not options):
        return 0
    states[target] = freeze(entry)
    return 1


def msetnx(states: States, arguments: Arguments) -> Reply:
    if len(arguments) % 2 == 0:
        raise arity_error("msetnx")
    if any(states.values()):
        return 0
    states.update(zip(arguments[1::2], map(Entry, arguments[2::2]), strict=True))
    return 1


def smove(states: States, arguments: Arguments) -> Reply:
    _, source, target, member = arguments
    if states[source] is None:
        return 0
    members = collection_in(states[source], SetDraft)
    others = collection_in(states[target], SetDraft)
    is_member = member in members.elements
    if is_member and source != target:
        if others.add([member]):
            states[target] = with_collection(states[target], others)
        members.remove([member])
        states[source] = with_collection(states[source], members)
    return int(is_member)


def lmove(states: States, arguments: Arguments) -> Reply:
    """Run LMOVE, or RPOPLPUSH, which has no further arguments."""
    _, source, target, *ends = arguments
    from_right, to_right = (_is_second(end, b"left", b"right") for end in ends or (b"right", b"left"))
    if not (items := collection_in(states[source], ListDraft)):
        return None
    item = items.elements[-from_right]
    states[target], _ = (lists.rpush if to_right else lists.lpush)(states[target], (b"", target, item), 0)
    states[source], _ = lists.pop(states[source], (b"", source), 0, from_end=from_right)
    return item


def keys_to_pop(arguments: Arguments) -> Arguments:
    """Return the keys of LMPOP or ZMPOP. Raises: CommandError."""
    count = _parse_positive(arguments[1], "numkeys")
    if count > len(arguments) - 3:
        raise CommandError(SYNTAX_ERROR)
    return arguments[2 : 2 + count]


def lmpop(states: States, arguments: Arguments) -> Reply:
    key, from_end, count = _parse_pop(states, arguments, b"left", b"right")
    if key is None:
        return NULL_ARRAY
    states[key], items = lists.pop(states[key], (b"", key, count), 0, from_end=from_end)
    return [key, items]


def zmpop(states: States, arguments: Arguments) -> Reply:
    key, is_reversed, count = _parse_pop(states, arguments, b"min", b"max")
    if key is None:
        return NULL_ARRAY
    states[key], popped = sorted_sets.zpop(states[key], (b"", key, count), 0, is_reversed=is_reversed)
    assert isinstance(popped, Scored)
    return [key, [[*pair] for pair in popped.pairs]]


def _parse_pop(states: States, arguments: Arguments, *ends: bytes) -> tuple[bytes | None, bool, bytes]:
    """Return the first key that exists, whether to pop from the second end, and the count."""
    keys = keys_to_pop(arguments)
    end, *options = arguments[2 + len(keys) :]
    is_second = _is_second(end, *ends)
    has_count = len(options) > 1 and options[0].lower() == b"count"
    count = _parse_positive(options[1], "count") if has_count else 1
    if len(options) > 2 * has_count:
        raise CommandError(SYNTAX_ERROR)
    return next(filter(states.get, keys), None), is_second, b"%d" % count


def _combine_sets(operator: SetOperator, states: States, keys: Arguments) -> set[bytes]:
    return set(reduce(operator, [collection_in(states[key], SetDraft).visit_all() for key in keys]))


def list_sets(operator: SetOperator, states: States, arguments: Arguments) -> Reply:
    """Run SINTER, SUNION or SDIFF."""
    return SetReply(sets.ordered(_combine_sets(operator, states, arguments[1:])))


def store_sets(operator: SetOperator, states: States, arguments: Arguments) -> Reply:
    """Run SINTERSTORE, SUNIONSTORE or SDIFFSTORE."""
    return _store(states, arguments[1], frozenset(_combine_sets(operator, states, arguments[2:])))


def sorted_set_keys(arguments: Arguments, *, stores: bool = False) -> Arguments:
    """Return the keys of ZINTER, ZUNION or ZDIFF, or of their STORE forms with the destination first."""
    count = parse_integer(arguments[1 + stores])
    if count < 1:
        raise CommandError(b"ERR at least 1 input key is needed for '%b' command" % arguments[0].lower())
    if count > len(arguments) - 2 - stores:
        raise CommandError(SYNTAX_ERROR)
    return [*arguments[1 : 1 + stores], *arguments[2 + stores : 2 + stores + count]]


def combine_sorted_sets(operator: SetOperator, states: States, arguments: Arguments, *, stores: bool = False) -> Reply:
    """Run ZINTER, ZUNION or ZDIFF, or its STORE form. As in Redis, the scores of smaller sets are aggregated first."""
    keys = sorted_set_keys(arguments, stores=stores)[stores:]
    inputs = [_scores_in(states, key) for key in keys]
    words = arguments[2 + stores + len(keys) :]
    weights, aggregate, with_scores = _parse_weighting(words, len(keys), is_weighted=operator is not sub, stores=stores)
    members = reduce(operator, [each.keys() for each in inputs])
    totals: dict[bytes, float] = {}
    for scores, weight in sorted(zip(inputs, weights, strict=True), key=lambda pair: len(pair[0])):
        for member in scores.keys() & members:
            score = scores[member] * weight
            if math.isnan(score) and not (member in totals and operator is and_):  # Redis's ZINTER aggregates NaN.
                score = 0.0
            totals[member] = aggregate(totals[member], score) if member in totals else score
    pairs = SortedSet.from_scores(totals)
    if stores:
        return _store_pairs(states, arguments[1], pairs)
    return Scored(pairs) if with_scores else [member for member, _ in pairs]


def _parse_weighting(
    words: Arguments, keys: int, *, is_weighted: bool, stores: bool
) -> tuple[list[float], Aggregate, bool]:
    """Return the weights, the function that aggregates scores, and whether the reply has scores."""
    weights = [1.0] * keys
    aggregate = _AGGREGATES[b"sum"]
    with_scores = False
    remaining = map(bytes.lower, words)
    for option in remaining:
        if option == b"weights" and is_weighted and len(given := [*islice(remaining, keys)]) == keys:
            weights = [parse_double(each, "ERR weight value is not a float") for each in given]
        elif option == b"aggregate" and is_weighted and (name := next(remaining, b"")) in _AGGREGATES:
            aggregate = _AGGREGATES[name]
        elif option == b"withscores" and not stores:
            with_scores = True
        else:
            raise CommandError(SYNTAX_ERROR)
    return weights, aggregate, with_scores


def zrangestore(states: States, arguments: Arguments) -> Reply:
    query = parse_query(arguments[3:], None, is_reversed=False, allows_scores=False)
    pairs = collection_in(states[arguments[2]], SortedSetDraft).elements
    return _store_pairs(states, arguments[1], [pairs[rank] for rank in query.select(pairs)])


def _scores_in(states: States, key: bytes) -> dict[bytes, float]:
    if type_name(states[key]) == b"set":
        return dict.fromkeys(collection_in(states[key], SetDraft).elements, 1.0)
    return collection_in(states[key], SortedSetDraft).scores


def _store_pairs(states: States, key: bytes, pairs: Iterable[tuple[bytes, float]]) -> int:
    """Store a sorted set. As in ZADD, negative zero becomes zero."""
    return _store(states, key, SortedSet.from_scores({member: score + 0.0 for member, score in pairs}))


def _store(states: States, key: bytes, collection: frozenset[bytes] | SortedSet) -> int:
    states[key] = Entry(collection) if collection else None
    return len(collection)


def _is_second(word: bytes, *choices: bytes) -> bool:
    if word.lower() not in choices:
        raise CommandError(SYNTAX_ERROR)
    return word.lower() == choices[1]


def _parse_positive(text: bytes, name: str) -> int:
    if not is_integer(text) or int(text) < 1:
        raise CommandError(f"ERR {name} should be greater than 0")
    return int(text)
