"""Transactions across keys: two-phase commit on the registers of linearizable buckets.

Start with `coordinator.py` and `resolver.py`.
May import from `core`: buckets, coordinator, linearizable, records, ring.
"""
