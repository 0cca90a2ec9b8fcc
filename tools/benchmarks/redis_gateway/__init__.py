"""Benchmarks of the Redis gateway, and the Redis servers of the comparisons."""
