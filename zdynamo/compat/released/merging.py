"""An alias of `zdynamo.merge.marking`, for programs written against release 0.1."""

from zdynamo.merge.marking import *  # noqa: F403 - a re-export
