"""Client connections: buffers, pipelining, transactions and the commands that use no key.

Start with `table.py`, `pipeline.py`, `scheduler.py` and `order.py`.
May import from `redis`: commands, database, scripting, sentinel.
"""
