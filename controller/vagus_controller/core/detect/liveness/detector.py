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

The controller doubts its own connection in three cases: it is not connected to the broker, it has only just
reconnected, or much of the fleet went silent at once. In these cases no node is declared down, because the fault is
more likely in the controller's own uplink. Monitored nodes that report rarely, or that went silent in a maintenance
window, say nothing about that connection.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from statistics import median_low
from typing import Final

from vagus_controller.config import Config
from vagus_controller.core.detect.certificates import text as certificates
from vagus_controller.core.detect.certificates.facts import ExpiringCertificate
from vagus_controller.core.detect.liveness import text
from vagus_controller.core.detect.liveness.facts import (
    Cloned,
    Contact,
    ControllerContact,
    Duplicate,
    LivenessDetail,
    LivenessState,
    Overdue,
    PathObservation,
    PeerObservation,
    Rebooted,
)
from vagus_controller.core.detect.verdict import UNKNOWN_S, ControllerFacts, Facts, LivenessFacts, Verdict, next_verdict
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import ANSWER_S, DEFAULT_INTERVAL_S, LinkSeen, NodeState
from vagus_controller.models.records import Severity
from vagus_protocol.messages import LinkState
from vagus_protocol.usability import ALIVE

# A silent node counts as alive if a peer got a reply from it within this many seconds plus two probe intervals. The
# intervals are added because a metered path is probed rarely.
_REACHED_WITHIN_S: Final = 5.0
# Nodes that went silent within this many report intervals of each other count as going silent together.
_SIMULTANEOUS_INTERVALS: Final = 2.0
# A running peer finds out within this many seconds that it cannot reach a silent node, even on a rarely probed path.
_PEER_EVIDENCE_S: Final = 30.0
# A monitored node that reports at least this often, in seconds, always counts as a sign of contact with the fleet.
_FREQUENT_S: Final = 30.0
# Once this many sites cannot reach a silent node, the node is declared down as soon as its report is late.
_MAX_WITNESSES: Final = 3
# A changed boot ID usually means a reboot, but it can also mean that two machines use the same node name. With two
# machines, the old boot ID soon appears again. So a reboot is reported only after this many report intervals. The wait
# starts at the new boot or at the last report with the old boot ID, whichever is later.
_REBOOT_INTERVALS: Final = 3.5
_REBOOTED_S: Final = 20.0
# An offline node causes a warning after this many seconds. An upgrade or a reboot takes less time than that. It is
# just under two minutes, so that the alert about a node that never returns arrives within two minutes.
OFFLINE_S: Final = 116.0
# A booting machine answers pings before its agent has started. A node that was down therefore stays down until it has
# answered pings for this many seconds.
_BOOT_S: Final = 60.0
# A node that has never reported causes a warning after this many seconds. The wait is long because, during
# installation, the controller runs for minutes before the agents are set up.
INSTALL_S: Final = 900.0
# A frugal node causes its warning this many seconds sooner, just when it counts as silent. A reboot is reported
# only up to that time, so a slightly longer one would otherwise go unnoticed.
_FRUGAL_SOONER_S: Final = 15.0
# Agents of these releases do not ping a peer whose agent is silent.
_RELEASES_WITHOUT_PINGS: Final = ("0.1.", "0.2.", "0.3.", "0.4.")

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
_IN_CONTACT: Final = {Contact.CONNECTED: ("connected", Severity.OK), Contact.SETTLING: ("settling", Severity.INFO)}
_NO_CONTACT: Final = ("blind", "settling")
# Link states in which probes get no replies. Only replies matter for liveness. A reply proves that a machine is alive,
# even if the path cannot carry real traffic.
UNANSWERED: Final = (LinkState.DOWN, LinkState.SUSPECT)


def _witnesses(fleet: Fleet, node: str, now: float) -> list[NodeState]:
    """Return the reporting peers that judge the node. The cluster judges its own nodes for as long as it can."""
    peers = fleet.fresh_watchers(node, now)
    if monitoring.is_peripheral(fleet, node):
        return peers
    return [peer for peer in peers if not monitoring.is_peripheral(fleet, peer.name)] or peers


