"""Renders the settings made on the web page as TOML tables that can be pasted into the settings file."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from vagus_controller.config import CheckConfig
from vagus_controller.settings.additions import Additions, by_name
from vagus_install import toml_text
from vagus_runtime.config import Section


def as_toml(additions: Additions, checks: Iterable[CheckConfig] = ()) -> str:
    """Return `additions` and `checks` as TOML, omitting values that equal their defaults."""
    tables = {
        "failover.windows": [_changed(by_name(section)) for section in additions.windows.values()],
        "notify.channel": [_changed(section) for section in additions.channels],
        "thresholds": [_changed(section) for section in additions.thresholds],
        "health": [_changed(section) for section in additions.health],
        "checks": [_changed(section) for section in checks],
        "heartbeat": None if additions.heartbeat is None else _changed(additions.heartbeat),
    }
    return toml_text.dumps({name: table for name, table in tables.items() if table != []}).removeprefix("\n")


def _changed(table: Section) -> dict[str, object]:
    fields = ((field, getattr(table, field.name)) for field in msgspec.structs.fields(table))
    return {field.name: msgspec.to_builtins(value) for field, value in fields if value != field.default}
