"""Handlers of administrative requests."""
