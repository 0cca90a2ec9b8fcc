"""Typed handles with pydantic models."""

from contextlib import nullcontext
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from functools import lru_cache
from threading import Lock
from types import SimpleNamespace
from typing import Annotated
from uuid import UUID, uuid4

import attrs
import pydantic
import pytest
from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    HttpUrl,
    PlainSerializer,
    PrivateAttr,
    RootModel,
    SecretStr,
    computed_field,
    create_model,
)
from pydantic.alias_generators import to_camel

from zdynamo.errors import FieldChangedWarning, Malformed
from zdynamo.testkit import simulate

pytestmark = pytest.mark.slow


class Line(BaseModel):
    price: Decimal
    at: datetime | None = None


class Order(BaseModel):
    model_config = ConfigDict(strict=True, extra="forbid")

    id: UUID = Field(alias="orderId")
    count: int = Field(1, gt=0, serialization_alias="quantity")
    lines: list[Line] = []
    link: HttpUrl | None = None
    secret: SecretStr | None = None

    @computed_field
    def total(self) -> Decimal:
        return sum(line.price for line in self.lines)


class Draft(BaseModel):
    price: Decimal = 0  # pydantic does not validate defaults.
    cached: str | None = Field(None, exclude=True)


class Product(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel)

    stock_code: Annotated[str, BeforeValidator(lambda code: code.upper())]
    unit_price: float = 1.5
    sizes: Annotated[list[int], AfterValidator(sorted)] = []
    tags: set[Annotated[str, AfterValidator(str.lower)]] = set()
    note: Annotated[str | None, AfterValidator(lambda note: note or None)] = None


class Handmade(SimpleNamespace):
    def model_dump(self, mode):
        return {"name": self.name}

    @classmethod
    def model_validate(cls, data):
        return cls(**data)


ORDER = Order(orderId=UUID(int=7), count=2, lines=[Line(price="19.90")], link=HttpUrl("https://example.com/"))
PLAIN = ORDER.model_dump(mode="json", exclude={"total"})


@pytest.fixture(scope="module")
def db():
    return simulate(nodes=3, partitions=4).client()


@pytest.mark.parametrize(
    ("annotation", "value", "plain"),
    [
        (Order, ORDER, PLAIN),
        (list[Order], [ORDER], [PLAIN]),
        (Order | None, None, None),
        (RootModel[set[int]], RootModel[set[int]]({1}), [1]),
        (Handmade, Handmade(name="tea"), {"name": "tea"}),
    ],
)
def test_a_model_is_stored_as_plain_data(db, annotation, value, plain):
    handle = db.bucket("default", type=annotation)

    handle.put("k", value)

    assert (handle.get("k").value, db.get("k").value) == (value, plain)


def test_defaults_and_excluded_fields_are_accepted(db):
    drafts = db.bucket("drafts", type=Draft)

    drafts.put("k", Draft())
    with pytest.warns(FieldChangedWarning, match=r"^Draft\.cached "):
        drafts.put("k", Draft(cached="page"))

    assert drafts.get("k").value == Draft()


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("count", "many"),
        ("count", 0),
        ("count", object()),
        ("id", str(ORDER.id)),
        ("lines", [{"price": "free"}]),
        ("secret", SecretStr("password")),
    ],
)
def test_a_model_with_an_invalid_field_is_refused(db, name, value):
    orders = db.bucket("refused", type=Order)

    with pytest.raises(TypeError, match=rf"^key 'bad': the value does not fit Order: .*\b{name}\b.*$"):
        orders.put_many({"good": ORDER, "bad": ORDER.model_copy(update={name: value})})

    assert list(orders.keys(prefix="")) == []


