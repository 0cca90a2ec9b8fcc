"""Flow control: when a call starts, and when it is refused instead."""
