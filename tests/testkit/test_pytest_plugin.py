"""The pytest plugin: markers, seeds, failure reports and the examples in docs/guide/testing.md and simulation.md."""

import re
import shlex
from pathlib import Path

import pytest

import zdynamo.testkit.cluster
import zdynamo.testkit.simulated  # noqa: F401 - pytester forgets what is first imported in a run of its own

pytest_plugins = ["pytester"]

PAGE = Path(__file__).parent.parent.parent / "docs" / "guide" / "testing.md"
FILE = re.compile(r"```python\n# (\w+)\.py\n(.*?)```", re.DOTALL)


@pytest.fixture(autouse=True)
def no_other_plugins(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable plugin autoloading, which takes longer than the tests."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makeini(
        "[pytest]\naddopts = -p zdynamo.testkit.plugin\nfilterwarnings = ignore:Module already imported so cannot be"
    )


def outcome(pytester: pytest.Pytester, tests: str, *arguments: str) -> pytest.RunResult:
    pytester.makepyfile(f"import pytest\nfrom zdynamo import Client\n\n{tests}")
    return pytester.runpytest_inprocess(*arguments)


@pytest.mark.slow
def test_class_and_test_markers_are_merged_and_the_closer_wins(pytester: pytest.Pytester) -> None:
    tests = """
@pytest.mark.zdynamo(nodes=2, w=2)
class TestShape:
    @pytest.mark.zdynamo(nodes=4)
    def test_a_cluster(self, zdynamo_cluster):
        assert (len(zdynamo_cluster.names), zdynamo_cluster.shape.w) == (4, 2)

    def test_a_simulation(self, zdynamo_simulation):
        assert (len(zdynamo_simulation.names), zdynamo_simulation.simulation.limits.w) == (2, 2)
"""

    outcome(pytester, tests, "--strict-markers").assert_outcomes(passed=2)


@pytest.mark.parametrize(
    ("marker", "problem"),
    [
        ("nodez=3", "zdynamo: got an unexpected keyword argument 'nodez'*; zdynamo(nodes=3,*"),
        ("nodes=27", "zdynamo: nodes is 27: use 1 to 26"),
        ("w=4", "zdynamo: quorum.w is 4, more than cluster.n = 3: lower it to at most 3"),
        ("buckets={'b': {'conflct': 'lww'}}", "zdynamo: buckets.b.conflct is not a setting: *"),
        ("nodes=True", "zdynamo: nodes is True: use 1 to 26"),
        ("n=2.5", "zdynamo: cluster.n: expected `int`, got `float`, for example n = 3"),
        ("r=-1", "zdynamo: quorum.r: expected `int` >= 1, for example r = 2"),
        ("buckets=['x']", "zdynamo: buckets: expected `object`, got `array`"),
        ("limits={'value_bytes_max': -5}", "zdynamo: limits.value_bytes_max: expected `int` >= 1, *"),
        ("limits={'value_bytes_max': 0.5}", "zdynamo: limits.value_bytes_max: expected `int`, got `float`, *"),
        ("3", "@pytest.mark.zdynamo accepts only keyword arguments: *"),
    ],
)
def test_an_invalid_shape_is_a_one_line_error(pytester: pytest.Pytester, marker: str, problem: str) -> None:
    result = outcome(pytester, f"@pytest.mark.zdynamo({marker})\ndef test_it(zdynamo_simulation): pass")

    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(["*ERROR at setup of test_it*", problem, "*short test summary*"], consecutive=True)


@pytest.mark.slow
@pytest.mark.parametrize("count", ["'10'", "0", "-3", "True"])
def test_an_invalid_seed_count_is_a_one_line_error(pytester: pytest.Pytester, count: str) -> None:
    result = outcome(pytester, f"@pytest.mark.zdynamo_seeds({count})\ndef test_it(zdynamo_simulation): pass")

    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines([f"*zdynamo_seeds requires a positive integer, not {count}*"])


