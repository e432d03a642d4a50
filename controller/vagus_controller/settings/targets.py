"""Warns about settings that name an unknown site or node.

An unknown name is not an error, because a matching node may join the fleet later.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from vagus_controller.config import Config
from vagus_controller.models.names import fold, name_key
from vagus_controller.settings.additions import by_name, scope_key


def unmatched_checks(config: Config, known: Collection[str]) -> list[str]:
    """Return a warning for each window of an unknown check. `known` has the checks' names, IDs and subjects."""
    keys = set(map(fold, known))
    return [
        f'maintenance window {each.at}: there is no check "{by_name(each).target}"; correct or remove the window'
        for each in config.failover.windows
        if each.scope == "check" and fold(each.target) not in keys
    ]


def unmatched_warnings(config: Config, sites: Mapping[str, str]) -> list[str]:
    """Return a warning for each unknown site or node that the settings name. `sites` maps each node to its site.

    Also warn if two `thresholds` entries have the same target, because only the last entry applies.
    """
    known = {"node": set(sites), "site": set(map(name_key, sites.values()))}
    last = {scope_key(threshold): threshold for threshold in config.thresholds}
    overridden = [
        f'thresholds: {threshold.scope} "{threshold.target}" is listed twice, and only the last entry applies; '
        "merge them"
        for threshold in config.thresholds
        if threshold is not last[scope_key(threshold)]
    ]
    return overridden + [
        f'{setting}: {scope} "{name}" matches no node; check the spelling'
        for setting, scope, name in dict.fromkeys(_targets(config))
        if scope in known and name_key(name) not in known[scope]
    ]


def _targets(config: Config) -> Iterator[tuple[str, str, str]]:
    for channel in config.notify.channel:
        yield from ((f"notification channel {channel.name}", "site", site) for site in channel.sites)
    yield from (("thresholds", section.scope, section.target) for section in config.thresholds)
    yield from ((f"check {check.name}", "node", check.node) for check in config.checks if check.node)
    yield from (("health", section.scope, section.target) for section in config.health)
    yield from (
        (f"maintenance window {section.at}", section.scope, section.target) for section in config.failover.windows
    )
    for group in config.http.public_status.group if config.http.public_status else ():
        for scope, names in (("site", group.sites), ("node", group.nodes)):
            yield from ((f"status page group {group.name}", scope, name) for name in names)
