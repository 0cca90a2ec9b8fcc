"""Copies partitions or the latest writes between nodes, for a recovery or a change of owners.

Start with `fetch.py` and `proof.py`.
May import from `core`: background, records, replica, ring, tasks.
"""