@pytest.mark.parametrize("count", ["0", "-3", "x"])
def test_the_option_requires_a_positive_number(pytester: pytest.Pytester, count: str) -> None:
    result = outcome(pytester, "def test_it(zdynamo_simulation): pass", f"--zdynamo-seeds={count}")

    assert result.ret == pytest.ExitCode.USAGE_ERROR


@pytest.mark.slow
def test_a_test_runs_once_for_each_seed_and_the_same_seed_is_the_same_run(pytester: pytest.Pytester) -> None:
    tests = """
seen = {}

@pytest.mark.parametrize("again", [False, True])
@pytest.mark.zdynamo_seeds(3)
def test_it(zdynamo_simulation, again):
    sim = zdynamo_simulation
    sim.disturb(loss=0.2, duplication=0.1, delay_ms=(1, 50))
    puts = [sim.client().submit_put("k", "v") for _ in range(5)]
    sim.run(100)
    sim.kill("c")
    outcomes = [str(put.exception() or put.result()) for put in puts]
    run = (sim.time_ms, sim.story(), outcomes)
    assert seen.setdefault(sim.seed, run) == run

def test_they_differ():
    assert sorted(seen) == [0, 1, 2]
    assert len({repr(run) for run in seen.values()}) == 3
"""

    outcome(pytester, tests).assert_outcomes(passed=7)


@pytest.mark.slow
def test_a_failure_reports_its_seed_a_rerun_command_and_the_event_trace(pytester: pytest.Pytester) -> None:
    tests = """
@pytest.mark.zdynamo_seeds(3)
def test_it(zdynamo_simulation):
    zdynamo_simulation.isolate("c")
    zdynamo_simulation.wait_until_down("c")
    assert zdynamo_simulation.seed != 2
"""

    result = outcome(pytester, tests)
    again = pytester.runpytest_inprocess("--zdynamo-seed", "2")

    result.assert_outcomes(passed=2, failed=1)
    again.assert_outcomes(failed=1)
    name = "*::test_it[[]seed2]"
    for run in (result, again):
        run.stdout.fnmatch_lines(
            [
                f"seed 2, to repeat it: pytest '{name}' --zdynamo-seed 2",
                "* ms  isolate c",
                "* ms  a: member.down member=c*",
            ]
        )


@pytest.mark.slow
def test_command_line_seeds_apply_to_every_simulation(pytester: pytest.Pytester) -> None:
    tests = """
def test_it(zdynamo_simulation): pass

def test_of_something_else(): pass

@pytest.mark.parametrize("zdynamo_seed", [7, 8])
def test_that_names_its_seeds(zdynamo_simulation): assert zdynamo_simulation.seed in (7, 8)
"""

    outcome(pytester, tests, "--zdynamo-seeds", "5").assert_outcomes(passed=5 + 1 + 2)


@pytest.mark.slow
def test_the_rerun_command_selects_the_test_regardless_of_the_source_of_its_seed(
    pytester: pytest.Pytester,
) -> None:
    tests = "def test_it(zdynamo_simulation): assert zdynamo_simulation.seed not in (0, 2)"

    for given, failed in (("--zdynamo-seeds", "3"), 2), (("--zdynamo-seed", "2"), 1), ((), 1):
        result = outcome(pytester, tests, *given)
        lines = [line for line in result.outlines if "to repeat it: pytest" in line]
        _, *command = shlex.split(lines[-1].partition("to repeat it: ")[2])
        again = pytester.runpytest_inprocess(*command)

        assert result.parseoutcomes()["failed"] == len(lines) == failed
        again.assert_outcomes(failed=1)


@pytest.mark.slow
def test_without_marker_and_option_a_test_runs_once_with_one_seed(pytester: pytest.Pytester) -> None:
    tests = "def test_it(zdynamo_simulation, zdynamo_seed): assert zdynamo_simulation.seed == zdynamo_seed == {}"

    outcome(pytester, tests.format(0)).assert_outcomes(passed=1)
    outcome(pytester, tests.format(9), "--zdynamo-seed", "9").assert_outcomes(passed=1)


