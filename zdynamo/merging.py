"""The name of `zdynamo.merge.marking` in 0.1."""

from zdynamo.merge.marking import *  # noqa: F403 - a re-export
