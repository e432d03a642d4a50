"""Decides which of a node's links sleep, and how long a cold link may stay unanswered. See `sleep.py` for the terms."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from math import inf

from vagus_agent.links import pace, sleep
from vagus_agent.links.link import DOWN, SUSPECT, UNKNOWN, LinkMonitor
from vagus_agent.links.probed_peer import ProbedPeer
from vagus_protocol.usability import ALIVE

# How often a handshake may be repeated before a cold link becomes suspect. On a line that loses 2 % of its packets,
# a routine check must not fail every day. While traffic waits or the peer seems dead, one more attempt is enough.
_RETRIES, _URGENT_RETRIES = 3, 1
# A failed link casts doubt on the other links to its peer's home for this many seconds.
_RECENT_S = 30.0
# If a peer fails alone, its home is checked again only after this many seconds. The peer is probably flapping.
_RECHECK_HOME_S = 1800.0


class Sleepers:
    def __init__(self, own_hash: int, peers: Mapping[str, ProbedPeer]) -> None:
        self._own_hash, self._peers = own_hash, peers
        self.allowed: Collection[str] = frozenset()
        self.witnesses: Collection[str] = ()
        self.homes: Mapping[str, str] = {}
        # When each peer's failure last caused a check of its home.
        self._home_checked_at: dict[str, float] = {}

    def is_asleep(self, peer: str) -> bool:
        return self._primary(peer).sleep.asleep

    def is_witness(self, link: LinkMonitor) -> bool:
        return link.peer in self.witnesses and link is self._primary(link.peer)

    def is_idle_witness(self, link: LinkMonitor) -> bool:
        return link.schedule.idle_interval == sleep.WITNESS_S and not link.has_traffic and self.is_witness(link)

    def witness_links(self) -> list[LinkMonitor]:
        return [self._primary(peer) for peer in self.witnesses if peer in self._peers]

    def update(self, link: LinkMonitor, now: float, *, is_idle: bool) -> None:
        """Put the link to sleep or wake it up. The caller then gives it its new interval."""
        if not (link.sleep.asleep or link.peer in self.allowed):
            return
        may_sleep = is_idle and self._may_sleep(link, now)
        peer, schedule = self._peers[link.peer], link.schedule
        starts_checks = self._starts_checks(link)
        if link.sleep.asleep and not may_sleep:
            link.sleep.wake(now)
            idle_wait_s = sleep.HEAD_START_S + (0.0 if starts_checks else sleep.STAGGER_S)
            schedule.end_checks(now + idle_wait_s * is_idle)
            for other in peer.links.values():
                if other is not link and link.sleep.has_slept:
                    other.probe_after(sleep.COLD_PROBE_S, now)
        elif may_sleep and not link.sleep.has_slept and now - link.since >= sleep.SETTLE_S:
            link.sleep.fall_asleep(now)
            every_s = sleep.CHECK_S + (0.0 if starts_checks else sleep.OVERDUE_S)
            # Spread the checks of the fleet's pairs over the whole period.
            share = (self._own_hash + peer.hash) % 1024 / 1024 if starts_checks else 1.0
            schedule.start_checks(now + share * every_s, every_s)

    def lets_peer_begin(self, link: LinkMonitor, now: float) -> bool:
        """Return whether a probe that the peer may be sending too must wait, so that two handshakes do not cross."""
        return link.sleep.is_cold(now) and not link.sleep.is_connecting and not self._starts_checks(link)

    def _starts_checks(self, link: LinkMonitor) -> bool:
        return not pace.is_listener(self._own_hash, self._peers[link.peer].hash)

    def _may_sleep(self, link: LinkMonitor, now: float) -> bool:
        if link.peer not in self.allowed or not link.carries or link is not self._primary(link.peer):
            return False
        if now < link.sleep.awake_until:
            return False
        is_sound = link.is_steady(now) and not link.blocked_ports and not link.listing.is_missing
        return is_sound and all(each.state not in (DOWN, UNKNOWN) for each in self._peers[link.peer].links.values())

    def have_witnesses_failed(self) -> bool:
        """Return whether no witness answers, so that the fault lies with this node, its site or the whole network."""
        states = {link.state for link in self.witness_links()}
        return DOWN in states and states <= {DOWN, SUSPECT}

    def links_in_doubt(self, failed: LinkMonitor, now: float) -> list[LinkMonitor]:
        """Return the sleeping links to the home of the peer whose link has just gone down. They need a check."""
        if failed is not self._primary(failed.peer) or not self._answers_elsewhere(failed):
            return []
        neighbours = self._links_to_home_of(failed.peer)
        if others := [link for link in neighbours if self._has_just_failed(link, now)]:
            for link in (failed, *others):
                self._home_checked_at.pop(link.peer, None)
        elif now - self._home_checked_at.get(failed.peer, -inf) < _RECHECK_HOME_S:
            return []
        else:
            self._home_checked_at[failed.peer] = now
        return [link for link in neighbours if link.sleep.state is sleep.SleepState.ASLEEP]

    def _links_to_home_of(self, peer: str) -> list[LinkMonitor]:
        home = self.homes.get(peer)
        neighbours = (other for other, its_home in self.homes.items() if its_home == home and other != peer)
        return [self._primary(other) for other in neighbours if other in self._peers]

    def _has_just_failed(self, link: LinkMonitor, now: float) -> bool:
        return link.state is DOWN and now - link.since < _RECENT_S and self._answers_elsewhere(link)

    def gives_up_at(self, link: LinkMonitor) -> float:
        """Return when a cold link becomes suspect if no probe is answered."""
        is_silent = not self._answers_elsewhere(link)
        # Witnesses that are silent on every path may just have lost power, which says nothing about other peers.
        if self.have_witnesses_failed() and (is_silent or any(map(self._answers_elsewhere, self.witness_links()))):
            retries = 0
        elif (link.in_use and link.carries) or (is_silent and not link.sleep.asleep):
            retries = _URGENT_RETRIES
        else:
            since = link.sleep.connecting_since
            is_in_doubt = any(self._has_just_failed(other, since) for other in self._links_to_home_of(link.peer))
            retries = _URGENT_RETRIES if is_in_doubt else _RETRIES
        return link.sleep.patience(link.round_trip.smoothed or 0.0, retries)

    def is_peer_gone(self, link: LinkMonitor) -> bool:
        """Return whether all other paths to the peer of a cold link are down."""
        return all(other is link or other.state is DOWN for other in self._peers[link.peer].links.values())

    def _answers_elsewhere(self, link: LinkMonitor) -> bool:
        return any(other is not link and other.state in ALIVE for other in self._peers[link.peer].links.values())

    def _primary(self, peer: str) -> LinkMonitor:
        return self._peers[peer].primary