@pytest.mark.slow
def test_a_leaked_client_fails_the_test_with_a_remedy(pytester: pytest.Pytester) -> None:
    tests = """
left = []

def test_it(zdynamo_cluster):
    left.append(Client(*zdynamo_cluster.addresses, context=zdynamo_cluster.context))
    left.append(zdynamo_cluster.context)
    left[0].put("k", "v")

def test_the_next_is_not_touched(zdynamo_cluster):
    zdynamo_cluster.client().put("k", "v")
    left[0].close()
    left[1].term()
"""

    result = outcome(pytester, tests)

    result.assert_outcomes(passed=2, errors=1)
    result.stdout.fnmatch_lines(["*sockets are still open*close every client that was created*"])


@pytest.mark.slow
def test_a_failure_shows_the_node_logs(pytester: pytest.Pytester) -> None:
    result = outcome(pytester, "def test_it(zdynamo_cluster): assert 0", "--log-level=INFO")

    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*Captured log setup*", "INFO*zdynamo:*a: cluster.founded cluster=*"])


@pytest.mark.slow
def test_the_examples_of_the_docs_pass(pytester: pytest.Pytester) -> None:
    pages = PAGE.read_text() + PAGE.with_name("simulation.md").read_text()
    files = dict(FILE.findall(pages))
    assert pages.count("```python") == len(files)
    del files["test_django"], files["test_tickets"]  # Other tests run them.
    pytester.makepyfile(**files)
    tests = sum(text.count("def test_") for text in files.values())
    seeds = 10 - 1  # One example runs with ten seeds.

    result = pytester.runpytest_inprocess()

    result.assert_outcomes(passed=tests + seeds)


@pytest.mark.slow
def test_the_django_example_passes_and_reaches_no_configured_cluster(pytester: pytest.Pytester) -> None:
    files = dict(FILE.findall(PAGE.read_text()))
    settings = """
from zdynamo.testkit import InProcessCluster, Shape

real = InProcessCluster(Shape(nodes=1, buckets={name: {"consistency": "linearizable"} for name in ("a", "b", "c")}))
real.wait_until_ready()
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes"]
SESSION_ENGINE = "zdynamo.web.django"
ZDYNAMO_SESSIONS = {"BUCKET": "a", "NODES": real.addresses}
CACHES = {
    "default": {"BACKEND": "zdynamo.web.django.Cache", "LOCATION": real.addresses, "OPTIONS": {"BUCKET": "b"}},
    "pages": {"BACKEND": "zdynamo.web.django.Cache", "OPTIONS": {"BUCKET": "c", "CLIENT": real.client()}},
}
"""
    caches = """
from django.core.cache import caches
from site_settings import real

backends = caches.all()
for backend in backends:
    backend.set("real", 1)

@pytest.mark.parametrize("repetition", range(2))
def test_each_test_has_empty_caches(client, repetition):
    client.session.save()
    for backend in backends:
        assert backend.get_many(["real", "test"]) == {}
        backend.clear()
        backend.set("test", 1)

    assert [list(real.client().keys(bucket=name)) for name in "abc"] == [[], [b"cache::1:real"], [b"cache::1:real"]]
"""
    pytester.makepyfile(test_site=files["test_django"] + caches, site_settings=settings)
    pytester.makeconftest("def pytest_unconfigure():\n    __import__('site_settings').real.close()")

    result = pytester.runpytest_subprocess("-p", "pytest_django.plugin", "--ds=site_settings")

    result.assert_outcomes(passed=3)


@pytest.mark.slow
def test_the_fastapi_example_fails_only_for_the_naive_checkout(pytester: pytest.Pytester) -> None:
    files = dict(FILE.findall(PAGE.read_text()))
    pytester.makepyfile(tickets=files["tickets"], test_tickets=files["test_tickets"])

    result = pytester.runpytest_subprocess("--runxfail")

    result.assert_outcomes(passed=3, failed=3)
    result.stdout.fnmatch_lines(["E*assert 98 == (100 - 1)", *["FAILED*ticket[[]*naive*"] * 3])


