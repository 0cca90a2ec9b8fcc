"""Seeded runs of transactions across keys.

May import from `simulation`: checks, faults, linearizable.
"""
