"""The gateway's side of the Lua process: starts it on demand, sends it scripts, and replaces it after it exits."""

import asyncio
import os
import signal
import socket
import subprocess
from collections import deque
from contextlib import ExitStack, suppress

from msgspec import Struct

from zdynamo.common.system import monotonic
from zdynamo.common.system.platforms import IS_WINDOWS
from zdynamo.common.system.processes import command, signal_name
from zdynamo.gateways.redis.commands import States
from zdynamo.gateways.redis.commands.entry import decode_state, encode_state
from zdynamo.gateways.redis.database.context import MissingKeys
from zdynamo.gateways.redis.refusals import Refusals
from zdynamo.gateways.redis.replies import CommandError, Error, Reply, Unavailable
from zdynamo.gateways.redis.scripting import messages
from zdynamo.gateways.redis.scripting.messages import HEADER, Call, Request, Response, Restriction
from zdynamo.gateways.shared.log import ProcessLog

CPU_LIMIT_S = 1.0  # A script that needs more CPU time fails, and writes nothing.
REQUESTS_MAX = 64  # Requests that the process has not finished. Further callers wait until their deadline.
EXIT_POLL_S = 0.002
CLOSED = "TRYAGAIN the gateway is shutting down"
# Prefixes of the environment variables that locate modules. Other variables may be secret.
_INHERITED = ("PYTHON", "LD_LIBRARY_PATH", "HOME")


class _Job(Struct):
    frame: bytes
    calls: list[Call]
    future: "asyncio.Future[list[Response]]"  # Receives the responses to at least one call.
    responses: list[Response] = []
    has_crashed: bool = False  # A process exited unexpectedly while this job was the oldest.


