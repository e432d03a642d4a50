"""Selects the owner's `[[health]]` rules for one node."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from vagus_controller.config import HealthRule
from vagus_controller.models.names import name_key
from vagus_faults.rules import NodeRules

_SCOPES: Final = ("fleet", "site", "node")


def rules_of(rules: Iterable[HealthRule], node: str, site: str) -> NodeRules:
    targets = {"fleet": "", "site": name_key(site), "node": node}
    own = (rule for rule in rules if name_key(rule.target) == targets[rule.scope])
    return NodeRules((_SCOPES.index(rule.scope), rule.name, rule.action) for rule in own)
