"""Decides which nodes are alive, from their own reports and from the probes of their peers.

A node that sends reports has one of these states:

- "fresh": its reports arrive on time.
- "late": its next report is slightly overdue.
- "rebooted": it has just booted again, and its agent had not announced a shutdown.
- "duplicate": two agents use its name, and their reports alternate.
- "cloned": another node has the same machine ID.

A node that has stopped sending reports has one of these states:

- "offline": its agent announced a clean shutdown, or answers no probes while the machine answers pings.
- "cut off": at least one peer still gets probe replies from the node.
- "node down": every peer that probes the node finds every path to the node down, and gets no answer to its pings. After
  a clean shutdown, the node first gets time to reboot. It stays down if those peers stop reporting.
- "unknown": no peer has evidence either way, or the controller doubts its own connection.

A node that stays offline or unknown causes a warning, except during a pause or a maintenance window for that node.

The timeout for a silent node varies, as in memberlist's Lifeguard. The timeout gets shorter with each site that cannot
reach the node on any path. It gets longer when the controller is behind with its own work (`Fleet.timeout_factor`).

While the controller has no contact with the fleet (see `contact.py`), no node is declared down.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from vagus_controller.config import Config
from vagus_controller.core.detect.certificates import text as certificates
from vagus_controller.core.detect.liveness import text
from vagus_controller.core.detect.liveness.contact import ContactDetector, missing_since
from vagus_controller.core.detect.liveness.evidence import (
    OFFLINE_S,
    check_peers,
    is_gone_after_shutdown,
    is_new_witness,
    is_restarting,
    silence_timeout,
    unable_to_ping,
    unanswered_s,
    waited_since,
)
from vagus_controller.core.detect.liveness.facts import (
    Cloned,
    Duplicate,
    LivenessDetail,
    LivenessState,
    Overdue,
    Rebooted,
)
from vagus_controller.core.detect.verdict import UNKNOWN_S, Facts, LivenessFacts, Verdict, next_verdict
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import ANSWER_S, AgentGap, NodeState
from vagus_controller.models.records import Severity

# A node that stays unknown causes a warning only after it has missed this many reports.
_MISSED_REPORTS: Final = 2.0
# A changed boot ID usually means a reboot, but it can also mean that two machines use the same node name. With two
# machines, the old boot ID soon appears again. So a reboot is reported only after this many report intervals. The wait
# starts at the new boot or at the last report with the old boot ID, whichever is later.
_REBOOT_INTERVALS: Final = 3.5
_REBOOTED_S: Final = 20.0
# Seconds that a new agent gets to connect to the broker, and then again to bring up its links and query etcd.
ARRIVAL_S: Final = 15.0
# A booting machine answers pings before its agent has started. A node that was down therefore stays down until it has
# answered pings for this many seconds.
_BOOT_S: Final = 60.0
# An outage is reported after this many seconds by default, so its witnesses must keep reporting for that long.
_LASTING_S: Final = 75.0
# A node that has never reported causes a warning after this many seconds. The wait is long because, during
# installation, the controller runs for minutes before the agents are set up.
INSTALL_S: Final = 900.0
# A frugal node causes its warning this many seconds sooner, just when it counts as silent. A reboot is reported
# only up to that time, so a slightly longer one would otherwise go unnoticed.
_FRUGAL_SOONER_S: Final = 15.0

_SEVERITY: Final = {
    LivenessState.FRESH: Severity.OK,
    LivenessState.LATE: Severity.INFO,
    LivenessState.OFFLINE: Severity.INFO,
    LivenessState.CUT_OFF: Severity.WARNING,
    LivenessState.DOWN: Severity.CRITICAL,
    LivenessState.UNKNOWN: Severity.UNKNOWN,
    LivenessState.REBOOTED: Severity.WARNING,
    LivenessState.CLONED: Severity.WARNING,
    LivenessState.DUPLICATE: Severity.CRITICAL,
}
_NO_CONTACT: Final = ("blind", "settling")


class LivenessDetector:
    """Tracks whether each node is alive, and whether the controller itself is in contact with the fleet.

    After a call to `evaluate`, `verdicts` holds each node's verdict, and `updates` lists the verdicts that changed.
    """

    def __init__(self, config: Config, in_window: Callable[[str], bool] = lambda _node: False) -> None:
        self.contact = ContactDetector(config, in_window)
        self.verdicts: dict[str, Verdict] = {}
        self.updates: list[Verdict] = []
        # Maps each node that is not reporting normally (its state is not "fresh") to the time when its problem began.
        self._not_fresh: dict[str, float] = {}
        # Nodes whose agent has just started.
        self._starting: dict[str, None] = {}
        # Nodes whose machine has just rebooted.
        self._booted: set[str] = set()
        # When each node's latest reboot was first reported.
        self._reboot_reported_at: dict[str, float] = {}
        self._change_cursor = 0

    def controller(self, fleet: Fleet, now: float) -> Verdict:
        """Return the verdict on the controller's own contact with the fleet."""
        return self.contact.evaluate(fleet, now)

    def evaluate(
        self, fleet: Fleet, now: float, excused: Callable[[str], bool] = lambda _node: False
    ) -> dict[str, Verdict]:
        """Update and return each node's verdict. Nodes that report on time and show no change are not checked again.

        `excused(node)` returns whether a pause or a maintenance window covers the node.
        """
        contact = self.controller(fleet, now)
        names, self._change_cursor = fleet.changed_since(self._change_cursor)
        overdue = [state.name for state in fleet.overdue(now)]
        self.updates = []
        # Include recently booted nodes, because a reboot is reported only several seconds after it was seen.
        for name in dict.fromkeys((*overdue, *self._not_fresh, *names, *self._booted, *self._starting)):
            previous = self.verdicts.get(name)
            verdict = self._evaluate_node(fleet, fleet.nodes[name], previous, contact, excused, now)
            if verdict is not previous:
                self.verdicts[name] = verdict
                self.updates.append(verdict)
            self._track_reboot(fleet.nodes[name], now)
            self._track_agent(fleet, fleet.nodes[name], verdict, now)
            if verdict.state == "fresh":
                self._not_fresh.pop(name, None)
            else:
                self._not_fresh.setdefault(name, now)
        return self.verdicts

    def _track_agent(self, fleet: Fleet, state: NodeState, verdict: Verdict, now: float) -> None:
        gap = None
        is_booting = (verdict.state, verdict.severity) == (LivenessState.DOWN, Severity.WARNING)
        if verdict.state == LivenessState.OFFLINE or is_booting:
            gap = AgentGap.RESTARTING if is_restarting(state, now) else AgentGap.MISSING
        elif verdict.state != LivenessState.DUPLICATE and (at := state.restarted_at) and now - at < ARRIVAL_S:
            gap = AgentGap.STARTING
        elif verdict.state == LivenessState.CUT_OFF and state.agent_gap and now - verdict.since < ARRIVAL_S:
            # The agent is back without its broker. What its peers last reported is still about the missing agent.
            gap = AgentGap.STARTING
        fleet.set_agent_gap(state, gap)
        if gap is AgentGap.STARTING:
            self._starting[state.name] = None
        else:
            self._starting.pop(state.name, None)

    def _track_reboot(self, state: NodeState, now: float) -> None:
        until = _REBOOT_INTERVALS * state.interval_s + _REBOOTED_S
        if state.rebooted_at is not None and now - state.rebooted_at <= until:
            self._booted.add(state.name)
        else:
            self._booted.discard(state.name)

    def _reports_reboot(self, state: NodeState, now: float) -> bool:
        """Return true for `_REBOOTED_S` seconds, once per reboot, even if the node's report interval changes."""
        if state.rebooted_at is None:
            return False
        if (reported_at := self._reboot_reported_at.get(state.name, -math.inf)) > state.rebooted_at:
            return now - reported_at <= _REBOOTED_S
        seen_at = state.rebooted_at if state.duplicates is None else max(state.rebooted_at, state.duplicates.seen_at)
        is_due = state.name in self._booted and now >= seen_at + _REBOOT_INTERVALS * state.interval_s
        if is_due:
            self._reboot_reported_at[state.name] = now
        return is_due

    def _evaluate_node(
        self,
        fleet: Fleet,
        state: NodeState,
        previous: Verdict | None,
        contact: Verdict,
        excused: Callable[[str], bool],
        now: float,
    ) -> Verdict:
        name, facts = state.name, Facts()
        detail: LivenessDetail
        if state.duplicates is not None and state.duplicates.is_active(state.interval_s, now):
            # Check first whether two agents use this name, because the checks below would then give wrong results. Each
            # of the two agents gets only a few reports through. The latest report may also come from a different
            # machine than the one that the peers probe.
            status, detail = LivenessState.DUPLICATE, Duplicate(name, state.duplicates.two_machines)
        elif fleet.is_fresh(state, now):
            status, detail = _classify_reporting(fleet, state, has_rebooted=self._reports_reboot(state, now))
            if status is LivenessState.FRESH and previous is not None and previous.state == status:
                return previous
        elif state.stopped_cleanly and fleet.is_frugal(name) and not is_restarting(state, now):
            status, detail = LivenessState.UNKNOWN, None
        elif state.stopped_cleanly:
            status, detail = LivenessState.OFFLINE, None
            was_down = previous is not None and previous.state == LivenessState.DOWN
            if is_gone_after_shutdown(fleet, state, now) or (was_down and not check_peers(fleet, name, now)[0]):
                status = LivenessState.DOWN
                if contact.state in _NO_CONTACT:
                    # The controller has lost contact with the fleet, so the peers' reports may be out of date.
                    status, detail = _classify_overdue(fleet, state, previous, contact, now)
        else:
            status, detail = _classify_overdue(fleet, state, previous, contact, now)
        reason, evidence = text.describe(status, detail)
        # Name an expired certificate as the likely cause, even if the node shut down cleanly. An agent that restarts
        # with an expired certificate cannot reconnect, so the node still appears to be shut down.
        expired = self.contact.expired.get(name)
        if expired is not None and status in (LivenessState.CUT_OFF, LivenessState.UNKNOWN, LivenessState.OFFLINE):
            reason += f"; {certificates.with_remedy(expired)}"
            facts = Facts(brief=certificates.brief(expired), remedy=certificates.remedy(expired))
        if status is LivenessState.DOWN and state.stopped_cleanly:
            facts = Facts(brief=text.shut_down(name))
        if status is LivenessState.DOWN and (doubt := _own_doubt(fleet, state, now)):
            facts = Facts(brief="; ".join(filter(None, (facts.brief, doubt))))
        if status is LivenessState.OFFLINE and not facts.brief and (peers := unable_to_ping(fleet, name, now)):
            facts = Facts(brief=text.unpinged(name, peers))
        if name in fleet.successors and status in (LivenessState.DOWN, LivenessState.UNKNOWN, LivenessState.OFFLINE):
            brief, remedy = text.same_board(name, fleet.successors[name])
            facts = LivenessFacts(brief=brief, remedy=remedy, successor=fleet.successors[name])
        severity = (
            Severity.WARNING
            if self._should_warn(fleet, state, status, contact, now) and not excused(name)
            else _SEVERITY[status]
        )
        if status is LivenessState.DOWN and isinstance(detail, Overdue) and detail.answers_pings:
            severity = Severity.WARNING
        if severity is Severity.UNKNOWN and isinstance(detail, Overdue) and detail.waiting == "session":
            facts = LivenessFacts(brief=facts.brief, remedy=facts.remedy, awaited=True)
        return next_verdict(previous, "liveness", name, status.value, severity, reason, evidence, now, facts)

    def _should_warn(self, fleet: Fleet, state: NodeState, status: LivenessState, contact: Verdict, now: float) -> bool:
        """Return whether the node has been offline or unknown for long enough to cause a warning.

        If the node's agent restarts but sends no report, the wait does not start again.
        """
        since = max(self._not_fresh.get(state.name, now), state.report_at or 0.0, state.first_seen or 0.0)
        if status is LivenessState.OFFLINE:
            return not state.stopped_cleanly or now - since >= OFFLINE_S
        if status is not LivenessState.UNKNOWN or contact.state in _NO_CONTACT:
            return False
        reports_s = _MISSED_REPORTS * state.interval_s if state.silent_at == math.inf else 0.0
        limit_s = INSTALL_S if state.first_seen is None and state.known is None else max(UNKNOWN_S, reports_s)
        if fleet.is_frugal(state.name) and state.report_at is not None:
            limit_s -= _FRUGAL_SOONER_S
        return now - max(since, contact.since) >= limit_s


