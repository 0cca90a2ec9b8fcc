"""The name of `zdynamo.client.api.locking.holders` until 0.11, which a pickled `LockHolder` refers to."""

from zdynamo.client.api.locking.holders import LockHolder  # noqa: F401 - a re-export
