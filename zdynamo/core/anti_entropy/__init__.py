"""Anti-entropy: finds and repairs differences between the replicas of a partition."""
