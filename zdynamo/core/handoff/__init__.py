"""Hinted handoff: delivers the writes that were stored for an unavailable owner."""
