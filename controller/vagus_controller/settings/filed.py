"""Settings as the settings file has them: tables that it takes as they are."""

from __future__ import annotations

import msgspec

from vagus_controller.config import Section
from vagus_controller.settings.additions import Additions


def as_toml(additions: Additions) -> str:
    """What is at its default is left out."""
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
    # A JSON text is one of TOML, but for this letter.
    return msgspec.json.encode(value).decode().replace("\x7f", "\\u007f")
