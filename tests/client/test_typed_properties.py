"""A typed write of a generated class is exact, warns or is refused, whatever the kind of class and its nesting."""

import dataclasses
import warnings
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from itertools import count
from random import Random
from typing import Any, NamedTuple, TypedDict
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest

from zdynamo.errors import FieldChangedWarning
from zdynamo.testkit import simulate

pytestmark = pytest.mark.slow

Shade = Enum("Shade", [f"SHADE_{number}" for number in range(50)])
# Each function returns distinct values for distinct numbers.
FIELDS = [
    (int, int),
    (str, str),
    (bytes, bytes),
    (Decimal, Decimal),
    (timedelta, timedelta),
    (Shade, Shade),
    (date, date.fromordinal),
    (UUID, lambda number: UUID(int=number)),
    (time, lambda number: time(minute=number)),
    (datetime, lambda number: datetime.fromtimestamp(number, UTC)),
    (list[int], lambda number: list(range(number))),
    (set[int], lambda number: set(range(number))),
    (dict[str, int], lambda number: {str(each): each for each in range(number)}),
]


def dataclass(name, annotation, hook, *, init=True):
    fields = [("part", annotation, dataclasses.field(init=init))]
    return dataclasses.make_dataclass(name, fields, namespace={"__post_init__": hook})


def derived_dataclass(name, annotation, hook):
    return dataclass(name, annotation, hook, init=False)


def struct(name, annotation, hook):
    return msgspec.defstruct(name, [("part", annotation)], namespace={"__post_init__": hook})


def attrs_class(name, annotation, hook):
    return attrs.define(type(name, (), {"__annotations__": {"part": annotation}, "__attrs_post_init__": hook}))


def pydantic_dataclass(name, annotation, hook):
    kind = type(name, (), {"__annotations__": {"part": annotation}, "__post_init__": hook})
    return pydantic.dataclasses.dataclass(kind)


def model(name, annotation, hook):
    namespace = {"__annotations__": {"part": annotation}, "model_post_init": lambda self, _: hook(self)}
    return type(name, (pydantic.BaseModel,), namespace | {"__module__": __name__})


PYDANTIC_KINDS = [dataclass, pydantic_dataclass, model]  # pydantic can contain only these.
KINDS = [*PYDANTIC_KINDS, derived_dataclass, struct, attrs_class]


def instance(kind, part):
    """Return an instance whose field is assigned after construction."""
    is_derived = dataclasses.is_dataclass(kind) and not dataclasses.fields(kind)[0].init
    value = kind() if is_derived else kind(part=part)
    value.part = part
    return value


def nest(random, annotation, value, maker):
    """Return a type and a value that contain the given ones at a random depth."""
    if maker in PYDANTIC_KINDS and random.choice([True, False]):
        annotation = random.choice(PYDANTIC_KINDS)("Middle", annotation, lambda _: None)
        value = instance(annotation, value)
    for _ in range(random.randrange(3)):
        outer = random.choice([each for each in KINDS if each not in (model, pydantic_dataclass)])
        record = outer("Outer", annotation, lambda _: None)

        class Row(NamedTuple):
            part: annotation

        annotation, value = random.choice(
            [
                (record, instance(record, value)),
                (Row, Row(value)),
                (TypedDict("Entry", {"part": annotation}), {"part": value}),
                (list[annotation | None], [None, value]),
                (tuple[int, annotation], (1, value)),
                (dict[str, annotation], {"confidential": value}),
            ]
        )
    return annotation, value


def generate(random, behaviour):
    """Return a type and a value, with one field that has this behaviour."""
    annotation, value_of = random.choice(FIELDS)
    numbers = count(4)

    def hook(self):
        if behaviour in ("reset", "unstable"):
            self.part = value_of(2 if behaviour == "reset" else next(numbers))

    part = value_of(random.choice([1, 3]))
    if behaviour == "lossy":
        annotation, part = Any, random.choice([UUID(int=1), [datetime(2026, 1, 2)], {"price": Decimal(1)}])
    maker = random.choice(KINDS)
    kind = maker("Inner", annotation, hook)
    return nest(random, kind, instance(kind, part), maker)


def generated(behaviour):
    return (generate(Random(seed), behaviour) for seed in range(100))


@pytest.fixture(scope="module")
def db():
    return simulate(nodes=1, partitions=4).client()


def test_a_value_that_reads_back_equal_is_stored_without_a_warning(db):
    for annotation, value in generated("plain"):
        handle = db.bucket("default", type=annotation)

        handle.put("k", value)

        assert handle.get("k").value == value


def test_a_field_that_its_class_resets_is_stored_with_one_warning(db):
    for annotation, value in generated("reset"):
        handle = db.bucket("default", type=annotation)
        original = repr(value)

        with warnings.catch_warnings(record=True, action="default", category=FieldChangedWarning) as shown:
            handle.put("k", value)
            handle.put("other", value)

        (warning,) = shown
        assert str(warning.message).startswith("Inner.part ") and "confidential" not in str(warning.message)
        assert handle.get("k").value == handle.get("other").value != value
        assert repr(value) == original


@pytest.mark.parametrize(
    ("behaviour", "error"), [("lossy", TypeError), ("unstable", TypeError), ("reset", FieldChangedWarning)]
)
def test_nothing_is_stored_after_a_refusal_or_a_warning_that_is_an_error(db, behaviour, error):
    for annotation, value in generated(behaviour):
        with pytest.raises(error, match=r"\.part"):
            db.bucket("default", type=annotation).put("refused", value)

    assert not db.get("refused").exists


def test_a_pydantic_dataclass_has_its_defaults_and_constraints_at_any_depth(db):
    @pydantic.dataclasses.dataclass
    class Old:
        age: int

    @pydantic.dataclasses.dataclass
    class New:
        age: int = pydantic.Field(gt=0)
        roles: list[str] = pydantic.Field(default_factory=list)  # pydantic calls the factory.

        def __post_init__(self):
            self.roles.sort()

    for seed in range(40):
        old, valid = nest(Random(seed), Old, Old(1), pydantic_dataclass)
        db.bucket("default", type=old).put("valid", valid)
        old, invalid = nest(Random(seed), Old, Old(-1), pydantic_dataclass)
        db.bucket("default", type=old).put("invalid", invalid)
        new, expected = nest(Random(seed), New, New(1), pydantic_dataclass)

        found = db.bucket("default", type=new).get_many(["valid", "invalid"])

        assert found["valid"].value == expected
        assert "age`: Input should be greater than 0" in str(found["invalid"])
