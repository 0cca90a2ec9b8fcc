"""Copies whole partitions between nodes, after data loss or a change of owners."""
