#!/usr/bin/env python3
"""Run a fault test: a chaos experiment by default, or the command `sets`, `detection` or `flood`. See --help."""

from harness.runner import dispatch

if __name__ == "__main__":
    dispatch("fault_tests", ["sets", "detection", "flood"], default="chaos")
