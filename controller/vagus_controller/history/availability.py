"""Measures how long the overlay and the nodes were down, and how long traffic was interrupted.

Each is a subject with its own spans. Time in which several pairs or nodes are down counts only once.
`node_outages.py` finds the outages of the nodes.

An outage of a pair begins with the last probe reply over the failed path. When vagus moves the traffic to another path,
the end of the interruption depends on how soon the two nodes report the move:

  - If both nodes report the move before the next measurement, the interruption ends when the move was decided.
  - Otherwise, the interruption ends when both nodes have reported the move.

The last reply of a pair that slept may be minutes old. Its agents report how long its traffic really waited.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import chain, repeat
from typing import Final, NamedTuple

from vagus_controller.core.detect.link.status import UNUSABLE
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.state import ControllerState
from vagus_controller.history.node_outages import NodeOutages
from vagus_controller.history.uptime import DAY_S, Uptime, UptimeTotals
from vagus_controller.models.views import AvailabilitySlot, AvailabilityView
from vagus_protocol.messages import LinkState

SLOT_S: Final = 1800
# For each period that a client can request: the number of intervals in the answer, and the seconds per interval.
RANGES: Final = {"24h": (48, SLOT_S), "30d": (60, 24 * SLOT_S)}
_MAX_SLOTS: Final = 31 * 48
# If two measurements are more than this many seconds apart, the time between them counts as not observed.
_MAX_TICK_GAP_S: Final = 5.0
# Nodes that exchange traffic detect an outage within this many seconds. If the detection took longer, the pair was idle
# and lost no traffic. An outage is therefore counted from at most this long before its detection.
_DETECTION_S: Final = 1.0
# Seconds between two looks at the nodes. Their outages are timed by their reports, and not by these looks.
_NODES_INTERVAL_S: Final = 1.0


class AvailabilitySample(NamedTuple):
    observed_s: float = 0.0
    overlay_down_s: float = 0.0
    traffic_down_s: float = 0.0
    nodes_down_s: float = 0.0
    pairs_moved: int = 0


class AvailabilityMeter:
    """Measures how long the overlay and the traffic were down since the previous sample."""

    def __init__(self) -> None:
        self._at = -math.inf
        # The times up to which overlay and traffic outages have been counted.
        self._overlay_until = self.traffic_until = 0.0
        # The end of the last time that was not observed.
        self._observed_since = 0.0
        # `_down` holds the pairs whose primary path is unusable. `_interrupted` holds the pairs whose traffic is on an
        # unusable path. `_moved` holds the pairs that vagus has moved automatically.
        self._down: set[Pair] = set()
        self._interrupted: set[Pair] = set()
        self._moved: set[Pair] = set()
        # When each node was last seen down or offline.
        self._gone_at: dict[str, float] = {}

    def sample(self, engine: ControllerState, now: float) -> AvailabilitySample:
        """Return the downtime and moves since the last call."""
        previous_at, self._at = self._at, now
        intents = engine.failover.intents
        moved = {pair for pair, intent in intents.items() if intent.origin in ("auto", "reflex") and not intent.drill}
        newly_moved, self._moved = moved - self._moved, moved
        if now - previous_at > _MAX_TICK_GAP_S or engine.observer.state != "connected" or not engine.fleet.nodes:
            self._overlay_until = self.traffic_until = self._observed_since = now
            return AvailabilitySample()
        troubled = {*engine.links.dead(), *engine.links.hindered()}
        if not (troubled or self._down or self._interrupted):
            return AvailabilitySample(now - previous_at, pairs_moved=len(newly_moved))
        verdicts = engine.liveness.verdicts.items() if troubled else ()
        gone = {name for name, verdict in verdicts if verdict.state in (LivenessState.DOWN, LivenessState.OFFLINE)}
        self._gone_at |= dict.fromkeys(gone, now)
        failed = {
            pair: paths
            for pair in troubled
            if gone.isdisjoint(pair) and (paths := _failed_paths(engine, pair, confirmed=pair in self._down))
        }
        down = {pair for pair, paths in failed.items() if engine.fleet.paths_of(pair)[0] in paths}
        interrupted = {pair for pair, paths in failed.items() if not paths.isdisjoint(_paths_in_use(engine, pair))}
        new = {pair: failed[pair] for pair in (down - self._down) | (interrupted - self._interrupted)}
        # The links of a node that has just returned failed long ago, but that time was the node's outage.
        running_since = min((max(self._gone_at.get(node, -math.inf) for node in pair) for pair in new), default=now)
        outage_start = max(_outage_start(engine, new, now), running_since)
        overlay_s = traffic_s = 0.0
        if down:
            overlay_s = now - max(self._overlay_until, min(previous_at if self._down else now, outage_start))
            self._overlay_until = now
        # Find the pairs whose interruption was ended by an automatic move. Include the pairs that are newly down: a
        # pair that failed and was moved between two measurements never appears in `_interrupted`.
        # If it failed unobserved, its agents may have moved it long before the controller adopted that move.
        just_failed = {pair for pair in down - self._down if _down_since(engine, pair, now) > self._observed_since}
        restored = (self._interrupted | just_failed) & moved - interrupted
        end = (
            now
            if interrupted or self._interrupted - restored
            else max((intents[pair].since for pair in restored), default=0.0)
        )
        waits_since = max(_traffic_waits_since(engine, new, now), running_since)
        start = max(self.traffic_until, min(previous_at if self._interrupted else now, waits_since))
        if end > start:
            traffic_s, self.traffic_until = end - start, end
        self._down, self._interrupted = down, interrupted
        return AvailabilitySample(now - previous_at, overlay_s, traffic_s, pairs_moved=len(newly_moved))


def _failed_paths(engine: ControllerState, pair: Pair, *, confirmed: bool) -> set[str]:
    """Return the pair's unusable paths, or an empty set if one of the two nodes may simply have lost power.

    A node without power is not a network outage. A power loss is ruled out if both nodes have reported since the paths
    failed. It is also ruled out if a probe has been answered on any path since the failure. `confirmed` is true if an
    earlier call already ruled out a power loss.
    """
    fleet, paths = engine.fleet, engine.fleet.paths_of(pair)
    failed = {
        path: verdict.since
        for path in paths
        if (verdict := engine.links.verdicts.get((pair, path))) and verdict.state in UNUSABLE
    }
    since = min(failed.values(), default=math.inf)
    reports = confirmed or all(node in fleet.nodes and (fleet.nodes[node].report_at or 0.0) >= since for node in pair)
    return set(failed) if reports or any(_last_reply(engine, pair, path) >= since for path in paths) else set()


def _last_reply(engine: ControllerState, pair: Pair, path: str) -> float:
    ends = (engine.fleet.link(node, peer, path) for node, peer in (pair, pair[::-1]))
    return max((end.at - end.link.proven_s for end in ends if end and end.link.proven_s is not None), default=-math.inf)


def _down_since(engine: ControllerState, pair: Pair, now: float) -> float:
    """Return when the first agent found the pair's primary path down, or `now` if neither reports that."""
    path = engine.fleet.paths_of(pair)[0]
    ends = filter(None, (engine.fleet.link(node, peer, path) for node, peer in (pair, pair[::-1])))
    return min((end.at - end.link.since_s for end in ends if end.link.state is LinkState.DOWN), default=now)


