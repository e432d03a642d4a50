"""Credits what vagus did to the incidents: moved traffic, restarts of tailscaled, and packets that copies rescued."""

from __future__ import annotations

import math
from typing import Final

from vagus_controller.core.assessment.problem import Key
from vagus_controller.core.detect.subject import LinkId, as_link
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.pair import parse_pair
from vagus_controller.core.incidents import timeline_text
from vagus_controller.core.incidents.causes import MAX_SETTLE_S, SETTLE_S
from vagus_controller.core.incidents.correlation import Correlation
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.report import RestartNote
from vagus_controller.models.records import LedgerEntry, RestartView, Severity
from vagus_faults.specs.tailscale import BROKEN_TAILSCALE
from vagus_protocol.messages import RestartState

_MOVES: Final = ("failover", "failback", "switchover", "adopt", "revert")
_ACTIONS: Final = (*_MOVES, "hold", "recommend", "refuse")
_MAX_ACTIONS: Final = 10_000
# A move or a rescued packet waits this many seconds for a problem that explains it.
_WAITS_S: Final = 10.0
# A rescued packet is counted in one of the node's next three reports.
_RESCUE_LAG_REPORTS: Final = 3
# A lossy link raises the count of rescued packets with every report. To limit disk writes, a change of the count alone
# is published at most once in this many seconds.
_RECOUNT_S: Final = 15.0


