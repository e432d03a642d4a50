"""Builds the agent's presence messages, reports and events, and decides when a report is due."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import inf
from typing import Final, overload

import msgspec
from msgspec.structs import replace

from vagus_agent.base.settings.paths import offers_relay
from vagus_agent.config import Config
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.obstacle import Obstacle, format_obstacles
from vagus_agent.links.sleep import CHECK_S
from vagus_agent.overlay.checks import TailscaleConnection
from vagus_protocol import messages
from vagus_protocol.codec import MAX_PAYLOAD, encode
from vagus_protocol.messages import (
    CHECK_LEVEL,
    LAST_WILL,
    Etcd,
    Event,
    EventKind,
    LinkState,
    PathOffer,
    PeerOffer,
    Presence,
    Report,
    System,
)
from vagus_protocol.path_names import path_label

# The average rate in bytes per second that reports may use. Reports grow with the size of the fleet. To stay within
# this rate, a report larger than about 3 kB is sent less often than the default interval.
_BYTES_PER_S: Final = 1500
# A node with more links than this sends shortened and compressed reports.
FEW_LINKS: Final = 8
# The load is the mean number of active tasks. A change in the load since the last report is significant if it reaches
# all three thresholds: a number of tasks, a number of tasks per core, and a share of the previous load. The thresholds
# are lower than the default for a load spike (4.5 tasks, 1.4 per core). They are higher than the normal variation on an
# idle machine, which is one or two tasks.
#
# After a significant change, or a change in etcd, reports are sent at the shortest interval ("full rate") for
# `_FULL_RATE_S`. The controller then has enough samples to detect a spike.
_SIGNIFICANT_TASKS, _SIGNIFICANT_PER_CORE, _SIGNIFICANT_SHARE = 3.0, 0.75, 0.5
_FULL_RATE_S: Final = 30.0
# After a change in load, the agent reports more often. A byte budget limits this extra traffic. These values are the
# size of the budget, and the bytes per second at which the budget refills.
_EXTRA_BYTES, _EXTRA_BYTES_PER_S = 100_000.0, 500.0


def online_presence(
    config: Config, session: str, boot_id: str, version: str, machine: str = "", card: str = ""
) -> Presence:
    # Without routes, a standby path can carry neither traffic nor probes. The controller must not expect it to work.
    max_paths = None if config.steering.enabled else 1
    return Presence(
        v=1,
        node=config.node,
        session=session,
        online=True,
        boot_id=boot_id,
        version=version,
        site=config.site,
        addresses=tuple(str(address) for address in config.addresses),
        paths=tuple(
            PathOffer(
                name=path.name,
                metered=path.metered,
                idle_interval_s=path.idle_interval_s,
                relay=offers_relay(path),
            )
            for path in config.paths
        ),
        peers=tuple(
            PeerOffer(
                name=peer.name,
                addresses=tuple(str(address) for address in peer.addresses),
                paths=tuple(path.name for path in config.paths_to(peer)[:max_paths]),
                prefixes=tuple(str(prefix) for prefix in peer.prefixes),
            )
            for peer in config.peers
        ),
        reflex=config.reflex,
        automatic=config.automatic,
        etcd_member=config.etcd is not None,
        machine=machine,
        card=card,
        broker_peer=next((broker.peer for broker in config.mqtt.brokers if broker.peer), ""),
        accepts_checks=config.accept_checks,
        check_level=CHECK_LEVEL,
        monitor_only=not config.steering.enabled,
        report_interval_s=None if config.steering.enabled else config.report.interval_s,
    )


def last_will(config: Config, session: str) -> Presence:
    """Return the "offline" message that the broker publishes if the agent's connection is lost.

    The message suggests that the node is down, but is no proof.
    """
    return Presence(v=1, node=config.node, session=session, online=False, reason=LAST_WILL)


def stopped_presence(config: Config, session: str) -> Presence:
    return Presence(v=1, node=config.node, session=session, online=False, reason="stopped")


def describe_link(
    link: LinkMonitor,
    now: float,
    current: str,
    relays: Mapping[tuple[str, str], TailscaleConnection],
    obstacles: Sequence[Obstacle] = (),
) -> messages.Link:
    """Convert a link to its message form.

    `current` is the path that now carries the peer's traffic, and `obstacles` lists the known problems that keep
    traffic off this link.
    """
    connection = relays.get((link.peer, link.path)) or TailscaleConnection()
    diverted_to = next((obstacle.diverted_to for obstacle in obstacles if obstacle.diverted_to), "")
    since_s = max(now - link.since, 0.0)
    return messages.Link(
        peer=link.peer,
        path=link.path,
        state=LinkState.UNKNOWN if link.hidden else link.state,
        since_s=_rounded(since_s, 3 if since_s < 100 else 0),
        reason=link.reason,
        rtt_s=_rounded(link.round_trip.smoothed, 6),
        jitter_s=_rounded(link.round_trip.variation, 6) if link.round_trip.smoothed is not None else None,
        loss_10s=_rounded(link.loss(now, 10)),
        loss_60s=_rounded(link.loss(now, 60)),
        proven_s=_rounded(max(now - link.proven_at, 0.0)) if link.proven_at is not None else None,
        peer_state=link.peer_state,
        relay=connection.relay,
        transport=connection.transport,
        relayed_by=connection.relayed_by,
        current=link.path == current or bool(diverted_to),
        diverted_to=diverted_to,
        obstacle=format_obstacles(obstacles),
        obstacles=tuple(obstacle.code for obstacle in obstacles),
        sent=link.sent,
        heard=link.heard,
        reordered=link.reordered,
        large_lost_s=_rounded(link.large_lost_s(now)),
        every_s=CHECK_S if link.sleep.has_slept else link.schedule.idle_interval,
        asleep=link.sleep.has_slept,
        waited_s=_rounded(link.waited_s),
        blocked_ports=link.blocked_ports,
        unlisted=link.listing.is_missing,
        pinged_s=link.pings.answered_s,
        has_traffic=link.has_traffic if link.is_monitored and (link.has_traffic or link.is_failing(now)) else None,
    )


@overload
def _rounded(value: float, digits: int = 3) -> float: ...
@overload
def _rounded(value: float | None, digits: int = 3) -> float | None: ...
def _rounded(value: float | None, digits: int = 3) -> float | None:
    """Round `value` to save space. Without rounding, meaningless digits would make up a fifth of a report."""
    return None if value is None else round(value, digits)


def encode_report(report: Report) -> bytes:
    """Encode `report`, dropping details as needed to fit the controller's size limit."""
    if report.hold_s:
        report = replace(report, links=tuple(map(_coarse, report.links)))
    elif len(report.links) > FEW_LINKS:
        report = replace(report, links=tuple(map(_without_up_reason, report.links)))
    for candidate in _shortened(report):
        if len(encoded := encode(candidate)) <= MAX_PAYLOAD:
            break
    return encoded