@pytest.mark.parametrize(
    ("name", "assigned", "stored"),
    [
        ("stock_code", "b2", "B2"),
        ("unit_price", 3, 3.0),
        ("unit_price", "2.5", 2.5),
        ("sizes", [2, 1], [1, 2]),
        ("tags", {"New"}, ["new"]),
        ("note", "", None),
    ],
)
def test_an_assigned_field_is_stored_as_its_validator_normalizes_it(db, name, assigned, stored):
    products, product = db.bucket("default", type=Product), Product(stockCode="a1")
    setattr(product, name, assigned)

    with nullcontext() if assigned == stored else pytest.warns(FieldChangedWarning, match=f"^Product.{name} "):
        products.put("k", product)

    assert (db.get("k").value[name], getattr(product, name)) == (stored, assigned)
    assert products.get("k").value == Product(**{"stockCode": "a1", to_camel(name): assigned})


def test_a_dataclass_and_the_models_in_it_are_normalized(db):
    @dataclass
    class Cart:
        products: list[Product]
        count: int = 0

        def __post_init__(self):
            self.count = len(self.products)

    carts, cart = db.bucket("default", type=Cart), Cart([])
    cart.products.append(Product.model_construct(stock_code="a1"))

    with pytest.warns(FieldChangedWarning) as shown:
        carts.put("k", cart)

    assert [str(each.message).split()[0] for each in shown] == ["Product.stock_code", "Cart.count"]
    assert carts.get("k").value == Cart([Product(stockCode="A1")])


@pytest.mark.parametrize(
    "value",
    [
        create_model("Login", part=(SecretStr, SecretStr("password")))(),
        create_model("Open", __config__=ConfigDict(extra="allow"))(part=datetime(2026, 1, 2)),
        create_model("Booking", part=Annotated[datetime, PlainSerializer(lambda at: f"{at:%Y-%m-%d %H:%M}")])(
            part=datetime(2026, 1, 2, tzinfo=UTC)
        ),
    ],
)
def test_a_default_secret_an_extra_field_or_a_serializer_must_not_lose_information(db, value):
    with pytest.raises(TypeError, match=r"`\$.part`"):
        db.bucket("refused", type=type(value)).put("k", value)


@pytest.mark.parametrize(
    ("annotation", "given", "stored"),
    [
        (Annotated[int, AfterValidator(lambda euros: euros * 100)], 1, 100),
        (Annotated[list[str], BeforeValidator(str.split)], "a b", ["a", "b"]),
        (pydantic.Json[list[int]], "[1]", [1]),
        (pydantic.Base64Bytes, b"YWI=", b"ab"),
        (
            Annotated[str, Field(max_length=2), AfterValidator(lambda raw: f"hash of {raw}")] | None,
            "pw",
            "hash of pw",
        ),
        (Annotated[str, BeforeValidator(lambda text: bytes.fromhex(text).decode())], "7a", "z"),
        (Annotated[int, BeforeValidator(lambda word: {"one": 1}[word])], "one", 1),
        (Annotated[str, pydantic.StringConstraints(pattern="[A-Z]", to_lower=True)], "A", "a"),
    ],
)
def test_a_pydantic_dataclass_does_not_convert_a_stored_field_again(db, annotation, given, stored):
    @pydantic.dataclasses.dataclass
    class Converted:
        part: annotation
        added: int = Field(7)

    db.put("k", {"part": stored})

    assert db.bucket("default", type=Converted).get("k").value == Converted(given)


def test_a_nested_pydantic_dataclass_accepts_its_own_output_and_keeps_its_other_constraints(db):
    @pydantic.dataclasses.dataclass
    class Member:
        cents: int
        password: str = Field(max_length=2)
        nickname: str = Field("", min_length=2)
        roles: list[str] = Field(default_factory=list, min_length=1)

        @pydantic.field_validator("password")
        @classmethod
        def hash_password(cls, password):
            return f"hash of {password}"

        @pydantic.model_validator(mode="before")
        @classmethod
        def convert_in_place(cls, data):
            data["cents"] *= 100
            return data

    @pydantic.dataclasses.dataclass
    class Team:
        members: list[Member]

    teams = db.bucket("default", type=Team)
    team = Team([{"cents": 1, "password": "pw"}])

    teams.put("k", team)

    assert teams.get("k").value == team
    team.members[0].nickname = "x"
    with pytest.raises(TypeError, match="nickname`: String should have at least 2"):
        teams.put("k", team)


