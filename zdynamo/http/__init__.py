"""The HTTP API. It runs in a separate process as an ordinary client of the cluster."""
