"""Finds the settings that have changed when the agent or the controller reloads its configuration on SIGHUP."""

from __future__ import annotations

from typing import Generic, NamedTuple, TypeVar

from msgspec import Struct
from msgspec.structs import fields

S = TypeVar("S", bound=Struct)


class ReloadPlan(NamedTuple, Generic[S]):
    """The result of a reload.

    `config` is the configuration to run with. `changed` names the settings that were applied, and `needs_restart` names
    the changed settings that need a restart.
    """

    config: S
    changed: tuple[str, ...]
    needs_restart: tuple[str, ...]


def changed_keys(old: S, new: S, *, nested: bool = False) -> list[str]:
    """Return the keys whose values differ, in the order of the schema.

    With `nested`, a change inside a table is reported by its dotted name ("http.port") instead of the table's name.
    """
    changed = []
    for field in fields(old):
        before, after = getattr(old, field.name), getattr(new, field.name)
        if before == after:
            continue
        if nested and isinstance(before, Struct) and type(before) is type(after):
            changed += [f"{field.name}.{key}" for key in changed_keys(before, after, nested=True)]
        else:
            changed.append(field.name)
    return changed
