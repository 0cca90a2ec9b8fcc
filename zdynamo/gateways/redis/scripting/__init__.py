"""Lua scripts, which run in a child process with time and memory limits.

Start with `scripts.py`.
May import from `redis`: commands, database.
"""
