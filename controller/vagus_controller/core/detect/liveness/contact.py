"""Decides whether the controller is in contact with the fleet. Without contact, it judges no node and moves no traffic.

When nodes fall silent, the fault may be the controller's own. This evidence decides, in this order:

1. The broker does not answer: the controller has no contact.
2. Two different homes still report: the controller's line works, however many nodes are silent.
3. The controller's own line is down (`fleet/line.py`): the controller has no contact.
4. The silent nodes share a home, and the controller's own agent cannot reach them: that home is the likelier cause.

If none of this applies and much of the fleet went silent at once, vagus cannot tell, and doubts the controller.
Monitored nodes that report rarely, or that went silent in a maintenance window, do not count towards that.

When the first silent node is back, the controller waits for the others before it judges them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from statistics import median_low
from typing import Final

from vagus_controller.config import Config
from vagus_controller.core.detect.certificates.facts import ExpiringCertificate
from vagus_controller.core.detect.liveness import text
from vagus_controller.core.detect.liveness.evidence import (
    check_peers,
    last_seen_at,
    silence_timeout,
    unanswered_s,
    waited_since,
)
from vagus_controller.core.detect.liveness.facts import Contact, ControllerContact
from vagus_controller.core.detect.verdict import ControllerFacts, Verdict, next_verdict
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.contact_loss import ContactLoss
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import ANSWER_S, DEFAULT_INTERVAL_S, NodeState
from vagus_controller.models.records import Severity

# Nodes that went silent within this many report intervals of each other count as going silent together.
_SIMULTANEOUS_INTERVALS: Final = 2.0
# A running peer finds out within this many seconds that it cannot reach a silent node, even on a rarely probed path.
_PEER_EVIDENCE_S: Final = 30.0
# A monitored node that reports at least this often, in seconds, always counts as a sign of contact with the fleet.
_FREQUENT_S: Final = 30.0
# The internet connection is checked if a node has missed its report within this many seconds.
_RECENT_S: Final = 60.0
# A dead line counts for this many more seconds, in which the agents can reconnect.
_RECONNECT_S: Final = 30.0
# Nodes fall silent up to this many seconds before the controller doubts its contact.
_NOTICED_WITHIN_S: Final = 60.0
_IN_CONTACT: Final = {
    Contact.CONNECTED: ("connected", Severity.OK),
    Contact.NO_LINE: ("connected", Severity.WARNING),
    Contact.SETTLING: ("settling", Severity.INFO),
    Contact.RECONNECTING: ("settling", Severity.INFO),
}
_CONNECTED: Final = ControllerContact(Contact.CONNECTED)


class ContactDetector:
    """While `wants_internet_check` is true, the caller should check the machine's internet connection.

    The caller sets `expired` to the expired certificates from `CertificateDetector.expired`.
    """

    def __init__(self, config: Config, in_window: Callable[[str], bool]) -> None:
        self.blind_share = config.liveness.blind_share
        self.expired: Mapping[str | None, ExpiringCertificate] = {}
        self.wants_internet_check = False
        self._name = config.name
        self._in_window = in_window
        # The monitored nodes that went silent in a maintenance window, with the time of their last message.
        self._switched_off: dict[str, float] = {}
        self._verdict: Verdict | None = None
        self._verdict_at: float | None = None
        self._is_connected = False
        # The time of the last message and the name of the silent nodes whose silence is known to be their own.
        self._failed_together: list[tuple[float, str]] = []

    def evaluate(self, fleet: Fleet, now: float) -> Verdict:
        """Return the verdict: "connected", "blind", or "settling" if it is too early to expect every node's report.

        A controller that is "connected" has a warning while its home has no line.
        """
        if self._verdict is None or self._verdict_at != now:
            fleet.line.update(now)
            contact = _follow_loss(fleet, self._check_contact(fleet, now), now)
            if contact.contact is Contact.CONNECTED and fleet.line.is_down:
                contact = _without_line(fleet, now)
            was_connected, self._is_connected = self._is_connected, contact == _CONNECTED
            self._verdict_at = now
            if self._verdict is not None and was_connected and self._is_connected:
                return self._verdict
            state, severity = _IN_CONTACT.get(contact.contact, ("blind", Severity.CRITICAL))
            reason, evidence = text.describe_observer(contact)
            facts = ControllerFacts(
                brief=text.observer_brief(contact), remedy=text.observer_remedy(contact), title=text.title(contact)
            )
            previous = self._verdict
            is_new_outage = contact.contact is Contact.NO_LINE and previous is not None and previous.state == state
            since = fleet.line.noticed_at if is_new_outage else now
            self._verdict = next_verdict(
                previous, "controller", self._name, state, severity, reason, evidence, since, facts
            )
        return self._verdict

    def _check_contact(self, fleet: Fleet, now: float) -> ControllerContact:
        self.wants_internet_check = fleet.line.wants_test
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
        late = [
            state
            for state in fleet.overdue(now)
            if state.first_seen is not None
            and not state.stopped_cleanly
            and (now - waited_since(fleet, state) > fleet.late_after(state) or unanswered_s(fleet, state, now) > 0)
        ]
        return self._explain_silence(fleet, late, now) if late else _CONNECTED

    def _explain_silence(self, fleet: Fleet, late: list[NodeState], now: float) -> ControllerContact:
        names, total = self._find_mass_silence(fleet, list(filter(_is_online, late)), now) or ([], 0)
        is_offline = now - fleet.offline_at < _RECONNECT_S
        earliest = fleet.line.down_since if is_offline else now - _RECENT_S
        recent = [state for state in late if missing_since(fleet, state) > earliest]
        if not names and recent and len(reporting := _reporting(fleet, now)) > 1:
            # A node beside one that still reports is not silent because of the controller's line. A single report
            # proves nothing, because it may come from the controller's own machine.
            heard = set(map(fleet.homes.of, reporting)) - {""}
            recent = [state for state in recent if fleet.homes.of(state.name) not in heard]
        silent = [fleet.nodes[name] for name in names] or recent
        if not silent or fleet.homes.hears_outside(since := max(missing_since(fleet, state) for state in silent)):
            return ControllerContact(Contact.CONNECTED)
        self.wants_internet_check |= is_offline or fleet.online_at <= since
        if is_offline and since > earliest:
            reporting = _reporting(fleet, now)
            own_homes = set(map(fleet.homes.of, reporting)) - {""}
            return ControllerContact(
                Contact.OFFLINE,
                silent=tuple(state.name for state in silent),
                has_lost_lan=any(fleet.homes.of(state.name) in own_homes for state in silent),
                host=reporting[0] if len(reporting) == 1 else "",
            )
        if not names or self._have_failed(fleet, names, is_online=fleet.online_at > since, now=now):
            return ControllerContact(Contact.CONNECTED)
        homes = set(map(fleet.homes.of, names))
        return ControllerContact(
            Contact.MASS_SILENCE,
            silent=tuple(names),
            total=total,
            home=homes.pop() if len(homes) == 1 else "",
            is_online=fleet.online_at > since,
            are_reached=all(check_peers(fleet, name, now)[0] for name in names),
            expired=self.expired[names[0]] if all(name in self.expired for name in names) else None,
        )

    def _find_mass_silence(self, fleet: Fleet, late: list[NodeState], now: float) -> tuple[list[str], int] | None:
        """Return the largest group of nodes that went silent together, if it is much of the fleet. Otherwise None.

        The second value is the number of nodes that were reporting before. At least one node of the group must have
        timed out. The other nodes need only be late. If all had to time out, the first nodes would be declared down in
        the seconds before the group was complete.
        """
        if len(late) < 2:
            return None
        expected = self._expected_nodes(fleet, late)
        silent = [(last_seen_at(state), state.name, state.interval_s) for state in late if state.name in expected]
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
            if count >= 2 and count >= self.blind_share * total and (best is None or count > best[1] - best[0]):
                best = (first, last + 1)
        if best is None:
            return None
        names = sorted(name for _, name, _ in silent[best[0] : best[1]])
        if not any(_has_timed_out(fleet, fleet.nodes[name], now) for name in names):
            return None
        if self._hears_cluster(fleet, names, {name for _, name, _ in silent[: best[0]]}):
            return None
        return names, reporting + len(silent) - best[0]

    def _expected_nodes(self, fleet: Fleet, late: list[NodeState]) -> set[str]:
        """Return the nodes whose reports, or whose silence, show whether the controller has contact."""
        off = set()
        for state in late:
            name, seen_at = state.name, last_seen_at(state)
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
        return len(cluster.intersection(silent)) < self.blind_share * len(cluster)

    def _have_failed(self, fleet: Fleet, names: list[str], *, is_online: bool, now: float) -> bool:
        """Return whether the silent nodes have probably failed themselves. No peer may reach them.

        That is so if the controller is online, if they share a home whose line is not the controller's, or if they are
        only two. The only peer left is often the controller's own machine. A restart of its agent neither ends nor
        restores the contact, so the answer is kept until one of the silent nodes reports.
        """
        silences = [(last_seen_at(fleet.nodes[name]), name) for name in names]
        reached = {check_peers(fleet, name, now)[0] for name in names}
        homes, reporting = set(map(fleet.homes.of, names)), _reporting(fleet, now)
        if len(reporting) == 1 and fleet.homes.of(reporting[0]) in homes - {""}:
            # Only the controller's own machine is left, and it has lost a neighbour. Its cable is the likelier cause.
            is_explained = False
        elif len(homes) == 1 and "" not in homes:
            is_explained = True
        else:
            verdict = self._verdict
            is_settled = verdict is not None and verdict.state == "blind" and now - verdict.since >= _PEER_EVIDENCE_S
            is_explained = len(names) == 2 and reached == {False} and not is_settled
        if (is_explained or is_online) and False in reached and True not in reached:
            self._failed_together = silences
        return self._failed_together == silences


def _without_line(fleet: Fleet, now: float) -> ControllerContact:
    home = max(map(fleet.homes.of, _reporting(fleet, now)), default="")
    return ControllerContact(Contact.NO_LINE, home=home, indicators=tuple(fleet.line.failing))


def _follow_loss(fleet: Fleet, contact: ControllerContact, now: float) -> ControllerContact:
    """Keep `fleet.contact_loss` up to date, and return the contact, which is not back while nodes still reconnect."""
    is_own, loss = contact.contact is Contact.OFFLINE, fleet.contact_loss
    is_lost = is_own or (contact.contact is Contact.MASS_SILENCE and not (contact.are_reached or contact.expired))
    if loss is None or loss.ended_at is not None:
        if not is_lost:
            return contact
        loss = fleet.contact_loss = ContactLoss(now - _NOTICED_WITHIN_S)
    if is_lost:
        loss.nodes.update(contact.silent)
    if is_own:
        loss.is_own, loss.since = True, min(loss.since, fleet.line.down_since)
    missing = sorted(loss.nodes.intersection(fleet.nodes).difference(_reporting(fleet, now)))
    if len(missing) == len(loss.nodes):
        loss.first_back_at, loss.has_seen_quorum = None, False
    elif loss.first_back_at is None:
        loss.first_back_at = now
    if contact.contact is not Contact.CONNECTED:
        return contact
    if loss.first_back_at is None:
        session_s, waited_for = now - (fleet.session_at or 0.0), (fleet.nodes[name] for name in missing)
        if (
            missing
            and session_s < now - loss.since
            and not any(_has_timed_out(fleet, each, now) for each in waited_for)
        ):
            # A new session with the broker has begun the wait for their reports again.
            return ControllerContact(Contact.SETTLING, session_s, fleet.session_reason)
        # The nodes have turned out to have failed themselves.
        fleet.contact_loss = None
    elif missing and loss.is_reconnecting(now):
        return ControllerContact(Contact.RECONNECTING, silent=tuple(missing))
    else:
        loss.ended_at = now
    return contact


def missing_since(fleet: Fleet, state: NodeState) -> float:
    """Return the time after which a message from any other node shows that the controller was listening."""
    return max(state.missed_at or 0.0, fleet.session_at or 0.0)


def _reporting(fleet: Fleet, now: float) -> list[str]:
    return [name for name, state in fleet.nodes.items() if fleet.is_fresh(state, now)]


def _usual_interval_s(fleet: Fleet) -> float:
    """Return the seconds in which the whole cluster reports, or half of the nodes if there is no cluster."""
    online = list(filter(_is_online, fleet.nodes.values()))
    if cluster := [state.interval_s for state in online if not monitoring.is_peripheral(fleet, state.name)]:
        return max(cluster)
    return median_low(state.interval_s for state in online) if online else DEFAULT_INTERVAL_S


def _has_timed_out(fleet: Fleet, state: NodeState, now: float) -> bool:
    """Return whether the node has been silent for too long. A shorter timeout applies if no peer can reach the node."""
    waited = now - waited_since(fleet, state)
    if waited > fleet.silent_after(state) or unanswered_s(fleet, state, now) > ANSWER_S:
        return True
    return waited > silence_timeout(fleet, state, now) and check_peers(fleet, state.name, now)[0] is False


def _is_online(state: NodeState) -> bool:
    """Return whether the node is expected to send reports."""
    if state.first_seen is None or state.stopped_cleanly:
        return False
    # The broker may hold an old notice that the node disconnected. If there is such a notice but no report, the node
    # has not been online since this controller started.
    return not (state.lost_connection and state.report_at is None)
