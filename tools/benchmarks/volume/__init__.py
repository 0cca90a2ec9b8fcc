"""Benchmarks of large data sets, and of reaping."""
