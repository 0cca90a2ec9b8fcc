"""The keys of a transaction are released without an operator, and an outage does not spread to other keys."""

from itertools import count

import pytest
from msgspec.structs import replace
from support.scenarios import request_id, send_request

from zdynamo import Increment, Put
from zdynamo.client.api.transactions.methods import calls_of, transact
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.register import decode_register
from zdynamo.core.transactions.records import idempotent_record_key
from zdynamo.errors import RequestError
from zdynamo.protocol.client import DescribeNode, KeyOperation, Mutate, Mutated, QuorumNotMet, Transact, Transacted
from zdynamo.protocol.keyspace import RECORDS_BUCKET, partition_of, partition_range
from zdynamo.protocol.peer import Forward
from zdynamo.protocol.steps import Decide, KeyStep, Release
from zdynamo.testkit import simulate

BUCKET = "bank"
PARTITIONS = 8


class Bank:
    def __init__(self, nodes=3, **settings):
        membership = {"heartbeat_ms": 500, "ping_ms": 1_000}
        self.sim = simulate(nodes=nodes, partitions=PARTITIONS, membership=membership, **settings)
        self.simulation = self.sim.simulation
        self.client = self.sim.client().bucket(BUCKET)
        self.client.create_bucket(BUCKET, consistency="linearizable")

    def find(self, prefix, condition):
        """Return a key whose owners meet a condition."""
        keys = (f"{prefix}{number}" for number in range(200))
        return next(key for key in keys if condition(self.sim.owners(key, bucket=BUCKET)))

    def transaction(self, keys, **fields):
        operations = tuple(KeyOperation(BUCKET, key.encode(), "increment", by=1) for key in keys)
        return Transact(request_id(), "", 5_000, BUCKET, operations, self.simulation.now("a").wall_ms, **fields)

    def with_record_on(self, keys, condition):
        """Return a transaction with an idempotency key, whose record has owners that meet a condition."""
        for number in count():
            request = self.transaction(keys, idempotency_key=b"%d" % number)
            partition = partition_of(RECORDS_BUCKET.encode(), idempotent_record_key(request), PARTITIONS)
            if condition(self.sim.ring().owners[partition]):
                return request

    def run_until_sent(self, coordinator, request, kind):
        """Run a transaction until its coordinator sends a step, whose frame is delayed for good."""
        seen = []

        def delay(sender, messages):
            steps = [each.message for each in messages if type(each) is Forward and type(each.message) is KeyStep]
            if sender == coordinator and any(
                type(each.step) is kind and each.request == request.request for each in steps
            ):
                seen.append(sender)
                return 10**9
            return 0

        self.simulation.frame_filters.append(delay)
        self.simulation.request(coordinator, request, lambda _: None)
        self.sim.run_until(lambda: bool(seen), 2_000)

    def stored(self, name):
        return [
            value for _, value in self.simulation.nodes[name].node.store.scan(b"\0", partition_range(PARTITIONS)[0])
        ]

    def leftovers(self):
        """Return the number of intents and unfinished records on the running nodes."""
        stored = [value for name in self.simulation.nodes for value in self.stored(name)]
        return sum(bool(decode_register(value[BIRTH_BYTES:]).sweep_at_ms) for value in stored)

    def notices(self, name):
        return send_request(self.simulation, name, DescribeNode(request_id(), "")).notices


def has_majority_without(down):
    return lambda owners: len(set(owners) - set(down)) >= 2


def lacks_majority_without(down):
    return lambda owners: set(down) <= set(owners)


def two_owners_and_a_key(bank):
    """Return two owners of one partition, and a key whose first owner is another node and that does not need them."""
    down = bank.sim.owners("any", bucket=BUCKET)[:2]
    return down, bank.find("key", lambda owners: has_majority_without(down)(owners) and owners[0] not in down)


@pytest.mark.parametrize(("step", "value"), [(Decide, None), (Release, 1)])
def test_the_sweep_completes_the_transaction_of_a_dead_coordinator(step, value):
    bank = Bank()
    keys = [bank.find(prefix, lambda owners: owners[0] != "a") for prefix in "xy"]
    bank.run_until_sent("a", bank.transaction(keys), step)
    bank.sim.kill("a")
    assert bank.leftovers()

    bank.sim.run_until(lambda: not bank.leftovers(), 30_000)

    assert [bank.client.get(key).value for key in keys] == [value, value]


