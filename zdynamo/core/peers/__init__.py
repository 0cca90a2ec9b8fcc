"""State that a node keeps for each peer: handshakes, timeouts, clock offsets and layout fencing.

Start with `handshake.py`.
May import from `core`: background, membership, records, ring.
"""
