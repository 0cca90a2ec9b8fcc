"""The pytest fixtures `zdynamo_cluster` (an in-process cluster), `zdynamo_web` and `zdynamo_simulation`.

pytest loads this module wherever zdynamo is installed, so other zdynamo modules are imported only inside fixtures.
"""

from __future__ import annotations  # An application's pytest may be too old to export the annotated classes.

from argparse import ArgumentTypeError
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from functools import cache
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from zdynamo.testkit.cluster import InProcessCluster
    from zdynamo.testkit.shape import Shape
    from zdynamo.testkit.simulated import SimulatedCluster

SHAPE = "zdynamo(nodes=3, n=3, r=2, w=2, buckets={}, limits={}): configure the clusters of the fixtures."
SEEDS = "zdynamo_seeds(count): run the test with the seeds 0 to count - 1, each in a separate simulation."
SEED = "zdynamo_seed"  # The name of the seed fixture.
DEFAULT_SEED = 0
SIMULATIONS = "_zdynamo_simulations"  # The attribute of a test that lists its simulations, for its failure report.
CLUSTERS = "_zdynamo_clusters"  # The attribute of the pytest configuration that lists the factory's clusters.


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("zdynamo", "clusters of zdynamo")
    group.addoption("--zdynamo-seed", type=int, metavar="N", help="run simulations with only this seed")
    group.addoption("--zdynamo-seeds", type=_positive, metavar="COUNT", help="run each simulation with COUNT seeds")


def pytest_configure(config: pytest.Config) -> None:
    for marker in (SHAPE, SEEDS):
        config.addinivalue_line("markers", marker)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if SEED not in metafunc.fixturenames:
        return
    marker = metafunc.definition.get_closest_marker("zdynamo_seeds")
    count = metafunc.config.getoption("zdynamo_seeds") or (_count(*marker.args, **marker.kwargs) if marker else 0)
    chosen = metafunc.config.getoption("zdynamo_seed")
    seeds = range(count) if chosen is None else [chosen]
    if seeds and not _by_hand(metafunc):
        metafunc.parametrize(SEED, seeds, ids=[f"seed{seed}" for seed in seeds], indirect=True)


@pytest.hookimpl(hookwrapper=True)  # `wrapper` needs pluggy 1.2.
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Add the seed, a command to reproduce the run, and the event trace to a failure report."""
    report = (yield).get_result()
    if report.failed and report.when != "teardown":
        for simulation in getattr(item, SIMULATIONS, []):
            command = f"pytest '{item.nodeid}' --zdynamo-seed {simulation.seed}"
            lines = [f"seed {simulation.seed}, to repeat it: {command}", *simulation.story()]
            report.sections.append(("zdynamo simulation", "\n".join(lines)))


@pytest.hookimpl(trylast=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Fail a test that has passed without the faults that it has planned."""
    for cluster in (*getattr(item.config, CLUSTERS, []), *getattr(item, SIMULATIONS, [])):
        if problems := cluster._lost_responses.take_problems():
            pytest.fail(f"zdynamo: {problems[0]}", pytrace=False)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """End a test's faults before its fixtures clean up, because other tests may share its clusters."""
    for cluster in getattr(item.config, CLUSTERS, []):
        cluster._end_faults()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Wait until the clusters that are still open have recovered from the faults of the previous test."""
    clusters = getattr(item.config, CLUSTERS, [])
    clusters[:] = [cluster for cluster in clusters if not cluster._closed]
    for cluster in clusters:
        if cluster._is_disturbed:
            cluster.wait_until_ready()


@pytest.fixture(scope="session")
def zdynamo_cluster_factory(pytestconfig: pytest.Config) -> Iterator[Callable[..., InProcessCluster]]:
    """Provide a cluster factory that accepts the same arguments as the `zdynamo` marker.

    Example:
        with zdynamo_cluster_factory(nodes=5) as cluster:
            cluster.client().put("greeting", "hello")
    """
    from zdynamo.testkit.cluster import InProcessCluster

    with ExitStack() as stack:

        def factory(**shape: Any) -> InProcessCluster:
            cluster = InProcessCluster(_shape(shape))
            stack.callback(cluster.close)  # In case the caller does not use `with`.
            vars(pytestconfig).setdefault(CLUSTERS, []).append(cluster)
            try:
                cluster.wait_until_ready()
            except BaseException:
                cluster.close()
                raise
            return cluster

        yield factory


@pytest.fixture
def zdynamo_cluster(
    request: pytest.FixtureRequest, zdynamo_cluster_factory: Callable[..., InProcessCluster]
) -> Iterator[InProcessCluster]:
    """Provide a ready in-process cluster for one test. It has three nodes unless `@pytest.mark.zdynamo` is used."""
    with zdynamo_cluster_factory(**_marked(request.node)) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def _zdynamo_web_cluster(zdynamo_cluster_factory: Callable[..., InProcessCluster]) -> Iterator[InProcessCluster]:
    """Last for the whole session, so that the stores are also safe in fixtures of a wider scope than a test."""
    from zdynamo.client.blocking import Client

    @cache
    def client_for(client_type: type, bucket: str) -> Any:
        cluster.client().create_bucket(bucket, consistency="linearizable", exist_ok=True)
        return cluster.client() if client_type is Client else cluster.async_client()

    with zdynamo_cluster_factory(nodes=1) as cluster, pytest.MonkeyPatch.context() as patch:
        patch.setattr("zdynamo.web.bucket.test_client_for", client_for)
        patch.setenv("ZDYNAMO_NODES", ",".join(cluster.addresses))
        yield cluster


@pytest.fixture
def zdynamo_web(_zdynamo_web_cluster: InProcessCluster) -> Iterator[InProcessCluster]:
    """Provide one shared node, which serves all session stores and Django caches whatever their options say.

    It creates their buckets on first use, and empties its buckets after each test.
    """
    yield _zdynamo_web_cluster
    with _zdynamo_web_cluster.client() as db:
        for bucket in db.buckets():
            db.clear(bucket=bucket.name)


@pytest.fixture
def zdynamo_seed(request: pytest.FixtureRequest) -> int:
    """Provide the random seed for this test's simulations."""
    chosen = request.config.getoption("zdynamo_seed")
    seed: int = getattr(request, "param", DEFAULT_SEED if chosen is None else chosen)
    return seed


