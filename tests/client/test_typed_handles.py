"""A handle with `type=` converts values in every call, and refuses those that do not fit."""

import asyncio
import pickle
import re
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, make_dataclass, replace
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple, TypedDict
from uuid import UUID

import pytest
from msgspec import Struct
from support.garbage import without_cycle_collection

from zdynamo import DELETE, Client
from zdynamo.client.typed.value_type import ValueType
from zdynamo.client.values import encode_value
from zdynamo.errors import FieldChangedWarning, Malformed, MalformedRange, SiblingsFound
from zdynamo.protocol.client import Found, SiblingValue
from zdynamo.testkit import simulate


class State(Enum):
    OPEN = "open"
    PAID = "paid"


class Line(Struct, rename="camel"):
    unit_price: Decimal
    count: int = 1


@dataclass
class Order:
    id: UUID
    day: date
    state: State = State.OPEN
    lines: list[Line] = field(default_factory=list)
    notes: dict[str, Any] = field(default_factory=dict)


@dataclass
class GiftOrder(Order):
    greeting: str = ""


class Point(NamedTuple):
    x: float


class Profile(TypedDict):
    born: date


ORDER = Order(UUID(int=7), date(2026, 1, 2), lines=[Line(Decimal("19.90"))])
PAID = replace(ORDER, state=State.PAID)
PLAIN = {
    "id": str(ORDER.id), "day": "2026-01-02", "state": "open", "lines": [{"unitPrice": "19.90", "count": 1}],
    "notes": {},
}  # fmt: skip
LOOP = []
LOOP.append(LOOP)


@pytest.fixture(scope="module")
def db():
    buckets = {
        "exact": {"consistency": "linearizable"},
        "merged": {"conflict": "merge:zdynamo.merge:union"},
        "sets": {"conflict": "set"},
    }
    return simulate(nodes=3, partitions=4, buckets=buckets).client()


def write_siblings(handle, key, *values):
    context = handle.put(key, values[0])
    for value in values:
        handle.put(key, value, context=context)


def test_every_call_converts_values_and_stores_plain_data(db):
    orders = db.bucket("exact", type=Order)

    orders.put("a", ORDER)
    orders.submit_put("b", ORDER).result()
    orders.put_many({"c": ORDER})
    orders.compare_and_set("d", ORDER, version=0)
    assert orders.update("e", lambda old: old or ORDER) == ORDER

    assert [found.value for found in orders.bucket("exact").get_many(list("abcde")).values()] == [PLAIN] * 5
    assert orders.get("a").value == orders.submit_get("b").result().value == orders.get_many(["c"])["c"].value == ORDER
    assert orders.update("a", lambda old: replace(old, state=State.PAID)) == PAID
    assert orders.expire("a", 60_000) and orders.get("a").expires_at and orders.get("a").version
    with orders.watch("a") as watch, orders.lock("lock"):
        assert [watch.next().value, watch.next().value] == [PAID, None]
        assert orders.update("a", lambda _: DELETE) is watch.next().value is orders.get("a").value is None


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (datetime, datetime(2026, 1, 2, 3, tzinfo=timezone(timedelta(hours=2)))),
        (list[datetime], [datetime(2026, 1, 2, 3)]),
        (dict[UUID, set[State]], {ORDER.id: {State.PAID}}),
        (dict[int, bytes], {1: b"\xff"}),
        (tuple[float, timedelta], (float("nan"), timedelta(days=1))),
        (Line | None, None),
        (Point, Point(1.5)),
        (Profile, {"born": ORDER.day}),
        (dict[str, object], {"a": [1]}),
        (str, "text"),
        (bytes, b"\xff"),
    ],
)
def test_a_value_is_read_back_unchanged(db, annotation, value):
    handle = db.bucket("values", type=annotation)

    handle.put("k", value)

    assert repr(handle.get("k").value) == repr(value)


def test_an_int_fits_a_float_and_a_tuple_fits_a_sequence(db):
    handle = db.bucket("values", type=Sequence[float])

    handle.put("k", (1, 2.5))

    assert handle.get("k").value == [1.0, 2.5]


