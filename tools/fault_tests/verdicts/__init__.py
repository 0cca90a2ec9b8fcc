"""The checks of the optional workloads. `experiment/verdict.py` combines their results."""
