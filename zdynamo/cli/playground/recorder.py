"""Replays a run, and records the steps that the page shows."""

from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from threading import Lock

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.cli.playground import narration
from zdynamo.cli.playground.export import export_test
from zdynamo.cli.playground.frames import LABELS, Flight, Frame, copies_of, flight_of, frame_of
from zdynamo.cli.playground.narration import Sentence, Tone
from zdynamo.cli.playground.player import BUCKET, DEADLINE_MS, Player, Request
from zdynamo.cli.playground.runs import HOP_MS, REQUESTS, TIME_MS_MAX, Action, Run, Setup

QUIET_MS = 100  # While no drawn message travels, the cluster is inspected at this interval.
OVERTIME_MS = 2 * DEADLINE_MS  # A run may exceed its limit by this much, so that its last requests end.
AWAITED = {"write", "write + hint", "read repair", "accept"}  # A run ends after these have arrived.
CLIENT_WRITES = {"put", "delete", "update", "transfer"}


class Step(Struct):
    """One sentence, and the state of the cluster when it applies."""

    at_ms: int
    parts: list[str]  # The sentence, split so that every second part is the name of a node.
    tone: Tone
    key: str | None
    frame: int  # An index into `Recording.frames`.
    actions: int  # The number of actions so far. A new action at this step replaces the later ones.


class Recording(Struct):
    """All that the page needs to play a run. `run.end_ms` is the time of the last step, within the limit."""

    run: Run
    time_ms_max: int
    partitions: dict[str, int]  # By key.
    steps: list[Step]
    frames: list[Frame]
    flights: list[Flight]
    test: str


