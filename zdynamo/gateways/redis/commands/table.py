"""The table of data commands, and the commands that work in the same way for several types."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from operator import and_, itemgetter, or_, sub
from typing import Any, TypeVar

from msgspec import Struct

from zdynamo.gateways.redis.commands import expiry, hashes, joint, lists, sets, sorted_sets, strings
from zdynamo.gateways.redis.commands.drafts import HashDraft, ListDraft, SetDraft, SortedSetDraft
from zdynamo.gateways.redis.commands.entry import (
    Arguments,
    Result,
    SomeDraft,
    State,
    States,
    collection_in,
    type_name,
    with_collection,
)
from zdynamo.gateways.redis.commands.expiry import EX, EXAT, PX, PXAT
from zdynamo.gateways.redis.commands.ranges import Order
from zdynamo.gateways.redis.replies import OK, Reply, Status

DistinctDraft = TypeVar("DistinctDraft", HashDraft, SetDraft, SortedSetDraft)  # Its elements are distinct.


class Command(Struct, frozen=True):
    """A data command.

    `run` takes the state of one key, a request of the right arity and the Unix time in milliseconds. It returns the
    same state object unless it wrote. It changes a draft in place, and raises CommandError only before any change. Its
    checks follow the order of Redis's, which decides the error for a request that has several faults.
    """

    name: str
    arity: int  # The number of arguments, including the name. A negative arity is a minimum.
    run: Callable[[State, Arguments, int], Result]
    writes: bool = False
    combine: Callable[[Sequence[Any]], Reply] | None = None  # For a command with several keys, merges their replies.
    key_step: int = 1  # For such a command, the number of arguments per key.


class JointCommand(Struct, frozen=True):
    """A data command that cannot be split by key. `run` follows the rules of `Command.run`, for several states."""

    name: str
    arity: int
    run: Callable[[States, Arguments], Reply]
    keys: Callable[[Arguments], Arguments]  # Returns the keys of a request of the right arity. Raises: CommandError.
    writes: bool = True


def _delete(state: State, arguments: Arguments, now_ms: int) -> Result:
    return None, int(state is not None)


def _exists(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, int(state is not None)


def _count_elements(kind: type[SomeDraft], state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, len(collection_in(state, kind))


def _remove_elements(kind: type[DistinctDraft], state: State, arguments: Arguments, now_ms: int) -> Result:
    collection = collection_in(state, kind)
    removed = collection.remove(arguments[2:])
    return with_collection(state, collection) if removed else state, removed


def _type(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, Status(type_name(state))


_TABLE = (
    Command("del", -2, _delete, writes=True, combine=sum),
    Command("unlink", -2, _delete, writes=True, combine=sum),
    Command("exists", -2, _exists, combine=sum),
    Command("type", 2, _type),
    Command("expire", -3, partial(expiry.expire, EX), writes=True),
    Command("pexpire", -3, partial(expiry.expire, PX), writes=True),
    Command("expireat", -3, partial(expiry.expire, EXAT), writes=True),
    Command("pexpireat", -3, partial(expiry.expire, PXAT), writes=True),
    Command("ttl", 2, partial(expiry.ttl, EX)),
    Command("pttl", 2, partial(expiry.ttl, PX)),
    Command("expiretime", 2, partial(expiry.ttl, EXAT)),
    Command("pexpiretime", 2, partial(expiry.ttl, PXAT)),
    Command("persist", 2, expiry.persist, writes=True),
    Command("get", 2, strings.get),
    Command("mget", -2, strings.mget, combine=lambda replies: list(chain.from_iterable(replies))),
    Command("getdel", 2, strings.getdel, writes=True),
    Command("getex", -2, strings.getex, writes=True),
    Command("strlen", 2, strings.strlen),
    Command("set", -3, strings.set_, writes=True),
    Command("setnx", 3, strings.setnx, writes=True),
    Command("setex", 4, partial(strings.setex, EX), writes=True),
    Command("psetex", 4, partial(strings.setex, PX), writes=True),
    Command("getset", 3, strings.getset, writes=True),
    Command("mset", -3, strings.mset, writes=True, combine=lambda replies: OK, key_step=2),
    Command("append", 3, strings.append, writes=True),
    Command("incr", 2, strings.incr, writes=True),
    Command("decr", 2, strings.decr, writes=True),
    Command("incrby", 3, strings.incrby, writes=True),
    Command("decrby", 3, strings.decrby, writes=True),
    Command("incrbyfloat", 3, strings.incrbyfloat, writes=True),
    Command("hset", -4, hashes.hset, writes=True),
    Command("hmset", -4, hashes.hmset, writes=True),
    Command("hsetnx", 4, hashes.hsetnx, writes=True),
    Command("hdel", -3, partial(_remove_elements, HashDraft), writes=True),
    Command("hincrby", 4, hashes.hincrby, writes=True),
    Command("hincrbyfloat", 4, hashes.hincrbyfloat, writes=True),
    Command("hget", 3, hashes.hget),
    Command("hmget", -3, hashes.hmget),
    Command("hgetall", 2, hashes.hgetall),
    Command("hexists", 3, hashes.hexists),
    Command("hlen", 2, partial(_count_elements, HashDraft)),
    Command("hkeys", 2, hashes.hkeys),
    Command("hvals", 2, hashes.hvals),
    Command("hscan", -3, hashes.hscan),
    Command("sadd", -3, sets.sadd, writes=True),
    Command("srem", -3, partial(_remove_elements, SetDraft), writes=True),
    Command("spop", -2, sets.spop, writes=True),
    Command("smembers", 2, sets.smembers),
    Command("sismember", 3, sets.sismember),
    Command("smismember", -3, sets.smismember),
    Command("scard", 2, partial(_count_elements, SetDraft)),
    Command("sscan", -3, sets.sscan),
    Command("lpush", -3, lists.lpush, writes=True),
    Command("rpush", -3, lists.rpush, writes=True),
    Command("lpop", -2, lists.pop, writes=True),
    Command("rpop", -2, partial(lists.pop, from_end=True), writes=True),
    Command("llen", 2, partial(_count_elements, ListDraft)),
    Command("lindex", 3, lists.lindex),
    Command("lrange", 4, lists.lrange),
    Command("ltrim", 4, lists.ltrim, writes=True),
    Command("lrem", 4, lists.lrem, writes=True),
    Command("zadd", -4, sorted_sets.zadd, writes=True),
    Command("zincrby", 4, sorted_sets.zincrby, writes=True),
    Command("zrem", -3, partial(_remove_elements, SortedSetDraft), writes=True),
    Command("zremrangebyrank", 4, partial(sorted_sets.zremrange, Order.RANK), writes=True),
    Command("zremrangebyscore", 4, partial(sorted_sets.zremrange, Order.SCORE), writes=True),
    Command("zremrangebylex", 4, partial(sorted_sets.zremrange, Order.LEX), writes=True),
    Command("zpopmin", -2, sorted_sets.zpop, writes=True),
    Command("zpopmax", -2, partial(sorted_sets.zpop, is_reversed=True), writes=True),
    Command("zcard", 2, partial(_count_elements, SortedSetDraft)),
    Command("zscore", 3, sorted_sets.zscore),
    Command("zmscore", -3, sorted_sets.zmscore),
    Command("zrank", 3, sorted_sets.zrank),
    Command("zrevrank", 3, partial(sorted_sets.zrank, is_reversed=True)),
    Command("zcount", 4, partial(sorted_sets.zcount, Order.SCORE)),
    Command("zlexcount", 4, partial(sorted_sets.zcount, Order.LEX)),
    Command("zrange", -4, partial(sorted_sets.zrange, None)),
    Command("zrevrange", -4, partial(sorted_sets.zrange, Order.RANK, is_reversed=True)),
    Command("zrangebyscore", -4, partial(sorted_sets.zrange, Order.SCORE)),
    Command("zrevrangebyscore", -4, partial(sorted_sets.zrange, Order.SCORE, is_reversed=True)),
    Command("zrangebylex", -4, partial(sorted_sets.zrange, Order.LEX)),
    Command("zrevrangebylex", -4, partial(sorted_sets.zrange, Order.LEX, is_reversed=True)),
    Command("zrandmember", -2, sorted_sets.zrandmember),
    Command("zscan", -3, sorted_sets.zscan),
)

_FIRST_TWO = itemgetter(slice(1, 3))
_ALL = itemgetter(slice(1, None))
_SET_OPERATORS = {"inter": and_, "union": or_, "diff": sub}
_JOINT_TABLE = (
    JointCommand("rename", 3, joint.rename, _FIRST_TWO),
    JointCommand("renamenx", 3, partial(joint.rename, may_replace=False), _FIRST_TWO),
    JointCommand("copy", -3, joint.copy, _FIRST_TWO),
    JointCommand("msetnx", -3, joint.msetnx, itemgetter(slice(1, None, 2))),
    JointCommand("smove", 4, joint.smove, _FIRST_TWO),
    JointCommand("lmove", 5, joint.lmove, _FIRST_TWO),
    JointCommand("rpoplpush", 3, joint.lmove, _FIRST_TWO),
    JointCommand("lmpop", -4, joint.lmpop, joint.keys_to_pop),
    JointCommand("zmpop", -4, joint.zmpop, joint.keys_to_pop),
    JointCommand("zrangestore", -5, joint.zrangestore, _FIRST_TWO),
    *(
        command
        for name, operator in _SET_OPERATORS.items()
        for command in (
            JointCommand(f"s{name}", -2, partial(joint.list_sets, operator), _ALL, writes=False),
            JointCommand(f"s{name}store", -3, partial(joint.store_sets, operator), _ALL),
            JointCommand(
                f"z{name}", -3, partial(joint.combine_sorted_sets, operator), joint.sorted_set_keys, writes=False
            ),
            JointCommand(
                f"z{name}store",
                -4,
                partial(joint.combine_sorted_sets, operator, stores=True),
                partial(joint.sorted_set_keys, stores=True),
            ),
        )
    ),
)

SIMPLE_COMMANDS = {command.name.encode(): command for command in _TABLE}
JOINT_COMMANDS = {command.name.encode(): command for command in _JOINT_TABLE}
COMMANDS: dict[bytes, Command | JointCommand] = {**SIMPLE_COMMANDS, **JOINT_COMMANDS}

# The *light* commands, of which many can share a batch. However large a collection is, they neither search it nor reply
# with elements that remain in it, so their total work and the size of their replies are bounded.
LIGHT_COMMANDS = {
    b"expire", b"pexpire", b"expireat", b"pexpireat", b"ttl", b"pttl",
    b"hset", b"hmset", b"hsetnx", b"hdel", b"hincrby", b"hincrbyfloat", b"hexists", b"hlen",
    b"sadd", b"srem", b"sismember", b"smismember", b"scard",
    b"lpush", b"rpush", b"lpop", b"rpop", b"ltrim", b"llen",
    b"zadd", b"zincrby", b"zrem", b"zremrangebyrank", b"zremrangebyscore", b"zremrangebylex", b"zpopmin", b"zpopmax",
    b"zcard", b"zscore", b"zmscore", b"zrank", b"zrevrank", b"zcount", b"zlexcount",
}  # fmt: skip
