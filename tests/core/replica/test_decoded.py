from zdynamo.core.records.record import Record, Sibling, VersionVector, encode_record
from zdynamo.core.replica.decoded import KEPT_BYTES, RECORDS_MAX, DecodedRecords
from zdynamo.testkit.simulated import simulate


def record_of(size):
    dot = (1, 1, 1)
    return Record(VersionVector((dot,)), (Sibling(dot, 0, 0, False, "", bytes(size), b""),))


def test_only_the_latest_records_of_a_limited_size_are_kept():
    decoded = DecodedRecords()
    sizes = [*[KEPT_BYTES.start] * (RECORDS_MAX + 1), 10, KEPT_BYTES.stop]
    records = {b"%d" % index: record_of(size) for index, size in enumerate(sizes)}
    for key, record in records.items():
        decoded.add(key, encode_record(record), record)

    results = {key: decoded.decode(key, encode_record(record)) for key, record in records.items()}

    assert results == records
    assert [results[key] is records[key] for key in records] == [False, *[True] * RECORDS_MAX, False, False]


def test_an_update_of_a_large_set_keeps_the_changes_of_other_coordinators():
    cluster = simulate(buckets={"sets": {"conflict": "set"}})
    first, second = (cluster.client(via=name).bucket("sets") for name in "ab")
    first.set_update("key", add=range(200))

    second.set_update("key", add=[200], remove=[0], w=3)
    first.set_update("key", add=[201], w=3)

    assert first.get("key", r=1).value == list(range(1, 202))
