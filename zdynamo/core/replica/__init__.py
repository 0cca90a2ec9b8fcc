"""This node's stored records, their indexes, and the recovery state of each partition."""
