"""The faults that the simulator injects, and their schedule."""
