"""The protocol as pure state machines, with no access to sockets, threads, clocks, randomness, files or logs."""