def test_the_records_appear_in_no_list_of_buckets_and_leave_an_idle_cluster():
    bank = Bank()
    assert type(send_request(bank.simulation, "a", bank.transaction(["x", "y"]))) is Transacted
    assert [each.name for each in bank.client.all_buckets()] == [BUCKET, "default"]
    bank.sim.run_until(lambda: not bank.leftovers(), 1_000)

    bank.sim.skip_time(130_000)
    bank.sim.purge_tombstones()

    assert [len(bank.stored(name)) for name in "abc"] == [2, 2, 2]


def test_status_does_not_count_the_records_as_keys():
    bank = Bank()
    send_request(bank.simulation, "a", bank.transaction(["x", "y"]))
    bank.sim.run_until(lambda: not bank.leftovers(), 1_000)
    bank.sim.kill("c")
    bank.sim.start("c")  # It counts by a scan.
    bank.sim.wait_until_ready()

    assert [bank.client.node_status(name).statistics.store.keys for name in "abc"] == [2, 2, 2]


def pay_without_response(bank, payment, **options):
    """Commit a payment to `x` with the default bucket `log`. Return a function that lets its client get the outcome."""
    payer = bank.sim.client(deadline_ms=60_000).bucket("log")
    payer.get("warm")
    outcomes = []

    def pay():
        try:
            outcomes.append((yield from transact(payer, payment, **options)))
        except RequestError as error:
            outcomes.append(error)

    def finish():
        payer._virtual_driver.unreachable = set()
        bank.sim.run_until(lambda: bool(outcomes))
        return outcomes[0]

    payer._run_in_background(pay())
    payer._virtual_driver.unreachable = set("abc")
    bank.sim.run_until(lambda: bank.client.get("x").value == 1, 1_000)
    return finish


@pytest.mark.slow
@pytest.mark.parametrize("changes", [["create"], ["drop"], ["drop", "create"]], ids="-".join)
def test_retries_and_repetitions_commit_once_whatever_happens_to_the_bucket_of_the_idempotency_key(changes):
    bank, payment = Bank(), [Increment("x", bucket=BUCKET)]
    if "drop" in changes:
        bank.client.create_bucket("log", consistency="linearizable")
    finish = pay_without_response(bank, payment, idempotency_key="i")

    if "drop" in changes:
        bank.client.drop_bucket("log", force=True)
    if "create" in changes:
        bank.client.create_bucket("log", consistency="linearizable")
    retried = finish()
    repeated = bank.client.transact(payment, bucket="log", idempotency_key="i")

    assert bank.client.get("x").value == 1
    assert (retried, repeated.is_replay) == (repeated, True)


def test_a_repetition_does_not_write_to_a_bucket_that_was_created_again():
    db = Bank().client

    def deposit(tx):
        tx.put("x", (tx.get("x").value or 0) + 1)
        return "paid"

    db.run_transaction(deposit, idempotency_key="i")
    db.drop_bucket(BUCKET, force=True)
    db.create_bucket(BUCKET, consistency="linearizable")

    assert (db.run_transaction(deposit, idempotency_key="i"), db.get("x").value) == ("paid", None)


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("idempotency_key", [None, "i"])
def test_a_retry_does_not_commit_again_after_another_bucket_was_created_again(idempotency_key, restarts):
    bank = Bank()
    bank.client.create_bucket("log", consistency="linearizable")
    payment = [Put("log/1", 1), Increment("x", bucket=BUCKET)]
    finish = pay_without_response(bank, payment, idempotency_key=idempotency_key)

    partition = bank.sim.partition("log/1", bucket="log")
    bank.client.drop_bucket("log", force=True)
    bank.client.create_bucket("log", consistency="linearizable", grouped=True)
    assert bank.sim.partition("log/1", bucket="log") != partition
    for name in "abc" if restarts else "":
        bank.sim.kill(name)
        bank.sim.start(name)
    outcome = finish()

    assert bank.client.get("x").value == 1
    assert outcome.may_be_applied


