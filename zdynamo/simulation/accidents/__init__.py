"""Runs in which several nodes start empty, and their disks or backups return later."""
