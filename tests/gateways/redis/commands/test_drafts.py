"""Commands that change a collection in place have the same results as commands that each decode and encode it."""

import random

import pytest
from support.redis_database import operations

from zdynamo.gateways.redis.commands import Entry, SortedSet, apply
from zdynamo.gateways.redis.commands.drafts import COLLECTION_BYTES_MAX, ListDraft
from zdynamo.gateways.redis.database.batches import apply_all
from zdynamo.gateways.redis.values import entry_of, stored_form

# The first command of each type adds elements.
COMMANDS = [
    ["HSET k {} {} {} {}", "HDEL k {} {}", "HINCRBY k {} {}", "HGETALL k"],
    ["RPUSH k {} {}", "LPUSH k {}", "RPOP k 2", "LPOP k", "LTRIM k 1 -2", "LREM k -2 {}", "LRANGE k 0 -1"],
    ["SADD k {} {}", "SREM k {} {}", "SMEMBERS k"],
    ["ZADD k 1 {} 2 {}", "ZINCRBY k {} {}", "ZREM k {} {}", "ZPOPMAX k", "ZREMRANGEBYRANK k 1 1", "ZRANK k {}"],
]


@pytest.mark.parametrize("templates", COMMANDS, ids=lambda templates: templates[0][:4])
def test_a_batch_has_the_replies_and_the_size_limit_of_separate_commands(templates):
    source = random.Random(0)
    chosen = source.choices([templates[0]] * 3 + templates, k=200)
    commands = [each.format(*source.choices(range(60), k=4)) for each in chosen]
    too_large = templates[0].format("small", "x" * COLLECTION_BYTES_MAX, 1, 1)
    batch = operations(*commands[:100], too_large, *commands[100:])
    state, replies = None, []
    for operation in batch:
        state, reply = apply(operation, state, 1_000)
        state = state and entry_of(*stored_form(state), state.expires_ms)
        replies.append(reply)

    assert apply_all(None, batch, 1_000) == (state, replies)
    assert b"would have" in replies[100].text


def test_a_large_sorted_set_stays_ordered_when_single_members_change():
    scores = {b"%d" % number: float(number % 5) for number in range(50)}
    batch = operations("ZADD k 3 10", "ZADD k 2 new", "ZREM k 7 7")

    state, replies = apply_all(Entry(SortedSet.from_scores(scores)), batch, 1_000)

    del scores[b"7"]
    assert (state.value, replies) == (SortedSet.from_scores(scores | {b"10": 3.0, b"new": 2.0}), [0, 1, 1])


@pytest.mark.parametrize("count", [2**4 - 1, 2**16 - 1])
def test_the_tracked_size_includes_the_growth_of_the_header(count):
    draft = ListDraft([b"a"] * count)

    draft.splice(0, 0, [b"b"])

    assert draft.size_bytes == len(stored_form(Entry(draft.freeze()))[1])


def test_a_sorted_set_keeps_its_size_from_one_batch_to_the_next():
    state = None

    for command in ("ZADD k 1 a 2 b", "ZADD k 3 longer", "ZREM k a"):
        state, _ = apply_all(state, operations(command), 1_000)

        assert state.value.size_bytes == len(stored_form(state)[1])
