"""Keeps the stored rules that ignore a check in step with its name, and removes the windows of a removed check."""

from __future__ import annotations

from msgspec.structs import replace

from vagus_controller.config import HealthRule
from vagus_controller.core.detect.machine.variants import parse_rule
from vagus_controller.settings.store import SettingsStore
from vagus_faults.check_names import CHECK_PREFIX


async def copy_rules(settings: SettingsStore, old: str, new: str, *, who: str) -> None:
    for rule in _rules_of(settings, old):
        await settings.set_health_rule(replace(rule, name=rule.name.removesuffix(old) + new), who=who)


async def remove_rules(settings: SettingsStore, name: str, *, who: str) -> None:
    for rule in _rules_of(settings, name):
        await settings.remove_health_rule(rule, who=who)
    # A window has the check's ID, so after a rename none has the old name.
    await settings.forget_check(name, who=who)


def _rules_of(settings: SettingsStore, name: str) -> list[HealthRule]:
    stored = (rule for rule in settings.config.health if rule not in settings.file_config.health)
    return [rule for rule in stored if parse_rule(rule.name)[1] == CHECK_PREFIX + name]