class Recorder:
    """Advances a cluster by one message delay at a time, and describes each change."""

    def __init__(self, setup: Setup) -> None:
        self.steps: list[Step] = []
        self.frames: list[Frame] = []
        self.flights: list[Flight] = []
        self._player = Player(setup)
        self._trace = self._player.sim.trace()  # Lasts as long as the cluster.
        self._messages = self._trace.__enter__()
        self._frame = frame_of(self._player.sim, {})
        self._commit_count = 0  # That of the cluster when the copies of the frame were read.
        self._actions: tuple[Action, ...] = ()
        self._pending: list[Request] = []
        self._sent_in: dict[str, Frame] = {}  # The frame in which each request began, by its name.
        self._attempted: set[str] = set()  # The names of the writes that the client has sent.
        self._travelling: list[Flight] = []
        self._described: set[tuple[str, str]] = set()  # The senders and labels of messages since the last action.
        self._add([narration.describe_start(setup)])

    @property
    def time_ms(self) -> int:
        return self._player.time_ms

    def can_continue(self, run: Run) -> bool:
        """Return True if all that has been recorded so far is the beginning of this run."""
        done = len(self._actions)
        next_ms = run.actions[done].at_ms if run.actions[done:] else run.end_ms
        is_same = (run.setup, run.actions[:done]) == (self._player.setup, self._actions)
        return is_same and next_ms >= self.time_ms

    def play(self, run: Run) -> None:
        """Continue a run that is within the limits until `end_ms`. Raises: InvalidRun, which spoils the recorder."""
        for action in run.actions[len(self._actions) :]:
            self._run_to(action.at_ms)
            self._perform(action)
        self._run_to(run.end_ms)

    def record(self, run: Run) -> Recording:
        """Play a run, wait for its requests to end, and return its recording. Raises: InvalidRun."""
        player = self._player
        self.play(run)
        while player.time_ms < TIME_MS_MAX + OVERTIME_MS and self._is_busy():
            self._advance()
        self._observe([], [])
        steps = list(self.steps)
        if waited_ms := player.time_ms - steps[-1].at_ms:
            steps.append(self._step_of(Sentence(f"Nothing changes for {waited_ms:,} ms.")))
        partitions = {key: player.sim.partition(key, bucket=BUCKET) for key in player.keys}
        ended, test = replace(run, end_ms=min(player.time_ms, TIME_MS_MAX)), export_test(player)
        return Recording(ended, TIME_MS_MAX, partitions, steps, list(self.frames), list(self.flights), test)

    def _is_busy(self) -> bool:
        return bool(self._pending) or any(flight.label in AWAITED for flight in self._travelling)

    def _perform(self, action: Action) -> None:
        self._observe([], [])  # Describe earlier changes now, so that they are not attributed to the action.
        self._player.perform(action)
        self._actions += (action,)
        self._described.clear()
        if action.kind in REQUESTS:
            self._pending.append(self._player.requests[-1])
            self._sent_in[self._pending[-1].name] = self._frame
            self._add([narration.describe_request(self._pending[-1])])
        else:
            self._frame = self._inspect()
            self._add([narration.describe_fault(action, self._frame)])

    def _run_to(self, end_ms: int) -> None:
        for _ in range(self.time_ms, end_ms, HOP_MS):
            self._advance()

    def _advance(self) -> None:
        player = self._player
        player.sim.run(HOP_MS)
        now_ms = player.time_ms
        if now_ms % QUIET_MS and not (self._messages or self._travelling or self._pending):
            return
        sent = [flight_of(each, player.start_ms, self._frame) for each in self._messages if each.kind in LABELS]
        self._messages.clear()
        landed = [flight for flight in self._travelling if flight.arrives_ms <= now_ms]
        if sent or landed or now_ms % QUIET_MS == 0 or any(request.future.done() for request in self._pending):
            self.flights += sent
            self._travelling = [flight for flight in self._travelling if flight.arrives_ms > now_ms] + sent
            self._observe(sent, [flight for flight in landed if not flight.is_lost])

    def _inspect(self) -> Frame:
        """Return the current frame. Reading the copies is costly, so they are reused until a node writes."""
        sim, copies = self._player.sim, self._frame.copies
        if self._commit_count != sim.commit_count:
            self._commit_count = sim.commit_count
            copies = {key: copies_of(sim, key) for key in self._player.keys}
        return frame_of(sim, copies)

    def _observe(self, sent: list[Flight], arrived: list[Flight]) -> None:
        """Describe all that has happened since the last frame."""
        player = self._player
        before, after = self._frame, self._inspect()
        self._frame = after
        self._refine_labels(sent, arrived)
        if player.setup.failover:
            self._label_retries(sent)
        if before != after:
            self._add(narration.describe_members(before, after))
            self._add(narration.describe_ring(before, after))
            self._add(narration.describe_copies(before, after, arrived, player.setup))
        self._add(narration.describe_sends(sent, after, self._pending))
        self._add(
            narration.describe_routines([each for each in sent if (each.sender, each.label) not in self._described])
        )
        self._described.update((flight.sender, flight.label) for flight in sent)
        for request in self._pending:
            if request.future.done():
                began = self._sent_in[request.name]
                last = next((flight.sender for flight in reversed(self.flights) if flight.target == "client"), "")
                self._add([narration.describe_outcome(request, player.time_ms, player.setup, began, after, last)])
        self._pending = [request for request in self._pending if not request.future.done()]

    def _refine_labels(self, sent: list[Flight], arrived: list[Flight]) -> None:
        """Relabel the messages whose meaning depends on a message that their sender has just received."""
        requests, received = self._player.requests, {(flight.target, flight.label) for flight in arrived}
        is_reading = bool(requests) and requests[-1].action.kind == "get"
        lacks_hints = "hinted_handoff" in self._player.setup.without
        for flight in sent:
            if is_reading and flight.label == "write" and (flight.sender, "copy") in received:
                flight.label = "read repair"
            elif lacks_hints and flight.label == "refused" and (flight.sender, "write + hint") in received:
                flight.label = "no hints"

    def _label_retries(self, sent: list[Flight]) -> None:
        """Relabel the writes that the client sends when every pending write has had its first attempt."""
        writes = [request.name for request in self._pending if request.action.kind != "get"]
        for flight in sent:
            if flight.label not in CLIENT_WRITES:
                continue
            if unsent := [name for name in writes if name not in self._attempted]:
                self._attempted.add(unsent[0])
            else:
                flight.label = "retry"

    def _add(self, sentences: Iterable[Sentence]) -> None:
        self.steps += map(self._step_of, sentences)

    def _step_of(self, sentence: Sentence) -> Step:
        if not self.frames or self.frames[-1] != self._frame:
            self.frames.append(self._frame)
        parts, frame = sentence.text.split(narration.MARK), len(self.frames) - 1
        return Step(self.time_ms, parts, sentence.tone, sentence.key, frame, len(self._actions))


class Recorders:
    """Keeps a cluster at the start, middle and end of the last run, so that no rewind replays more than half."""

    def __init__(self) -> None:
        self.kept = deque[Recorder](maxlen=3)
        self._lock = Lock()

    def record(self, run: Run) -> Recording:
        """Record a run, simulating only the part that no kept cluster has reached. Raises: InvalidRun."""
        with self._nearest(run) as recorder:
            return recorder.record(run)

    def prepare_rewind(self, run: Run) -> None:
        """Bring a cluster to the middle of a recorded run, and another to its start."""
        for end_ms in (run.end_ms // 2 // HOP_MS * HOP_MS, 0):
            part = Run(run.setup, tuple(action for action in run.actions if action.at_ms < end_ms), end_ms)
            with self._nearest(part) as recorder:
                recorder.play(part)

    @contextmanager
    def _nearest(self, run: Run) -> Iterator[Recorder]:
        """Lend the recorder that has played most of a run, or a new one. It is discarded after an error."""
        with self._lock:
            if usable := [each for each in self.kept if each.can_continue(run)]:
                self.kept.remove(recorder := max(usable, key=lambda each: each.time_ms))
            else:
                recorder = Recorder(run.setup)
            yield recorder
            self.kept.append(recorder)
