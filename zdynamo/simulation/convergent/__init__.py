"""Runs that test watches, counters, sets and maps."""
