"""Run a program under debugpy, through the Debug Adapter Protocol that VS Code uses."""

import json
import subprocess
import sys
from contextlib import contextmanager
from itertools import count


class Debugger:
    def __init__(self, adapter):
        self._adapter = adapter
        self._sequence = count(1)
        self._unread = []

    def send(self, command, **arguments):
        sequence = next(self._sequence)
        body = json.dumps({"seq": sequence, "type": "request", "command": command, "arguments": arguments}).encode()
        self._adapter.stdin.write(b"Content-Length: %d\r\n\r\n%b" % (len(body), body))
        self._adapter.stdin.flush()
        return sequence

    def receive(self, **fields):
        """Return the first unread message that has these fields."""
        while not (found := [message for message in self._unread if fields.items() <= message.items()]):
            length = int(self._adapter.stdout.readline().removeprefix(b"Content-Length:"))
            self._adapter.stdout.readline()
            self._unread.append(json.loads(self._adapter.stdout.read(length)))
            assert self._unread[-1].get("event") != "terminated", self._unread
        self._unread.remove(found[0])
        return found[0]

    def request(self, command, **arguments):
        response = self.receive(request_seq=self.send(command, **arguments))
        assert response["success"], response["message"]
        return response.get("body")

    def wait_for_stop(self):
        """Return the thread that has stopped, and its innermost frame."""
        thread = self.receive(event="stopped")["body"]["threadId"]
        return thread, self.request("stackTrace", threadId=thread)["stackFrames"][0]

    def evaluate(self, expression, frame):
        return self.request("evaluate", expression=expression, frameId=frame["id"], context="repl")["result"]


@contextmanager
def debugging(program, *, breakpoint_line, environment):
    command = [sys.executable, "-m", "debugpy.adapter"]
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as adapter:
        debugger = Debugger(adapter)  # The adapter ends the program when its input closes.
        debugger.request("initialize", adapterID="python")
        debugger.send("launch", program=str(program), justMyCode=False, console="internalConsole")
        debugger.receive(event="initialized")
        debugger.request("setBreakpoints", source={"path": str(program)}, breakpoints=[{"line": breakpoint_line}])
        debugger.request("configurationDone")
        yield debugger