class Responses:
    def __init__(self, fleet: Fleet, failover: FailoverPolicy, correlation: Correlation) -> None:
        self._fleet = fleet
        self._failover = failover
        self._correlation = correlation
        self._actions: list[tuple[float, LedgerEntry]] = []
        # The finished restarts of tailscaled that the next tick records, and whether another attempt is planned.
        self._restarts: list[tuple[RestartView, bool]] = []
        # The IDs of the incidents whose count of rescued packets has grown, and the earliest time to publish them.
        self._recounted: set[int] = set()
        self._recount_at = -math.inf

    def on_action(self, entry: LedgerEntry, now: float) -> None:
        """Queue an entry from the controller's decision log, such as a failover, for an incident's timeline.

        A later tick finds the incident and adds the entry. Only entries about a pair are queued.
        """
        if entry.action in _ACTIONS and "--" in entry.subject and len(self._actions) < _MAX_ACTIONS:
            self._actions.append((now, entry))

    def on_restart(self, restart: RestartView, *, will_retry: bool) -> None:
        self._restarts.append((restart, will_retry))

    def add_steps(self, now: float, at: float) -> None:
        """Add the queued actions and restarts to the timelines."""
        actions, self._actions = self._actions, []
        for queued_at, entry in actions:
            if (incident := self._incident_for_pair(entry.subject)) is not None:
                incident.acted = incident.acted or (entry.action in _MOVES and entry.who == "vagus")
                severity = Severity.WARNING if entry.action in ("hold", "refuse") else Severity.INFO
                incident.add_step("action", entry.action, entry.subject, timeline_text.action(entry), severity, at)
            elif entry.action != "failback" and entry.who == "vagus" and now - queued_at < _WAITS_S:
                self._actions.append((queued_at, entry))
        while self._restarts:
            restart, will_retry = self._restarts.pop(0)
            if (incident := self._incident_for_restart(restart.node)) is None:
                continue
            severity = Severity.OK if restart.state == RestartState.HELPED else Severity.INFO
            incident.add_step("action", "restart", restart.node, restart.text, severity, at)
            if restart.state != RestartState.WITHDRAWN:
                note = RestartNote(restart.node, restart.state, restart.text, restart.advice, is_final=not will_retry)
                incident.record.restarts = (*(old for old in incident.record.restarts if old.node != note.node), note)

    def count_rescues(self, now: float) -> list[Incident]:
        """Add the rescued packets to the incidents. Return those that must be published only for their new count.

        Only announced incidents count packets, because the problems of a hidden incident often move to another one.
        """
        rescues = self._fleet.rescues
        incidents = {pair: self._incident_for_loss(pair, now) for pair in {rescue.pair for rescue in rescues}}
        for _ in range(len(rescues)):
            rescue = rescues.popleft()
            incident = incidents[rescue.pair]
            if incident is not None and incident.record.id:
                incident.record.rescued += rescue.packets
                self._recounted.add(incident.record.id)
            elif now - rescue.at < _WAITS_S + (0.0 if incident is None else MAX_SETTLE_S):
                rescues.append(rescue)
        if not self._recounted or now < self._recount_at:
            return []
        recounted, self._recounted, self._recount_at = self._recounted, set(), now + _RECOUNT_S
        # Skip incidents with other changes, because the tracker decides when to publish those.
        return [each for each in self._correlation.live.values() if each.record.id in recounted and not each.changed]

    def still_moved(self, incident: Incident) -> set[Pair]:
        """Return the pairs that the incident has moved, and that are not back on their primary path."""
        known = incident.moved & self._failover.intents.keys()
        return {pair for pair in known if self._failover.intents[pair].path not in self._fleet.paths_of(pair)[:1]}

    def describe(self, incident: Incident) -> str:
        """Note which of the incident's pairs have moved or await approval, and describe that in a sentence."""
        moved_by_path: dict[str, int] = {}
        # The problems of an incident that is too new to be announced often move on, so it remembers no moves.
        moved = incident.moved if incident.record.id else set(incident.moved)
        trial = back = 0
        awaiting_approval = set()
        stuck = {trouble.link.pair for trouble in incident.active_troubles() if trouble.state == "stuck"}
        # Use the earliest start time. A link problem that was moved here from another incident may be older than this
        # incident.
        links = (trouble for key, trouble in incident.troubles.items() if key[0] == "link")
        started_at = min([incident.since, *(min(each.started_at, each.active_since) for each in links)])
        for pair in incident.pairs:
            paths, intent = self._fleet.paths_of(pair), self._failover.intents.get(pair)
            waiting = self._failover.waiting(pair)
            if waiting is not None and waiting.kind == "recommend":
                awaiting_approval.add(pair)
            if intent is not None and paths and intent.path != paths[0]:
                if pair in moved or (intent.origin != "operator" and intent.since >= started_at - SETTLE_S):
                    moved.add(pair)
                    if intent.trial_from:
                        trial += 1
                    elif pair not in stuck:
                        moved_by_path[intent.path] = moved_by_path.get(intent.path, 0) + 1
            elif pair in moved and not self._has_failed_again(incident, pair):
                back += 1
        incident.awaiting = awaiting_approval
        cannot_move = len(stuck - awaiting_approval) if incident.cause.kind != "liveness" else 0
        return timeline_text.response(moved_by_path, trial, back, cannot_move, len(awaiting_approval))

    def _has_failed_again(self, incident: Incident, pair: Pair) -> bool:
        """Return whether the pair's path has an ongoing problem that began after the pair's last move."""
        if (intent := self._failover.intents.get(pair)) is None:
            return False
        trouble = incident.troubles.get(("link", LinkId(pair, intent.path)))
        return trouble is not None and trouble.ended_at is None and trouble.active_since > intent.since

    def _incident_for_pair(self, subject: str) -> Incident | None:
        if (pair := parse_pair(subject)) is None:
            return None
        paths = self._fleet.paths_of(pair)
        keys: list[Key] = [("stuck", LinkId(pair)), *(("link", LinkId(pair, path)) for path in paths)]
        for key in (*keys, ("liveness", pair[0]), ("liveness", pair[1])):
            if (incident := self._correlation.active_incident(key)) is not None:
                return incident
        return next((incident for incident in self._correlation.live.values() if pair in incident.moved), None)

    def _incident_for_restart(self, node: str) -> Incident | None:
        """Return the incident about the node's broken Tailscale, or else the one with most of its failed links."""
        report = self._fleet.nodes[node].report if node in self._fleet.nodes else None
        path = report.tailscale.path if report is not None and report.tailscale is not None else ""

        def relevance(incident: Incident) -> tuple[bool, int]:
            links = (as_link(subject) for kind, subject in incident.troubles if kind == "link")
            is_broken = (node, BROKEN_TAILSCALE) in ((each.subject, each.state) for each in incident.troubles.values())
            return is_broken, sum(node in pair and each == path for pair, each in links)

        related = (each for each in self._correlation.live.values() if any(relevance(each)))
        return max(related, key=relevance, default=None)

    def _incident_for_loss(self, pair: Pair, now: float) -> Incident | None:
        """Return the incident that explains why the pair has recently lost packets, or None.

        An old problem of a standby path explains nothing, because that path carried no packets.
        """
        lag_s = _RESCUE_LAG_REPORTS * max(map(self._fleet.interval, pair))
        candidates, current = [], self._failover.intent(self._fleet, pair).path
        for path in self._fleet.paths_of(pair):
            key: Key = ("link", LinkId(pair, path))
            incident = self._correlation.incident_for(key)
            if incident is None:
                continue
            trouble = incident.troubles[key]
            in_use = path == current and (trouble.ended_at is None or now - trouble.ended_at <= lag_s)
            if in_use or pair in incident.moved or now - trouble.detected_at <= lag_s + MAX_SETTLE_S:
                candidates.append((in_use, trouble.detected_at, incident))
        return max(candidates, key=lambda candidate: candidate[:2])[2] if candidates else None
