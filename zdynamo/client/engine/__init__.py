"""The client's routing and retry logic. It performs no I/O."""