def _paths_in_use(engine: ControllerState, pair: Pair) -> set[str]:
    """Return the paths that the two nodes use, according to their reports.

    If neither node has a current report, return the path that the controller assigned to the pair.
    """
    paths = set()
    for node, peer in (pair, pair[::-1]):
        state, verdict = engine.fleet.nodes.get(node), engine.liveness.verdicts.get(node)
        if (
            state is not None
            and state.observed is not None
            and verdict is not None
            and verdict.state == LivenessState.FRESH
        ):
            paths.add(state.observed.paths.get(peer, ""))
    return paths - {""} or {engine.failover.intent(engine.fleet, pair).path}


def _outage_start(engine: ControllerState, failed: dict[Pair, set[str]], now: float) -> float:
    """Return when these paths failed, or `now` if there are none."""
    links = [(pair, path) for pair, paths in failed.items() for path in paths]
    detected = min((engine.links.verdicts[link].since for link in links), default=now)
    replied = max((_last_reply(engine, *link) for link in links), default=now)
    return min(detected, max(replied, detected - _DETECTION_S))


def _traffic_waits_since(engine: ControllerState, failed: dict[Pair, set[str]], now: float) -> float:
    """Return when traffic began to wait for these paths. A reported wait counts back from the failure."""
    starts: list[float] = []
    awake: dict[Pair, set[str]] = {}
    for pair, paths in failed.items():
        for path in paths:
            ends = filter(None, (engine.fleet.link(node, peer, path) for node, peer in (pair, pair[::-1])))
            own = [end.at - end.link.since_s - end.link.waited_s for end in ends if end.link.waited_s is not None]
            starts += own
            if not own:
                awake.setdefault(pair, set()).add(path)
    return min([*starts, _outage_start(engine, awake, now)])