def _own_doubt(fleet: Fleet, state: NodeState, now: float) -> str:
    """Return why the node's silence may be a fault of the controller's own line or network, or "" if it cannot be."""
    since = max(missing_since(fleet, state), (state.presence_at or 0.0) * state.stopped_cleanly)
    if fleet.online_at > since:
        return ""
    lasted_at = since + _LASTING_S + OFFLINE_S * state.stopped_cleanly

    def is_lost(other: NodeState) -> bool:
        """Return whether the other node fell silent too soon afterwards to show that the outage has lasted."""
        return since < (other.report_at or 0.0) < lasted_at and not (
            other.stopped_cleanly or fleet.is_fresh(other, now)
        )

    heard = (name for name, other in fleet.nodes.items() if (other.report_at or 0.0) > since and not is_lost(other))
    if (first := next(heard, None)) is None:
        return ""
    homes, report = fleet.homes, fleet.nodes[first].report
    if homes.are_apart(first, state.name) or homes.of(state.name) not in ("", homes.of(first)):
        is_possible, doubt = all(homes.of(name) == homes.of(first) != "" for name in heard), text.OWN_LINE
    else:
        is_local = report is not None and report.broker.startswith("127.")
        is_possible, doubt = is_local and next(heard, None) is None, text.OWN_CABLE
    # A clean shutdown explains the silence. Only the loss of its witnesses leaves open whether the machine is down.
    is_possible = is_possible and (not state.stopped_cleanly or any(map(is_lost, fleet.nodes.values())))
    return doubt if is_possible and not fleet.line.has_worked_since(since, now) else ""


