"""The name of `zdynamo.client.api.locking.leases` until 0.11, which pickled locks refer to."""

from zdynamo.client.api.locking.leases import Lease, LockRequests  # noqa: F401 - a re-export