def test_during_an_outage_a_transaction_needs_only_the_partitions_of_its_keys():
    bank = Bank(nodes=5)
    down, key = two_owners_and_a_key(bank)
    via = bank.sim.owners(key, bucket=BUCKET)[0]
    for name in down:
        bank.sim.pause(name)

    responses = [send_request(bank.simulation, via, bank.transaction([key])) for _ in range(12)]

    assert set(map(type, responses)) == {Transacted}


def test_no_key_is_held_while_a_needed_partition_is_known_to_lack_a_majority():
    bank = Bank(nodes=5)
    down, key = two_owners_and_a_key(bank)
    via = bank.sim.owners(key, bucket=BUCKET)[0]
    requests = bank.with_record_on([key], lacks_majority_without(down)), bank.transaction([key, "any"])
    for name in down:
        bank.sim.kill(name)
    for name in down:
        bank.sim.wait_until_down(name)

    responses = [send_request(bank.simulation, via, each) for each in requests]

    assert [(type(each), each.reason[:5]) for each in responses] == [(QuorumNotMet, "down:")] * 2
    assert bank.simulation.nodes[via].node.counters["transactions.attempts"] == 0


def test_a_key_is_not_frozen_by_an_outage_that_has_not_been_detected_yet():
    bank = Bank(nodes=5)
    down, key = two_owners_and_a_key(bank)
    via = bank.sim.owners(key, bucket=BUCKET)[0]
    request = bank.with_record_on([key], lambda owners: lacks_majority_without(down)(owners) and owners[0] in down)
    for name in down:
        bank.sim.pause(name)

    response = send_request(bank.simulation, via, request)
    bank.sim.run(100)

    assert (type(response), bank.leftovers()) == (QuorumNotMet, 0)
    assert bank.simulation.nodes[via].node.counters["transactions.attempts"] > 0


def fill_disk(sim, name):
    sim.simulation.disks[name].store.disk_space = "none"


def hang_disk(sim, name):
    sim.simulation.disks[name].background_sync_ms = 60_000


OUTAGES = {
    "kill": lambda sim, name: sim.kill(name),
    "pause": lambda sim, name: sim.pause(name),
    "isolate": lambda sim, name: sim.isolate(name),
    "full disk": fill_disk,
    "hung disk": hang_disk,
}


@pytest.mark.slow
@pytest.mark.parametrize("outage", OUTAGES)
def test_transactions_that_need_an_unavailable_partition_do_not_freeze_their_other_keys(outage):
    bank = Bank(nodes=5)
    down, key = two_owners_and_a_key(bank)
    via = bank.sim.owners(key, bucket=BUCKET)[0]
    reader = bank.sim.client(via=via).bucket(BUCKET)
    reader.put_many({key: 0, "any": 0})
    transactions = (
        lambda: bank.transaction(["any", key]),
        lambda: bank.transaction([key, "any"]),
        lambda: bank.with_record_on([key], lacks_majority_without(down)),
    )

    def keep_sending(make):
        def send(_=None):
            bank.simulation.at(
                bank.sim.time_ms + 100, bank.simulation.request, via, replace(make(), deadline_ms=60_000), send
            )

        send()

    for name in down:
        OUTAGES[outage](bank.sim, name)
    for make in transactions:
        keep_sending(make)
    waits_ms, until_ms = [], bank.sim.time_ms + 3_000
    while (began_ms := bank.sim.time_ms) < until_ms:
        reader.increment(key)
        waits_ms.append(bank.sim.time_ms - began_ms)
        bank.sim.run(100)

    assert max(waits_ms) < 1_000
    assert outage == "kill" or max(waits_ms) > 100  # A transaction has held the key.


