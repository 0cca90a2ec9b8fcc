"""The threads, event loops and sockets that drive the client engine."""
