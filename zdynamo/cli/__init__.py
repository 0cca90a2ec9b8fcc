"""The `zdynamo` command-line interface."""
