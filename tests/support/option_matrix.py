"""The option matrix: each call on keys, in each type of bucket, with each quorum and TTL option that it accepts."""

import inspect
from dataclasses import dataclass, field
from itertools import count, product

from zdynamo import DELETE, Client, errors

HOUR_MS = 3_600_000
OLD_HOURS, REQUEST_HOURS, BUCKET_HOURS = 2, 3, 5  # The TTL of a stored key, of a request and of every bucket.
TYPES = {
    "siblings": {"grouped": True},
    "lww": {"conflict": "lww"},
    "merge": {"conflict": "merge:zdynamo.merge:maximum"},
    **{name: {"conflict": name} for name in ("counter", "set", "map")},
    "linearizable": {"consistency": "linearizable"},
}
EXACT = ("linearizable",)
VALUES = ("siblings", "lww", "merge", *EXACT)
QUORUMS = ("r", "pr", "w", "pw")
SETTINGS = {"plain": {}, "low": {"r": 1, "w": 1}, "strict": {"pr": 2, "pw": 2}} | {name: {name: 3} for name in QUORUMS}
_numbers = count()


@dataclass(frozen=True)
class Row:
    """A way to call a method. `Cell.arguments` completes the arguments that depend on the key."""

    method: str
    steps: str  # Contains r if the call needs a read quorum, and w if it needs a write quorum.
    types: tuple = tuple(TYPES)
    arguments: dict = field(default_factory=dict)
    states: tuple = ("stored", "absent")  # The states of the key in which the call writes a TTL. Others use the first.

    @property
    def parameters(self):
        return inspect.signature(getattr(Client, self.method)).parameters


STORED, ABSENT = ("stored",), ("absent",)
ROWS = {
    "get": Row("get", "r"),
    "get_many": Row("get_many", "r"),
    "keys": Row("keys", "r", arguments={"prefix": ...}),
    "items": Row("items", "r", arguments={"prefix": ...}),
    "range": Row("range", "r", ("siblings",), {"limit": 5}),
    "watch": Row("watch", "r", arguments={"key": ...}),
    "watch of an empty prefix": Row("watch", "r", arguments={"prefix": ...}, states=ABSENT),
    "put": Row("put", "w", VALUES),
    "put with a context": Row("put", "w", VALUES, {"context": ...}, ("stored", "absent", "deleted")),
    "put if absent": Row("put", "rw", VALUES, {"if_absent": True}, ABSENT),
    "put if unchanged": Row("put", "rw", VALUES, {"if_context": ...}, ("stored", "absent", "deleted")),
    "put that keeps the TTL": Row("put", "rw", VALUES, {"keep_ttl": True}),
    "put_many": Row("put_many", "w", VALUES),
    "update": Row("update", "rw", VALUES, {"function": lambda _: 2}),
    "update with a resolver": Row("update", "rw", VALUES, {"function": lambda _: 2, "resolver": max}),
    "update that deletes": Row("update", "rw", VALUES, {"function": lambda _: DELETE, "ttl_ms": None}),
    "expire that shortens": Row("expire", "rw", VALUES, {"ttl_ms": HOUR_MS}, STORED),
    "expire that extends": Row("expire", "rw", VALUES, {"ttl_ms": REQUEST_HOURS * HOUR_MS}, STORED),
    "expire that removes": Row("expire", "rw", arguments={"ttl_ms": 0}, states=STORED),
    "touch": Row("touch", "rw", states=STORED),
    "touch with a context": Row("touch", "rw", VALUES, {"context": ...}, STORED),
    "delete": Row("delete", "rw"),
    "delete with a context": Row("delete", "w", VALUES, {"context": ...}),
    "delete_many": Row("delete_many", "rw"),
    "delete_prefix": Row("delete_prefix", "rw"),
    "counter_add": Row("counter_add", "w", ("counter",), {"amount": 1, "id": "once"}),
    "set_update": Row("set_update", "w", ("set",), {"add": ["a"], "remove": ["b"]}),
    "map_update": Row("map_update", "w", ("map",), {"fields": {"a": 2}, "remove": ["b"]}),
    "compare_and_set": Row("compare_and_set", "w", EXACT),
    "compare_and_delete": Row("compare_and_delete", "w", EXACT),
    "increment": Row("increment", "w", EXACT, {"by": 1}),
    "append": Row("append", "w", EXACT, {"data": "a"}, ABSENT),
}


