"""The Lua process: reads requests from standard input and writes responses to standard output.

The only argument is the CPU time in seconds that a script may use. At that limit, the kernel ends this process with
SIGPROF, which works even during a long call of a C function. The process also exits when the gateway's end of either
stream closes, so it outlives the gateway by at most one script.
"""

import signal
import sys
from collections.abc import Iterator

from zdynamo.common.system import monotonic
from zdynamo.gateways.redis.commands.entry import decode_state, encode_state
from zdynamo.gateways.redis.replies import Error
from zdynamo.gateways.redis.scripting import messages
from zdynamo.gateways.redis.scripting.messages import HEADER, Request, Response
from zdynamo.gateways.redis.scripting.sandbox import run_script

STALL_S = 60  # A script that blocks without using CPU time, which takes a bug, ends the process after this.
OVERDUE = Error(b"TRYAGAIN the script timed out before it could start: other scripts are slow or too many")


def main(cpu_limit_s: float) -> None:
    for number in (signal.SIGPROF, signal.SIGALRM, signal.SIGPIPE):
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())  # The mask of the gateway's thread is inherited.
    for request in _requests():
        for response in _responses(request, cpu_limit_s):
            sys.stdout.buffer.write(response)
            sys.stdout.buffer.flush()


def _requests() -> Iterator[Request]:
    while len(header := sys.stdin.buffer.read(HEADER.size)) == HEADER.size:
        (size,) = HEADER.unpack(header)
        body = sys.stdin.buffer.read(size)
        if len(body) < size:
            return
        yield messages.decode_request(body)


def _responses(request: Request, cpu_limit_s: float) -> Iterator[bytes]:
    states = {key: decode_state(state) for key, state in request.states.items()}
    for call in request.calls:
        before = {key: states[key] for key in call.known_keys}
        signal.setitimer(signal.ITIMER_PROF, cpu_limit_s)
        signal.alarm(STALL_S)
        is_overdue = monotonic.now_ms() > request.due_ms
        result = (before, OVERDUE, [], []) if is_overdue else run_script(call, before, request.now_ms)
        after, reply, restrictions, missing_keys = result
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.alarm(0)
        states |= after
        written = {key: encode_state(state) for key, state in after.items() if state is not before.get(key)}
        yield messages.frame(Response(messages.encode_reply(reply), written, restrictions, missing_keys))


if __name__ == "__main__":
    main(float(sys.argv[1]))
