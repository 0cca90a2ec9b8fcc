"""Deterministic counts of the work per request."""