def with_part(payload: bytes, field: str, part: messages.Message | None) -> bytes:
    """Return an encoded report with one more field, unless that is None or the report would become too large."""
    if part is None:
        return payload
    longer = b'%b,"%b":%b}' % (payload[:-1], field.encode(), msgspec.json.encode(part))
    return longer if len(longer) <= MAX_PAYLOAD else payload


def _without_up_reason(link: messages.Link) -> messages.Link:
    """Drop the `reason` of a link that is up. For such a link, the text adds nothing to the measurements."""
    return replace(link, reason="") if link.state is LinkState.UP else link


def _coarse(link: messages.Link) -> messages.Link:
    """Drop the digits that a calm node need not send. They are noise, which compression cannot shrink."""
    return replace(
        _without_up_reason(link),
        rtt_s=link.rtt_s and float(f"{link.rtt_s:.3g}"),
        jitter_s=link.jitter_s and float(f"{link.jitter_s:.{2 if link.jitter_s >= 0.001 else 1}g}"),
        proven_s=_rounded(link.proven_s, 1),
    )


def _shortened(report: Report) -> Iterator[Report]:
    """Yield the full report, and then shorter and shorter versions.

    The fields that the controller needs least for its decisions are dropped first.
    """
    yield report
    if report.workloads is not None:
        yield (report := replace(report, workloads=replace(report.workloads, listed=None)))
    report = replace(report, units=report.units and replace(report.units, active=None, timers=None))
    report = replace(report, services=tuple(replace(service, reason="") for service in report.services))
    yield (report := _with_links(report, reason="", obstacle=""))
    yield (report := replace(report, relayed=()))
    yield (report := replace(report, pods=tuple(replace(network, links=()) for network in report.pods)))
    yield (report := _with_links(report, relayed_by=""))
    yield (report := _with_links(report, transport=""))
    yield _with_links(report, sent=0, heard=0, reordered=0, obstacles=())


def _with_links(report: Report, **changes: object) -> Report:
    return replace(report, links=tuple(replace(link, **changes) for link in report.links))


