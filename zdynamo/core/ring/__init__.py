"""Key ownership: layouts, the ring derived from a layout, and a node's view of both."""
