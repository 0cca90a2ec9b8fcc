"""State that a node keeps for each peer: handshakes, timeouts, clock offsets and layout fencing."""
