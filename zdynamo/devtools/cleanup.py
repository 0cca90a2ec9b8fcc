"""Removes a benchmark's keys from a cluster that outlives the benchmark."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from zdynamo.client import Client
from zdynamo.console import counted, note
from zdynamo.devtools.load import BUCKET, LoadGenerator
from zdynamo.errors import ZdynamoError

DEADLINE_MS = 60_000


@contextmanager
def delete_keys_on_exit(nodes: Sequence[str], load: LoadGenerator) -> Iterator[None]:
    """On exit, delete the generator's keys from the cluster at `nodes`, if any are given."""
    try:
        yield
    finally:
        if nodes:
            with Client(*nodes, deadline_ms=DEADLINE_MS) as client:
                results = client.delete_many(load.names, bucket=BUCKET)
            if failed := sum(isinstance(result, ZdynamoError) for result in results.values()):
                note(f"{counted(failed, 'key')} could not be deleted: run `zdynamo delete --all --bucket {BUCKET}`")
