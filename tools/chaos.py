#!/usr/bin/env python3
"""Run a fault test: a chaos experiment by default, or the command `sets`, `locks`, `web`, `detection` or `flood`."""

from harness.runner import dispatch

if __name__ == "__main__":
    dispatch("fault_tests", ["sets", "locks", "web", "detection", "flood"], default="chaos")
