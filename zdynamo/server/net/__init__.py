"""A node's sockets to clients, peers and seeds."""