def pad(item):
    item.code = item.code.zfill(8)
    return item


@pytest.mark.parametrize(
    "members",
    [
        {"__post_init__": pad},
        {"__post_init__": lru_cache(maxsize=0)(pad)},
        {"__post_init__": lambda self: pad(self) and None},
        {"__post_init__": lambda self: self.finish(), "finish": pad},
        {"finish": pydantic.model_validator(mode="after")(pad)},
        {"finish": pydantic.model_validator(mode="wrap")(classmethod(lambda _, data, build: pad(build(data))))},
    ],
)
def test_a_pydantic_dataclass_reads_a_field_that_its_hook_took_beyond_a_constraint(db, members):
    namespace = {"__annotations__": {"code": Annotated[str, Field(max_length=4)]}, **members}
    item = pydantic.dataclasses.dataclass(type("Item", (), namespace))
    items = db.bucket("default", type=item)

    items.put("k", item("17"))

    assert items.get("k").value.code == "00000017"


def test_any_exception_of_a_validator_leaves_a_stored_pydantic_dataclass_readable(db):
    def refuse(name):
        raise PermissionError(name)

    @pydantic.dataclasses.dataclass
    class User:
        name: Annotated[str, AfterValidator(refuse)]

    db.put("k", {"name": "ann"})

    assert db.bucket("default", type=User).get("k").value.name == "ann"


def test_a_field_that_a_read_would_reset_is_refused(db):
    class Stock(BaseModel):
        on_hand: int = Field(0, alias="onHand")

        def __init__(self, **fields):
            super().__init__(onHand=fields.get("onHand", 0))

    with pytest.raises(TypeError, match=r"would change the field .* `\$.on_hand`"):
        db.bucket("refused", type=Stock).put("k", Stock(onHand=1))


def test_a_field_that_would_change_on_every_read_is_refused(db):
    class Price(BaseModel):
        cents: Annotated[int, AfterValidator(lambda euros: euros * 100)]

    with pytest.raises(TypeError, match=r"would change the field .* `\$.cents`"):
        db.bucket("refused", type=Price).put("k", Price(cents=1))


@pytest.mark.parametrize(("kind", "default"), [(UUID | None, None), (list[UUID], [])])
def test_a_default_that_every_read_would_replace_with_a_new_id_is_refused(db, kind, default):
    def fill(part):
        return part or (uuid4() if part is None else [uuid4()])

    ticket = create_model("Ticket", part=(Annotated[kind, AfterValidator(fill)], default))

    with pytest.raises(TypeError, match=r"would change the field .* `\$.part"):
        db.bucket("refused", type=ticket).put("k", ticket())


def test_a_model_that_cannot_be_copied_may_normalize_but_not_lose_a_time_zone(db):
    class Booking(BaseModel):
        at: Annotated[datetime, PlainSerializer(lambda at: f"{at:%Y-%m-%d %H:%M}")]
        seats: Annotated[list[int], AfterValidator(lambda seats: sorted(set(seats)))]
        _lock = PrivateAttr(default_factory=Lock)

    bookings = db.bucket("default", type=list[Booking])
    booking = Booking(at=datetime(2026, 1, 2), seats=[1])
    booking.seats.append(1)

    with pytest.warns(FieldChangedWarning, match=r"^Booking\.seats "):
        bookings.put("k", [booking])
    with pytest.raises(TypeError, match=r"`\$\[0\].at`"):
        bookings.put("k", [Booking(at=datetime(2026, 1, 2, tzinfo=UTC), seats=[])])

    assert (bookings.get("k").value[0].seats, booking.seats) == ([1], [1, 1])


