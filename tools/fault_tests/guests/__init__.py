"""Virtual machines with their own kernels, and the scenarios of `chaos.py machines`."""
