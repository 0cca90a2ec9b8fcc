"""The entry point of `python -m zdynamo`."""

import os
import sys

HOME = os.path.dirname(os.path.dirname(__file__))

if not sys.flags.safe_path:  # Python has put the working directory first in sys.path.
    if sys.path[0] == HOME:  # A source checkout may not be installed, and child processes must also import it.
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [HOME, os.environ.get("PYTHONPATH")]))
    else:
        del sys.path[0]

from zdynamo.cli.main import run  # noqa: E402 - from where it is looked for is decided above

run()
