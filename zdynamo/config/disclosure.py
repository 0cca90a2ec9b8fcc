"""The settings that a node reveals to `zdynamo settings`.

Only free text can contain a secret. It is hidden unless this module lists its setting, so a new one cannot leak.
"""

from typing import Literal, get_origin

from msgspec import to_builtins

from zdynamo.config.options import BUCKETS, Config, kinds
from zdynamo.protocol.client import SettingValue

HIDDEN = "(hidden)"
# The settings of `security` are paths and names. `tracing.endpoint` is missing because a URL can contain a password.
PUBLIC_TEXT = frozenset((
    "node.name", "node.host", "node.http_names", "node.bind", "node.connect_from", "node.data", "node.zone",
    "cluster.seeds", "cluster.replace", "redis.gateways", "redis.sentinel_name", "buckets.conflict",
    "security.keys", "security.revoked", "security.http_certificate", "security.http_certificate_key",
))  # fmt: skip


def disclosed_settings(config: Config) -> dict[str, SettingValue]:
    """Return every setting by its name, such as `quorum.r` or `buckets.carts.r`, with any secret value hidden."""
    tables = to_builtins(config)
    tables |= {f"{BUCKETS}.{name}": table for name, table in tables.pop(BUCKETS).items()}
    return {
        f"{name}.{key}": value if not value or _is_public(name.partition(".")[0], key, value) else HIDDEN
        for name, table in tables.items()
        for key, value in table.items()
    }


def _is_public(section: str, key: str, value: object) -> bool:
    is_choice = get_origin(kinds(section)[key]) is Literal
    return is_choice or isinstance(value, int | float) or f"{section}.{key}" in PUBLIC_TEXT