def check_peers(fleet: Fleet, node: str, now: float) -> tuple[bool | None, tuple[PeerObservation, ...]]:
    """Return whether any peer reaches `node`, and what each peer sees.

    Only peers that report on time are considered. The first value is None if their reports are inconclusive.
    """
    missed_at = _missed_at(fleet.nodes[node])
    observations = tuple(
        PeerObservation(peer.name, tuple(_path_observation(peer, seen, missed_at, now) for seen in links))
        for peer in _witnesses(fleet, node, now)
        if (links := peer.links_to(node))
    )
    current = [observation for witness in observations for observation in witness.paths if not observation.stale]
    if any(observation.answered_s is not None or observation.pinged_s is not None for observation in current):
        return True, observations
    states = {observation.state for observation in current}
    return False if states.isdisjoint(ALIVE) and not states.isdisjoint(UNANSWERED) else None, observations


def expects_ping_replies(fleet: Fleet, witness: str, node: str) -> bool:
    """Return whether `witness` pings `node` while the node's agent is silent, and the access rules let it."""
    presence, state = fleet.nodes[witness].presence, fleet.nodes.get(node)
    if presence is not None and presence.version.startswith(_RELEASES_WITHOUT_PINGS):
        return False
    if state is None:
        return True
    if _is_new_witness(state, witness) and state.report is not None:
        # The node has not said what its rules allow this witness, so assume the worst that they allow any peer.
        return not any(link.refuses_probes for link in state.report.links)
    return not any(seen.link.refuses_probes for seen in state.links_to(witness))


def _is_new_witness(state: NodeState, witness: str) -> bool:
    """Return whether the witness became the node's peer only after the node had gone silent."""
    return state.presence is not None and bool(state.presence.card) and state.offers(witness) is None


def unwitnessed_since(fleet: Fleet, node: str) -> float | None:
    """Return when a silent node missed its first report, if it got a witness only afterwards. Otherwise None."""
    state = fleet.nodes[node]
    if state.stopped_cleanly or not any(_is_new_witness(state, name) for name in fleet.watchers(node)):
        return None
    return _missed_at(state)


def is_restarting(state: NodeState, now: float) -> bool:
    """Return whether the node's agent has shut down so recently that this may be an upgrade or a reboot."""
    return state.stopped_cleanly and state.presence_at is not None and now - state.presence_at < OFFLINE_S


def is_gone_after_shutdown(fleet: Fleet, state: NodeState, now: float) -> bool:
    """Return whether a node whose agent has shut down has had time to reboot, and answers no pings."""
    # A controller that has just connected does not know when the agent shut down, but the node's peers do.
    links = (seen.link for peer in _witnesses(fleet, state.name, now) for seen in peer.links_to(state.name))
    if is_restarting(state, now) and any(link.since_s < OFFLINE_S for link in links):
        return False
    reached, observations = check_peers(fleet, state.name, now)
    return reached is False and any(expects_ping_replies(fleet, peer.name, state.name) for peer in observations)


def _path_observation(peer: NodeState, seen: LinkSeen, missed_at: float | None, now: float) -> PathObservation:
    answered_s = reply_age(peer, seen, now) if seen.link.state in ALIVE else None
    stale = _is_stale(peer, seen, missed_at, now)
    return PathObservation(seen.link.path, seen.link.state, stale, answered_s, seen.link.pinged_s)


def _missed_at(state: NodeState) -> float | None:
    """Return when the node's first missing report was due. The node may have been alive until then."""
    return None if state.report_at is None else min(state.report_at + state.interval_s, state.silent_at - ANSWER_S)


def _is_stale(witness: NodeState, seen: LinkSeen, missed_at: float | None, now: float) -> bool:
    """Return whether a rarely probed link got its last reply before the node's first missing report was due.

    Such an old reply does not show that the silent node is still alive.
    """
    every_s = witness.probe_interval_s(seen.link.path, seen.link) or 0.0
    if every_s <= _REACHED_WITHIN_S or seen.link.state not in ALIVE:
        return False
    return missed_at is not None and (seen.link.proven_s is None or seen.at - seen.link.proven_s < missed_at)


def reply_age(witness: NodeState, seen: LinkSeen, now: float) -> float | None:
    """Return how many seconds ago the node `witness` last got a reply on the link, or None if not recently."""
    if seen.link.proven_s is None:
        return None
    age = seen.link.proven_s + (now - seen.at)
    within = _REACHED_WITHIN_S + witness.hold_s + 2 * (witness.probe_interval_s(seen.link.path, seen.link) or 0.0)
    return age if age <= within else None


