#!/usr/bin/env python3
"""Run a fault test: a chaos experiment by default, or one of `COMMANDS`."""

from harness.runner import dispatch

COMMANDS = ["sets", "locks", "web", "detection", "flood", "machines", "kubernetes"]

if __name__ == "__main__":
    dispatch("fault_tests", COMMANDS, default="chaos")
