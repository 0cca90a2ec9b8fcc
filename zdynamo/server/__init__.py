"""The node's runtime: its sockets, clocks, and threads connected by inproc pipes."""
