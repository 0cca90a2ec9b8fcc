"""Generates the script output and the diagrams of the tutorial in `docs/learn`. Run it with `make learn`."""
