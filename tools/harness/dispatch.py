"""Selects the command that `tools/bench.py` or `tools/chaos.py` runs.

Releases documented separate scripts such as `tools/calls.py`. Those paths are now symbolic links, and the name of the
link selects the command.
"""

import sys
from importlib import import_module
from pathlib import Path

RENAMED_SCRIPTS = {"http_bench": "http", "many": "batch", "watching_cost": "dashboard"}


def dispatch(package: str, modules: list[str]) -> None:
    """Run `main` of the selected module and exit. Return only if the command line selects no module."""
    commands = {module.rpartition(".")[2].replace("_", "-"): module for module in modules}
    script = Path(sys.argv[0]).stem
    command = RENAMED_SCRIPTS.get(script, script)
    if command not in commands:
        if len(sys.argv) < 2 or sys.argv[1] not in commands:
            return
        command = sys.argv.pop(1)
        sys.argv[0] += f" {command}"  # argparse prints this in the usage line.
    sys.exit(import_module(f"{package}.{commands[command]}").main())
