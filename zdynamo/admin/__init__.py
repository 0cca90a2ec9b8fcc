"""Inspection of a running cluster, shared by the command line and HTTP."""
