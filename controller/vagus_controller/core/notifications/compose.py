"""Builds each `Notification`: its facts, and its words from the text modules."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from vagus_controller.config import Channel, SshTunnel
from vagus_controller.core.detect.subject import parse_key_name
from vagus_controller.core.incidents.absences import is_absence
from vagus_controller.core.incidents.report import IncidentChanges, IncidentReport, NotificationKind
from vagus_controller.core.notifications import machine_text, text, waves_text
from vagus_controller.core.notifications.current import CurrentIncidents
from vagus_controller.core.notifications.holds import Holds
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.core.notifications.obstacles import KnownObstacles
from vagus_controller.core.notifications.routing import is_routed_to
from vagus_controller.core.notifications.sent import advice_keys, reported_faults
from vagus_controller.core.notifications.waves import SharedMessage
from vagus_controller.models.records import Severity


@dataclass
class Composer:
    incidents: CurrentIncidents
    holds: Holds
    obstacles: KnownObstacles
    site_of: Callable[[str], str]
    fleet: str
    url: str
    tunnel: SshTunnel | None

    def single(
        self,
        channel: Channel,
        view: IncidentReport,
        kind: NotificationKind,
        changes: IncidentChanges,
        now: float,
        wall: float | None,
    ) -> Notification:
        still_open = self._still_open(channel, now, wall) if kind == "over" else []
        fixes = self.obstacles.fixes_for(view, self.incidents.by_id.values())
        describe = partial(text.describe, url=self.url, tunnel=self.tunnel, still_open=still_open, fixes=fixes)
        title, body = describe(view, kind, changes)
        return Notification(
            channel=channel.name,
            incident=view.id,
            what=kind,
            severity=view.worst if is_absence(view) else Severity.OK if kind == "over" else view.severity,
            title=f"[{self.fleet}] {title}",
            text=body,
            text_if_missed=describe(view, kind, changes._replace(missed=True))[1] if kind == "over" else "",
            quorum_lost=changes.quorum_lost,
            at=wall,
            cause=view.cause,
            faults=reported_faults(view),
            recovered=changes.recovered,
            advice=tuple(sorted(advice_keys(view))),
            times=view.times * view.recurring,
        )

    def wave(self, channel: Channel, message: SharedMessage, parts: Sequence[Notification], now: float) -> Notification:
        """Combine the notifications about the same fault on several nodes."""
        first = _combined(parts)
        back = sorted(str(node) for kind, node in map(parse_key_name, first.recovered) if kind == "liveness")
        still_open = self._still_open(channel, now, first.at)
        earlier = [self.incidents.by_id[key] for key in message.others]
        title, body = waves_text.describe(message, back, earlier, still_open, self.site_of, self.url)
        is_partial = first.what == "over" and bool(message.others)
        return replace(
            first,
            what="update" if is_partial else first.what,
            severity=message.due[0].member.fault.severity if is_partial else first.severity,
            title=f"[{self.fleet}] {title}",
            text=body,
            nodes=tuple(node for each in message.due for node in each.member.nodes),
        )

    def bundle(self, same: list[Notification], now: float) -> Notification:
        """Combine the notifications about several faults of one machine."""
        first = same[0]
        if len(same) == 1:
            return first
        views = [self.incidents.by_id[each.incident].aged(now) for each in same]
        others, body = machine_text.summarise(views, self.url, is_over=first.what == "over")
        return replace(_combined(same), title=first.title + others, text=body)

    def summary(self, channel: Channel, wall: float | None) -> Notification:
        incidents = self._open(channel)
        title, body = text.summary(incidents, self.url)
        return Notification(
            channel=channel.name,
            incident=0,
            what="summary",
            severity=Severity.INFO,
            title=f"[{self.fleet}] {title}",
            text=body,
            at=wall,
            faults={key: state for view in incidents for key, state in reported_faults(view).items()},
        )

    def _open(self, channel: Channel) -> list[IncidentReport]:
        return [view for view in self.incidents.open() if is_routed_to(channel, view, self.site_of)]

    def _still_open(self, channel: Channel, now: float, wall: float | None) -> list[IncidentReport]:
        """Return the incidents that a recovery mentions, with the ongoing faults before the recurring ones."""
        lasting = (view for view in self._open(channel) if view.faults or view.recurring)
        unexpected = (view.aged(now) for view in lasting if not self.holds.is_expected(channel, view, now, wall))
        return sorted(unexpected, key=lambda view: not view.faults)


def _combined(parts: Sequence[Notification]) -> Notification:
    """Return the first notification, with the facts of all."""
    return replace(
        parts[0],
        text_if_missed="",
        faults={key: state for each in parts for key, state in each.faults.items()},
        recovered=tuple(key for each in parts for key in each.recovered),
        other_incidents=tuple(each.incident for each in parts[1:]),
    )
