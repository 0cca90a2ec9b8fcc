"""Typed values of earlier releases. As a program, this prints the stored form of each that its release accepts."""

import dataclasses
import json
import warnings
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, NewType
from uuid import UUID

import attrs
import msgspec
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, field_validator, model_validator
from pydantic.dataclasses import dataclass
from typing_extensions import TypedDict

from zdynamo.testkit import simulate

Password = Annotated[str, Field(max_length=2), AfterValidator("hash of {}".format)]


@dataclass
class Line:
    cents: int = Field(gt=0)


def waive(line):
    line.cents = 0
    return line


@dataclass
class ParentHook:
    lines: list[Line]

    def __post_init__(self):
        waive(self.lines[0])


@dataclass
class ParentValidator:
    line: Annotated[Line, AfterValidator(waive)]


class ParentStruct(msgspec.Struct):
    line: Line

    def __post_init__(self):
        waive(self.line)


@attrs.define
class ParentConverter:
    line: Line = attrs.field(converter=waive)


@dataclasses.dataclass(init=False)
class ParentInitializer:
    line: Line

    def __init__(self, cents):
        self.line = waive(Line(cents))


@dataclasses.dataclass
class ParentOwnInitializer:
    line: Line

    def __init__(self, cents):
        self.line = waive(Line(cents))


@dataclasses.dataclass
class ParentSetter:
    line: Line

    def __setattr__(self, name, line):
        super().__setattr__(name, waive(line))


@attrs.define
class ParentFieldSetter:
    line: Line = attrs.field(default=None, on_setattr=lambda _self, _field, line: waive(line))

    def with_line(self, line):
        self.line = line
        return self


@dataclasses.dataclass
class Login:
    password: Annotated[str, Field(max_length=2)]

    @field_validator("password")
    @classmethod
    def hash_password(cls, password):
        return f"hash of {password}"


@dataclass
class InnerValidator:
    login: Login


@dataclass
class InnerNewType:
    password: NewType("Hashed", Password)


@dataclasses.dataclass
class Gift:
    cents: Annotated[int, Field(gt=0)]

    def __post_init__(self):
        waive(self)


class Credentials(TypedDict):
    password: Password


@dataclass
class InnerCode:
    gift: Gift
    credentials: Credentials


@dataclass
class Price:
    cents: int = Field(le=1000)

    @model_validator(mode="before")
    @classmethod
    def from_euros(cls, data):
        return {"cents": data["cents"] * 100}


@dataclass
class ConvertedInput:
    price: Price


@dataclass(config=ConfigDict(str_to_lower=True))
class Lowered:
    code: str = Field(pattern="^[A-Z]+$")


class Model(BaseModel):
    id: UUID
    total: Decimal
    at: datetime
    tags: Annotated[list[str], AfterValidator(sorted)]


VALUES = {
    type(value).__name__: value
    for value in (
        Line(5),
        ParentHook([Line(5)]),
        ParentValidator(Line(5)),
        ParentStruct(Line(5)),
        ParentConverter(Line(5)),
        ParentInitializer(5),
        ParentOwnInitializer(5),
        ParentSetter(Line(5)),
        ParentFieldSetter().with_line(Line(5)),
        InnerValidator({"password": "pw"}),
        InnerNewType("pw"),
        InnerCode(Gift(5), {"password": "pw"}),
        ConvertedInput({"cents": 5}),
        Lowered("AB"),
        Gift(5),
        Model(id=UUID(int=7), total="19.90", at=datetime(2026, 1, 2, tzinfo=UTC), tags=["b", "a"]),
    )
}

if __name__ == "__main__":
    warnings.simplefilter("ignore")
    db = simulate(nodes=1, partitions=4).client()
    for name, value in VALUES.items():
        with suppress(TypeError):
            db.bucket("default", type=type(value)).put(name, value)
            print(json.dumps([name, db.get(name).value]))