def _silence_timeout(fleet: Fleet, state: NodeState, now: float) -> float:
    """Return how many seconds to wait for a silent node before judging it by its peers' probes.

    The longest wait is the configured silence timeout. Each site that cannot reach the node on any path shortens the
    wait. The shortest wait is the time after which a report counts as late, plus a second hold (see `silent_after`).
    """
    # Nodes that fail together lose their connections some seconds apart.
    spread_s = state.hold_s if state.silent_at == math.inf else ANSWER_S
    min_s = (fleet.late_after(state) + spread_s) * fleet.timeout_factor
    max_s = fleet.silent_after(state) * fleet.timeout_factor
    if state.lost_connection:
        # The broker has announced that the node's connection broke, by publishing the node's MQTT last will. The node
        # may still be alive, but there is no point in a long wait for its report.
        return min_s
    sites = set()
    for witness in _witnesses(fleet, state.name, now):
        links = [
            seen.link.state
            for seen in witness.links_to(state.name)
            if not _is_stale(witness, seen, _missed_at(state), now)
        ]
        if any(link in ALIVE for link in links):
            return max_s
        if links and all(link in UNANSWERED for link in links):
            # Count each site only once, because peers at the same site may share a fault.
            sites.add(witness.site or witness.name)
    share = math.log(len(sites) + 1) / math.log(_MAX_WITNESSES + 1)
    return max(min_s, max_s - (max_s - min_s) * min(share, 1.0))


