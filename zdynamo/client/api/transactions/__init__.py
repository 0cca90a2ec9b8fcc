"""The logic of transactions, which does no I/O. Start with `calls.py`.

May import from `api`: no other package.
"""
