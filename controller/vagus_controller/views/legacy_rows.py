"""Recovers the facts of history rows from their text, if a controller or an agent before release 0.8 wrote them.

The patterns match the wording of those releases, so they never change.
"""

from __future__ import annotations

import re
from typing import Final

from vagus_controller.core.assessment.kinds import KIND_ORDER
from vagus_controller.models.row_facts import EventFacts, SettingsFacts
from vagus_controller.models.views import EventEntry
from vagus_protocol.messages import EventDetails

_AGE: Final = r"(?: \((\d+) s ago\))?"
_VERDICT: Final = re.compile(r"([a-z]+(?:-[a-z]+)*|node down|cut off): (.+)", re.DOTALL)
_TAILSCALE: Final = re.compile(rf"tailscale: (?:backend is (\w+)|(.+?)){_AGE}", re.DOTALL)
_ETCD: Final = re.compile(rf"etcd: term (\d+), leader (?:none|(\w+)){_AGE}")
_THRESHOLDS: Final = re.compile(r"thresholds for (.+) (set|changed): (.+)")
_THRESHOLD: Final = re.compile(r"(\w+) (?:removed|(-?\d+(?:\.\d+)?(?:e[+-]\d+)?))")
_CHANNEL: Final = re.compile(r"notification channel (\S+) changed: (.+)")
_RULE: Final = re.compile(r"(\S+) (ignored|required) for (.+)")
_REMOVED_RULE: Final = re.compile(r"rule about (\S+) (removed) for (.+)")


def event_facts(row: EventEntry) -> EventFacts:
    if row.source == "controller":
        found = _VERDICT.fullmatch(row.text) if row.kind in KIND_ORDER else None
        return EventFacts(state=found[1], reason=found[2]) if found else EventFacts()
    if row.kind == "tailscale" and (found := _TAILSCALE.fullmatch(row.text)):
        details = EventDetails(tailscale_state=found[1] or "", tailscale_error=found[2] or "")
    elif row.kind == "etcd" and (found := _ETCD.fullmatch(row.text)):
        details = EventDetails(etcd_term=int(found[1]), etcd_leader=found[2] or "")
    else:
        return EventFacts()
    return EventFacts(details=details, age_s=float(found[3] or 0))


def settings_facts(text: str) -> SettingsFacts:
    if found := _THRESHOLDS.fullmatch(text):
        limits = {key: float(value) if value else None for key, value in _THRESHOLD.findall(found[3])}
        return SettingsFacts(table="thresholds", change=found[2], place=found[1], limits=limits)
    if found := _CHANNEL.fullmatch(text):
        return SettingsFacts(table="channel", change="changed", name=found[1], fields=tuple(found[2].split(", ")))
    if found := _RULE.fullmatch(text) or _REMOVED_RULE.fullmatch(text):
        return SettingsFacts(table="health", change=found[2], place=found[3], name=found[1])
    return SettingsFacts()
