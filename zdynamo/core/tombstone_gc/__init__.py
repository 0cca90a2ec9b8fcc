"""Reaping: the garbage collection of tombstones and expired values, once every owner has stored them."""
