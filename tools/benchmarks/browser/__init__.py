"""Benchmarks that drive a page in Chromium."""
