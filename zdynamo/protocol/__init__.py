"""The messages that nodes, clients and threads exchange, and their encoding."""
