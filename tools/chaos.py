#!/usr/bin/env python3
"""Run a fault test: a chaos experiment by default, or `sets`, `locks`, `web`, `detection`, `flood` or `machines`."""

from harness.runner import dispatch

if __name__ == "__main__":
    dispatch("fault_tests", ["sets", "locks", "web", "detection", "flood", "machines"], default="chaos")
