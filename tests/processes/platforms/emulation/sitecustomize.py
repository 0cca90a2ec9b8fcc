"""Makes Python on Linux lack what it lacks on the system in EMULATED_SYSTEM: `macos` or `windows`.

Python imports this module at startup if its directory is in PYTHONPATH, so child processes are covered too.
"""

import errno
import os
import sys
from importlib import import_module

LINUX_ONLY = {
    "os": "O_DIRECT O_PATH O_TMPFILE eventfd fdatasync memfd_create pidfd_open pipe2 posix_fadvise posix_fallocate "
    "sched_getaffinity waitid",
    "select": "POLLRDHUP epoll",
    "signal": "SIGRTMAX SIGRTMIN pidfd_send_signal sigtimedwait sigwaitinfo",
    "socket": "MSG_MORE SOCK_NONBLOCK SO_PEERCRED TCP_CORK TCP_INFO TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
    "time": "CLOCK_BOOTTIME pthread_getcpuclockid",
}
POSIX_ONLY = {
    "os": "O_NONBLOCK fork geteuid getloadavg killpg pread pwrite register_at_fork set_blocking setsid symlink "
    "sysconf wait",
    "select": "POLLERR POLLHUP POLLIN poll",
    "signal": "SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGPIPE SIGPROF SIGQUIT SIGSTOP SIGUSR1 SIGUSR2 alarm "
    "pthread_sigmask setitimer",
    "time": "CLOCK_MONOTONIC clock_gettime clock_gettime_ns",
}
POSIX_MODULES = ("fcntl", "pty", "resource", "termios", "tty", "uvloop")
MACOS_FILES_DEFAULT = 256
MACOS_FILES_MAX = 10_240


def remove(names_by_module):
    for module, names in names_by_module.items():
        for name in names.split():
            vars(import_module(module)).pop(name, None)


def refuse_calls(event, arguments):
    if event in ("open", "os.listdir") and str(arguments[0]).startswith("/proc"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
    if event == "resource.setrlimit" and arguments[1][0] > MACOS_FILES_MAX:
        raise ValueError("current limit exceeds maximum limit")


def stat(path, *, stat=os.stat, **options):
    refuse_calls("open", [path])  # `stat` raises no audit event.
    return stat(path, **options)


def emulate_macos():
    import resource

    resource.setrlimit(resource.RLIMIT_NOFILE, (MACOS_FILES_DEFAULT, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))


def emulate_windows():
    import asyncio
    import fcntl

    class ProactorLoop(asyncio.SelectorEventLoop):
        add_reader = asyncio.AbstractEventLoop.add_reader  # Raises NotImplementedError.

    def fsync(descriptor, fsync=os.fsync):
        if fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        fsync(descriptor)

    asyncio.new_event_loop = asyncio.events.new_event_loop = ProactorLoop
    os.fsync = fsync
    remove(POSIX_ONLY)
    sys.modules.update(dict.fromkeys(POSIX_MODULES))
    for stream in sys.stdout, sys.stderr:
        stream.reconfigure(encoding="cp1252", newline="\r\n")


remove(LINUX_ONLY)
sys.addaudithook(refuse_calls)
os.stat = stat
{"macos": emulate_macos, "windows": emulate_windows}[os.environ["EMULATED_SYSTEM"]]()
