"""Supervision of a command and its descendants. Requires Linux.

The command stays in the caller's process group, so that terminal input, Ctrl-Z and pipelines work as they do without a
supervisor. Descendants are therefore found through /proc. The caller adopts orphans, so that none escapes.
"""

import ctypes
import os
import signal
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Self

TERMINATING = {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM}
FORWARDED = {*TERMINATING, signal.SIGUSR1, signal.SIGUSR2}
FROM_KEYBOARD = {signal.SIGINT, signal.SIGQUIT}
SI_KERNEL = 0x80  # The `si_code` of a signal that the terminal driver sent.
PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36
SIGNALLED = 128  # Shells report death by a signal as this number plus the signal number.
POLL_INTERVAL_S = 0.02  # Interval between checks for processes that are being terminated.
KILL_TIMEOUT_S = 5.0  # Processes that survive SIGKILL for this long, such as those of another user, are abandoned.


class ProcessTree:
    """A command and its descendants. Use it as a context manager, in the main thread.

    Inside the block, the signals in `FORWARDED` are blocked, and `wait` passes them to the command. Enter the block
    before starting threads, so that they inherit the signal mask. A signal that another thread accepts loses its
    origin, and Ctrl-C would then reach the command twice.
    """

    def __init__(self) -> None:
        self.exit_code: int | None = None  # As a shell reports it. None until the command exits.
        self.was_interrupted = False  # True after a signal that asks the command to terminate.
        self._prctl = ctypes.CDLL(None).prctl
        self._command: subprocess.Popen[bytes] | None = None
        self._inherited = {pid for pid, parent in _running() if parent == os.getpid()}  # Children from before `exec`.
        self._forwarded = {number for number in FORWARDED if signal.getsignal(number) is not signal.SIG_IGN}
        self._original_mask: set[int | signal.Signals] = set()
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        self._original_mask = signal.pthread_sigmask(signal.SIG_BLOCK, {*self._forwarded, signal.SIGCHLD})
        for number in self._forwarded:  # If an older thread accepts a signal, this makes it pending for `wait`.
            previous = signal.signal(number, lambda number, _: signal.raise_signal(number))
            self._cleanup.callback(signal.signal, number, previous)
        self._cleanup.callback(signal.pthread_sigmask, signal.SIG_SETMASK, self._original_mask)
        # If SIGCHLD is ignored, the kernel discards exit codes.
        self._cleanup.callback(signal.signal, signal.SIGCHLD, signal.signal(signal.SIGCHLD, signal.SIG_DFL))
        self._prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
        self._cleanup.callback(self._prctl, PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))
        return self

    def __exit__(self, *_: object) -> None:
        for number in self._forwarded:  # Discard the signals that arrived after the command ended.
            signal.signal(number, signal.SIG_IGN)
        self._cleanup.close()

    def start(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        """Start the command. It receives SIGTERM if this process is killed. Raises: OSError."""
        self._command = subprocess.Popen(
            command,
            env=environment,
            close_fds=False,  # The command may use descriptors that the shell opened for it.
            preexec_fn=self._prepare_child,  # noqa: PLW1509 - it takes no lock.
        )

    def wait(self, timeout_s: float) -> None:
        """Wait until a signal arrives or the timeout passes. Forward signals and update `exit_code`."""
        received = signal.sigtimedwait({*self._forwarded, signal.SIGCHLD}, timeout_s)
        self._reap()
        if received is None or received.si_signo == signal.SIGCHLD:
            return
        self.was_interrupted |= received.si_signo in TERMINATING
        if received.si_signo in FROM_KEYBOARD and received.si_code == SI_KERNEL:
            return  # The terminal has signalled the command too.
        if self._command is not None and self.exit_code is None:
            _send(received.si_signo, {self._command.pid})

    def terminate(self, grace_s: float) -> set[int]:
        """Send SIGTERM to all processes, and SIGKILL after `grace_s`. Return the IDs of those that survive."""
        kill_at = time.monotonic() + grace_s
        _send(signal.SIGTERM, remaining := self._descendants())
        _send(signal.SIGCONT, remaining)  # A stopped process handles SIGTERM only after it resumes.
        while remaining and time.monotonic() < kill_at + KILL_TIMEOUT_S:
            if time.monotonic() >= kill_at:
                _send(signal.SIGKILL, remaining)
            self.wait(POLL_INTERVAL_S)
            remaining = self._descendants()
        self._reap()
        return remaining

    def _prepare_child(self) -> None:
        self._prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGTERM))
        for number in self._forwarded:
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, self._original_mask)

    def _reap(self) -> None:
        """Collect the exit status of the command and of adopted orphans."""
        with suppress(ChildProcessError):
            while (exited := os.waitpid(-1, os.WNOHANG))[0]:
                if self._command is not None and self.exit_code is None and exited[0] == self._command.pid:
                    code = self._command.returncode = os.waitstatus_to_exitcode(exited[1])
                    self.exit_code = code if code >= 0 else SIGNALLED - code

    def _descendants(self) -> set[int]:
        children = defaultdict(set)
        for pid, parent in _running():
            children[parent].add(pid)
        found: set[int] = set()
        generation = children[os.getpid()] - self._inherited
        while generation:
            found |= generation
            generation = {child for pid in generation for child in children[pid]} - found
        return found


def _running() -> Iterator[tuple[int, int]]:
    """Yield the ID and the parent's ID of every process that has not exited."""
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):  # The process has exited meanwhile.
            state, parent = Path("/proc", name, "stat").read_bytes().rpartition(b")")[2].split()[:2]
            if state != b"Z":
                yield int(name), int(parent)


def _send(number: int, pids: set[int]) -> None:
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
