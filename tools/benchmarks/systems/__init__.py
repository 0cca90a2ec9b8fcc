"""Local clusters of zdynamo and the baseline systems, each with a low-overhead benchmark client."""
