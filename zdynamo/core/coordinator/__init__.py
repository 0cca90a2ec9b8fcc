"""Coordination of client requests, from admission to response."""
