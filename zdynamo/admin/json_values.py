"""JSON and text encodings of values and contexts, for the command line and HTTP."""

import base64
import json
import math
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from zdynamo.errors import Malformed, MergeFunctionError, SiblingsFound
from zdynamo.protocol.linearizable import version_in

if TYPE_CHECKING:
    from zdynamo.client import Value, WatchEvent

Warn = Callable[[str], None]


class BinaryMember(Struct, forbid_unknown_fields=True):
    """A member of a set that consists of bytes."""

    base64: bytes


JsonMember = str | int | BinaryMember


def member_of(given: JsonMember) -> str | int | bytes:
    return given.base64 if isinstance(given, BinaryMember) else given


def members_shown_as(
    names: Sequence[str | int | bytes], added: Iterable[str | int | bytes], stored: "Value | None" = None
) -> list[str | int | bytes]:
    """Return `names`, and the bytes members that `json_value` shows as one of them, unless the update adds those.

    With `stored`, return only the bytes members that the set has, which keeps a large update within the size limit.
    """
    as_bytes = {name.encode() for name in names if isinstance(name, str)}.difference(added, names)
    if stored is not None:
        as_bytes &= {each for value in stored.siblings if type(value) is list for each in value if type(each) is bytes}
    return [*names, *sorted(as_bytes)]


def exact_members(value: Any) -> Any:
    """Return a set's members with all bytes as `{"base64": ...}`, so that none looks like text. Keep other values."""
    if not isinstance(value, list):
        return value
    return [_as_base64(member) if isinstance(member, bytes) else member for member in value]


def _as_base64(value: bytes) -> dict[str, str]:
    return {"base64": base64.b64encode(value).decode()}


def is_base64_object(value: Any) -> bool:
    """Return True if JSON data has the form in which `json_value` shows bytes."""
    return isinstance(value, dict) and value.keys() == {"base64"}


def json_value(value: Any) -> Any:
    """Convert a value to data that JSON can represent.

    Bytes that are not UTF-8 become `{"base64": ...}`, and NaN and the infinities become "NaN", "Infinity" and
    "-Infinity". A dict whose keys would collide as text, such as 1 and "1", becomes `{"entries": [[key, value], ...]}`.
    """
    if value is None or isinstance(value, str | bool | int):
        return value
    if isinstance(value, float):
        return value if math.isfinite(value) else json.dumps(value)
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return _as_base64(value)
    if isinstance(value, dict):
        names = [json_text(json_value(key) if isinstance(key, bytes) else key) for key in value]
        if len(set(names)) < len(names):
            return {"entries": json_value(list(value.items()))}
        return {name: json_value(item) for name, item in zip(names, value.values(), strict=True)}
    if isinstance(value, list | tuple):
        return [json_value(item) for item in value]
    if isinstance(value, set) and all(isinstance(member, bytes) for member in value):
        return json_value(sorted(value))
    return value.isoformat() if hasattr(value, "isoformat") else str(value)


def json_text(value: object) -> str:
    """Return text unchanged, a float by its digits or name (NaN, Infinity), and any other value as JSON."""
    if isinstance(value, float):
        return json.dumps(value)
    return value if isinstance(value, str) else json.dumps(json_value(value))


def value_fields(found: "Value", warn: Warn | None = None, *, exact: bool = False) -> dict[str, Any]:
    """Return the JSON fields `value`, `siblings` and `expires_ms` of a read, omitting those that do not apply."""
    merged = merged_siblings(found, warn) if found.exists else []
    fields = {"value": json_value(exact_members(merged[0]) if exact else merged[0])} if len(merged) == 1 else {}
    fields |= {"siblings": json_value(found.siblings)} if len(found.siblings) > 1 else {}
    return fields | ({"expires_ms": found.expires_ms} if found.expires_ms else {})


def event_fields(event: "WatchEvent", warn: Warn | None = None, *, exact: bool = False) -> dict[str, Any]:
    """Return the JSON fields of a watch event. A put whose value cannot be decoded has `error` instead of the value."""
    if event.key is None:
        return {"error": str(event.error)} if event.error else {}
    fields = {"key": json_value(event.key)}
    try:
        if found := event.found:
            fields |= {**value_fields(found, warn, exact=exact), "context": encode_context(found.context)}
    except Malformed as error:
        fields["error"] = str(error)
    except RecursionError:
        fields["error"] = "the stored value is nested too deeply to be shown as JSON"
    return fields if event.version is None else fields | {"version": event.version}


def merged_siblings(found: "Value", warn: Warn | None = None) -> list[Any]:
    """Return the one value that the bucket's merge function produces, or all siblings if it has no usable function."""
    try:
        return [found.value]
    except SiblingsFound:
        return found.siblings
    except MergeFunctionError as error:
        if warn:
            warn(f"showing unmerged siblings: {error}")
        return found.siblings


def encode_context(context: bytes) -> str:
    """Encode a causal context as unpadded URL-safe Base64."""
    return base64.urlsafe_b64encode(context).decode().rstrip("=")


def version_fields(context: bytes) -> dict[str, Any]:
    """Return the JSON field `context` and, for a key of a linearizable bucket, `version`."""
    version = version_in(context)
    return {"context": encode_context(context)} | ({} if version is None else {"version": version})


def decode_context(word: str) -> bytes:
    """Decode the output of `encode_context`. Raise ValueError if it is not valid Base64."""
    return base64.b64decode(word + "=" * (-len(word) % 4), altchars=b"-_", validate=True)
