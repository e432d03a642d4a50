"""Resolves the owner's `[[health]]` rules for one node."""

from __future__ import annotations

from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Final

from vagus_controller.config import HealthRule
from vagus_controller.models.names import name_key
from vagus_protocol.health import is_harmless_unit

_SCOPES: Final = ("fleet", "site", "node")


class NodeRules:
    """The names that are `ignored` and `required` on a node. For each name, the narrowest scope wins."""

    def __init__(self, rules: Iterable[HealthRule], node: str, site: str) -> None:
        targets = {"fleet": "", "site": name_key(site), "node": node}
        own = [rule for rule in rules if name_key(rule.target) == targets[rule.scope]]
        actions = {rule.name: rule.action for rule in sorted(own, key=lambda rule: _SCOPES.index(rule.scope))}
        self.ignored = tuple(name for name, action in actions.items() if action == "ignore")
        self.required = tuple(name for name, action in actions.items() if action == "require")

    def ignores(self, name: str) -> bool:
        is_listed = is_harmless_unit(name) or any(_matches(name, pattern) for pattern in self.ignored)
        return is_listed and name not in self.required


def _matches(name: str, pattern: str) -> bool:
    # A shell completes a mount point with a final slash.
    return name.rstrip("/") == pattern.rstrip("/") or fnmatchcase(name, pattern)
