"""Decides what is new to a channel about an incident.

A "fault" is one ongoing problem inside an incident. A "loss" is a very serious fault: a lost etcd quorum, a dead node,
a pair whose traffic is lost, or the controller's loss of contact with the fleet.

News is one of these kinds of notification:

  - "began": The incident is open. The channel subscribes to the incident and has not been notified yet.
  - "worse": The incident has become more severe since the last notification, or has a new loss.
  - "back": The incident has reopened after an "over" notification, or the quorum has been lost again.
  - "update": A fault has appeared or ended since the last notification, and this change has lasted for some time.
    New advice also causes an update: a move now needs approval, an agent has found out why a link is down, or vagus
    has restarted a stuck tailscaled or will not do so.
  - "over": The incident has ended, or an operator has resolved it. The notification includes the duration.

Every new loss causes a notification, even if the channel already knows the incident. A lost quorum is sent at once to
every channel that subscribes to quorum incidents. When other losses happen together, they share one notification.

`repeats.py` decides instead while the channel expects a recurring fault to repeat.

Once the fleet is stable, the last notification about each node or link must be true. So an update is due when the
current faults have differed from the channel's record in `sent.py` for long enough.
"""

from __future__ import annotations

from itertools import filterfalse
from typing import Final

from vagus_controller.config import Channel
from vagus_controller.core.detect.subject import as_fault
from vagus_controller.core.incidents.report import IncidentChanges, IncidentFault, IncidentReport, NotificationKind
from vagus_controller.core.notifications import repeats, wait
from vagus_controller.core.notifications.current import CurrentIncidents
from vagus_controller.core.notifications.losses import QUORUM, losses_of
from vagus_controller.core.notifications.sent import UNSTABLE, SentLog, SentRecord, advice_keys, reported_faults
from vagus_controller.models.records import Severity, rank
from vagus_faults.check_names import CHECK_PREFIX

# Seconds to delay a "worse" notification, so that pairs that fail one after another are reported together.
_WORSE_DELAY_S: Final = 5.0
# Further losses of the same severity are collected for this many seconds after a notification.
_COLLECT_S: Final = 30.0
# An "update" notification is sent only after a change has lasted long enough:
# - A new fault must last `_NEW_FAULT_DELAY_S` seconds.
# - A recovery, or a new fault that is measured over minutes, must last `_RECOVERY_DELAY_S` seconds.
# - A change of a fault that comes and goes must outlast its usual gaps, for up to `_MAX_RELAPSE_DELAY_S` seconds.
_NEW_FAULT_DELAY_S: Final = 30.0
_RECOVERY_DELAY_S: Final = 120.0
_MAX_RELAPSE_DELAY_S: Final = 4 * 3600.0
_HARMLESS_DELAY_S: Final = 900.0
# Lossy links join and leave their shared incident one by one. Wait this many seconds, and send one update for all.
_LOSS_DELAY_S: Final = 3600.0
_CONFIRM_S: Final = 300.0
# `differs_since` records when each fault changed. This extra key records when the incident as a whole became less
# severe than in its last notification.
_MILDER: Final = ""


