"""When the store fsyncs, and what the node does while a slow disk is behind."""
