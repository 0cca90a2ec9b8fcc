"""Finding damage in the store, and reporting its repair."""
