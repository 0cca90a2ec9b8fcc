"""The recorder knows since when a coordinator has had each update, which decides whether a delete may spare it."""

from msgspec import msgpack
from support.nodes import request_id
from support.scenarios import cluster

from zdynamo.core.records.convergent import FLOOR, SLOT
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import EMPTY, NOTHING_SEEN, Sibling, encode_record, write
from zdynamo.simulation.convergent.recorder import KEYS, TypeRecorder


def test_a_slot_dates_every_increment_in_its_total():
    simulation = cluster(names=("a", "b"), partitions=4)
    recorder = TypeRecorder(simulation)
    key = simulation.storage_key("counters", KEYS[0])
    counter = EMPTY
    for total in (1, 2):
        slot = Sibling((7, 1, total), total, 0, False, SLOT, msgpack.encode(((7, 1, 1), total)), request_id(total))
        counter = write(counter, counter.clock, slot)
        recorder.on_staged("a", key, bytes(BIRTH_BYTES) + encode_record(counter))
    deleted = write(counter, NOTHING_SEEN, Sibling((8, 1, 1), 3, 0, True, FLOOR, b"", request_id(3)))

    for record in (counter, deleted):
        recorder.on_staged("b", key, bytes(BIRTH_BYTES) + encode_record(record))

    (delete,) = recorder.attempts[request_id(3)]
    assert delete.kept_since_ms == dict.fromkeys([request_id(1), request_id(2)], simulation.time_ms)
