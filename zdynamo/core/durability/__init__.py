"""When the store fsyncs, and which effects wait for it."""