class LivenessDetector:
    """Tracks whether each node is alive, and whether the controller itself is in contact with the fleet.

    After a call to `evaluate`, `verdicts` holds each node's verdict, and `updates` lists the verdicts that changed. The
    caller sets `expired` to the expired certificates from `CertificateDetector.expired`.
    """

    def __init__(self, config: Config, in_window: Callable[[str], bool] = lambda _node: False) -> None:
        self._in_window = in_window
        # The monitored nodes that went silent in a maintenance window, with the time of their last message.
        self._switched_off: dict[str, float] = {}
        self._controller_name = config.name
        self._blind_share = config.liveness.blind_share
        self.verdicts: dict[str, Verdict] = {}
        self.updates: list[Verdict] = []
        self.expired: Mapping[str | None, ExpiringCertificate] = {}
        # Maps each node that is not reporting normally (its state is not "fresh") to the time when its problem began.
        self._not_fresh: dict[str, float] = {}
        # Nodes whose machine has just rebooted.
        self._booted: set[str] = set()
        # When each node's latest reboot was first reported.
        self._reboot_reported_at: dict[str, float] = {}
        self._change_cursor = 0
        self._controller: Verdict | None = None
        self._controller_at: float | None = None
        # The time of the last message and the name of two silent nodes that their peers could not reach either.
        self._failed_together: list[tuple[float, str]] = []

    def reconfigure(self, blind_share: float) -> None:
        self._blind_share = blind_share

    # --- Node liveness -----------------------------------------------------------------------------------------------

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
        for name in dict.fromkeys((*overdue, *self._not_fresh, *names, *self._booted)):
            previous = self.verdicts.get(name)
            verdict = self._evaluate_node(fleet, fleet.nodes[name], previous, contact, excused, now)
            if verdict is not previous:
                self.verdicts[name] = verdict
                self.updates.append(verdict)
            self._track_reboot(fleet.nodes[name], now)
            if verdict.state == "fresh":
                self._not_fresh.pop(name, None)
            else:
                self._not_fresh.setdefault(name, now)
        return self.verdicts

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
        expired = self.expired.get(name)
        if expired is not None and status in (LivenessState.CUT_OFF, LivenessState.UNKNOWN, LivenessState.OFFLINE):
            reason += f"; {certificates.with_remedy(expired)}"
            facts = Facts(brief=certificates.brief(expired), remedy=certificates.remedy(expired))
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
        reports_s = _SIMULTANEOUS_INTERVALS * state.interval_s if state.silent_at == math.inf else 0.0
        limit_s = INSTALL_S if state.first_seen is None else max(UNKNOWN_S, reports_s)
        if fleet.is_frugal(state.name) and state.report_at is not None:
            limit_s -= _FRUGAL_SOONER_S
        return now - max(since, contact.since) >= limit_s

    # --- The controller's contact with the fleet ---------------------------------------------------------------------

    def controller(self, fleet: Fleet, now: float) -> Verdict:
        """Return the verdict on the controller's own contact with the fleet.

        The state is "connected", "settling" (connected too recently to expect a report from every node) or "blind" (the
        broker is unreachable, or too many nodes went silent at once).
        """
        if self._controller is None or self._controller_at != now:
            contact = self._check_contact(fleet, now)
            state, severity = _IN_CONTACT.get(contact.contact, ("blind", Severity.CRITICAL))
            reason, evidence = text.describe_observer(contact)
            facts = ControllerFacts(
                brief=text.observer_brief(contact),
                remedy=certificates.remedy(contact.expired) if contact.expired is not None else "",
                has_session=contact.contact is not Contact.DISCONNECTED,
            )
            self._controller = next_verdict(
                self._controller, "controller", self._controller_name, state, severity, reason, evidence, now, facts
            )
            self._controller_at = now
        return self._controller

    def _check_contact(self, fleet: Fleet, now: float) -> ControllerContact:
        if fleet.session_at is None:
            return ControllerContact(
                Contact.NEVER_CONNECTED, session=fleet.session_reason, expired=self.expired.get(None)
            )
        session_s = now - fleet.session_at
        if not fleet.connected:
            return ControllerContact(
                Contact.DISCONNECTED, session_s, fleet.session_reason, expired=self.expired.get(None)
            )
        if session_s < fleet.max_interval_s and session_s < _usual_interval_s(fleet):
            return ControllerContact(Contact.SETTLING, session_s, fleet.session_reason)
        mass_silence = self._find_mass_silence(fleet, now)
        if mass_silence:
            names, total = mass_silence
            expired = self.expired[names[0]] if all(name in self.expired for name in names) else None
            return ControllerContact(Contact.MASS_SILENCE, silent=tuple(names), total=total, expired=expired)
        return ControllerContact(Contact.CONNECTED)

    def _find_mass_silence(self, fleet: Fleet, now: float) -> tuple[list[str], int] | None:
        """Check whether too many nodes went silent together, which suggests a fault in the controller's connection.

        If so, return the largest such group of nodes, and the number of nodes that were reporting before. Otherwise
        return None.

        At least one node of the group must have timed out. The other nodes need only be late. If all had to time out,
        the first nodes would be declared down in the seconds before the group was complete.
        """
        late = [
            state
            for state in fleet.overdue(now)
            if _is_online(state)
            and (now - _waited_since(fleet, state) > fleet.late_after(state) or _unanswered_s(fleet, state, now) > 0)
        ]
        if len(late) < 2:
            return None
        expected = self._expected_nodes(fleet, late)
        silent = [(_last_seen_at(state), state.name, state.interval_s) for state in late if state.name in expected]
        if len(silent) < 2:
            return None
        silent.sort()
        window = _SIMULTANEOUS_INTERVALS * max(interval for _, _, interval in silent)
        reporting = len(expected) - len(silent)
        first = 0
        best: tuple[int, int] | None = None
        for last, (seen_at, _, _) in enumerate(silent):
            while seen_at - silent[first][0] > window:
                first += 1
            # Nodes that went silent long before this group count towards neither the group nor the total.
            count, total = last - first + 1, reporting + len(silent) - first
            if count >= 2 and count >= self._blind_share * total and (best is None or count > best[1] - best[0]):
                best = (first, last + 1)
        if best is None:
            return None
        names = sorted(name for _, name, _ in silent[best[0] : best[1]])
        if not any(_has_timed_out(fleet, fleet.nodes[name], now) for name in names):
            return None
        if len(names) == 2 and self._have_both_failed(fleet, names, now):
            return None
        if self._hears_cluster(fleet, names, {name for _, name, _ in silent[: best[0]]}):
            return None
        return names, reporting + len(silent) - best[0]

    def _expected_nodes(self, fleet: Fleet, late: list[NodeState]) -> set[str]:
        """Return the nodes whose reports, or whose silence, show whether the controller has contact."""
        off = set()
        for state in late:
            name, seen_at = state.name, _last_seen_at(state)
            if monitoring.is_peripheral(fleet, name) and (
                self._switched_off.get(name) == seen_at or self._in_window(name)
            ):
                self._switched_off[name] = seen_at
                off.add(name)
        limit_s = max(_usual_interval_s(fleet), _FREQUENT_S)
        return {name for name, state in fleet.nodes.items() if _is_online(state) and state.interval_s <= limit_s} - off

    def _hears_cluster(self, fleet: Fleet, silent: list[str], silent_earlier: set[str]) -> bool:
        """Return whether enough of the nodes that fail over still report to show that the controller has contact.

        Hundreds of monitored nodes can be switched off together, or lose the only network over which they report. That
        must neither stop the cluster's failover nor hide its faults.
        """
        ends = {name for pair in fleet.pairs() if len(fleet.paths_of(pair)) > 1 for name in pair} - silent_earlier
        cluster = {name for name in ends if name in fleet.nodes and _is_online(fleet.nodes[name])}
        return len(cluster.intersection(silent)) < self._blind_share * len(cluster)

    def _have_both_failed(self, fleet: Fleet, names: list[str], now: float) -> bool:
        """Return whether two silent nodes have failed themselves, because their peers cannot reach them either.

        In a fleet of three, two nodes are most of the fleet, but they can really fail together. The only peer left is
        often the controller's own machine. A restart of its agent neither ends nor restores the contact with the two
        nodes, so the answer is kept until one of them reports.
        """
        silences = [(_last_seen_at(fleet.nodes[name]), name) for name in names]
        contact = self._controller
        is_settled = contact is not None and contact.state == "blind" and now - contact.since >= _PEER_EVIDENCE_S
        if not is_settled and all(check_peers(fleet, name, now)[0] is False for name in names):
            self._failed_together = silences
        return self._failed_together == silences


