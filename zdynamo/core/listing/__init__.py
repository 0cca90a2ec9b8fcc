"""Listing of the keys in a bucket."""
