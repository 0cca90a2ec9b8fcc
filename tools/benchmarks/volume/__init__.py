"""The benchmark of large data sets."""
