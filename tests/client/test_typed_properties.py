"""A typed write of a generated class is exact, warns or is refused, whatever the kind of class and its nesting."""

import dataclasses
import warnings
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from itertools import count
from random import Random
from typing import Annotated, Any, NamedTuple, TypedDict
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


def hooks(name, hook):
    return {name: hook} if hook else {}


def dataclass(name, annotation, hook, *, init=True):
    fields = [("part", annotation, dataclasses.field(init=init))]
    return dataclasses.make_dataclass(name, fields, namespace=hooks("__post_init__", hook))


def derived_dataclass(name, annotation, hook):
    return dataclass(name, annotation, hook, init=False)


def struct(name, annotation, hook):
    return msgspec.defstruct(name, [("part", annotation)], namespace=hooks("__post_init__", hook))


def attrs_class(name, annotation, hook):
    return attrs.define(type(name, (), {"__annotations__": {"part": annotation}, **hooks("__attrs_post_init__", hook)}))


def pydantic_dataclass(name, annotation, hook):
    kind = type(name, (), {"__annotations__": {"part": annotation}, **hooks("__post_init__", hook)})
    return pydantic.dataclasses.dataclass(kind)


def model(name, annotation, hook):
    namespace = {"__annotations__": {"part": annotation}, "model_post_init": lambda self, _: hook and hook(self)}
    return type(name, (pydantic.BaseModel,), namespace | {"__module__": __name__})


PYDANTIC_KINDS = [dataclass, pydantic_dataclass, model]  # pydantic can contain only these.
KINDS = [*PYDANTIC_KINDS, derived_dataclass, struct, attrs_class]


def instance(kind, part):
    """Return an instance whose field is assigned after construction."""
    is_derived = dataclasses.is_dataclass(kind) and not dataclasses.fields(kind)[0].init
    value = kind() if is_derived else kind(part=part)
    value.part = part
    return value


def nest(random, annotation, value, maker, hook=lambda _: None):
    """Return a type and a value that contain the given ones at a random depth."""
    if maker in PYDANTIC_KINDS and random.choice([True, False]):
        annotation = random.choice(PYDANTIC_KINDS)("Middle", annotation, hook)
        value = instance(annotation, value)
    for _ in range(random.randrange(3)):
        outer = random.choice([each for each in KINDS if each not in (model, pydantic_dataclass)])
        record = outer("Outer", annotation, hook)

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


def test_a_pydantic_dataclass_has_its_defaults_at_any_depth_and_its_constraints_without_hooks(db):
    @pydantic.dataclasses.dataclass
    class Old:
        age: int

    @pydantic.dataclasses.dataclass
    class New:
        age: int = pydantic.Field(gt=0)
        roles: list[str] = pydantic.Field(default_factory=list)  # pydantic calls the factory.

    for seed in range(40):
        old, valid = nest(Random(seed), Old, Old(1), pydantic_dataclass)
        db.bucket("default", type=old).put("valid", valid)
        old, invalid = nest(Random(seed), Old, Old(-1), pydantic_dataclass)
        db.bucket("default", type=old).put("invalid", invalid)
        new, expected = nest(Random(seed), New, New(1), pydantic_dataclass)
        hookless, _ = nest(Random(seed), New, New(1), pydantic_dataclass, hook=None)

        found = db.bucket("default", type=hookless).get_many(["invalid"], return_exceptions=True)

        assert db.bucket("default", type=new).get("valid").value == expected
        assert "age`: Input should be greater than 0" in str(found["invalid"])


def draw_words(random):
    return [f"tag{number}" for number in random.sample(range(1000), 8)]


def draw_floats(random):
    return [random.uniform(1, 100) for _ in range(8)]


def shuffled(items):
    """Reorder items like `list(set(items))`, but independently of the hash seed."""
    return Random(repr(items)).sample(list(items), len(items))


def shares(weights):
    return [weight / sum(weights) for weight in weights]


def rounded(numbers):
    return sorted(round(number, 8) for number in numbers)


