"""Malformed input and overload for a cluster of real processes."""
