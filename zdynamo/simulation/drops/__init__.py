"""Seeded runs that drop and re-create buckets of every type."""