def link_event(config: Config, session: str, seq: int, link: LinkMonitor, links: Sequence[messages.Link]) -> Event:
    """Return the event for a link's new state.

    `links` holds every link to the same peer, so that the controller can decide from this message alone.
    """
    return Event(
        v=1,
        node=config.node,
        session=session,
        seq=seq,
        kind=EventKind.LINK,
        text=f"{path_label(link.path)} to {link.peer} is {link.state}: {link.reason}",
        peer=link.peer,
        path=link.path,
        links=tuple(links),
    )


def report_interval(base_s: float, size: int) -> float:
    """Return the seconds between reports of `size` bytes while nothing significant changes."""
    return max(base_s, size / _BYTES_PER_S)


class ReportSchedule:
    """Decides when a report is due.

    Each report states the maximum time until the next report, so the controller does not mistake a pause for a failure.
    """

    def __init__(self) -> None:
        self._sent_at = -inf
        # The maximum time until the next report, as stated in the last report.
        self._announced_s = inf
        self._bytes = 0
        # The mean number of active tasks and the etcd state in the last report.
        self._active = 0.0
        self._etcd: Etcd | None = None
        self._load_full_rate_until = self._etcd_full_rate_until = -inf
        # The remaining byte budget for extra reports about load changes.
        self._budget_bytes = _EXTRA_BYTES

    def poll(
        self, base_s: float, system: System, etcd: Etcd | None, now: float, *, force: bool = False
    ) -> float | None:
        """If a report is due now or forced, return the maximum time until the next report. Otherwise return None.

        The caller must put the returned time into the report. Call this method every `base_s` seconds.
        """
        change = abs((system.active_mean or 0.0) - self._active)
        threshold = max(_SIGNIFICANT_TASKS, _SIGNIFICANT_PER_CORE * system.cores, _SIGNIFICANT_SHARE * self._active)
        if change >= threshold:
            self._load_full_rate_until = now + _FULL_RATE_S
        if quorum_fields(etcd) != quorum_fields(self._etcd):
            self._etcd_full_rate_until = now + _FULL_RATE_S
        # Report at the shortest interval after a change in etcd or in the load. For a load change, the byte budget must
        # cover two reports, because this report commits the agent to sending the next one after `base_s`.
        full_rate = now < self._etcd_full_rate_until or (
            now < self._load_full_rate_until and self._budget_bytes >= 2 * self._bytes
        )
        until_next = base_s if full_rate else report_interval(base_s, self._bytes)
        # This method is called only every `base_s` seconds. Choose the call that is closest to the report's due time.
        if not force and now + base_s / 2 < self._sent_at + min(until_next, self._announced_s):
            return None
        self._announced_s = until_next
        return until_next

    def record_sent(self, size: int, system: System, etcd: Etcd | None, now: float) -> None:
        earned = (now - self._sent_at) * (_BYTES_PER_S + _EXTRA_BYTES_PER_S)
        self._budget_bytes = min(max(self._budget_bytes + earned - size, 0.0), _EXTRA_BYTES)
        self._sent_at, self._bytes, self._active, self._etcd = now, size, system.active_mean or 0.0, etcd


def quorum_fields(etcd: Etcd | None) -> tuple[object, ...] | None:
    """Return the etcd fields that the controller uses to judge quorum."""
    if etcd is None:
        return None
    return etcd.answering, etcd.fault, etcd.leader_id, etcd.term, etcd.read_error, etcd.alarms, len(etcd.members)


class LinkEventFilter:
    """Decides which changes of a link's state are published as events.

    A link that becomes suspect and recovers normally causes no event. But if a report or another event has shown the
    link as suspect in between, the recovery is published.
    """

    def __init__(self) -> None:
        self._published: dict[tuple[str, str], LinkState] = {}

    def should_publish(self, link: LinkMonitor, siblings: Sequence[LinkMonitor]) -> bool:
        """Return whether the state of `link` needs an event.

        `siblings` are all links to the same peer. The event includes their states, so they are recorded as published.
        """
        key = (link.peer, link.path)
        published = self._published.get(key)
        if link.state is LinkState.SUSPECT or published is link.state:
            return False
        self._published[key] = link.state
        self.mark_published(siblings)
        return True

    def mark_published(self, links: Iterable[LinkMonitor]) -> None:
        """Record that the states of `links` were published.

        If a link was published as suspect, its recovery must later be published as an event.
        """
        for link in links:
            if link.state is LinkState.SUSPECT:
                self._published[link.peer, link.path] = LinkState.SUSPECT