@dataclass
class Cell:
    """One call on its own key."""

    name: str
    type: str
    settings: str = "plain"
    options: dict = field(default_factory=dict)
    expected: object = None
    state: str = ""
    key: str = field(default_factory=lambda: f"{next(_numbers)}/key", repr=False)
    before: object = field(default=None, repr=False)

    @property
    def row(self):
        return ROWS[self.name]

    @property
    def bucket(self):
        return f"{self.type}-{self.settings}"

    @property
    def arguments(self):
        key, context = self.key, self.before.context
        own = {"key": key, "prefix": key, "keys": [key], "value": 2, "values": {key: 2}}
        own |= {"context": context, "if_context": context, "version": self.before.version or 0}
        required = {name: ... for name, each in self.row.parameters.items() if each.default is each.empty}
        del required["self"]
        given = required | self.row.arguments | self.options
        return {name: own[name] if value is ... else value for name, value in given.items()}

    def prepare(self, client):
        """Bring the key into its state on all owners."""
        db, state = client.bucket(self.bucket), self.state or self.row.states[0]
        quorum = {} if self.type in EXACT else {"w": 3}
        options = {"ttl_ms": OLD_HOURS * HOUR_MS, **quorum}
        writes = {
            "counter": lambda: db.counter_add(self.key, **options),
            "set": lambda: db.set_update(self.key, add=["a"], **options),
            "map": lambda: db.map_update(self.key, {"a": 1}, **options),
        }
        if state != "absent":
            writes.get(self.type, lambda: db.put(self.key, 1, **options))()
        if state == "deleted":
            db.delete(self.key, **quorum)
        self.before = db.get(self.key)

    def call(self, client, deadline_ms):
        """Make the call, and return "ok", "refused" or "unavailable"."""
        method = getattr(client, self.row.method)
        try:
            if self.row.method == "watch":
                with method(bucket=self.bucket, **self.arguments) as watch:
                    event = watch.next(deadline_ms)
                return "ok" if event and event.type != "stale" else "unavailable"
            result = method(bucket=self.bucket, deadline_ms=deadline_ms, **self.arguments)
            if self.row.method in ("keys", "items"):
                list(result)
        except errors.RequestError as raised:
            error = raised.errors[self.key] if isinstance(raised, errors.BatchFailed) else raised
            return "refused" if isinstance(error, errors.Refused) and not error.retry else "unavailable"
        return "ok"

    def ttl_hours(self, client, now_ms):
        found = client.get(self.key, bucket=self.bucket)
        return None if not found else round((found.expires_ms - now_ms) / HOUR_MS) if found.expires_ms else 0


def buckets_of(cells):
    ttl = {"expiry_ms": BUCKET_HOURS * HOUR_MS}
    return {cell.bucket: TYPES[cell.type] | SETTINGS[cell.settings] | ttl for cell in cells}


def _calls():
    return [(name, row, type) for name, row in ROWS.items() for type in row.types]


def raised_quorums(*quorums):
    """Yield the cells for a key with one owner down. A quorum of 3 must fail every call that has its step."""
    for name, row, type in _calls():
        yield Cell(name, type, expected="ok")
        for quorum in (each for each in quorums if each[-1] in row.steps):
            if type not in EXACT:
                yield Cell(name, type, settings=quorum, expected="unavailable")
            if quorum in row.parameters:
                in_exact = "ok" if (row.method, quorum) == ("expire", "w") else "refused"  # See linearizable.md.
                yield Cell(name, type, options={quorum: 3}, expected=in_exact if type in EXACT else "unavailable")


def lowered_quorums():
    """Yield the cells for the last of three nodes. A call must succeed if the quorum of each step is lowered."""
    for name, row, type in _calls():
        yield Cell(name, type, expected="unavailable")
        if type in EXACT:
            continue
        yield Cell(name, type, settings="low", expected="ok")
        if set(row.steps) <= row.parameters.keys():
            lowered = dict.fromkeys(row.steps, 1)
            yield Cell(name, type, options=lowered, expected="ok")
            yield Cell(
                name, type, "strict", lowered, "ok" if row.method in ("keys", "items", "range") else "unavailable"
            )


def ttls():
    """Yield the cells that write a TTL. Each expects the key's TTL in hours."""
    choices = [({}, BUCKET_HOURS), ({"ttl_ms": REQUEST_HOURS * HOUR_MS}, REQUEST_HOURS), ({"ttl_ms": 0}, 0)]
    for name, row, type in _calls():
        if row.method == "expire":
            yield Cell(name, type, expected=row.arguments["ttl_ms"] // HOUR_MS)
        if "ttl_ms" not in row.parameters or row.arguments.keys() & {"ttl_ms", "keep_ttl"}:
            continue
        kept = [({"keep_ttl": True}, BUCKET_HOURS)] if "keep_ttl" in row.parameters else []
        for state, (options, hours) in product(row.states, choices + kept):
            keeps = state == "stored" and ("keep_ttl" in options or row.method in ("increment", "counter_add"))
            yield Cell(name, type, options=options, expected=OLD_HOURS if keeps else hours, state=state)
