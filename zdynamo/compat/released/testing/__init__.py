"""The name of `zdynamo.simulation` in 0.1."""
