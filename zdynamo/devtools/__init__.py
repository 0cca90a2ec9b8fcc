"""Local clusters and load generation, for commands, tools and tests."""
