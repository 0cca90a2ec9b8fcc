"""Benchmarks of linearizable buckets."""
