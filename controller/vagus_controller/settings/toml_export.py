"""Renders the settings made on the web page as TOML tables that can be pasted into the settings file."""

from __future__ import annotations

import msgspec

from vagus_controller.settings.additions import Additions
from vagus_runtime.config import Section


def as_toml(additions: Additions) -> str:
    """Return `additions` as TOML, omitting values that equal their defaults."""
    tables: list[tuple[str, Section | None]] = [
        *(("[[failover.windows]]", section) for section in additions.windows.values()),
        *(("[[notify.channel]]", section) for section in additions.channels),
        *(("[[thresholds]]", section) for section in additions.thresholds),
        *(("[[health]]", section) for section in additions.health),
        ("[heartbeat]", additions.heartbeat),
    ]
    return "\n".join(_format_table(header, section) for header, section in tables if section is not None)


def _format_table(header: str, table: Section) -> str:
    fields = ((field, getattr(table, field.name)) for field in msgspec.structs.fields(table))
    lines = (f"{field.name} = {_format_value(value)}\n" for field, value in fields if value != field.default)
    return f"{header}\n{''.join(lines)}"


def _format_value(value: object) -> str:
    if isinstance(value, tuple):
        return f"[{', '.join(map(_format_value, value))}]"
    if isinstance(value, bool):
        return "true" if value else "false"
    # A JSON string is also a valid TOML string, except that TOML requires DEL to be escaped.
    return msgspec.json.encode(value).decode().replace("\x7f", "\\u007f")