class Availability:
    """The subjects of `fleet` are the fields of a sample. `nodes` has each node's uptime.

    No page lists these outages, because their incidents do that. So only their sums are kept.
    """

    def __init__(self) -> None:
        self.fleet, self.nodes = Uptime({SLOT_S: _MAX_SLOTS}, max_spans=0), Uptime({DAY_S: 90}, max_spans=0)
        # Whether the overlay and the traffic were down in the latest sample.
        self.down = (False, False)
        self._meter, self._outages = AvailabilityMeter(), NodeOutages(self.nodes, self.fleet)
        self._nodes_due = -math.inf

    def observe(self, engine: ControllerState, now: float, at: float) -> AvailabilitySample:
        """Record the time since the last call, and return the pairs' sample. `at` is the Unix time at `now`."""
        sample, offset_s = self._meter.sample(engine, now), self.fleet.offset_s(now, at)
        self.add(now + offset_s, sample, self._meter.traffic_until + offset_s)
        self.down = (sample.overlay_down_s > 0, sample.traffic_down_s > 0)
        if now >= self._nodes_due:
            self._nodes_due = now + _NODES_INTERVAL_S
            self._outages.judge(engine, now, offset_s)
        return sample

    def add(self, at: float, sample: AvailabilitySample, traffic_at: float | None = None) -> None:
        """Record spans that end at the Unix time `at`. An interruption of traffic may have ended earlier."""
        for name, amount in zip(sample._fields, sample, strict=True):
            if amount and name == "pairs_moved":
                self.fleet.count(name, at, amount)
            elif amount:
                end = traffic_at if traffic_at is not None and name == "traffic_down_s" else at
                self.fleet.record(name, end - amount, end, is_up=name == "observed_s")

    def view(self, range_: str, at: float) -> AvailabilityView:
        """Return the availability for the period `range_` ("24h" or "30d") up to the Unix time `at`."""
        count, step_s = RANGES[range_]
        first = (int(at // SLOT_S) + 1) * SLOT_S - count * step_s
        starts, columns = range(first, first + count * step_s, SLOT_S), []
        for name in AvailabilitySample._fields:
            seconds = list(chain.from_iterable(map(self.fleet.sums(name, SLOT_S).get, starts, repeat((0.0, 0.0)))))
            size = len(seconds) // count
            columns.append([sum(seconds[index : index + size]) for index in range(0, len(seconds), size)])
        slots = (_slot_view(first + index * step_s, row) for index, row in enumerate(zip(*columns, strict=True)))
        return AvailabilityView(step_s=step_s, total=_slot_view(first, [*map(sum, columns)]), slots=tuple(slots))


def as_samples(totals: UptimeTotals) -> dict[int, AvailabilitySample]:
    """Return the fleet's sums in their stored form, by the number of the half hour."""
    columns = [totals.get(name, {}).get(SLOT_S, {}) for name in AvailabilitySample._fields]
    starts = sorted(set().union(*columns))[-_MAX_SLOTS:]
    return {start // SLOT_S: _rounded([sum(each.get(start, ())) for each in columns]) for start in starts}


def as_totals(samples: dict[int, AvailabilitySample]) -> UptimeTotals:
    return {
        name: {SLOT_S: {slot * SLOT_S: (each[index], 0.0) for slot, each in samples.items() if each[index]}}
        for index, name in enumerate(AvailabilitySample._fields)
    }


def _rounded(sums: Sequence[float]) -> AvailabilitySample:
    return AvailabilitySample(round(sums[0], 3), round(sums[1], 3), round(sums[2], 3), round(sums[3], 3), int(sums[4]))


def _slot_view(at: int, sums: Sequence[float]) -> AvailabilitySlot:
    return AvailabilitySlot(at=at, **_rounded(sums)._asdict())
