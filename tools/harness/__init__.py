"""Helpers shared by tools and tests: local clusters, measurements and result reporting."""
