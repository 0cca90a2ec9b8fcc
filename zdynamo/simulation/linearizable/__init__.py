"""Seeded runs of a linearizable bucket."""