class LuaProcess:
    """Runs scripts one at a time, in the order of their submission. Use an instance from one event loop."""

    def __init__(
        self, log: ProcessLog, refusals: Refusals, *, timeout_ms: int, cpu_limit_s: float = CPU_LIMIT_S
    ) -> None:
        self.pid: int | None = None  # None while no process is running.
        self._log = log
        self._refusals = refusals
        self._timeout_ms = timeout_ms
        self._cpu_limit_s = cpu_limit_s
        self._jobs: deque[_Job] = deque()
        self._slots = asyncio.Semaphore(REQUESTS_MAX)
        self._input: asyncio.WriteTransport | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False

    async def run(self, states: States, calls: list[Call], now_ms: int) -> tuple[States, list[Reply]]:
        """Apply the calls in order. A returned state is the same object if its key was not written.

        A script that ends the process gets an `Error` reply, and the later calls continue in a new process. The caller
        must cancel this coroutine at the timeout.

        Raises:
            CommandError: No process can be started.
            MissingKeys: A script has used further keys.
        """
        if IS_WINDOWS:  # Only the gateway of the test fixture runs there.
            raise CommandError("ERR scripts do not run on Windows: use WSL 2 or Docker")
        due_ms = monotonic.now_ms() + self._timeout_ms
        initial = {key: encode_state(states[key]) for key in {key for call in calls for key in call.known_keys}}
        written: dict[bytes, bytes] = {}
        responses: list[Response] = []
        while remaining := calls[len(responses) :]:
            for response in await self._submit(Request(initial | written, remaining, now_ms, due_ms)):
                responses.append(response)
                written |= response.written
        if any(missing_keys := [each.missing_keys for each in responses]):
            raise MissingKeys(missing_keys)
        for response in responses:
            for restriction in response.restrictions:
                self._report(restriction)
        replies = [messages.decode_reply(each.reply) for each in responses]
        return states | {key: decode_state(state) for key, state in written.items()}, replies

    async def close(self) -> None:
        """End the process. Pending and later calls fail."""
        self._is_closed = True
        if self._task:
            self._task.cancel()
            await asyncio.wait([self._task])
        self._fail_all(CLOSED)

    def _report(self, restriction: Restriction) -> None:
        if restriction.error:
            self._refusals.report(restriction.command, restriction.error)
        else:
            self._refusals.report_unsupported(restriction.command)

    async def _submit(self, request: Request) -> list[Response]:
        await self._slots.acquire()
        job = _Job(messages.frame(request), request.calls, asyncio.get_running_loop().create_future())
        self._jobs.append(job)
        if self._is_closed:
            self._fail_all(CLOSED)
        elif self._task is None or self._task.done():
            self._task = asyncio.create_task(self._serve())
        else:
            self._send(job)
        return await job.future

    def _send(self, job: _Job) -> None:
        if self.pid and self._input and not self._input.is_closing():  # Otherwise the next process receives the job.
            self._input.write(job.frame)

    async def _serve(self) -> None:
        while self._jobs:
            try:
                exit_code = await self._use_process()
            except OSError as error:
                self._log.note("error", "redis.lua_failed", {"reason": str(error)})
                self._fail_all(f"TRYAGAIN the gateway cannot start a process for scripts: {error}")
            else:
                self._on_exit(exit_code)

    async def _use_process(self) -> int:
        """Start a process, serve jobs until it exits, and return its exit code.

        Each direction has its own socket, so that a failed write cannot discard unread responses. Sockets replace
        pipes because uvloop's pipe transports close their descriptors late, when the numbers may be in use again.
        """
        output = asyncio.StreamReader()
        with ExitStack() as cleanup:
            cleanup.callback(self._forget_process)
            with ExitStack() as child_ends:
                self._input, stdin = await _open_channel(asyncio.Protocol(), cleanup, child_ends)
                _, stdout = await _open_channel(asyncio.StreamReaderProtocol(output), cleanup, child_ends)
                process = cleanup.enter_context(self._start(stdin, stdout))
            cleanup.callback(process.kill)
            self.pid = process.pid
            for job in self._jobs:
                self._send(job)
            with suppress(asyncio.IncompleteReadError):
                while True:
                    (size,) = HEADER.unpack(await output.readexactly(HEADER.size))
                    self._on_response(messages.decode_response(await output.readexactly(size)))
            while process.poll() is None:  # The sockets close shortly before the exit code is available.
                await asyncio.sleep(EXIT_POLL_S)
            return process.returncode

    def _start(self, stdin: socket.socket, stdout: socket.socket) -> "subprocess.Popen[bytes]":
        return subprocess.Popen(
            command("zdynamo.gateways.redis.scripting", str(self._cpu_limit_s)),
            stdin=stdin.fileno(),
            stdout=stdout.fileno(),
            env={name: value for name, value in os.environ.items() if name.startswith(_INHERITED)},
            start_new_session=True,  # Ctrl-C is for the gateway, which first finishes its commands.
        )

    def _forget_process(self) -> None:
        self.pid = self._input = None

    def _on_response(self, response: Response) -> None:
        job = self._jobs[0]
        job.responses.append(response)
        if len(job.responses) == len(job.calls):
            self._finish_oldest()

    def _on_exit(self, exit_code: int) -> None:
        """Fail the script that ended the process. After an unexpected exit, the script first gets a second attempt."""
        is_at_limit = exit_code == -signal.SIGPROF
        cause = signal_name(-exit_code) if exit_code < 0 else f"exit code {exit_code}"
        if not is_at_limit:
            self._log.note("error", "redis.lua_failed", {"reason": cause})
        if not self._jobs:
            return
        job = self._jobs[0]
        if is_at_limit:
            self._log.note(
                "warning", "redis.script_stopped", {"sha": job.calls[len(job.responses)].script.sha.decode()}
            )
            job.responses.append(_failure(f"it used over {self._cpu_limit_s:g} s of CPU time: do less work per script"))
        elif job.has_crashed and not job.responses:
            job.responses.append(_failure(f"the Lua process ended with {cause}: see the gateway's log"))
        job.has_crashed = True
        if job.responses:
            self._finish_oldest()

    def _finish_oldest(self) -> None:
        job = self._jobs.popleft()
        self._slots.release()
        if not job.future.done():
            job.future.set_result(job.responses)

    def _fail_all(self, text: str) -> None:
        while self._jobs:
            if not (future := self._jobs[0].future).done():
                future.set_exception(Unavailable(text))
            self._finish_oldest()


async def _open_channel(
    protocol: asyncio.Protocol, cleanup: ExitStack, child_ends: ExitStack
) -> tuple[asyncio.WriteTransport, socket.socket]:
    """Create a socket pair, and return the transport of one end and the socket of the child's end."""
    own_end, child_end = socket.socketpair()
    child_ends.enter_context(child_end)
    transport, _ = await asyncio.get_running_loop().create_unix_connection(lambda: protocol, sock=own_end)
    cleanup.callback(transport.abort)
    return transport, child_end


def _failure(reason: str) -> Response:
    text = f"ERR the script wrote nothing, because {reason}".encode()
    return Response(messages.encode_reply(Error(text)), {}, [Restriction(b"eval", text)])