def _classify_reporting(fleet: Fleet, state: NodeState, *, has_rebooted: bool) -> tuple[LivenessState, LivenessDetail]:
    """Return the state of a node that reports on time: rebooted, cloned or fresh."""
    if has_rebooted:
        return LivenessState.REBOOTED, Rebooted(state.away_s)
    clones = fleet.clones.get(state.name)
    return (LivenessState.CLONED, Cloned(clones)) if clones else (LivenessState.FRESH, None)


def _classify_overdue(
    fleet: Fleet, state: NodeState, previous: Verdict | None, contact: Verdict, now: float
) -> tuple[LivenessState, Overdue]:
    """Return the state of a node whose report is overdue and whose agent has not announced a shutdown."""
    silent_s = None if state.report_at is None else now - state.report_at
    overdue = Overdue(fleet.report_age(state, now), state.interval_s, is_known=state.known is not None)
    timeout_s = silence_timeout(fleet, state, now)
    is_gone = unanswered_s(fleet, state, now) > ANSWER_S * fleet.timeout_factor
    if state.started_at is not None and now - state.started_at <= timeout_s and not is_gone:
        return LivenessState.LATE, overdue._replace(waiting="agent")
    if contact.state in _NO_CONTACT:
        if silent_s is not None and silent_s <= timeout_s:
            return LivenessState.LATE, overdue
        return LivenessState.UNKNOWN, overdue._replace(waiting="controller")
    waited = now - waited_since(fleet, state)
    if waited <= timeout_s and not is_gone:
        return (
            (LivenessState.LATE, overdue)
            if waited == silent_s
            else (LivenessState.UNKNOWN, overdue._replace(waiting="session"))
        )
    reached, observations = check_peers(fleet, state.name, now)
    status = LivenessState.UNKNOWN if reached is None else LivenessState.CUT_OFF if reached else LivenessState.DOWN
    paths = [path for peer in observations for path in peer.paths if not path.stale]
    was_down = previous is not None and previous.state == LivenessState.DOWN
    if reached is None and was_down and previous is not None and previous.severity is Severity.CRITICAL:
        status = LivenessState.DOWN
    elif reached and all(path.answered_s is None for path in paths):
        booting = was_down and max(path.pinged_s or 0.0 for path in paths) < _BOOT_S
        status = LivenessState.DOWN if booting else LivenessState.OFFLINE
    only_new = bool(observations) and all(is_new_witness(state, peer.name) for peer in observations)
    return status, overdue._replace(
        lost_connection=state.lost_connection,
        witnesses=observations,
        has_only_new_witnesses=only_new,
        is_frugal=fleet.is_frugal(state.name),
    )