def test_status_reports_a_key_whose_record_is_unavailable_until_the_owners_return():
    bank = Bank(nodes=5)
    down, key = two_owners_and_a_key(bank)
    via = bank.sim.owners(key, bucket=BUCKET)[0]
    request = bank.with_record_on([key], lambda owners: lacks_majority_without(down)(owners) and owners[0] in down)
    bank.run_until_sent(via, request, Decide)
    for name in down:
        bank.sim.kill(name)
    notice = "1 key is held by transactions whose records are unavailable: start, replace or remove "

    bank.sim.run_until(lambda: bank.simulation.nodes[via].node._proposer.waiting.resolver._blocked, 30_000)
    for name in down:
        bank.sim.wait_until_down(name)
    assert notice + ", ".join(sorted(down)) in bank.notices(via)

    bank.simulation.frame_filters.clear()
    for name in down:
        bank.sim.start(name)
    bank.sim.run_until(lambda: not bank.leftovers(), 30_000)
    assert not [each for each in bank.notices(via) if "held" in each]


@pytest.mark.slow
@pytest.mark.parametrize("limits", [{"requests_max": 16}, {"in_flight_bytes_max": 2**20}], ids=["requests", "bytes"])
def test_the_calls_of_a_blocked_key_do_not_crowd_out_those_of_other_keys(limits):
    bank = Bank(nodes=5, limits=limits)
    down, key = two_owners_and_a_key(bank)
    owners = bank.sim.owners(key, bucket=BUCKET)
    other = bank.find("other", lambda each: each == owners)
    request = bank.with_record_on([key], lambda owners: lacks_majority_without(down)(owners) and owners[0] in down)
    bank.run_until_sent(owners[0], request, Decide)
    for name in down:
        bank.sim.kill(name)

    def put(key, value=b""):
        return Mutate(
            request_id(), "", 5_000, BUCKET, key.encode(), "put", bank.simulation.now("a").wall_ms, value=value
        )

    def keep_calling(_=None):
        bank.simulation.request(owners[0], put(key, bytes(2**16)), keep_calling)

    for _ in range(20):
        keep_calling()
    bank.sim.run(1_000)
    responses = []
    for _ in range(20):
        responses.append(send_request(bank.simulation, owners[0], put(other)))
        bank.sim.run(50)

    assert set(map(type, responses)) == {Mutated}
    assert bank.leftovers()


@pytest.mark.parametrize("kind", ["get", "increment"])
@pytest.mark.parametrize("is_owner", [False, True])
def test_a_chunk_of_steps_leaves_a_paused_proposer_whose_timeout_has_grown(kind, is_owner):
    bank = Bank(nodes=5)
    owners = bank.sim.owners("any", bucket=BUCKET)
    keys = [bank.find(prefix, owners.__eq__) for prefix in "xyz"]
    coordinator = owners[1] if is_owner else min(set(bank.sim.names) - set(owners))
    ordinary = next(key for key in map(str, count()) if {owners[0], coordinator} <= set(bank.sim.owners(key)))
    bank.sim.delay(owners[0], coordinator, 300)
    bank.sim.client(via=coordinator).put(ordinary, "slow", w=3)
    bank.sim.heal()
    bank.sim.run(3_000)
    request = replace(bank.transaction([]), operations=tuple(KeyOperation(BUCKET, key.encode(), kind) for key in keys))

    bank.sim.pause(owners[0])
    began_ms = bank.sim.time_ms
    response = send_request(bank.simulation, coordinator, request)

    assert type(response) is Transacted
    assert bank.sim.time_ms - began_ms < 500


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_the_retry_of_an_old_locked_read_does_not_wait_for_the_attempt_of_its_lost_coordinator(fault):
    bank = Bank(nodes=5)
    coordinator = bank.sim.owners("any", bucket=BUCKET)[0]
    keys = ["any", bank.find("key", lambda owners: coordinator not in owners)]
    bank.client.put_many(dict.fromkeys(keys, 1))
    calls, responses = calls_of(bank.client, None, None), []
    bank.sim.run(2_000)  # As if the gets had taken this long. The read then has the longest patience.

    def read():
        responses.append((yield from calls.read_locked([(BUCKET, key.encode()) for key in keys])))

    bank.client._run_in_background(read())
    bank.simulation.run_until(lambda: bank.leftovers() >= 4)
    getattr(bank.sim, fault)(coordinator)
    bank.sim.run(1_000)

    assert [len(each.values) for each in responses] == [2]