@pytest.mark.parametrize(
    ("value", "named"),
    [
        (PLAIN, "this dict does not fit Order"),
        (GiftOrder(ORDER.id, ORDER.day), "this GiftOrder does not fit Order"),
        (replace(ORDER, id=None), "`$.id`"),
        (replace(ORDER, id=str(ORDER.id)), "`$.id`"),
        (replace(ORDER, day=datetime(2026, 1, 2)), "`$.day`"),
        (replace(ORDER, state="paid"), "`$.state`"),
        (replace(ORDER, lines=PLAIN["lines"]), "`$.lines[0]`"),
        (replace(ORDER, lines=[Line(19.5)]), "`$.lines[0].unit_price`"),
        (replace(ORDER, lines=[Line(Decimal(1), count="1")]), "`$.lines[0].count`"),
        (replace(ORDER, lines=[Line(Decimal(1), count=object())]), "`$.lines[0].count`"),
        (replace(ORDER, lines=[Line(Decimal(1), count=2**64)]), "['count']`"),
        (replace(ORDER, notes={"by": ORDER.id}), "`$.notes['by']`"),
        (replace(ORDER, notes={ORDER.id: 1}), "`$.notes`"),
        (replace(ORDER, notes={"loop": LOOP}), "`$.notes['loop']"),
    ],
)
@without_cycle_collection()
def test_a_value_that_does_not_fit_is_refused_by_every_write(db, value, named):
    orders = db.bucket("exact", type=Order)

    for write in (
        lambda: orders.put("bad", value),
        lambda: orders.submit_put("bad", value),
        lambda: orders.put_many({"good": ORDER, "bad": value}),
        lambda: orders.compare_and_set("bad", value, version=0),
        lambda: orders.update("bad", lambda _: value),
    ):
        with pytest.raises(TypeError, match=f"^key 'bad': .*{re.escape(named)}"):
            write()

    assert not any(orders.get_many(["good", "bad"]).values())


def test_a_stored_value_that_does_not_fit_is_reported_and_kept(db):
    orders = db.bucket("old", type=Order)
    db.put_many({"bad": PLAIN | {"day": 3}, "good": PLAIN}, bucket="old")

    with orders.watch("bad") as watch:
        for read in (
            lambda: orders.get("bad"),
            lambda: orders.update("bad", lambda _: PAID),
            lambda: watch.next().value,
        ):
            with pytest.raises(Malformed, match=r"^key b?'bad': the stored value does not fit Order: .* `\$.day`"):
                read()
        assert watch.next().type == "synced"

    results = orders.get_many(["bad", "good"], return_exceptions=True)
    assert isinstance(results["bad"], Malformed) and "'bad'" in str(results["bad"]) and results["good"].value == ORDER
    assert db.get("bad", bucket="old").value["day"] == 3


def test_a_range_converts_its_values_and_names_one_that_does_not_fit(db):
    db.create_bucket("grouped", grouped=True)
    orders = db.bucket("grouped", type=Order)
    db.put_many({"ada/1": PLAIN, "ada/2": PLAIN | {"day": 3}}, bucket="grouped")

    page = orders.range("ada/", limit=1)

    assert page[b"ada/1"].value == ORDER
    with pytest.raises(Malformed, match=r"^key b'ada/2': the stored value does not fit Order: .* `\$.day`"):
        orders.range("ada/", limit=1, after=page.cursor)


def test_the_error_of_a_range_carries_the_page_so_that_paging_continues(db):
    db.create_bucket("mixed", grouped=True)
    orders = db.bucket("mixed", type=Order)
    newer = PLAIN | {"state": "refunded"}
    db.put_many({"ada/1": newer, "ada/2": PLAIN, "ada/3": newer, "ada/4": PLAIN}, bucket="mixed")

    with pytest.raises(MalformedRange) as raised:
        orders.range("ada/", limit=3)

    error = pickle.loads(pickle.dumps(raised.value))
    assert {key: found.value for key, found in error.page.items()} == {b"ada/2": ORDER}
    assert list(error.errors) == [b"ada/1", b"ada/3"]
    assert list(orders.range("ada/", limit=3, after=error.page.cursor)) == [b"ada/4"]


def test_consecutive_versions_of_a_class_read_each_other_while_a_field_is_renamed(db):
    original = make_dataclass("User", [("name", str)])
    both = make_dataclass("User", [("name", str, ""), ("title", str, "")])
    renamed = make_dataclass("User", [("title", str, "")])

    def read(written, kind):
        db.bucket("users", type=type(written)).put("k", written)
        return db.bucket("users", type=kind).get("k").value

    assert read(original("Ada"), both) == both(name="Ada")
    assert read(both(name="Ada"), original) == original("Ada")
    assert read(both("Ada", "Ada"), renamed) == renamed("Ada")
    assert read(renamed("Ada"), both) == both(title="Ada")
    with pytest.raises(Malformed, match="missing required field `name`"):
        read(renamed("Ada"), original)


def test_a_field_that_is_being_removed_needs_a_default_of_its_old_type(db):
    original = make_dataclass("User", [("fax", str)])
    optional = make_dataclass("User", [("fax", str, "")])
    nullable = make_dataclass("User", [("fax", str | None, None)])
    removed = make_dataclass("User", [("name", str, "")])

    for key, kind in {"optional": optional, "nullable": nullable, "removed": removed}.items():
        db.bucket("faxes", type=kind).put(key, kind())

    assert db.bucket("faxes", type=original).get("optional").value == original("")
    assert db.bucket("faxes", type=optional).get("removed").value == optional()
    with pytest.raises(Malformed, match="got `null`"):
        db.bucket("faxes", type=original).get("nullable")


