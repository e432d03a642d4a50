"""Resolves the owner's `[[health]]` rules for one node."""

from __future__ import annotations

from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Final

from vagus_controller.config import HealthRule
from vagus_controller.models.names import name_key

# These units fail on healthy machines: a port has no cable, a download fails, or optional hardware is absent. A failed
# upgrade of vagus is reported by the upgrade itself.
_HARMLESS_UNITS: Final = (
    "*-wait-online*.service",
    *("fwupd-refresh.service", "motd-news.service", "apt-daily.service", "man-db.service"),
    *("hciuart.service", "bthelper@*.service", "openipmi.service", "nvmf-autoconnect.service"),
    "vagus-upgrade.service",
)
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
        patterns = (*self.ignored, *_HARMLESS_UNITS)
        return name not in self.required and any(_matches(name, pattern) for pattern in patterns)


def _matches(name: str, pattern: str) -> bool:
    # A shell completes a mount point with a final slash.
    return name.rstrip("/") == pattern.rstrip("/") or fnmatchcase(name, pattern)