@pytest.mark.parametrize("is_field_frozen", [False, True])
def test_a_frozen_model_or_field_may_normalize(db, is_field_frozen):
    class Post(BaseModel, frozen=not is_field_frozen):
        tags: Annotated[list[str], AfterValidator(lambda tags: sorted(set(tags))), Field(frozen=is_field_frozen)]

    posts = db.bucket("default", type=Post)

    with pytest.warns(FieldChangedWarning, match=r"^Post\.tags "):
        posts.put("k", Post.model_construct(tags=["a", "a"]))

    assert posts.get("k").value == Post(tags=["a"])


def test_a_validator_that_fails_on_one_stored_value_spares_the_other_keys(db):
    db.put_many({"good": {"stockCode": "a1"}, "bad": {"stockCode": 1}})

    found = db.bucket("default", type=Product).get_many(["good", "bad"], return_exceptions=True)

    assert found["good"].value == Product(stockCode="A1")
    assert isinstance(found["bad"], Malformed)


def test_a_field_that_would_be_read_from_another_field_is_refused(db):
    class Linked(BaseModel):
        id: int = Field(alias="pk")
        external: int = Field(alias="id")

    with pytest.raises(TypeError, match=r"would change the field .* `\$.external`"):
        db.bucket("refused", type=Linked).put("k", Linked(pk=1, id=2))


def test_values_of_untyped_clients_are_validated(db):
    now = datetime(2026, 1, 2, tzinfo=UTC)
    db.put_many({"line": {"price": "1", "at": now}, "order": PLAIN | {"lines": [{"price": "free"}]}})

    assert db.bucket("default", type=Line).get("line").value == Line(price=1, at=now)
    with pytest.raises(Malformed, match=r"^key 'order': .* field `lines.0.price`: .*$"):
        db.bucket("default", type=Order).get("order")


