"""The commands of `tools/chaos.py`."""
