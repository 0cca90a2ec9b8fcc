"""Listing of the keys in a bucket, one page of one partition at a time."""
