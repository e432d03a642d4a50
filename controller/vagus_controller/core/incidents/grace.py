"""Holds back the verdicts that are a normal part of installing or restoring a fleet.

A node whose agent is not installed yet, or has not reconnected since the controller was restored, seems to be down. An
etcd member seems to be missing while its agent restarts. Such a verdict causes no event and no incident, unless it
outlasts its grace period. The web page and the failover policy read the detectors directly.

`core/absence/startup.py` adds the faults of a home that is coming up after the controller's machine has booted.

Only new problems are held back. Once a problem has been reported, all of its changes are reported too.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable, Sequence
from typing import Final

from vagus_controller.core.absence.watch import AbsenceWatch
from vagus_controller.core.assessment.kinds import NODE_CONDITIONS
from vagus_controller.core.assessment.problem import ALERTING, Key
from vagus_controller.core.detect.liveness.detector import ARRIVAL_S, INSTALL_S
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.quorum.detector import QuorumDetector
from vagus_controller.core.detect.quorum.facts import Voter, VoterStatus
from vagus_controller.core.detect.verdict import LinkFacts, Verdict
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import AgentGap
from vagus_controller.models.records import Severity

# Seconds that a starting controller gets to connect to its broker, which may be starting too.
CONNECT_S: Final = 10.0
# Seconds that a node gets to settle its routes, access rules and pods, which change while services start.
SETTLING_S: Final = 45.0


class GracePeriods:
    """Filters the detectors' verdicts. Set `restored` if the controller was just restored from a backup."""

    def __init__(self, fleet: Fleet, quorum: QuorumDetector, absence: AbsenceWatch, now: float) -> None:
        self.restored = False
        self._fleet = fleet
        self._quorum = quorum
        self._absence = absence
        self._started_at = now
        self.held: dict[Key, Verdict] = {}
        # The problems in `held` that wait for the home to come up.
        self.starting: set[Key] = set()
        # The subjects whose latest reported verdict is a problem.
        self._reported: set[Key] = set()
        # The nodes and etcd members that were waiting for their agent, and since when.
        self._awaited: dict[str, float] = {}
        # The nodes whose agent answered probes before it had connected to the broker, and since when.
        self._connecting: dict[str, float] = {}
        # When a node was last seen for the first time. Each arrival shows that the installation is still going on.
        self._last_arrival = -math.inf
        # The results of `_is_excused` in the current tick.
        self._excused: dict[str, bool] = {}

    def on_restored(self, verdicts: Sequence[Verdict]) -> None:
        """Note the problems that were open before this run. A machine's fault that has been reported is not held."""
        self._absence.on_restored_problems(verdicts)
        self._reported.update(each.key for each in verdicts if each.kind == "machine" and each.severity in ALERTING)

    def filter(self, verdicts: Iterable[Verdict], now: float, planned: Container[Key]) -> list[Verdict]:
        """Return the verdicts to report now, including earlier ones whose grace period has ended.

        `planned` has the keys that a clean reboot explains. A link is still reported, because its traffic may move.
        """
        self._excused = {}
        if self._awaited:
            arrivals = (state.first_seen for state in self._fleet.nodes.values() if state.first_seen is not None)
            self._last_arrival = max(arrivals, default=-math.inf)
        pending = self.held | {verdict.key: verdict for verdict in verdicts}
        self.held, self.starting = {}, set()
        passed = []
        for key, verdict in pending.items():
            awaits_home = self._absence.excuses(verdict)
            is_starting = awaits_home or (key in planned and verdict.kind != "link")
            is_excused = key not in self._reported and (is_starting or self._is_expected(verdict, now))
            if is_excused or self._is_left_over(verdict, now):
                self.held[key] = verdict
                if awaits_home:
                    self.starting.add(key)
                continue
            if verdict.severity in ALERTING or (verdict.kind, verdict.severity) == ("quorum", Severity.UNKNOWN):
                self._reported.add(key)
            else:
                self._reported.discard(key)
            passed.append(verdict)
        return passed

    def _is_left_over(self, verdict: Verdict, now: float) -> bool:
        loss = self._fleet.contact_loss
        return verdict.kind == "quorum" and loss is not None and loss.explains_quorum(verdict.state, now)

    def _is_expected(self, verdict: Verdict, now: float) -> bool:
        if verdict.kind == "quorum":
            return self._is_quorum_doubt_expected(verdict, now)
        if verdict.severity not in ALERTING:
            return False
        match verdict.kind:
            case "controller":
                return self._fleet.session_at is None and now - self._started_at < CONNECT_S
            case "link" | "stuck" if verdict.state != "unfit":
                starting = isinstance(verdict.facts, LinkFacts) and verdict.facts.starting
                return starting or any(self._is_excused(node, now) for node in verdict.link.pair)
            case "liveness" if verdict.state in (LivenessState.DOWN, LivenessState.CUT_OFF, LivenessState.OFFLINE):
                state = self._fleet.nodes.get(verdict.subject)
                return (state is None or state.report_at is None) and self._is_excused(verdict.subject, now)
        return verdict.kind in NODE_CONDITIONS and now - verdict.since < SETTLING_S

    def _is_quorum_doubt_expected(self, verdict: Verdict, now: float) -> bool:
        """Return whether the quorum is in doubt only because the agents of some members are excused."""
        if verdict.severity in (Severity.OK, Severity.INFO, Severity.CRITICAL):
            return False
        if verdict.facts.problems or verdict.state == "churning":
            return False
        return all(
            voter.condition == "reads" or self._is_voter_excused(voter, now) for voter in self._quorum.findings.voters
        )

    def _is_voter_excused(self, voter: Voter, now: float) -> bool:
        if voter.node is None:
            return self._is_awaited(voter.name, now)
        if voter.status is VoterStatus.AWAITED:
            return True
        # A member that its own agent finds stopped or failing has a real problem.
        if not (voter.unreported or voter.status is VoterStatus.NODE_DOWN):
            return False
        state = self._fleet.nodes[voter.node]
        is_new = state.first_seen is not None and now - state.first_seen < ARRIVAL_S
        return (
            is_new or state.agent_gap in (AgentGap.RESTARTING, AgentGap.STARTING) or self._is_excused(voter.node, now)
        )

    def _is_excused(self, node: str, now: float) -> bool:
        if node not in self._excused:
            self._excused[node] = self._has_excuse(node, now)
        return self._excused[node]

    def _has_excuse(self, node: str, now: float) -> bool:
        if self._is_missing(node, now):
            return self._is_awaited(node, now)
        state = self._fleet.nodes.get(node)
        first_seen = state.first_seen if state is not None and node in self._awaited else None
        return first_seen is not None and now - first_seen < ARRIVAL_S

    def _is_missing(self, node: str, now: float) -> bool:
        """Return whether the node's agent has yet to arrive, as opposed to having failed."""
        state = self._fleet.nodes.get(node)
        if self.restored:
            return state is None or state.report_at is None
        if state is not None and (state.first_seen is not None or (state.known and self._fleet.has_missed_boots)):
            return False
        watchers = (self._fleet.nodes[name] for name in self._fleet.watchers(node))
        links = (seen for watcher in watchers for seen in watcher.links_to(node))
        replies = [seen.at - seen.link.proven_s for seen in links if seen.link.proven_s is not None]
        if not replies:
            return True
        # The controller may have missed a node that died before the controller started. Its peers still remember it.
        if max(replies) < self._started_at:
            return False
        return now - self._connecting.setdefault(node, now) < ARRIVAL_S

    def _is_awaited(self, name: str, now: float) -> bool:
        """Return whether there is still time for the agent of a missing node or etcd member to arrive."""
        return now - max(self._awaited.setdefault(name, now), self._last_arrival) < INSTALL_S
