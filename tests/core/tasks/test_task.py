"""A task on its own: matching responses, timeouts, pauses and cancellation."""

import pytest
from support.nodes import ManualStep, view

from zdynamo.core.background.throttle import Account, Throttle
from zdynamo.core.events import Effect, Send
from zdynamo.core.peers.response_times import ResponseTimes
from zdynamo.core.ring.placement import Placement
from zdynamo.core.tasks.task import Task, TaskFailed, WakeUp
from zdynamo.protocol.background import BeginRound, Reaped, RoundBegun

PLACEMENT = Placement(view())
REQUEST = BeginRound(request=7, partition=0, layout=1, round=1)
TIMEOUT_MS = 100
SLEEP_MS = 30
BYTES_PER_S = 1_000


def begun(request: int = 7, round: int = 1, blocked: str = "") -> RoundBegun:
    return RoundBegun(request=request, partition=0, round=round, blocked=blocked)


class Poll(Task):
    """Waits for the throttle, collects the rounds of its peers, and sleeps."""

    timeout_ms_min = TIMEOUT_MS

    def __init__(self, peers: str = "bc", response_times: ResponseTimes | None = None, debt_bytes: int = 0) -> None:
        step = ManualStep(PLACEMENT)
        super().__init__(step, Account(Throttle(BYTES_PER_S)), response_times or ResponseTimes(step))
        self._account.spend(debt_bytes)
        self._peers = list(peers)
        self.rounds: dict[str, int] | None = None
        self.obstacle = ""
        self.has_cleaned_up = False

    async def run(self) -> None:
        try:
            await self.wait_for_throttle(self._check)
            responses = await self.ask_all(self._peers, REQUEST, RoundBegun, self._accept)
            self.rounds = {peer: response.round for peer, response in responses.items()}
            await self.sleep(SLEEP_MS)
        finally:
            self.has_cleaned_up = True

    def step(self, at_ms: int, wake_up: WakeUp = None) -> list[Effect]:
        self._step.move_to(at_ms)
        return self.resume(wake_up)

    def extend_at(self, at_ms: int, delay_ms: int) -> None:
        self._step.move_to(at_ms)
        self.extend(delay_ms)

    def _check(self) -> None:
        if self.obstacle:
            raise TaskFailed(self.obstacle)

    def _accept(self, peer: str, response: RoundBegun) -> bool:
        if response.blocked:
            self.effects.append(Send(peer, REQUEST))
            raise self.fault_of(peer, response.blocked)
        return response.round > 0


def started(peers: str = "bc", **options) -> Poll:
    task = Poll(peers, **options)
    task.step(0)
    return task


def test_a_task_sends_its_request_once_and_continues_after_the_last_response() -> None:
    task = Poll()

    effects = [task.step(0), task.step(1, ("c", begun(round=2))), task.step(2, ("b", begun()))]

    assert effects == [[Send("b", REQUEST), Send("c", REQUEST)], [], []]
    assert (task.rounds, task.due_ms) == ({"b": 1, "c": 2}, 2 + SLEEP_MS)


def test_a_request_to_no_peers_does_not_wait() -> None:
    assert started(peers="").rounds == {}


@pytest.mark.parametrize(
    "wake_up",
    [
        pytest.param(("b", begun(round=9)), id="duplicate"),
        pytest.param(("c", begun(request=6, round=9)), id="earlier request"),
        pytest.param(("c", Reaped(request=7, partition=0, kept=())), id="wrong type"),
        pytest.param(("d", begun()), id="other peer"),
        pytest.param(("c", begun(round=0)), id="not accepted"),
    ],
)
def test_an_unexpected_response_neither_counts_nor_delays_the_timeout(wake_up: WakeUp) -> None:
    task = started()
    task.step(1, ("b", begun()))

    task.step(2, wake_up)
    meanwhile = task.rounds, task.due_ms
    task.step(3, ("c", begun()))

    assert meanwhile == (None, TIMEOUT_MS)
    assert task.rounds == {"b": 1, "c": 1}


def test_a_timeout_names_the_unresponsive_peers_and_is_final() -> None:
    task = started()
    task.step(1, ("b", begun()))

    task.step(TIMEOUT_MS)
    late = task.step(TIMEOUT_MS + 1, ("c", begun()))

    assert (task.has_ended, task.failure, task.rounds, late) == (True, "c did not respond", None, [])


def test_a_late_response_lengthens_the_timeout_of_the_next_task() -> None:
    step = ManualStep()
    response_times = ResponseTimes(step)
    started(response_times=response_times).step(TIMEOUT_MS)

    step.move_to(400)
    response_times.on_response("c", RoundBegun, REQUEST.request)

    assert started(response_times=response_times).due_ms == 800


def test_only_a_growing_network_delay_extends_the_timeout() -> None:
    task = started()
    due_ms = []

    for delay_ms in (50, 50, 60):
        task.extend_at(task.due_ms, delay_ms)
        due_ms.append(task.due_ms)

    assert due_ms == [150, 150, 210]


def test_a_response_does_not_end_a_sleep() -> None:
    task = started(peers="")

    task.step(1, ("b", begun()))

    assert (task.has_ended, task.due_ms) == (False, SLEEP_MS)


def test_a_failure_keeps_the_effects_that_precede_it() -> None:
    task = started()

    effects = task.step(1, ("b", begun(blocked="is recovering")))

    assert (effects, task.failure) == ([Send("b", REQUEST)], "b is recovering")


def test_a_cancelled_task_cleans_up_stays_due_and_never_continues() -> None:
    task = started(peers="b")

    task.cancel("b is down")
    task.extend_at(1, delay_ms=50)
    task.step(1, ("b", begun()))

    assert (task.failure, task.has_cleaned_up, task.due_ms, task.rounds) == ("b is down", True, 0, None)


def test_a_task_that_is_cancelled_before_it_starts_sends_nothing() -> None:
    task = Poll()

    task.cancel("b is down")

    assert (task.step(0), task.has_ended) == ([], True)


def test_cancelling_a_completed_task_does_not_fail_it() -> None:
    task = started(peers="")
    task.step(SLEEP_MS)

    task.cancel("b is down")

    assert (task.has_ended, task.failure) == (True, "")


def test_a_task_waits_for_a_debt_that_exceeds_the_longest_pause_of_the_throttle() -> None:
    task = started(peers="b", debt_bytes=2_500)

    steps = [(task.due_ms, task.step(task.due_ms)) for _ in range(3)]

    assert steps == [(1_000, []), (2_000, []), (2_500, [Send("b", REQUEST)])]


def test_work_for_peers_does_not_delay_a_task_that_is_already_waiting() -> None:
    task = started(peers="b", debt_bytes=500)

    task._account.spend(500)

    assert task.step(at_ms=500) == [Send("b", REQUEST)]


def test_a_task_checks_its_precondition_again_after_a_pause() -> None:
    task = started(debt_bytes=500)

    task.obstacle = "the layout changed"

    assert (task.step(task.due_ms), task.failure) == ([], "the layout changed")
