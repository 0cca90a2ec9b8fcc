"""The data stored under a key: version vectors, siblings, dots and timestamps, with their merge and expiry rules."""
