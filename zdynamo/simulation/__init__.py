"""A deterministic simulator that runs a whole cluster on one thread, with virtual time and seeded faults."""
