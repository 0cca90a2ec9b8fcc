"""Inspection and checkpoints of a running cluster, shared by the command line, HTTP and the simulator.

May import: client, common, core, errors, protocol.
"""
