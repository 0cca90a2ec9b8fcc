"""Definition, loading and validation of node settings."""
