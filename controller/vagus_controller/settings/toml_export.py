"""Renders the settings made on the web page as TOML tables that can be pasted into the settings file."""

from __future__ import annotations

import msgspec

from vagus_controller.config import Section
from vagus_controller.settings.additions import Additions


def as_toml(additions: Additions) -> str:
    """Return `additions` as TOML, omitting values that equal their defaults."""
    tables: list[tuple[str, Section | None]] = [
        *(("[[failover.windows]]", each) for each in additions.windows.values()),
        *(("[[notify.channel]]", each) for each in additions.channels),
        *(("[[thresholds]]", each) for each in additions.thresholds),
        ("[heartbeat]", additions.heartbeat),
    ]
    return "\n".join(_table(header, each) for header, each in tables if each is not None)


def _table(header: str, table: Section) -> str:
    fields = ((field, getattr(table, field.name)) for field in msgspec.structs.fields(table))
    lines = (f"{field.name} = {_value(value)}\n" for field, value in fields if value != field.default)
    return f"{header}\n{''.join(lines)}"


def _value(value: object) -> str:
    if isinstance(value, tuple):
        return f"[{', '.join(map(_value, value))}]"
    if isinstance(value, bool):
        return "true" if value else "false"
    # A JSON string is also a valid TOML string, except that TOML requires DEL to be escaped.
    return msgspec.json.encode(value).decode().replace("\x7f", "\\u007f")