@pytest.fixture
def zdynamo_simulation_factory(
    request: pytest.FixtureRequest, zdynamo_seed: int
) -> Iterator[Callable[..., SimulatedCluster]]:
    """Provide a factory for simulations with this test's seed. It accepts the `zdynamo` marker's arguments."""
    from zdynamo.testkit.simulated import SimulatedCluster

    created = vars(request.node).setdefault(SIMULATIONS, [])

    def factory(**shape: Any) -> SimulatedCluster:
        simulation = SimulatedCluster(zdynamo_seed, _shape(shape))
        created.append(simulation)
        return simulation

    yield factory
    for simulation in created:
        simulation.close()


@pytest.fixture
def zdynamo_simulation(
    request: pytest.FixtureRequest, zdynamo_simulation_factory: Callable[..., SimulatedCluster]
) -> SimulatedCluster:
    """Provide a ready simulated cluster. It has three nodes unless `@pytest.mark.zdynamo` is used."""
    simulation: SimulatedCluster = zdynamo_simulation_factory(**_marked(request.node))
    return simulation


def _marked(item: pytest.Item) -> dict[str, Any]:
    """Merge the settings of a test's `zdynamo` markers. The closest marker takes precedence."""
    settings: dict[str, Any] = {}
    for marker in item.iter_markers("zdynamo"):
        if marker.args:
            pytest.fail(f"@pytest.mark.zdynamo accepts only keyword arguments: {SHAPE}", pytrace=False)
        settings = {**marker.kwargs, **settings}
    return settings


def _shape(settings: dict[str, Any]) -> Shape:
    from zdynamo.errors import ConfigError
    from zdynamo.testkit.shape import Shape

    try:
        return Shape(**settings)
    except ConfigError as error:
        problem = str(error)
    except TypeError as error:
        problem = f"{str(error).removeprefix('Shape.__init__() ')}; {SHAPE}"
    pytest.fail(f"zdynamo: {problem}", pytrace=False)  # Outside the handler, to avoid a chained traceback.


def _count(count: int) -> int:
    """Validate and return the argument of the `zdynamo_seeds` marker."""
    if type(count) is not int or count < 1:
        pytest.fail(f"@pytest.mark.zdynamo_seeds requires a positive integer, not {count!r}", pytrace=False)
    return count


def _positive(text: str) -> int:
    """Parse a positive integer. Raises: ArgumentTypeError."""
    if not text.isdecimal() or not int(text):
        raise ArgumentTypeError(f"{text!r} is not a positive integer")
    return int(text)


def _by_hand(metafunc: pytest.Metafunc) -> bool:
    """Return True if the test parametrizes the seed fixture explicitly."""
    marks = metafunc.definition.iter_markers("parametrize")
    return any(SEED in (mark.args[0] if mark.args else mark.kwargs["argnames"]) for mark in marks)
