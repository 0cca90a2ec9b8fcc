"""The name of `zdynamo.client.api.locking.turns` until 0.11, which pickled clients and locks refer to."""

from zdynamo.client.api.locking.turns import Turn, Turns  # noqa: F401 - a re-export
