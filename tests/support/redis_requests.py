"""Random Redis requests, valid and invalid, whose replies do not depend on timing.

An expiry is in the past, a number of days from now that no other request of the episode uses, or after the year 2200.
"""

import platform
import random

from zdynamo.gateways.redis.commands import COMMANDS
from zdynamo.gateways.redis.commands.table import JOINT_COMMANDS

DAY_S = 86_400
DISTANT_S = 7_300_000_000  # In the year 2201, which is after every relative expiry.
HIGHEST, LOWEST = 2**63 - 1, -(2**63)

# Capital words name methods of `Episode`. A trailing `*` repeats the word up to three times.
SYNTAX = {
    "del unlink exists mget": "KEY KEY*",
    "mset msetnx": "KEY VALUE KEY_VALUE*",
    "rename renamenx": "KEY KEY",
    "copy": "KEY KEY COPY_OPTION*",
    "smove": "SET SET FIELD",
    "sinter sunion sdiff": "SET SET*",
    "sinterstore sunionstore sdiffstore": "SET SET SET*",
    "lmove": "LIST LIST END END",
    "rpoplpush": "LIST LIST",
    "lmpop": "LISTS END POP_OPTION*",
    "zmpop": "ZSETS EXTREME POP_OPTION*",
    "zinter zunion zdiff": "WEIGHTED_SETS",
    "zinterstore zunionstore zdiffstore": "ZSET WEIGHTED_SETS",
    "zrangestore": "ZSET RANGE_QUERY REVERSAL RANGE_OPTION*",
    "type ttl pttl expiretime pexpiretime persist": "KEY",
    "expire": "KEY EX CONDITION*",
    "pexpire": "KEY PX CONDITION*",
    "expireat": "KEY EXAT CONDITION*",
    "pexpireat": "KEY PXAT CONDITION*",
    "get getdel strlen incr decr": "STRING",
    "getex": "STRING OPTION*",
    "set": "STRING VALUE OPTION*",
    "setnx getset append": "STRING VALUE",
    "setex": "STRING EX VALUE",
    "psetex": "STRING PX VALUE",
    "incrby decrby": "STRING INTEGER",
    "incrbyfloat": "STRING FLOAT",
    "hset hmset": "HASH FIELD VALUE FIELD_VALUE*",
    "hsetnx": "HASH FIELD VALUE",
    "hget hexists": "HASH FIELD",
    "hdel hmget": "HASH FIELD FIELD*",
    "hincrby": "HASH FIELD INTEGER",
    "hincrbyfloat": "HASH FIELD FLOAT",
    "hgetall hlen hkeys hvals": "HASH",
    "hscan": "HASH CURSOR SCAN_OPTION*",
    "sadd srem smismember": "SET FIELD FIELD*",
    "spop": "SET NONE_OR_ALL",
    "sismember": "SET FIELD",
    "smembers scard": "SET",
    "sscan": "SET CURSOR SCAN_OPTION*",
    "lpush rpush": "LIST ITEM ITEM*",
    "lpop rpop": "LIST INDEX*",
    "llen": "LIST",
    "lindex": "LIST INDEX",
    "lrange ltrim": "LIST INDEX INDEX",
    "lrem": "LIST INDEX ITEM",
    "zadd": "ZSET ADD_FLAG* SCORE FIELD SCORE_FIELD*",
    "zincrby": "ZSET SCORE FIELD",
    "zrem zmscore": "ZSET FIELD FIELD*",
    "zscore zrank zrevrank": "ZSET FIELD",
    "zcard": "ZSET",
    "zpopmin zpopmax": "ZSET INDEX*",
    "zremrangebyrank": "ZSET INDEX INDEX",
    "zcount zremrangebyscore": "ZSET BOUND BOUND",
    "zlexcount zremrangebylex": "LEX_SET LEX LEX",
    "zrange": "RANGE_QUERY REVERSAL RANGE_OPTION*",
    "zrevrange": "ZSET INDEX INDEX RANGE_OPTION*",
    "zrangebyscore zrevrangebyscore": "ZSET BOUND BOUND RANGE_OPTION*",
    "zrangebylex zrevrangebylex": "LEX_SET LEX LEX RANGE_OPTION*",
    "zrandmember": "ZSET SAMPLE",
    "zscan": "ZSET CURSOR SCAN_OPTION*",
}
TEMPLATES = {name: template.split() for names, template in SYNTAX.items() for name in names.split()}
assert {name.encode() for name in TEMPLATES} == COMMANDS.keys()
if platform.machine() != "x86_64":  # Redis's results depend on the machine's `long double`.
    del TEMPLATES["incrbyfloat"], TEMPLATES["hincrbyfloat"]