@pytest.mark.slow
def test_applications_that_create_clients_on_import_reach_the_cluster_of_each_test(pytester: pytest.Pytester) -> None:
    pytester.makeconftest('import os\nos.environ["ZDYNAMO_NODES"] = "inproc://a-client"')
    pytester.makepyfile("""
import fastapi.testclient, flask, pytest
from zdynamo import AsyncClient, Client
from zdynamo.web.flask import SessionInterface

pytestmark = pytest.mark.zdynamo(buckets={"exact": {"consistency": "linearizable"}})
db, async_db = Client().bucket("exact"), AsyncClient().bucket("exact")
flask_app, fastapi_app = flask.Flask("site"), fastapi.FastAPI()
flask_app.session_interface = SessionInterface(flask_app, bucket="exact")

@flask_app.post("/")
def flask_view():
    flask.session["visits"] = flask.session.get("visits", 0) + 1
    return f"{db.increment('views')} {flask.session['visits']}"

@fastapi_app.post("/")
async def fastapi_view():
    return await async_db.increment("views")

@pytest.mark.parametrize("run", range(2))
def test_it(zdynamo_cluster, run):
    flask_browser, fastapi_browser = flask_app.test_client(), fastapi.testclient.TestClient(fastapi_app)
    assert flask_browser.post("/").text == "1 1"
    zdynamo_cluster.lose_response()
    assert flask_browser.post("/").status_code == 500
    assert fastapi_browser.post("/").json() == 3
    zdynamo_cluster.skip_time(40 * 86_400_000)
    assert flask_browser.post("/").text == "4 1"
""")

    pytester.runpytest_subprocess().assert_outcomes(passed=2)


@pytest.mark.slow
def test_faults_end_with_their_test_on_a_shared_cluster(pytester: pytest.Pytester) -> None:
    tests = """
@pytest.fixture(scope="module")
def cluster(zdynamo_cluster_factory):
    with zdynamo_cluster_factory() as cluster:
        yield cluster

@pytest.fixture
def db(cluster):
    yield cluster.client()
    cluster.client().delete("k")

def test_that_leaves_faults(cluster, db):
    cluster.pause("a")
    cluster.split("a", "b", "c")
    cluster.lose_response()
    cluster.lose_response(2)
    cluster.wait_until_down("a")
    assert 0

def test_the_next(cluster, db):
    assert "down" not in [member.state for member in db.members()]
    db.put("k", "v", w=3)
"""

    outcome(pytester, tests).assert_outcomes(passed=1, failed=1)


@pytest.mark.slow
@pytest.mark.parametrize("fixture", ["zdynamo_cluster", "zdynamo_simulation"])
def test_a_loss_that_was_planned_in_vain_fails_its_test(pytester: pytest.Pytester, fixture: str) -> None:
    tests = f"""
pytestmark = pytest.mark.zdynamo(nodes=1)

@pytest.fixture
def cluster({fixture}):
    return {fixture}

def test_misspelt(cluster):
    lost = cluster.lose_response(bucket="crats")
    cluster.client().put("k", 1, bucket="carts")
    assert not lost.is_set()

def test_unchecked(cluster):
    cluster.lose_response(2)
    cluster.client().put("k", 1)
    cluster.heal()

def test_checked(cluster):
    lost = cluster.lose_response(2, bucket="carts")
    cluster.client().put("k", 1, bucket="carts")
    assert not lost.is_set()
"""

    result = outcome(pytester, tests)

    result.assert_outcomes(passed=1, failed=2)
    result.stdout.fnmatch_lines(["*_ test_misspelt _*", "*bucket 'crats'*", "*_ test_unchecked _*", "*never fired*"])