@pytest.mark.filterwarnings("ignore::zdynamo.errors.FieldChangedWarning")
def test_a_reordered_field_neither_alters_nor_excuses_another(db):
    rotated = Annotated[list[int], AfterValidator(lambda items: items[1:] + items[:1])]
    cents = Annotated[int, AfterValidator(lambda euros: euros * 100)]
    stable = create_model("Stable", tags=rotated, cents=Annotated[cents, PlainSerializer(lambda cents: cents // 100)])
    growing = create_model("Growing", tags=rotated, cents=cents)

    db.bucket("default", type=stable).put("k", stable(tags=[1, 2, 3], cents=1))
    with pytest.raises(TypeError, match=r"`\$.cents`"):
        db.bucket("default", type=growing).put("k", growing(tags=[1, 2, 3], cents=1))

    assert db.bucket("default", type=stable).get("k").value.cents == 100


@pytest.mark.parametrize(("number", "unit"), [(float, 10**9), (Decimal, 10**8), (Decimal, 10**18)])
def test_a_conversion_to_a_larger_unit_is_not_taken_for_rounding(db, number, unit):
    kind = create_model("Amount", amount=Annotated[number, AfterValidator(lambda amount: amount / unit)])

    for amount in (unit * 2, unit // 10**7):
        with pytest.raises(TypeError, match=r"`\$.amount`"):
            db.bucket("default", type=kind).put("k", kind(amount=amount))


@pytest.mark.filterwarnings("ignore::zdynamo.errors.FieldChangedWarning")
def test_a_rounding_error_near_zero_is_accepted(db):
    kind = create_model("Rest", rest=Annotated[float, AfterValidator(lambda rest: rest + (0.1 + 0.2 - 0.3))])
    handle = db.bucket("default", type=kind)

    handle.put("k", kind(rest=0))

    assert handle.get("k").value.rest == pytest.approx(0)


class Street(BaseModel):
    name: str


class Customer(BaseModel):
    full_name: str = Field(alias="fullName")
    home: Street | None = Field(None, validation_alias=pydantic.AliasChoices("house", "flat"))
    password: str = Field("", exclude=True)

    @computed_field
    def initial(self) -> str:
        return self.full_name[0]

    @pydantic.model_validator(mode="before")
    @classmethod
    def accept_former_name(cls, data):
        return data | {"fullName": data["name"]} if "name" in data else data


@pydantic.dataclasses.dataclass
class Login:
    name: str
    password: str = Field("", exclude=True)


@attrs.define
class Visitor:
    name: str


class Trimmed(BaseModel):
    name: str = ""

    @pydantic.model_validator(mode="before")
    @classmethod
    def strip_values(cls, data):
        return {"name" if name == "former" else name: value.strip() for name, value in data.items()}


class Flattened(BaseModel):
    home: Street | None = Field(None, validation_alias=pydantic.AliasPath("address", "street"))
    first: str = Field("", validation_alias=pydantic.AliasPath("names", 0))


@pytest.mark.parametrize(
    ("before", "value", "after"),
    [
        ({"name": "a", "new": "kept"}, Trimmed(name="b"), {"name": "b", "new": "kept"}),
        ({"former": "", "new": "kept"}, Trimmed(name="b"), {"name": "b", "new": "kept"}),
        ({"names": ["a"]}, Flattened(names=["b"]), {"home": None, "first": "b"}),
        (
            {"address": {"street": {"name": "Quay", "number": 1}, "zip": 2}},
            Flattened(address={"street": {"name": "Lane"}}),
            {"home": {"name": "Lane", "number": 1}, "first": "", "address": {"zip": 2}},
        ),
    ],
)
def test_a_validator_or_alias_path_does_not_hide_unknown_fields(db, before, value, after):
    db.put("updated", before)

    for _ in range(2):
        db.bucket("default", type=type(value)).update("updated", lambda _: value)

    assert db.get("updated").value == after


def test_an_update_does_not_drop_the_list_items_that_an_alias_path_skips(db):
    db.put("updated", {"names": ["a", "b"]})

    with pytest.raises(TypeError, match="unknown fields would change the new value"):
        db.bucket("default", type=Flattened).update("updated", lambda _: Flattened(names=["c"]))

    assert db.get("updated").value == {"names": ["a", "b"]}


def rename_customer(customer):
    return customer.model_copy(update={"full_name": "b"})


@pytest.mark.parametrize(
    ("kind", "before", "function", "after"),
    [
        (Customer, {"fullName": "a", "password": ""}, rename_customer, {"full_name": "b", "home": None}),
        (Customer, {"name": "a", "initial": "a"}, rename_customer, {"full_name": "b", "home": None}),
        (
            Customer,
            {"full_name": "a", "flat": {"name": "Quay", "zip": 1}},
            rename_customer,
            {"full_name": "b", "home": {"name": "Quay", "zip": 1}},
        ),
        (pydantic.RootModel[Street], {"name": "a"}, lambda root: root.model_copy(deep=True), {"name": "a"}),
        (Login, {"name": "a", "password": "stored"}, lambda _: Login("b"), {"name": "b"}),
        (Visitor, {"name": "a"}, lambda _: Visitor("b"), {"name": "b"}),
    ],
)
def test_an_update_keeps_unknown_fields_but_no_alias_or_excluded_field(db, kind, before, function, after):
    db.put("updated", before | {"new": 1})

    db.bucket("default", type=kind).update("updated", function)

    assert db.get("updated").value == after | {"new": 1}


@pytest.mark.parametrize(
    "write",
    [
        lambda handle, value: handle.put("logins", value),
        lambda handle, value: handle.put_many({"logins": value}),
        lambda handle, value: handle.update("logins", lambda _: value),
    ],
)
def test_an_excluded_field_of_a_dataclass_is_not_stored(db, write):
    db.delete("logins")

    with pytest.warns(FieldChangedWarning, match="Login.password"):
        write(db.bucket("default", type=dict[int, tuple[Login, ...]]), {1: (Login("ada", "secret"),)})

    assert db.get("logins").value == {1: [{"name": "ada"}]}