def _usual_interval_s(fleet: Fleet) -> float:
    """Return the seconds in which the whole cluster reports, or half of the nodes if there is no cluster."""
    online = list(filter(_is_online, fleet.nodes.values()))
    if cluster := [state.interval_s for state in online if not monitoring.is_peripheral(fleet, state.name)]:
        return max(cluster)
    return median_low(state.interval_s for state in online) if online else DEFAULT_INTERVAL_S


def _has_timed_out(fleet: Fleet, state: NodeState, now: float) -> bool:
    """Return whether the node has been silent for too long. A shorter timeout applies if no peer can reach the node."""
    waited = now - _waited_since(fleet, state)
    if waited > fleet.silent_after(state) or _unanswered_s(fleet, state, now) > ANSWER_S:
        return True
    return waited > _silence_timeout(fleet, state, now) and check_peers(fleet, state.name, now)[0] is False


def _unanswered_s(fleet: Fleet, state: NodeState, now: float) -> float:
    """Return for how long the answer of a node that reports rarely has been overdue, or a negative number."""
    return now - max(state.silent_at, (fleet.session_at or 0.0) + ANSWER_S)


def _is_online(state: NodeState) -> bool:
    """Return whether the node is expected to send reports."""
    if state.first_seen is None or state.stopped_cleanly:
        return False
    # The broker may hold an old notice that the node disconnected. If there is such a notice but no report, the node
    # has not been online since this controller started.
    return not (state.lost_connection and state.report_at is None)


def _waited_since(fleet: Fleet, state: NodeState) -> float:
    """Return the time when the wait for the node's next report began.

    This is the time of the node's last message, or the time when the controller last connected to the broker, whichever
    is later.
    """
    return max(_last_seen_at(state), fleet.session_at or 0.0)


def _last_seen_at(state: NodeState) -> float:
    """Return the time of the node's last report, or of its presence message if it has not reported yet."""
    return (state.report_at if state.report_at is not None else state.presence_at) or 0.0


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
    overdue, timeout_s = Overdue(silent_s, state.interval_s), _silence_timeout(fleet, state, now)
    is_gone = _unanswered_s(fleet, state, now) > ANSWER_S * fleet.timeout_factor
    if state.started_at is not None and now - state.started_at <= timeout_s and not is_gone:
        return LivenessState.LATE, overdue._replace(waiting="agent")
    if contact.state in _NO_CONTACT:
        if silent_s is not None and silent_s <= timeout_s:
            return LivenessState.LATE, overdue
        return LivenessState.UNKNOWN, overdue._replace(waiting="controller")
    waited = now - _waited_since(fleet, state)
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
    only_new = bool(observations) and all(_is_new_witness(state, peer.name) for peer in observations)
    return status, overdue._replace(
        lost_connection=state.lost_connection,
        witnesses=observations,
        has_only_new_witnesses=only_new,
        is_frugal=fleet.is_frugal(state.name),
    )