def test_an_instance_of_a_redefined_class_is_refused_with_a_remedy(db):
    notes = db.bucket("notes", type=make_dataclass("Note", [("text", str)]))

    with pytest.raises(TypeError, match="different classes named `Note`: if the class was redefined"):
        notes.put("k", make_dataclass("Note", [("text", str)])("hello"))


def test_a_derived_field_that_a_read_resets_is_stored_as_given_with_a_warning(db):
    @dataclass
    class Cart:
        items: list[str] = field(init=False)

        def __post_init__(self):
            self.items = []

    cart = Cart()
    cart.items.append("milk")

    with pytest.warns(FieldChangedWarning, match=r"^Cart\.items (?!.*milk)"):
        db.bucket("carts", type=Cart).put("k", cart)

    assert db.get("k", bucket="carts").value == {"items": ["milk"]}


def test_a_range_finds_a_key_as_text_or_bytes(db):
    db.create_bucket("names", grouped=True)
    db.put("zoë/1", 1, bucket="names")

    page = db.range("zoë/", bucket="names", limit=1)

    for key in ("zoë/1", *page):
        assert key in page and page[key].value == page.get(key).value == 1
    for key in ("zoë/2", "\ud800", 1):
        assert key not in page and page.get(key, "absent") == "absent"
        with pytest.raises(KeyError):
            page[key]


def test_a_resolver_receives_instances(db):
    orders = db.bucket("conflicts", type=Order)
    write_siblings(orders, "k", PAID, ORDER)

    def prefer_paid(siblings):
        return max(siblings, key=lambda order: order.state is State.PAID)

    with pytest.raises(SiblingsFound, match="2 siblings"):
        _ = orders.get("k").value
    assert orders.get("k", resolver=prefer_paid).value == PAID
    assert orders.update("k", lambda order: order, resolver=prefer_paid) == PAID
    assert orders.get("k").siblings == [PAID]


def test_a_bucket_merges_plain_data_and_the_result_is_converted(db):
    states = db.bucket("merged", type=set[State])
    write_siblings(states, "k", {State.OPEN}, {State.PAID})
    db.set_update("k", add=["open", "paid"], bucket="sets")

    assert states.get("k").value == states.update("k", set) == states.get("k", bucket="sets").value == set(State)


@pytest.mark.parametrize("annotation", ["Order", ORDER, Client, Order | Profile, 7])
def test_an_unsupported_type_is_refused_when_the_handle_is_created(db, annotation):
    with pytest.raises(TypeError, match="pass a dataclass"):
        db.bucket("orders", type=annotation)


def test_an_untyped_put_suggests_a_type(db):
    with pytest.raises(TypeError, match="type="):
        db.put("k", ORDER)


def test_a_pickled_handle_keeps_its_type():
    handle = Client("127.0.0.1:7400").bucket("ids", type=list[UUID])

    assert pickle.loads(pickle.dumps(handle))._type == ValueType(list[UUID])


@pytest.mark.zdynamo(nodes=1, partitions=4)
def test_the_asyncio_client_has_typed_handles(zdynamo_cluster):
    async def run():
        async with zdynamo_cluster.async_client("a") as db:
            orders = db.bucket("orders", type=Order)
            await orders.put("k", ORDER)
            await orders.update("k", lambda old: replace(old, state=State.PAID))
            async with orders.watch("k") as watch:
                return (await orders.get("k")).value, (await anext(watch)).value

    assert asyncio.run(run()) == (PAID, PAID)


def test_an_update_of_the_asyncio_client_keeps_unknown_fields(zdynamo_cluster):
    async def run():
        async with zdynamo_cluster.async_client("a") as db:
            await db.put("line", {"unitPrice": "1", "colour": "green"})
            await db.bucket("default", type=Line).update("line", lambda old: Line(old.unit_price, 2))
            return (await db.get("line")).value

    assert asyncio.run(run()) == {"unitPrice": "1", "count": 2, "colour": "green"}


def test_a_thread_can_read_a_type_while_another_thread_is_first_using_it():
    """msgspec 0.22 caches a type before it has analyzed the fields, which crashes the second thread."""
    interruptions, results = [], []

    class Interrupting(type):
        def __getattribute__(cls, name):
            if name == "__dataclass_fields__" and interruptions:
                interruptions.pop()()
            return super().__getattribute__(name)

    @dataclass
    class Inner(metaclass=Interrupting):
        number: int

    @dataclass
    class Outer:
        inner: Inner

    def read():
        results.append(ValueType(Outer).value_of("k", found, resolver=None).value)

    content_type, value = encode_value({"inner": {"number": 1}})
    found = Found(b"", context=b"", siblings=(SiblingValue(content_type, value, written_ms=0),))

    with ThreadPoolExecutor(1) as pool:
        interruptions.append(lambda: pool.submit(read).result())
        read()

    assert results == [Outer(Inner(1))] * 2
