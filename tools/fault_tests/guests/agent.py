"""Runs in a guest, and executes the shell commands that arrive on its second console, so that it needs no network."""

import json
import os
import subprocess
import tty

if __name__ == "__main__":
    console = os.open("/dev/tty1", os.O_RDWR | os.O_NOCTTY)
    tty.setraw(console)
    with open(console, closefd=False) as commands, open(console, "w", buffering=1) as replies:
        print(json.dumps([0, "booted"]), file=replies)
        for line in commands:
            command = ["bash", "-ec", "exec 2>&1\n" + json.loads(line)]
            result = subprocess.run(command, cwd="/root/zdynamo", stdout=subprocess.PIPE, check=False)
            print(json.dumps([result.returncode, result.stdout.decode(errors="replace")]), file=replies)
