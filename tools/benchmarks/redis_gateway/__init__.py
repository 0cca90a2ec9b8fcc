"""Comparisons of the Redis gateway with Redis."""