# The annotation, a generator of input, a validator, and a function that returns the information in a field.
NORMALIZERS = {
    "set": (list[int], lambda random: random.sample(range(1000), 8), lambda items: list(set(items)), sorted),
    "tuple": (tuple[str, ...], draw_words, lambda items: tuple(shuffled(items)), sorted),
    "text": (
        str,
        lambda random: " ".join(draw_words(random)),
        lambda text: " ".join(shuffled(text.split())),
        lambda text: sorted(text.split()),
    ),
    "records": (
        list[dict[str, str]],
        lambda random: [{"tag": word} for word in draw_words(random)],
        shuffled,
        lambda rows: sorted(map(str, rows)),
    ),
    "groups": (
        list[list[str]],
        lambda random: [draw_words(random) for _ in range(3)],
        lambda groups: shuffled([*map(shuffled, groups)]),
        lambda groups: sorted(map(sorted, groups)),
    ),
    "shares": (list[float], draw_floats, lambda weights: shuffled(shares(weights)), rounded),
    "decimals": (list[Decimal], lambda random: [*map(Decimal, draw_floats(random))], shares, rounded),
    "members": (set[float], draw_floats, lambda weights: set(shares(weights)), rounded),
    "centred": (list[float], draw_floats, lambda items: [item - sum(items) / len(items) for item in items], rounded),
}


def with_validator(random, annotation, validate, part):
    """Return a nested type and value whose field is set by a hook or a validator."""
    maker = random.choice([each for each in KINDS if each is not derived_dataclass])
    if maker is model and random.choice([True, False]):
        kind = model("Inner", Annotated[annotation, pydantic.AfterValidator(validate)], hook=None)
    else:
        kind = maker("Inner", annotation, lambda self: setattr(self, "part", validate(self.part)))
    return nest(random, kind, kind(part=part), maker)


def inner_of(value):
    while type(value).__name__ != "Inner":
        value = value.part if hasattr(value, "part") else [*(value.values() if isinstance(value, dict) else value)][-1]
    return value


@pytest.mark.parametrize("name", NORMALIZERS)
def test_order_and_rounding_never_refuse_a_put_and_never_change_silently(db, name):
    annotation, draw, validate, information = NORMALIZERS[name]
    changed = 0
    for random in map(Random, range(30)):
        kind, value = with_validator(random, annotation, validate, draw(random))
        handle = db.bucket("default", type=kind)

        with warnings.catch_warnings(record=True, action="always", category=FieldChangedWarning) as shown:
            handle.put("k", value)

        read = handle.get("k").value
        assert information(inner_of(read).part) == information(inner_of(value).part)
        assert bool(shown) == (read != value)
        changed += validate(inner_of(value).part) != inner_of(value).part
    assert changed


@pytest.mark.parametrize(
    "validate",
    [
        lambda times: shuffled(times)[1:],
        lambda times: shuffled([*times, times[0]]),
        lambda times: shuffled([each + 0.00001 for each in times]),  # Like a clock that each read consults.
    ],
)
def test_reordering_does_not_hide_a_change_on_every_read(db, validate):
    for random in map(Random, range(20)):
        kind, value = with_validator(random, list[float], validate, [1.8e9 + each for each in draw_floats(random)])

        with pytest.raises(TypeError, match=r"\.part"):
            db.bucket("default", type=kind).put("refused", value)


def test_a_value_is_readable_if_the_hook_of_any_enclosing_class_took_it_beyond_a_constraint(db):
    inner = pydantic_dataclass("Inner", pydantic.PositiveInt, hook=None)
    for random in map(Random, range(30)):
        kind, value = nest(random, inner, inner(5), maker=None, hook=None)
        maker = random.choice([dataclass, struct, attrs_class])
        outer = maker("Outer", kind, lambda self: setattr(inner_of(self), "part", 0))
        handle = db.bucket("default", type=outer)

        handle.put("k", outer(value))

        assert inner_of(handle.get("k").value).part == 0
