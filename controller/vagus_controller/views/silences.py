"""Lists all that holds back notifications now."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from vagus_controller.config import Config, Window
from vagus_controller.core.notifications.silences import Silences
from vagus_controller.models.hours import parse, with_zone
from vagus_controller.models.labels import target_name
from vagus_controller.models.silences import SilenceView
from vagus_controller.models.views import FleetView


def planned(silences: Silences, wall: float) -> Iterator[SilenceView]:
    """Yield the active mutes and the open maintenance windows."""
    for each in (*silences.active_mutes(wall), *silences.windows.open(wall), *silences.windows.open_for_checks(wall)):
        subject = silences.subject_of(each.target) if each.scope == "check" else ""
        target = target_name(each.scope, subject or each.target)
        if subject and silences.subject_of(target) != subject:
            # An undo has brought back the window of a removed check, whose name another check has now.
            continue
        view = partial(SilenceView, scope=each.scope, target=target, subject=subject)
        if isinstance(each, Window):
            yield view(kind="window", detail=f"{with_zone(each.at)} ({each.reason})", stops_failover=not subject)
        else:
            yield view(kind="mute", who=each.who, until=each.until)


def silenced(fleet: FleetView, config: Config) -> Iterator[SilenceView]:
    yield from fleet.silences
    for incident in fleet.incidents:
        if who := incident.acknowledged_by:
            yield SilenceView(
                kind="acknowledged", scope="incident", target=str(incident.id), detail=incident.title, who=who
            )
    for channel in config.notify.channel:
        if hours := [with_zone(at) for at in channel.quiet if parse(at).contains(int(fleet.at // 60))]:
            yield SilenceView(kind="quiet", scope="channel", target=channel.name, detail="; ".join(hours))
    for rule in config.health:
        if rule.action == "ignore":
            yield SilenceView(kind="ignored", scope=rule.scope, target=rule.target, detail=rule.name)
