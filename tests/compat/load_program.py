"""Write and read keys until standard input closes, then print the results as JSON. The previous release runs it too.

Arguments: a key prefix, the port of a Redis gateway, then node addresses.
"""

import itertools
import json
import os
import select
import sys
import time
from collections import defaultdict
from contextlib import ExitStack

from harness.redis_connection import RedisConnection, RedisError
from harness.sample_data import text_of

from zdynamo import Client
from zdynamo.errors import OutcomeUnknown, ZdynamoError

BATCH = 8
PACE_S = 0.01
ROUNDS_PER_KEY = 20  # Values that grow start again under a new key, so that they stay small.
SCRIPT = "return redis.call('incrby', KEYS[1], 2)"


class Load:
    def __init__(self, prefix, db):
        self.prefix, self.db = prefix, db
        self.expected, self.failures, self.requests = defaultdict(dict), [], 0
        self.totals = {}  # The sum of each counter's increments.
        self.unconfirmed = []  # The key, start time and end time of each increment with an unknown outcome.

    def expect(self, bucket, key, value, *, requests=1):
        self.expected[bucket][key] = text_of(value)
        self.requests += requests

    def check(self, what, result, expected):
        if result != expected:
            self.failures.append(f"{what} returned {result!r}, not {expected!r}")

    def use_ordinary_buckets(self, number, key, numbers):
        batch = {f"{self.prefix}/{number}/{index}": number for index in range(BATCH)}
        updated, deleted, *_ = batch
        self.failures += [repr(each) for each in self.db.put_many(batch).values() if isinstance(each, Exception)]
        for each in batch:
            self.expect("default", each, number)
        self.db.put(updated, "updated", context=self.db.get(updated).context, ttl_ms=3_600_000)
        self.expect("default", updated, "updated", requests=2)
        self.db.delete(deleted)
        self.expect("default", deleted, None)
        self.db.update(key, lambda items: sorted({*(items or ()), number}), bucket="merged")
        self.expect("merged", key, numbers)
        self.db.put(f"{self.prefix}/progress", number, bucket="latest")
        self.expect("latest", f"{self.prefix}/progress", number)

    def use_created_buckets(self, number, key, numbers):
        db = self.db
        self.check("increment", db.increment(key, bucket="exact"), len(numbers))
        self.check("get", db.get(key, bucket="exact").value, len(numbers))
        self.expect("exact", key, len(numbers), requests=2)
        db.compare_and_set(f"{key}/swap", number, version=db.get(f"{key}/swap", bucket="exact").version, bucket="exact")
        self.expect("exact", f"{key}/swap", number, requests=2)
        began = time.monotonic()
        try:
            db.counter_add(key, 1, bucket="views")
        except OutcomeUnknown:  # An increment without an ID is not retried if its node stops while it is in transit.
            self.unconfirmed.append((key, began, time.monotonic()))
        db.counter_add(key, 100, bucket="views", id=str(number))
        self.totals[key] = 101 * len(numbers)
        self.requests += 2
        db.set_update(key, add=[number], remove=[number - 3], bucket="tags")
        self.expect("tags", key, numbers[-3:])
        db.map_update(key, {"last": number, f"new {number}": True}, remove=[f"new {number - 1}"], bucket="users")
        self.expect("users", key, {"last": number, f"new {number}": True})

    def use_redis(self, redis, number, key, numbers):
        texts = [b"%d" % each for each in numbers]
        for kind, arguments, reply, value in [
            ("SET", [number], "OK", texts[-1]),
            ("INCR", [], len(numbers), len(numbers)),
            ("HSET", [number, number], 1, {text: text for text in texts}),
            ("RPUSH", [number], len(numbers), texts),
            ("SADD", [number], 1, set(texts)),
        ]:
            self.check(kind, redis.call(kind, f"{key}/{kind}", *arguments), reply)
            self.expect("redis0", f"{key}/{kind}", value)
        self.check("GET", redis.call("GET", f"{key}/SET"), texts[-1])
        self.check("EVAL", redis.call("EVAL", SCRIPT, 1, f"{key}/EVAL"), 2 * len(numbers))
        self.expect("redis0", f"{key}/EVAL", 2 * len(numbers))


def main(prefix, redis_port, *addresses):
    with ExitStack() as stack:
        load = Load(prefix, stack.enter_context(Client(*addresses)))
        redis = stack.enter_context(RedisConnection(int(redis_port)))
        redis.call("AUTH", os.environ["ZDYNAMO_TOKEN"])
        for number in itertools.count():
            if select.select([sys.stdin], [], [], PACE_S)[0]:
                break
            first = number - number % ROUNDS_PER_KEY
            step = number, f"{prefix}/{first}", list(range(first, number + 1))  # The numbers that the key has received.
            try:
                load.use_ordinary_buckets(*step)
                load.use_created_buckets(*step)
                load.use_redis(redis, *step)
            except (ZdynamoError, RedisError) as error:
                load.failures.append(f"round {number}: {error!r}")
    fields = ("expected", "totals", "unconfirmed", "failures", "requests")
    print(json.dumps({name: getattr(load, name) for name in fields}))


if __name__ == "__main__":
    main(*sys.argv[1:])
