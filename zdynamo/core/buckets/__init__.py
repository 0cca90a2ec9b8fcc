"""Bucket settings."""
