"""Tombstone GC (*reaping*): removes tombstones and expired values once every owner has stored them."""
