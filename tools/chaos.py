#!/usr/bin/env python3
"""Run a fault test: a chaos experiment by default, or the command `sets`, `detection` or `flood`. See --help."""

import sys

from harness.dispatch import dispatch

if __name__ == "__main__":
    dispatch("fault_tests", ["sets", "detection", "flood"])
    from fault_tests.chaos import main  # Imported late because spawned worker processes also load this file.

    sys.exit(main())
