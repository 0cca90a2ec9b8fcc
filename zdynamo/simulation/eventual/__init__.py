"""Seeded runs of eventually consistent buckets."""
