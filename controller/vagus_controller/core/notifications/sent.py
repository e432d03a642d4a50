"""Records what each channel was last sent about each incident. The stages compare the incidents with this log.

When an outage continues in another incident, its record moves there, so the channel gets neither "over" nor "began".
Only `SentLog` changes the records.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.config import Channel
from vagus_controller.core.assessment.problem import PairTraffic
from vagus_controller.core.detect.verdict import LinkFacts, QuorumFacts, lockouts_of, successor_of, unrepaired
from vagus_controller.core.incidents.lifecycle import HOLD_S
from vagus_controller.core.incidents.occurrences import REMEMBER_S
from vagus_controller.core.incidents.report import IncidentChanges, IncidentFault, IncidentReport, NotificationKind
from vagus_controller.core.incidents.scopes import SIMULTANEOUS_S, grade, own_cause
from vagus_controller.core.incidents.shared import WaveMember
from vagus_controller.core.notifications.current import CurrentIncidents
from vagus_controller.core.notifications.losses import QUORUM, losses_of
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.core.notifications.routing import affected_nodes
from vagus_controller.core.notifications.waves import SharedMessage
from vagus_controller.models.labels import node_label
from vagus_controller.models.records import Severity

# The key of the advice about `IncidentReport.unstable`.
UNSTABLE: Final = "unstable"


class SentRecord(Struct, kw_only=True):
    """The last notification that one channel was sent about one incident.

    `at` is the monotonic time of the notification. In the saved state, `at` holds the notification's age in seconds
    instead.
    """

    severity: Severity
    at: float
    over: bool = False
    # Maps each fault that was reported to the channel to the fault's state at that time. The whole field is None in
    # records that release 0.2 saved.
    faults: dict[str, str] | None = None
    title: str = ""
    # The title of the last notification that announced the incident or a higher severity, and its nodes' labels.
    alert_title: str = ""
    labels: dict[str, str] = {}
    # The kind of the incident's cause at that time.
    cause: str = ""
    # The keys of faults that cleared in an earlier incident, but have not been reported as recovered yet. The next
    # notification about this incident lists them (see `SentLog.hand_over`).
    inherited: set[str] = set()
    updates: int = 0
    # `ours` is true if this controller itself sent a notification about the incident. `unconfirmed` is true if the
    # channel may not have received the latest notification. For example, this controller was a standby and relied on
    # the leader to send it.
    ours: bool = True
    unconfirmed: bool = False
    # True if the incident's faults cleared before the channel was notified of them. Only "over" is then left to send.
    # `over` stays true meanwhile, and `title` is "" if the channel has never been notified of this incident.
    missed: bool = False
    # The keys of the advice (see `advice_keys`) that the channel has received since the incident opened.
    advice: set[str] = set()
    # The reported fault, if other nodes with the same fault can share this incident's notifications.
    member: WaveMember | None = None
    # The incident's losses (see `losses.py`) that, as far as the channel knows, continue.
    losses: set[str] = set()
    # What the channel knows about a recurring fault (see `repeats.py`).
    expects_repeats: bool = False
    traits: set[str] = set()
    times: int = 0
    worsenings: int = 0

    @property
    def awaits_end(self) -> bool:
        return self.missed or not self.over


class SentLog:
    def __init__(self, incidents: CurrentIncidents) -> None:
        self._incidents = incidents
        self._sent: dict[tuple[str, int], SentRecord] = {}
        # Since when etcd has been known to have its quorum.
        self._quorum_since = math.inf
        # The losses in all of each channel's records.
        self._losses: dict[str, set[str]] = {}

    def get(self, channel: str, incident: int) -> SentRecord | None:
        return self._sent.get((channel, incident))

    def get_or_add(self, channel: str, view: IncidentReport, now: float) -> SentRecord:
        unsent = SentRecord(severity=view.severity, at=now, over=True, ours=False)
        return self._sent.setdefault((channel, view.id), unsent)

    def is_open(self, channel: str, incident: int) -> bool:
        """Return whether the channel knows the incident as open."""
        sent = self.get(channel, incident)
        return sent is not None and not sent.over

    def open_incidents(self) -> set[int]:
        """Return the incidents that any channel knows as open."""
        return {incident_id for (_, incident_id), sent in self._sent.items() if not sent.over}

    def awaits_end(self, channels: Iterable[Channel], incident: int) -> bool:
        return any(sent.awaits_end for channel in channels if (sent := self.get(channel.name, incident)))

    def reported_members(self, channel: str) -> dict[int, WaveMember]:
        records = ((key[1], sent) for key, sent in self._sent.items() if key[0] == channel and not sent.over)
        return {incident: sent.member for incident, sent in records if sent.member is not None}

    def is_still_active(self, channel: str, fault: str, *, closing: bool) -> bool:
        """Return whether a fault is still active. If it is not, the channel's next notification lists it as recovered.

        `closing` is true if the incident that contained the fault is ending. The fault then counts as active only if it
        now belongs to another incident, and a notification about that incident has listed the fault.
        """
        if fault not in self._incidents.active_faults or not closing:
            return fault in self._incidents.active_faults
        other = self._sent.get((channel, self._incidents.active_faults[fault]))
        return other is not None and fault in (other.faults or ())

    def knows_loss(self, channel: str, loss: str) -> bool:
        return loss in self._losses.get(channel, ())

    def track_losses(self, now: float) -> None:
        """Let a known loss follow its fault into another incident, and forget it once its return would be news.

        While the channel's last notification says "critical", a loss that ends and returns changes nothing for the
        reader. A lost quorum is the exception: it is news whenever etcd had clearly recovered.
        """
        before, self._losses = self._losses, {}
        views = self._incidents.by_id
        current = {view.id: set(losses_of(view)) for view in views.values()}
        ongoing = set().union(*current.values())
        states = {each.state for view in views.values() for each in view.faults.values() if each.kind == "quorum"}
        self._quorum_since = math.inf if states & {"lost", "unknown"} else min(self._quorum_since, now)
        if now - self._quorum_since < HOLD_S:
            ongoing.add(QUORUM)
        for (channel, incident), sent in self._sent.items():
            if sent.over or incident not in views:
                continue
            if views[incident].faults and any(node_label(node) != label for node, label in sent.labels.items()):
                # The recovery must not call a node by a label that it has lost.
                _record_alert(sent, views[incident])
            sent.losses |= current[incident] & before.get(channel, set())
            sent.losses -= ({QUORUM} if sent.severity is Severity.CRITICAL else sent.losses) - ongoing
            self._losses.setdefault(channel, set()).update(sent.losses)

    def record_covered(self, channel: str, view: IncidentReport, now: float, *, wanted: bool) -> None:
        """Add what the channel's last notification implies about the incident's present faults, which is no news."""
        sent = self.get(channel, view.id)
        if sent is None or sent.over or sent.expects_repeats or not view.has_cause:
            return
        known = reported_faults(view) if sent.faults is None else sent.faults
        new = (item for item in view.faults.items() if wanted and item[0] not in known and not item[1].is_obvious)
        covered = {key: fault.grade for key, fault in new if _is_covered(fault, view, sent, now)}
        # A link that has become evidence about its other end is no news here when it recovers.
        active, views = self._incidents.active_faults, self._incidents.by_id
        gone = {
            key for key in known.keys() - view.faults if key in active and views[active[key]].faults[key].is_evidence
        }
        sent.faults = {key: state for key, state in (known | covered).items() if key not in gone}

    def record(
        self,
        channel: str,
        view: IncidentReport,
        kind: NotificationKind,
        changes: IncidentChanges,
        traits: set[str],
        member: WaveMember | None,
        now: float,
    ) -> None:
        """Remember what the channel knows after this notification."""
        sent, pending = self._sent[channel, view.id], self._incidents.pending[view.id][channel]
        pending.worse_since, pending.differs_since, pending.over_budget = None, {}, None
        needs_end = view.severity is Severity.CRITICAL or changes.is_longer
        is_usual = not needs_end and (sent.over or sent.expects_repeats)
        sent.expects_repeats = view.state == "open" and view.recurring and (is_usual or not view.faults)
        sent.traits, sent.times, sent.worsenings = sent.traits | traits, view.times, view.worsenings
        if sent.over or (kind == "worse" and changes.more_severe):
            _record_alert(sent, view)
        sent.severity, sent.at, sent.title, sent.cause = view.severity, now, view.title, view.cause.kind
        sent.over, sent.missed = kind == "over", False
        sent.inherited = set()
        sent.faults = {} if sent.over else (sent.faults or {}) | reported_faults(view)
        sent.advice = set() if sent.over else sent.advice | advice_keys(view)
        sent.losses = set(losses_of(view))
        self._losses.setdefault(channel, set()).update(sent.losses)
        member = None if sent.over else member
        if member is not None and sent.member is not None and member.fault == sent.member.fault:
            member = replace(member, wave=sent.member.wave)
        sent.member = member
        sent.updates = 0 if sent.over else sent.updates + (kind == "update")
        for (name, _), other in self._sent.items():
            if name == channel and other.faults:
                for fault in changes.recovered:
                    other.faults.pop(fault, None)

    def record_missed(self, channel: str, view: IncidentReport, now: float) -> None:
        sent = self.get_or_add(channel, view, now)
        sent.missed, sent.severity = True, view.severity

    def record_wave(self, message: SharedMessage) -> None:
        """Remember that the nodes of a shared alert were reported together."""
        for incident in (*(each.view.id for each in message.due), *message.others):
            sent = self._sent[message.channel, incident]
            sent.member = sent.member and replace(sent.member, wave=message.due[0].view.id)

    def record_sender(self, channel: str, incident: int, *, is_ours: bool) -> None:
        """Remember whether this controller has sent the notification, or has left that to the leader."""
        if sent := self.get(channel, incident):
            sent.ours, sent.unconfirmed = sent.ours or is_ours, not is_ours

    def record_dropped(self, notification: Notification, now: float) -> None:
        for incident in (notification.incident, *notification.other_incidents):
            if sent := self.get(notification.channel, incident):
                sent.unconfirmed, sent.at = True, now

    def record_replaced_alert(self, alert: Notification) -> None:
        """Let the recovery quote the notification that the channel gets instead of `alert`."""
        if (sent := self.get(alert.channel, alert.incident)) and not sent.over:
            sent.alert_title = sent.title

    def mark_all_unconfirmed(self) -> None:
        for sent in self._sent.values():
            sent.unconfirmed = True

    def successor(self, channel: str, view: IncidentReport) -> int | None:
        """Return the incident in which the outage of an ended incident continues, or None if it is really over."""
        sent = self.get(channel, view.id)
        if sent is None or view.faults or sent.over or sent.expects_repeats or view.state == "resolved":
            return None
        reported, active = sent.faults or {}, self._incidents.active_faults
        for key in (*reported, *view.moved_out):
            if (other := active.get(key)) is None:
                continue
            fault = self._incidents.by_id[other].faults[key]
            if fault.is_evidence and (view.cause.scope == "node" or not fault.isolated):
                continue
            # A recovery names nothing if the alert was about etcd alone, an earlier cause, or faults that all go on.
            has_own_news = fault.kind != "quorum" and sent.cause == view.cause.kind and bool(reported.keys() - active)
            is_known_there = has_own_news and self.is_still_active(channel, key, closing=True)
            is_same_outage = key in reported and not is_known_there and own_cause(fault.key).kind == sent.cause
            if is_same_outage or (view.state == "over" and fault.traffic is PairTraffic.LOST and not fault.is_obvious):
                return other
        return None

    def hand_over(self, channel: str, incident_id: int, into: int | None, *, has_recovered: bool = False) -> None:
        """Move the channel's record of an incident to the incident with the ID `into`.

        The incident then sends no recovery. For example, a node is back, but still cannot reach one peer. If it
        `has_recovered`, a later notification lists its cleared faults, so that the channel hears that the node is back.
        """
        self._incidents.pending[incident_id][channel].is_handed_over = True
        sent = self._sent.pop((channel, incident_id), None)
        if sent is None or sent.over or into is None:
            return
        if has_recovered:
            sent.inherited |= (sent.faults or {}).keys() - self._incidents.active_faults.keys()
        other = self._sent.get((channel, into))
        if other is None or other.over:
            self._sent[channel, into] = sent
        else:
            other.faults = (sent.faults or {}) | (other.faults or {})
            other.inherited |= sent.inherited
            other.advice |= sent.advice
            other.losses |= sent.losses
            other.traits |= sent.traits
            if other.member and sent.member and other.member.fault == sent.member.fault:
                nodes = tuple(sorted({*other.member.nodes, *sent.member.nodes}))
                other.member = WaveMember(other.member.fault, nodes, other.member.wave or sent.member.wave)
            other.ours, other.unconfirmed = other.ours or sent.ours, other.unconfirmed or sent.unconfirmed

    def prune(self, now: float) -> None:
        self._sent = {
            key: sent
            for key, sent in self._sent.items()
            if key[1] in self._incidents.by_id or now - sent.at < REMEMBER_S
        }

    def snapshot(self, now: float) -> list[tuple[str, int, SentRecord]]:
        return [
            (channel, incident, replace(sent, at=now - sent.at)) for (channel, incident), sent in self._sent.items()
        ]

    def restore(self, saved: Iterable[tuple[str, int, SentRecord]], channels: Container[str], now: float) -> None:
        """Restore the records of the `channels` that still exist."""
        self._sent = {(name, key): replace(sent, at=now - sent.at) for name, key, sent in saved if name in channels}


def _record_alert(sent: SentRecord, view: IncidentReport) -> None:
    sent.alert_title, sent.labels = view.title, {node: node_label(node) for node in affected_nodes(view)}


def _is_covered(fault: IncidentFault, view: IncidentReport, sent: SentRecord, now: float) -> bool:
    """Return whether a newly failed link needs no update, because a recent notification already reported its outage.

    When a whole network fails, some of its dead links are often detected only after the first notification. A new
    witness can confirm the outage of a monitored node at any time.
    """
    recent = not sent.updates and now - sent.at <= SIMULTANEOUS_S and sent.title == view.title
    if fault.kind != "link" or not fault.is_cause or fault.grade != grade("link", view.cause.state):
        return False
    # The title may leave out a path, so the channel must already know the same problem on this link's path.
    known = (each for key, each in view.faults.items() if (sent.faults or {}).get(key) == fault.grade)
    paths = {each.link.path for each in known if each.kind == "link"}
    return fault.is_evidence or (recent and fault.link.path in paths)


def reported_faults(view: IncidentReport) -> dict[str, str]:
    """Return the faults that a notification about the incident lists, with the state of each."""
    return {key: fault.grade for key, fault in view.faults.items() if view.state == "open" and not fault.is_obvious}


def _lockout_keys(view: IncidentReport) -> set[str]:
    lockouts = [each for fault in view.faults.values() if not fault.is_obvious for each in lockouts_of(fault.facts)]
    # If the incident's own node is locked out, a peer's lockout explains nothing more, and has its own incident.
    own = [each for each in lockouts if each.node == view.cause.target]
    return {f"{each.kind}:{each.node}" for each in own or lockouts}


def advice_keys(view: IncidentReport) -> set[str]:
    """Return a key for each piece of advice that often becomes known only after an incident's first notification."""
    if view.state != "open":
        return set()
    links = [
        fault.facts for fault in view.faults.values() if isinstance(fault.facts, LinkFacts) and not fault.is_obvious
    ]
    diagnoses = {f"obstacle:{code}" for facts in links for code in facts.obstacles}
    diagnoses |= _lockout_keys(view)
    diagnoses |= {f"refused:{each.node}" for facts in links for each in facts.lockouts if each.is_refused}
    diagnoses |= {
        f"unrepaired:{node}" for each in view.faults.values() if not each.is_obvious for node in unrepaired(each.facts)
    }
    diagnoses |= {each.key for each in view.restarts if each.is_final}
    diagnoses |= {f"same-board:{node}" for each in view.faults.values() if (node := successor_of(each.facts))}
    quorums = (each.facts for each in view.faults.values() if isinstance(each.facts, QuorumFacts))
    diagnoses |= {f"uninstalled:{name}" for facts in quorums for name in facts.uninstalled}
    if view.unstable:
        diagnoses.add(UNSTABLE)
    return diagnoses | {f"approve:{pair}" for pair in view.awaiting}
