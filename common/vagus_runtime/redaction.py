"""Decides which values of a settings file may be printed in error messages, logs and bug reports.

People sometimes paste a secret into the wrong setting. Every value is therefore hidden unless a rule allows it. In
general, the schema must know the value's key, and the value must have the expected type. A text value must also be a
file path, or its key must be listed in `HARMLESS_TEXT`.

When you add a text setting, its value stays hidden until you add its key to `HARMLESS_TEXT`.
"""

from __future__ import annotations

import os
import re
import types
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any, Final, Literal, Union, get_args, get_origin

import msgspec

REMOVED: Final = "[removed]"
HARMLESS_TEXT: Final = frozenset(
    {
        *("fleet", "name", "node", "nodes", "peer", "site", "sites", "target", "path", "paths", "interface"),
        *("host", "address", "endpoint", "tcp", "brokers", "former_brokers", "proxies", "username", "prefix"),
        *("state_dir", "accounts_dir", "flannel_dir", "socket", "release", "mounts", "processes"),
        *("at", "quiet", "schedule", "reason", "title", "claim", "scopes", "operators", "viewers", "lan_address"),
        "timezone",
    }
)
# In URLs with these schemes, the part after the slashes is a host name, which is safe to print. Other schemes, such as
# the schemes of notification services, may have a secret token in that position.
_HOST_SCHEMES: Final = frozenset({"http", "https", "mqtt", "mqtts", "tcp", "udp", "ssl", "ws", "wss", "ftp"})
# Matches text that looks like a typo rather than a secret: a short word, a number with a unit, or a mistyped IP
# address.
_NEAR_MISS: Final = re.compile(
    r"[A-Za-z]?[a-z]{0,9}|-?[\d.,]{1,10} ?[a-z%]{0,3}|(?=.*[.:])[\da-fA-F.:]{1,45}(/\d{1,3})?"
)
_FILE_NAME: Final = re.compile(r"[\w./~-]{1,60}\.(pem|crt|key|toml|yaml|txt)")
_PLAIN_PATH: Final = re.compile(r"(/[a-z._-]{1,30}){2,}")
_MAX_KEY_LENGTH: Final = 32
_MAX_DIGITS_IN_KEY: Final = 4
# Integers with more bits than this are not printed, because Python refuses to convert very long integers to text.
_MAX_NUMBER_BITS: Final = 4096


def is_file_key(key: str) -> bool:
    return key.endswith("_file") or key == "kubeconfig"


def is_path(value: str) -> bool:
    """Return whether `value` is clearly a file name, and not a secret that was pasted in place of a file name."""
    if ":/" in value or not value.isprintable():
        return False
    if not value.startswith("/"):
        return bool(_FILE_NAME.fullmatch(value))
    # A base64 key can also start with a slash. A value is treated as a path if its first component exists in the root
    # directory, or if the value looks like an ordinary path.
    top = value.split("/")[1]
    return bool(top and os.path.lexists(f"/{top}")) or bool(_PLAIN_PATH.fullmatch(value) or _FILE_NAME.fullmatch(value))


def file_name(file: object) -> str:
    """Return the name of a file for a message, or a placeholder if that name may be a secret."""
    name = str(file)
    return name if is_path(name) or os.path.lexists(name) else "the given file (its name may be a secret)"


def key_name(key: str) -> str:
    """Return an unknown settings key for display, or a placeholder if the key looks like a URL or a token."""
    suspect = len(key) > _MAX_KEY_LENGTH or re.search(r"[:/@=]", key) or sum(map(str.isdigit, key)) > _MAX_DIGITS_IN_KEY
    return REMOVED if suspect else key


def without_credentials(text: str) -> str:
    """Reduce a URL to its scheme, host and port, and remove the user and password from `user:password@host`."""
    scheme, separator, rest = text.partition("://")
    if not separator:
        return re.sub(r"^[^@:]*:.*@", "…@", text, flags=re.DOTALL)
    if scheme == "sqlite":
        return text
    parts = re.fullmatch(r"([^/]*@)?([^/?#@]*)([^@]*)", rest)
    if parts is None or scheme.lower() not in _HOST_SCHEMES:
        return f"{scheme if re.fullmatch(r'[a-z+]{1,20}', scheme) else '…'}://…"
    user, host, path = parts.groups()
    return f"{scheme}://{'…@' if user else ''}{host}{path if path in ('', '/') else '/…'}"


