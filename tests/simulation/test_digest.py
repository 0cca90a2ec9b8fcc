"""The digest of effects distinguishes runs that behave differently."""

from zdynamo.core.settings import NodeLimits
from zdynamo.core.store import OWN_KEYS
from zdynamo.simulation.checks.digest import EffectsDigest
from zdynamo.simulation.simulator import Simulation


def digest_of(*, repair_interval_ms: int = 1_000, stored: bytes = b"one") -> str:
    simulation = Simulation(1, n=2, partitions=4, limits=NodeLimits(repair_interval_ms=repair_interval_ms))
    digest = EffectsDigest(simulation)
    simulation.start("a")
    simulation.start("b", "a")
    simulation.disks["a"].store.put(OWN_KEYS + b"never read", stored)
    simulation.run(5_000)
    return digest.hex()


def test_equal_runs_have_equal_digests() -> None:
    assert digest_of() == digest_of()


def test_a_message_that_is_one_millisecond_later_changes_the_digest() -> None:
    assert digest_of(repair_interval_ms=1_001) != digest_of()


def test_a_write_that_no_message_shows_changes_the_digest() -> None:
    assert digest_of(stored=b"two") != digest_of()
