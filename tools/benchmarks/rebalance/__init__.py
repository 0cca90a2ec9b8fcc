"""Benchmarks of background data transfers and their effect on clients."""
