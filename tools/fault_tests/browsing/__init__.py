"""The parts of `tools/chaos.py web`, which judges availability at the browser."""
