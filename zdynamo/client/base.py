"""What all clients have in common: their settings, a driver for each process, and how a call is begun and withdrawn."""

import os
import random
import sys
import time
from collections.abc import Callable, Sequence
from copy import copy
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Self

import zmq

from zdynamo.client.api.validation import check_deadline, check_hedge
from zdynamo.client.engine.calls import Submission
from zdynamo.client.engine.core import ClientCore
from zdynamo.client.engine.driver import Driver
from zdynamo.client.engine.events import Cancelled
from zdynamo.client.io.thread import IoThread
from zdynamo.errors import RequestError
from zdynamo.security.tokens import Credential, credentials_of, own_credentials
from zdynamo.system import monotonic
from zdynamo.system.addresses import NODES_VARIABLE, parse_addresses

if TYPE_CHECKING:
    from opentelemetry.trace import TracerProvider

    from zdynamo.client.tracing import CallSpans

DEADLINE_MS = 5_000


class BaseClient:
    """A connection to a cluster. Nothing is connected before the first call."""

    _only_below = False  # whether calls are traced only where a span is current that is
    _chance: Callable[[], float] = staticmethod(random.random)  # 0 to below 1: how long an update waits to try again
    _now_ms: Callable[[], int] = staticmethod(monotonic.now_ms)

    def __init__(
        self,
        *addresses: str | Sequence[str],
        deadline_ms: int = DEADLINE_MS,
        cluster: str = "",
        hedge_after_ms: int = 0,
        token: str | None = None,
        context: "zmq.Context[Any] | None" = None,
        tracing: "bool | TracerProvider" = False,
    ) -> None:
        """Any one member's public address (`HOST:PORT`) is enough; give several in case it is down, one by one or with
        commas between. Without any it is those in `ZDYNAMO_NODES` in the environment.

        `deadline_ms` is what a call has if it names none. `cluster` is the cluster id to insist on, "" to take any.
        `hedge_after_ms`: a get without an answer by then is sent to another node as well; 0: only if a node is silent.
        `token` comes from the operator of a cluster that has a key; None: as `ZDYNAMO_TOKEN` says in the environment.
        Of several with spaces between each is tried, and `none` is an unencrypted connection. `context` is shared with
        others, for `inproc://`, and not used in a fork. `tracing` opens an OpenTelemetry span for each call, under the
        current one, and has the nodes open theirs below it: True for the program's TracerProvider, or one of its own.
        Raises: ValueError for what is no address or token; ImportError if OpenTelemetry is wanted and not installed.
        """
        self._drivers: dict[int, Driver] = {}  # by process: in a fork those of the parent are not touched
        self._closed = False
        self._addresses = parse_addresses(_flatten(addresses) if addresses else (os.environ.get(NODES_VARIABLE, ""),))
        if not self._addresses:
            raise ValueError('give the public address of at least one node, such as "127.0.0.1:7400"')
        self._deadline_ms = check_deadline(deadline_ms)
        self._cluster = cluster
        self._hedge_after_ms = check_hedge(hedge_after_ms)
        self._token = token
        _ = self._credentials  # raises for what is none
        self._context = context
        self._tracing = tracing
        if tracing:
            _check_installed()
        self._spans: CallSpans | None = None  # made with the first call that is traced
        self._made_in = os.getpid()

    @property
    def _credentials(self) -> tuple[Credential, ...]:
        return own_credentials() if self._token is None else credentials_of(self._token)

    def __copy__(self) -> Self:
        """A client with the same settings and connections of its own. It is open, and closed by itself."""
        made = object.__new__(type(self))
        vars(made).update(self._unopened())
        return made

    def __deepcopy__(self, _: object) -> Self:
        return copy(self)

    def __getstate__(self) -> dict[str, Any]:
        """For a copy in another process, where the context and a TracerProvider of the client's own are not.

        Raises: TypeError for `inproc://` addresses.
        """
        if any(address.startswith("inproc:") for address in self._addresses):
            raise TypeError("cannot pickle a client with inproc:// addresses: they lead nowhere in another process")
        return {**self._unopened(), "_context": None, "_tracing": bool(self._tracing)}

    def _unopened(self) -> dict[str, Any]:
        return {**vars(self), "_drivers": {}, "_spans": None, "_closed": False}

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        """Closes a client that is dropped. One that is there when the interpreter ends simply ends with it."""
        if not is_finalizing():
            self._shut(waits=False)

    def _within_ms(self, deadline_ms: int | None) -> int:
        return self._deadline_ms if deadline_ms is None else check_deadline(deadline_ms)

    def _driver(self) -> Driver:
        """That of this process, made on first use. Of two threads that do so at a time the first counts."""
        if self._closed:
            raise RequestError("the client is closed")
        pid = os.getpid()
        return self._drivers.get(pid) or self._drivers.setdefault(pid, self._open())

    def _open(self) -> Driver:
        context = self._context if self._made_in == os.getpid() else None
        return IoThread(self._core_factory(), context=context, credentials=self._credentials)

    def _core_factory(self) -> Callable[[], ClientCore]:
        """What makes one. It holds nothing of the client, which can be dropped."""
        return partial(_new_core, self._addresses, self._cluster, self._hedge_after_ms)

    def _begin(self, submission: Submission[Any]) -> Driver:
        """Its time begins, and its span. Returns the driver that is to serve it, once it has a completion."""
        driver = self._driver()
        submission.due_ms = self._now_ms() + submission.deadline_ms
        if self._tracing:
            self._spans = self._spans or self._open_spans()
            self._spans.begin(submission)
        return driver

    def _withdraw(self, submission: Submission[Any], driver: Driver) -> None:
        """Nobody waits for it any more."""
        if self._spans is not None:
            self._spans.withdraw(submission)
        driver.tell(Cancelled(submission))

    def _open_spans(self) -> "CallSpans":
        from zdynamo.client.tracing import CallSpans

        return CallSpans(None if isinstance(self._tracing, bool) else self._tracing, only_below=self._only_below)

    def _shut(self, *, waits: bool = True) -> None:
        self._closed = True
        driver = self._drivers.get(os.getpid())
        if driver is not None:
            driver.close(waits=waits)


def _flatten(addresses: Sequence[str | Sequence[str]]) -> list[str]:
    """Return addresses that were passed one by one or in lists. Raises: TypeError."""
    texts = []
    for address in (item for each in addresses for item in (each if isinstance(each, list | tuple) else [each])):
        if not isinstance(address, str):
            raise TypeError(f'an address is a str such as "127.0.0.1:7400", not {type(address).__name__}')
        texts.append(address)
    return texts


def _new_core(addresses: Sequence[str], cluster: str, hedge_after_ms: int) -> ClientCore:
    return ClientCore(addresses, client=os.urandom(8), cluster=cluster, hedge_after_ms=hedge_after_ms, wall_ms=_wall_ms)


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000


def _check_installed() -> None:
    """Raises: ImportError."""
    if find_spec("opentelemetry") is None:
        raise ImportError("tracing needs OpenTelemetry: pip install 'zdynamo[otel]', or leave tracing out")