class ChannelNews:
    def __init__(self, incidents: CurrentIncidents, sent: SentLog) -> None:
        self._incidents = incidents
        self._sent = sent
        # When each piece of advice first and last appeared. Advice can disappear, return or move to another incident.
        self._advice_seen: dict[str, tuple[float, float]] = {}

    def track(self, now: float) -> None:
        """Note the present advice. Call this at the start of each tick."""
        seen = {key: times for key, times in self._advice_seen.items() if now - times[1] < _RECOVERY_DELAY_S}
        offered = (key for view in self._incidents.by_id.values() for key in advice_keys(view))
        self._advice_seen = seen | {key: (seen.get(key, (now,))[0], now) for key in offered}

    def due_kind(self, channel: Channel, view: IncidentReport, now: float, *, wanted: bool) -> NotificationKind | None:
        """Return the kind of notification that is due, or None if the channel is up to date."""
        sent, pending = self._sent.get(channel.name, view.id), self._incidents.pending[view.id][channel.name]
        if view.state != "open":
            return "over" if sent is not None and sent.awaits_end else None
        if pending.is_handed_over and sent is None:
            # The channel was already notified of this incident, so do not announce it as new.
            return "update" if wanted else None
        if sent is None or (sent.missed and not sent.title):
            return "began" if wanted else None
        if sent.over:
            return "back" if wanted else None
        if not view.faults:
            # Unless the incident is recurring, it is about to close, and "over" will report the recovery.
            pending.differs_since = {}
            return repeats.kind_between(view, sent, wanted)
        if view.recurring and sent.expects_repeats:
            return repeats.kind_during(view, sent, wait.wait_s(channel, view), now) if wanted else None
        if wanted and (worse := self._escalation_kind(channel, view, sent, now)):
            return worse
        if wanted and pending.worse_since is not None:
            # A "worse" notification is due in a few seconds and will include these changes.
            return None
        if wanted and self.has_overdue_approval(view, sent.advice, _NEW_FAULT_DELAY_S, now):
            return "update"
        return "update" if self._is_outdated(channel, view, sent, now, wanted=wanted) else None

    def has_overdue_approval(self, view: IncidentReport, known: set[str], wait_s: float, now: float) -> bool:
        approvals = {f"approve:{pair}" for pair in view.awaiting if view.state == "open"} - known
        return any(now - self._advice_seen[key][0] >= wait_s for key in approvals)

    def changes(
        self, settings: Channel, view: IncidentReport, kind: NotificationKind, sent: SentRecord, now: float
    ) -> IncidentChanges:
        """Compare the incident with the channel's last notification."""
        channel, previous = settings.name, sent.faults or {}
        is_first = sent.over and kind != "update"
        listed = {} if is_first else {key: view.faults[key] for key in reported_faults(view)}
        known = previous if kind == "over" else filterfalse(self._incidents.is_in_doubt, previous)
        recovered = tuple(key for key in known if not self._sent.is_still_active(channel, key, closing=kind == "over"))
        earlier = sent.inherited.difference(view.faults, self._incidents.active_faults)
        inherited = set(filterfalse(self._incidents.is_in_doubt, earlier))
        return IncidentChanges(
            new=tuple(fault for key, fault in listed.items() if previous.get(key) != fault.grade),
            recovered=recovered,
            recovered_earlier=tuple(key for key in recovered if key in inherited),
            advice=frozenset(advice_keys(view) - sent.advice),
            more_severe=rank(view.severity) > rank(sent.severity),
            quorum_lost=view.quorum_lost and not self._sent.knows_loss(channel, QUORUM),
            is_longer=repeats.lasts_longer(view, wait.wait_s(settings, view), now),
            is_more_frequent=repeats.is_more_frequent(view, sent),
            missed=sent.missed,
            alert_title=sent.alert_title or sent.title,
            restarts=tuple(each for each in view.restarts if each.key not in sent.advice),
        )

    def _is_outdated(
        self, channel: Channel, view: IncidentReport, sent: SentRecord, now: float, *, wanted: bool
    ) -> bool:
        """Return whether an "update" notification is due.

        An update is due if the incident has changed since its last notification, and the change has lasted long enough.
        """
        pending = self._incidents.pending[view.id][channel.name]
        previous, pending.differs_since = pending.differs_since, {}
        reported = sent.faults or {}
        if not view.has_cause:
            # Send no update: the root cause has ended, so the incident is about to close. Any faults that continue will
            # get incidents of their own.
            return False
        relapsing = {
            key: min(each.quiet_s, _MAX_RELAPSE_DELAY_S) for key, each in view.relapses.items() if each.times > 1
        }
        ended = filterfalse(self._incidents.is_in_doubt, reported.keys() - self._incidents.active_faults.keys())
        waits = {key: relapsing.get(key, _RECOVERY_DELAY_S) for key in ended}
        if rank(view.severity) < rank(sent.severity):
            waits[_MILDER] = max(relapsing.values(), default=_RECOVERY_DELAY_S)
        if view.is_about_machine and any(key.startswith("quorum:") for key in waits):
            # The repair that has brought etcd back has probably ended its cause too, which takes minutes to confirm.
            waits = dict.fromkeys(waits, _CONFIRM_S if sent.severity is Severity.CRITICAL else _HARMLESS_DELAY_S)
        for key, fault in view.faults.items():
            sent_grade = reported.get(key)
            if sent_grade == fault.grade or fault.is_obvious or (sent_grade is None and not wanted):
                continue
            if not fault.is_cause and as_fault(fault.about).name.startswith(CHECK_PREFIX):
                # A check that fails with its cause is no news. If it outlasts the cause, it gets its own alert.
                continue
            urgent = sent_grade in (None, "impaired") or (sent_grade != "lost" and not sent.updates)
            is_new_fault = sent_grade is None and fault.kind == "machine" and fault.is_cause
            slow = _RECOVERY_DELAY_S if sent_grade is None else relapsing.get(key, _RECOVERY_DELAY_S)
            waits[key] = _NEW_FAULT_DELAY_S if is_new_fault or (urgent and not fault.lingers) else slow
            waits[key] = max(waits[key], wait.full_wait_s(wait.wait_s(channel, view)) * fault.can_be_blip)
        if view.cause.is_lossy_pairs:
            waits |= {key: _LOSS_DELAY_S for key in waits if key.startswith("link:")}
        if wanted:
            waits |= dict.fromkeys(advice_keys(view) - sent.advice, _NEW_FAULT_DELAY_S)
        if not reported.keys().isdisjoint(view.unstable):
            # The channel has been notified of that fault itself.
            waits.pop(UNSTABLE, None)
        if not waits:
            return False
        since = pending.differs_since = {key: previous.get(key, now) for key in waits}
        # Wait longer if the incident is a load spike that affects neither etcd nor a link. Such load often starts and
        # ends on one node after another, and each of these changes would cause an update.
        due = min(since[key] + (_HARMLESS_DELAY_S if view.harmless else delay) for key, delay in waits.items())
        # Delay the update while faults are still appearing or recovering, so that one update covers them all.
        return now >= max(due, min(max(since.values()) + _NEW_FAULT_DELAY_S, due + _RECOVERY_DELAY_S))

    def _escalation_kind(
        self, settings: Channel, view: IncidentReport, sent: SentRecord, now: float
    ) -> NotificationKind | None:
        channel, pending = settings.name, self._incidents.pending[view.id][settings.name]

        def counts(fault: IncidentFault) -> bool:
            # If the cause has ended, a dead link is about to get an explanation or an incident of its own.
            is_placed = view.has_cause or fault.traffic is None
            return is_placed and not fault.is_obvious and wait.has_lasted(fault, wait.wait_s(settings, view), now)

        lasting = losses_of(view, counts)
        lost = [loss for loss in lasting if not self._sent.knows_loss(channel, loss)]
        critical = {fault.kind for fault in view.faults.values() if fault.severity is Severity.CRITICAL}
        # The two dead paths of a pair can be in two incidents. Only one of them reports that the pair is cut off.
        is_known = bool(lasting) and not lost and critical <= {"link", "stuck"}
        more_severe = rank(view.severity) > rank(sent.severity) and not is_known
        if not (lost or more_severe):
            pending.worse_since = None
            return None
        pending.worse_since = now if pending.worse_since is None else pending.worse_since
        is_spreading = now - pending.worse_since < _WORSE_DELAY_S
        if QUORUM not in lost and (is_spreading or (not more_severe and now - sent.at < _COLLECT_S)):
            return None
        again = (
            not more_severe
            and lost == [QUORUM]
            and any("lost" in each.split("+") for each in (sent.faults or {}).values())
        )
        return "back" if again else "worse"
