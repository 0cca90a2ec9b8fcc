"""The commands of `tools/bench.py`."""
