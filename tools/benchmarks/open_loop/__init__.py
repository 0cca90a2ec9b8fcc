"""Requests at stated rates: the service level, and the overload of slow nodes."""