def is_near_miss(value: str) -> bool:
    """Return whether an invalid value looks like a typo rather than a secret. An error message may quote a typo.

    Use this when a setting expects a number, boolean, choice or address, but contains other text.
    """
    return bool(_NEAR_MISS.fullmatch(value))


def is_harmless(kind: Any, key: str, value: object) -> bool:
    """Return whether the scalar `value` may be printed. `kind` is the type that the schema expects for `key`."""
    kind = unwrap_optional(kind)
    if kind is str:
        if not isinstance(value, str):
            return key in HARMLESS_TEXT and isinstance(value, int | float)
        if is_file_key(key):
            return not value or is_path(value)
        return not value or (key in HARMLESS_TEXT and without_credentials(value) == value)
    if get_origin(kind) is tuple:
        # The user wrote a single value instead of a list, so judge it as an element of the list.
        return is_harmless(get_args(kind)[0], key, value)
    if get_origin(kind) is dict or is_table(kind):
        return isinstance(value, bool) or (key in HARMLESS_TEXT and isinstance(value, str) and is_near_miss(value))
    if isinstance(value, str):
        return is_near_miss(value) or (get_origin(kind) is Literal and value in get_args(kind))
    return not isinstance(value, Mapping | list)


def masked(kind: Any, value: object, hidden: list[tuple[str, str]], key: str = "") -> object:
    """Return a copy of `value` that is safe to print. Append each removed value to `hidden`, with its key."""
    kind = unwrap_optional(kind)
    if isinstance(value, Mapping) and (is_table(kind) or get_origin(kind) is dict):
        field_types = fields(kind) if is_table(kind) else dict.fromkeys(value, get_args(kind)[1])
        return {
            name if is_table(kind) and name in field_types else _masked_key(name, hidden): (
                masked(field_types[name], item, hidden, name) if name in field_types else _hide(name, item, hidden)
            )
            for name, item in value.items()
        }
    if isinstance(value, list) and get_origin(kind) is tuple:
        return [masked(get_args(kind)[0], item, hidden, key) for item in value]
    return value if is_harmless(kind, key, value) else _hide(key, value, hidden)


def leaves(kind: Any, key: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the name and type of every scalar key in the schema `kind`, including its nested tables."""
    kind = unwrap_optional(kind)
    if is_table(kind):
        for name, inner in fields(kind).items():
            yield from leaves(inner, name)
    elif get_origin(kind) in (tuple, dict):
        yield from leaves(get_args(kind)[get_origin(kind) is dict], key)
    else:
        yield key, kind


@cache
def fields(kind: Any) -> dict[str, Any]:
    return {field.name: field.type for field in msgspec.structs.fields(kind)}


def is_table(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, msgspec.Struct)


def unwrap_optional(kind: Any) -> Any:
    """Return `X` for the type `X | None`."""
    if get_origin(kind) in (Union, types.UnionType):
        return next(part for part in get_args(kind) if part is not types.NoneType)
    return kind


def _masked_key(key: str, hidden: list[tuple[str, str]]) -> str:
    return key if key_name(key) == key else _hide("", key, hidden)


def _hide(key: str, value: object, hidden: list[tuple[str, str]]) -> str:
    # Use a loop, because a file can nest values deeper than Python's recursion limit.
    pending = [(key, value)]
    while pending:
        name, current = pending.pop()
        if isinstance(current, Mapping):
            pending += current.items()
        elif isinstance(current, list):
            pending += [(name, item) for item in current]
        elif not isinstance(current, bool) and not (
            isinstance(current, int) and current.bit_length() > _MAX_NUMBER_BITS
        ):
            hidden.append((name, str(current)))
    return REMOVED
