"""Finds out from a notification's structured fields what it is about."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from vagus_controller.models.records import CauseView, IncidentView
from vagus_lab.offline.days.schedule import ETCD, LOAD, REACH, Scenario, clock

_TOPICS: Final = {"liveness": REACH, "link": REACH, "stuck": REACH, "cpu": LOAD}


class Cause(NamedTuple):
    """One thing that can be wrong. `node` is "" for etcd."""

    node: str
    topic: str

    def __str__(self) -> str:
        return f"{self.topic} on {self.node}" if self.node else self.topic


class Message(NamedTuple):
    at: float
    what: str
    severity: str
    causes: frozenset[Cause]
    title: str
    text: str

    @property
    def is_alert(self) -> bool:
        return self.what not in ("over", "lasts") and self.severity in ("warning", "critical")

    def __str__(self) -> str:
        return "\n    ".join((f"{clock(self.at)} {self.title}", *self.text.splitlines()))


class Inbox:
    """`incidents` holds the latest view of each incident."""

    def __init__(self, incidents: Mapping[int, IncidentView], scenario: Scenario) -> None:
        self.messages: list[Message] = []
        self._incidents, self._scenario = incidents, scenario
        # The causes that the owner has heard of in each incident, until its recovery.
        self._reported: dict[int, set[Cause]] = {}

    def read(self, at: float, notification: Any) -> None:
        causes = {Cause("", ETCD)} if notification.quorum_lost else set()
        for number in filter(None, (notification.incident, *notification.other_incidents)):
            own = _causes(self._incidents[number], self._scenario)
            causes |= own
            self._reported[number] = set() if notification.what == "over" else own
        if notification.nodes:
            causes = {cause for cause in causes if cause.node in notification.nodes}
        if notification.what == "over":
            causes -= self._reported_elsewhere()
        what, severity = notification.what, notification.severity.value
        self.messages.append(Message(at, what, severity, frozenset(causes), notification.title, notification.text))

    def _reported_elsewhere(self) -> set[Cause]:
        """Return the causes of the open incidents that the owner knows. Another incident's recovery ends none."""
        still_open = (number for number in self._reported if self._incidents[number].state == "open")
        return {cause for number in still_open for cause in self._reported[number]}


def _causes(incident: IncidentView, scenario: Scenario) -> set[Cause]:
    kind = incident.cause.kind
    if kind == "quorum":
        return {Cause("", ETCD)}
    if kind == "machine":
        return {Cause(each.subject, _TOPICS.get(each.name, each.name)) for each in incident.troubles}
    return {Cause(node, _TOPICS.get(kind, kind)) for node in _nodes(incident.cause, scenario)}


def _nodes(cause: CauseView, scenario: Scenario) -> list[str]:
    if cause.scope == "fleet":
        return scenario.nodes
    return [node for place in re.split("--|,", cause.target) for node in scenario.sites.get(place, (place,))]
