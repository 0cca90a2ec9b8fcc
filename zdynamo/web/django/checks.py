"""The system check for cache aliases that share a bucket."""

import warnings
from contextlib import suppress
from itertools import combinations
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core import checks

from zdynamo.errors import ZdynamoError
from zdynamo.web.django.cache import Cache


def install_checks() -> None:
    """Register the check, and run it now if Django may already have listed its checks.

    Unless this package is an installed app, `manage.py check` first imports it from within another check.
    """
    checks.register(check_aliases, checks.Tags.caches)
    if apps.ready:
        for message in check_aliases():
            if not message.is_silenced():
                warnings.warn(f"({message.id}) {message.msg} {message.hint}", stacklevel=1)


def check_aliases(**_: Any) -> list[checks.Warning]:
    """Return a warning for each pair of aliases whose `clear` empties both."""
    aliases = []
    for name, params in settings.CACHES.items():
        if params.get("BACKEND", "").startswith("zdynamo."):
            with suppress(ZdynamoError, TypeError, ValueError):  # An invalid alias raises this error when it is used.
                bucket = Cache(params.get("LOCATION", ""), params)._bucket
                aliases.append((name, bucket.name, set(bucket.addresses)))
    return [
        checks.Warning(
            f"The caches {name!r} and {other!r} share the bucket {bucket!r}, so clear() empties both.",
            hint="Give each alias its own BUCKET in OPTIONS.",
            id="zdynamo.W001",
        )
        for (name, bucket, nodes), (other, other_bucket, other_nodes) in combinations(aliases, 2)
        if bucket == other_bucket and _may_be_one_cluster(nodes, other_nodes)
    ]


def _may_be_one_cluster(nodes: set[str], other_nodes: set[str]) -> bool:
    return not (nodes and other_nodes and nodes.isdisjoint(other_nodes))
