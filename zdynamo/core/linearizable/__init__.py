"""Linearizable buckets: CASPaxos (Rystsov, 2018) with one promise per partition.

Start with `proposer.py` and `catch_up.py`.
May import from `core`: background, buckets, coordinator, peers, records, replica, ring, tasks, transfer.
"""