NAMES = [*TEMPLATES, *["set", "hset", "sadd", "lpush", "rpush", "zadd", "zadd", "zadd"] * 5]

JUNK = b"x\r\ny"
FIELDS = [b"a", b"b", b"ab", b"", b"-3", b"10", b"a]-^\\", b"\xff\x00\n"]  # With JUNK, few enough for one SSCAN.
NOT_INTEGERS = [b"", b"-", b"-0", b"+1", b"01", b" 1", b"1 ", b"1\n", b"1.0", b"1_0", HIGHEST + 1, LOWEST - 1]
ODD_FLOATS = b"inf -Infinity nan 1e 1e+ . .5 5. -0 -0.0 +1 0x 0x1p-2 0X.8 0x1p 1e4932 1e4933 1e-4950 1e-4952 0e99999 1f"
ODD_SCORES = b"1e308 1e309 -0x1p9999 5e-324 1e-400 0x1p-2000 1e17 0x1p62 5e18 1e20 1798262901938 +inf infinit 1\0 (1"


class Episode:
    """Generates requests on eight keys. Each key is usually, but not always, used with one type.

    A ninth key, `lex_key`, is a sorted set with equal scores, because lexical ranges of other sets are unspecified.
    """

    def __init__(self, source: random.Random, prefix: str) -> None:
        self._random = source
        self._used_days: set[int] = set()
        kinds = "string", "hash", "set", "list", "zset", "set2", "list2", "zset2"
        self.keys = [f"{prefix}:{kind}".encode() for kind in kinds]
        self.lex_key = f"{prefix}:lex".encode()

    def request(self, only_key: bytes | None = None) -> list[bytes]:
        """Return one request. Some have too few or too many arguments."""
        name = self._random.choice(NAMES)
        words = [self._any_case(name)]
        if name == "zadd" and not only_key and self._random.random() < 0.25:
            return [b"ZADD", self.lex_key, b"0", self._field(), b"0", self._field()]
        for word in TEMPLATES[name]:
            for _ in range(self._pick(0, 0, 1, 1, 2, 3) if word.endswith("*") else 1):
                made = getattr(self, "_" + word.rstrip("*").lower())()
                words += made if isinstance(made, list) else [made]
        if self._is_rare():
            words = words[: self._random.randint(1, len(words))]
        elif self._is_rare() and not (name.encode() in JOINT_COMMANDS or COMMANDS[name.encode()].combine):
            words.append(JUNK)
        if name == "spop" and len(words) == 2:  # Two servers would remove different members.
            return self.request(only_key)
        encoded = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        if only_key and self.lex_key in encoded:
            return self.request(only_key)
        return [only_key if only_key and word in self.keys else word for word in encoded]

    def _pick(self, *choices):
        return self._random.choice(choices)

    def _is_rare(self):
        return self._random.random() < 0.04

    def _any_case(self, word):
        return self._pick(word.lower(), word.upper(), word.title())

    def _none_or_all(self):
        return self._pick(0, 100, HIGHEST, -1, self._pick(*NOT_INTEGERS))

    def _key(self):
        return self._pick(*self.keys)

    def _usual_key(self, index):
        return self._key() if self._is_rare() else self.keys[index]

    def _string(self):
        return self._usual_key(0)

    def _hash(self):
        return self._usual_key(1)

    def _set(self):
        return self._usual_key(self._pick(2, 5))

    def _list(self):
        return self._usual_key(self._pick(3, 6))

    def _zset(self):
        return self._usual_key(self._pick(4, 7))

    def _counted(self, key):
        keys = [key() for _ in range(self._pick(1, 2, 2, 3))]
        return [self._pick(0, -1, 9, b"x") if self._is_rare() else len(keys), *keys]

    def _lists(self):
        return self._counted(self._list)

    def _zsets(self):
        return self._counted(self._zset)

    def _weighted_sets(self):
        words = self._counted(lambda: self._pick(self._zset(), self._zset(), self._set()))
        weights = [self._any_case("weights"), *(self._score() for _ in words[1:])]
        aggregate = [self._any_case("aggregate"), self._choice("sum", "min", "max")]
        options = self._random.sample([weights, aggregate, [self._any_case("withscores")]], self._pick(0, 0, 1, 2))
        return words + [word for option in options for word in option]

    def _choice(self, *words):
        return JUNK if self._is_rare() else self._any_case(self._pick(*words))

    def _end(self):
        return self._choice("left", "right")

    def _extreme(self):
        return self._choice("min", "max")

    def _copy_option(self):
        return self._choice("replace")

    def _pop_option(self):
        return self._pick([], [self._any_case("count"), self._index()])

    def _lex_set(self):
        return self.lex_key

    def _key_value(self):
        return [self._key(), self._value()]

    def _field(self):
        return self._pick(*FIELDS)

    def _field_value(self):
        return [self._field(), self._value()]

    def _item(self):
        return self._pick(*FIELDS[:5])

    def _value(self):
        return self._pick(self._integer, self._integer, self._float, self._field)()

    def _integer(self):
        if self._is_rare():
            return self._pick(*NOT_INTEGERS)
        return self._pick(HIGHEST, HIGHEST - 1, LOWEST, LOWEST + 1, *self._random.sample(range(-9, 10), 12))

    def _index(self):
        return self._integer() if self._random.random() < 0.3 else self._random.randint(-4, 4)

    def _float(self):
        if self._random.random() < 0.2:
            return self._pick(*ODD_FLOATS.split(), *NOT_INTEGERS)
        number = self._random.uniform(-1, 1) * 10 ** self._random.randint(-3, 6)
        return self._pick(f"{number:.1f}", f"{number:.2f}", repr(number), f"{number:.3f}e{self._pick(-20, 2, 25)}")

    def _score(self):
        if self._random.random() < 0.1:
            return self._pick(self._float(), self._pick(*ODD_SCORES.split()))
        return self._pick(*range(-2, 4), 0.1, 2.5, "inf", "-inf")

    def _score_field(self):
        return [self._score(), self._field()]

    def _add_flag(self):
        return self._pick([], [self._any_case(self._pick("nx", "xx", "gt", "lt", "ch", "incr"))])

    def _bound(self):
        score = self._pick(self._score(), self._score(), "-inf", "+inf")
        return self._pick(b"", b"", b"(") + (score if isinstance(score, bytes) else str(score).encode())

    def _lex(self):
        if self._is_rare():
            return self._pick(b"", b"a", b"-a", b"++")
        return self._pick(b"-", b"+", b"[" + self._field(), b"(" + self._field())

    def _range_query(self):
        return self._pick(
            [self._zset(), self._index(), self._index()],
            [self._zset(), self._bound(), self._bound(), self._any_case("byscore")],
            [self.lex_key, self._lex(), self._lex(), self._any_case("bylex")],
        )

    def _reversal(self):
        return self._pick([], [self._any_case("rev")])

    def _range_option(self):
        if self._is_rare():
            return self._pick("rev", "byscore", "limit")
        return self._pick([self._any_case("withscores")], [self._any_case("limit"), self._index(), self._index()], [])

    def _sample(self):
        count = self._pick(LOWEST, HIGHEST, b"x") if self._is_rare() else self._random.randint(-4, 9)
        return self._pick([], [count], [count, self._any_case("withscores")])

    def _ex(self):
        return self._time(1, is_relative=True)

    def _px(self):
        return self._time(1000, is_relative=True)

    def _exat(self):
        return self._time(1, is_relative=False)

    def _pxat(self):
        return self._time(1000, is_relative=False)

    def _time(self, per_second, *, is_relative):
        if self._random.random() < 0.15:
            highest = HIGHEST * per_second // 1000
            edges = [highest] if is_relative else [1, DAY_S]  # A relative time overflows when the clock is added.
            return self._pick(0, -1, LOWEST, -highest - 1, -highest, highest + 1, self._pick(*NOT_INTEGERS), *edges)
        if not is_relative:
            return (DISTANT_S * 1000 + self._pick(0, 499, 500, 1000, 2000)) * per_second // 1000
        while (days := self._random.randint(1, 20_000)) in self._used_days:
            pass
        self._used_days.add(days)
        return days * DAY_S * per_second

    def _condition(self):
        return self._any_case(self._pick("nx", "xx", "gt", "lt"))

    def _option(self):
        name = self._pick("nx", "xx", "get", "keepttl", "persist", "ex", "px", "exat", "pxat")
        return [self._any_case(name), *([getattr(self, "_" + name)()] if name.startswith(("ex", "px")) else [])]

    def _cursor(self):
        return self._pick(b"", b"+0", b"-0", b"00", b" 0", b"0 ", b"-", b"x", 2**64) if self._is_rare() else 0

    def _scan_option(self):
        if self._is_rare():
            return self._pick([b"count", 0], [b"count", -1], [b"count", b"1.0"], [b"type", b"hash"])
        pattern = "".join(self._random.choices("***??[[]]^-\\aab1", k=self._random.randint(0, 6)))
        return self._pick([self._any_case("count"), 100], *[[self._any_case("match"), pattern]] * 3)
