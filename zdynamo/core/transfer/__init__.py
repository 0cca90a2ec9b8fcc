"""Copies whole partitions between nodes, for a recovery or a change of owners."""
