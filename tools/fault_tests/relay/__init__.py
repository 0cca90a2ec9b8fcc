"""A TCP relay between the nodes and clients of a cluster: its links can be cut, slow or lossy."""
