"""The cost of a request by cluster size, and the growth of a cluster under load."""
