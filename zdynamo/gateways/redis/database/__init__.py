"""Executes Redis commands on linearizable buckets.

Start with `key_queue.py`, `single.py` and `transactions.py`.
May import from `redis`: commands.
"""
