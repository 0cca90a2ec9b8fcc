"""Creates buckets and changes their settings under faults, and checks that the cluster keeps what it acknowledged."""

from collections.abc import Iterator
from random import Random

from msgspec.structs import replace

from zdynamo.client.api.steps import Pause, Steps
from zdynamo.client.api.validation import UNSENT, make_put
from zdynamo.protocol.client import BucketChanged, ChangeBucket, DescribeCluster, Done, Topology
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.linearizable.workload import BUCKET
from zdynamo.simulation.scripts import RETRY_MS, call
from zdynamo.simulation.simulator import Simulation

RACED, TUNED = "raced", "tuned"
DEADLINE_MS = 1_000


class Administrator:
    """The scripts of an operator, and their outcomes."""

    def __init__(self, simulation: Simulation, random: Random) -> None:
        self.changes = 0  # Acknowledged changes.
        self._simulation = simulation
        self._random = random
        self._has_raced_put = self._has_raced_bucket = False  # What was acknowledged.
        self._expiry_ms = 0  # The last acknowledged setting.
        self._unknown_expiries_ms: set[int] = set()

    def create_bucket(self, bucket: str = BUCKET, *, grouped: bool = False) -> Steps:
        """Request a linearizable bucket until it exists."""
        request = ChangeBucket(UNSENT, "", 0, bucket, "create", "linearizable", grouped=grouped)
        while not (yield from self._change(request)):
            yield Pause(RETRY_MS)

    def change_settings(self, for_ms: int) -> Steps:
        """Create an eventually consistent bucket and change its TTL. The terms outlast each change."""
        for number in range(1, 4):
            yield Pause(self._random.random() * for_ms / 3)
            expiry_ms = number * 1_000
            request = ChangeBucket(UNSENT, "", 0, TUNED, "set" if number > 1 else "create", expiry_ms=expiry_ms)
            if isinstance(topology := (yield call(DescribeCluster(UNSENT, ""), DEADLINE_MS)), Topology):
                request = replace(request, revision=topology.layout.revision_of(TUNED))
            if (yield from self._change(request)):
                self._expiry_ms = expiry_ms
            else:
                self._unknown_expiries_ms.add(expiry_ms)

    def create_raced_bucket(self, after_ms: float) -> Steps:
        yield Pause(after_ms)
        self._has_raced_bucket = yield from self._change(ChangeBucket(UNSENT, "", 0, RACED, "create", "linearizable"))

    def put_in_raced_bucket(self, after_ms: float) -> Steps:
        """Write with an explicit quorum, which only an eventually consistent bucket accepts."""
        yield Pause(after_ms)
        request = make_put(b"key", ("", b"value"), RACED, w=self._simulation.n // 2 + 1)
        self._has_raced_put = isinstance((yield call(request, DEADLINE_MS)), Done)

    def violations(self) -> Iterator[Violation]:
        """Check the bucket settings of a converged cluster."""
        view = self._simulation.views[0]
        buckets = {each.settings.name: each for each in view.layout.buckets if each.state == "active"}
        if self._has_raced_put and RACED in buckets:
            yield Violation("bucket-settings", f"{RACED} became linearizable despite an acknowledged ordinary put")
        if self._has_raced_bucket and RACED not in buckets:
            yield Violation("bucket-settings", f"the creation of {RACED} was acknowledged, but the bucket is missing")
        expiry_ms = buckets[TUNED].settings.expiry_ms if TUNED in buckets else 0
        if expiry_ms not in {self._expiry_ms, *self._unknown_expiries_ms}:
            yield Violation("bucket-settings", f"{TUNED} has a TTL of {expiry_ms} ms instead of {self._expiry_ms} ms")

    def _change(self, request: ChangeBucket) -> Steps:
        is_changed = isinstance((yield call(request, DEADLINE_MS)), BucketChanged)
        self.changes += is_changed
        return is_changed
