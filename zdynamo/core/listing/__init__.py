"""Listing of the keys in a bucket, and other reads of many keys.

Start with `router.py`, `base.py` and `comparison.py`.
May import from `core`: buckets, coordinator, linearizable, records, replica, ring.
"""
