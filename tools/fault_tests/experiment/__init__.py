"""Chaos experiments: run a fault plan on a cluster under load, record the history and check it."""
