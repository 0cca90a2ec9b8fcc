"""The choice of the nodes that receive a read or write."""
