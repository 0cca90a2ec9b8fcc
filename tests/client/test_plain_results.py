"""Results, events and exceptions can be pickled and copied, and do not refer to their client."""

import copy
import pickle
from dataclasses import dataclass
from typing import Annotated

import pytest
from msgspec import Meta

from zdynamo import errors
from zdynamo.testkit import simulate

BUCKETS = {
    "merged": {"conflict": "merge:zdynamo.merge:union", "grouped": True},
    "unmerged": {"grouped": True},
    "exact": {"consistency": "linearizable"},
    **{name: {"conflict": name} for name in ("lww", "counter", "set", "map")},
}
KEY = "group/k"


@dataclass
class Item:
    name: str


@pytest.fixture(scope="module")
def db():
    db = simulate(nodes=1, partitions=1).client()
    for name, settings in BUCKETS.items():
        db.create_bucket(name, **settings)
    for bucket in ("merged", "unmerged", "lww"):
        context = db.put(KEY, [], bucket=bucket)
        for name in ("milk", "tea"):
            db.put(KEY, [{"name": name}], bucket=bucket, context=context)
    db.put(KEY, 1, bucket="exact")
    db.counter_add(KEY, bucket="counter")
    db.set_update(KEY, add=[1], bucket="set")
    db.map_update(KEY, {"a": 1}, bucket="map")
    return db


def copies_of(result):
    pickled = pickle.dumps(result)
    assert b"Driver" not in pickled
    return [pickle.loads(pickled), copy.deepcopy(result), copy.copy(result)]


@pytest.mark.parametrize(
    ("bucket", "annotation", "options"),
    [
        *[(bucket, None, {}) for bucket in BUCKETS if bucket != "unmerged"],
        ("merged", list[Item], {}),
        ("merged", Annotated[list[Item], Meta(max_length=5)], {}),
        ("exact", Annotated[int, Meta(ge=0)], {}),
        ("unmerged", list[Item], {"resolver": list.pop}),
        ("lww", list[Item], {"resolver": lambda siblings: siblings[0]}),
    ],
)
def test_a_copy_of_a_result_or_event_has_the_same_value(db, bucket, annotation, options):
    handle = db.bucket(bucket, type=annotation)
    with handle.watch(KEY, **options) as watch:
        results = [handle.get(KEY, **options), handle.get_many([KEY], **options)[KEY], next(watch), next(watch)]

    for result in results:
        assert [each.value for each in copies_of(result)] == [result.value] * 3
    assert results[0].value


def test_a_copy_of_unmerged_siblings_still_raises_siblings_found(db):
    for found in copies_of(db.get(KEY, bucket="unmerged")):
        with pytest.raises(errors.SiblingsFound, match="linearizable"):
            _ = found.value


def test_every_other_result_equals_its_copies(db):
    page = db.bucket("merged", type=list[Item]).range("group/", limit=1)
    results = [page, db.topology(), db.members(), db.all_buckets(), db.explain(KEY), db.node_status("a")]

    for result in [*results, db.lock_holder(KEY, bucket="exact")]:
        assert copies_of(result) == [result] * 3


def test_a_copy_of_an_exception_keeps_the_results_in_it(db):
    db.put("group/other", 1, bucket="merged")
    with pytest.raises(errors.MalformedRange) as malformed:
        db.bucket("merged", type=list[Item]).range("group/", limit=2)
    with pytest.raises(errors.LockTimeout) as timeout:
        db.lock(KEY, bucket="exact", wait_ms=0).acquire()

    for error in copies_of(malformed.value):
        assert (error.page[KEY].value, list(error.errors)) == ([Item("milk"), Item("tea")], [b"group/other"])
    assert [error.holder for error in copies_of(timeout.value)] == [db.lock_holder(KEY, bucket="exact")] * 3
