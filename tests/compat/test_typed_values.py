"""A typed handle reads the values that each release stored through it, and stores them in the same form."""

import json
from pathlib import Path

import pytest
from compat.typed_values import VALUES

from zdynamo.testkit import simulate

pytestmark = pytest.mark.slow

STORED = [
    pytest.param(name, plain, id=f"{path.stem}-{name}")
    for path in sorted(Path(__file__).with_name("typed").glob("*.jsonl"))
    for name, plain in map(json.loads, path.read_text().splitlines())
]


@pytest.fixture(scope="module")
def db():
    return simulate(nodes=1, partitions=4).client()


@pytest.mark.parametrize(("name", "plain"), STORED)
def test_a_value_of_a_release_is_read_and_written_unchanged(db, name, plain):
    handle = db.bucket("default", type=type(VALUES[name]))

    db.put("old", plain)
    handle.put("new", VALUES[name])

    assert handle.get("old").value == VALUES[name]
    assert db.get("new").value == plain
