"""Decides when each notification channel is notified about each incident.

A "fault" is one ongoing problem inside an incident. A "loss" is a very serious fault: a lost etcd quorum, a dead node,
a pair whose traffic is lost, or the controller's loss of contact with the fleet.

Each event sends one notification per channel. A channel can receive these kinds of notification about an incident:

  - "began": The incident is open. The channel subscribes to the incident and has not been notified yet.
  - "worse": The incident has become more severe since the last notification, or has a new loss.
  - "back": The incident has reopened after an "over" notification, or the same loss has happened again.
  - "update": A fault has appeared or ended since the last notification, and this change has lasted for some time.
    New advice also causes an update: a move now needs approval, an agent has found out why a link is down, or vagus
    has restarted a stuck tailscaled or will not do so.
  - "lasts": The incident is still open and not acknowledged. The last notification was `repeat_s` seconds ago.
  - "over": The incident has ended, or an operator has resolved it. The notification includes the duration.

A node or line that is back within the channel's wait sends nothing (see `blips.py`). If other faults clear before
their first notification, the channel gets only the "over" notification. No "over" is sent for an outage that continues
in another incident.

Every new loss causes a notification, even if the channel already knows the incident. A lost quorum is sent at once to
every channel that subscribes to quorum incidents. When other losses happen together, they share one notification.

The rules in `suppression.py` can hold a notification back, for example during quiet hours and maintenance windows. In
a large fleet, nodes with the same fault share their notifications (see `waves.py`).

Once the fleet is stable, the last notification about each node or link must be true. The policy therefore records which
faults it has reported to each channel. When the current faults differ from this record for long enough, the policy
sends an update.

A standby controller makes the same decisions as the leader, but assumes that the leader sends the notifications. The
standby sends only two things that no other controller can send: notifications about its own problems, and updates to
incidents that the standby itself reported.

When a standby becomes the leader, it sends the notifications of the last `_RESEND_WINDOW_S` seconds. `_CONFIRM_S`
seconds later, the new leader sends a "lasts" notification for the open incidents. The new leader also sends a summary.
The summary closes any incident that only the previous leader knew about.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Final

import msgspec
from msgspec import Struct

from vagus_controller import config
from vagus_controller.core.assessment.problem import PairTraffic, nodes_of
from vagus_controller.core.detect.machine.fault import MachineFault, parse_fault
from vagus_controller.core.detect.verdict import LinkFacts
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.failover.windows_text import quiet_hours
from vagus_controller.core.incidents import blips, bundles, waves_text
from vagus_controller.core.incidents import notifications_text as text
from vagus_controller.core.incidents.lifecycle import MAX_HOLD_S
from vagus_controller.core.incidents.losses import QUORUM, etcd_losses, loss_key, losses_of
from vagus_controller.core.incidents.mutes import active_mutes, is_muted
from vagus_controller.core.incidents.obstacles import KnownObstacles
from vagus_controller.core.incidents.report import IncidentChanges, IncidentFault, IncidentReport, NotificationKind
from vagus_controller.core.incidents.scopes import SIMULTANEOUS_S, Trouble, grade, own_cause
from vagus_controller.core.incidents.spikes import KnownSpike, Spikes
from vagus_controller.core.incidents.suppression import (
    DueNotification,
    Suppression,
    affected_nodes,
    critical_consequences,
    suppression_reason,
)
from vagus_controller.core.incidents.waves import SharedMessage, WaveMember, Waves
from vagus_controller.models.names import same_name
from vagus_controller.models.records import SEVERITY_ORDER, CauseView, Severity
from vagus_protocol.messages import Mute

# When a standby controller becomes the leader, it sends the notifications of the last `_RESEND_WINDOW_S` seconds again.
# The old leader may have died before sending them, and a duplicate is better than a lost notification.
_RESEND_WINDOW_S: Final = 30.0
# When an incident ends, the record of its notifications is kept for this many seconds, in case the incident reopens.
_REMEMBER_S: Final = 86_400.0
# If a serious fault (such as a lost quorum or a dead node) ends and comes back within this many seconds, no second
# notification is sent.
_SAME_LOSS_S: Final = 30.0
# Seconds to delay a "worse" notification, so that pairs that fail one after another are reported together.
_WORSE_DELAY_S: Final = 5.0
# An "update" notification is sent only after a change has lasted long enough:
# - A new fault must last `_NEW_FAULT_DELAY_S` seconds.
# - A recovery, or a new fault that is measured over minutes, must last `_RECOVERY_DELAY_S` seconds. This delay doubles
#   with each update, up to `MAX_HOLD_S`, so that a flapping link soon stops causing updates.
_NEW_FAULT_DELAY_S: Final = 30.0
_RECOVERY_DELAY_S: Final = 120.0
_CONFIRM_S: Final = 300.0
# `_differs_since` records when each fault changed. This extra key records when the incident as a whole became less
# severe than in its last notification.
_MILDER: Final = ""


class Notification(Struct, frozen=True, kw_only=True):
    """One notification for one channel.

    `incident` is the incident's ID, or 0 for a test or a summary. `quorum_lost` is true for the first notification
    about a lost etcd quorum. `at` is the Unix time at which the notification was created. If the delivery is late, the
    recipient can see the delay from `at`.

    `cause`, `faults` and `recovered` hold the same information as `text`, but as structured data. `faults` maps each
    fault to its state. `advice` holds a key for each approval and each diagnosis that the text offers.
    """

    channel: str
    incident: int
    what: NotificationKind
    severity: Severity
    title: str
    text: str
    quorum_lost: bool = False
    at: float | None = None
    cause: CauseView | None = None
    faults: dict[str, str] = {}
    recovered: tuple[str, ...] = ()
    advice: tuple[str, ...] = ()
    # For the warning about repeated brief outages, their number. No recovery follows that warning.
    blips: int = 0
    # The other incidents that the same message reports (see `bundles.py` and `waves.py`).
    other_incidents: tuple[int, ...] = ()
    # If several nodes with the same fault share the message, the nodes that it is due for.
    nodes: tuple[str, ...] = ()


class _SentRecord(Struct, kw_only=True):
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
    # The kind of the incident's cause at that time.
    cause: str = ""
    updates: int = 0
    # `ours` is true if this controller itself sent a notification about the incident. `unconfirmed` is true if the
    # channel may not have received the latest notification. For example, this controller was a standby and relied on
    # the leader to send it.
    ours: bool = True
    unconfirmed: bool = False
    # True if the incident's faults cleared before the channel was notified of them. Only "over" is then left to send.
    # `over` stays true meanwhile, and `title` is "" if the channel has never been notified of this incident.
    missed: bool = False
    # The keys of the advice (see `_advice`) that the channel has received since the incident opened.
    advice: set[str] = set()
    # The reported fault, if other nodes with the same fault can share this incident's notifications.
    member: WaveMember | None = None

    @property
    def awaits_end(self) -> bool:
        return self.missed or not self.over


class NotificationState(Struct, kw_only=True):
    """The notification state that is saved across restarts.

    - `sent` holds tuples of (channel, incident ID, last notification).
    - `quorum`, despite its name, covers every kind of reported outage, such as a dead node. The keys come from
      `loss_key`. Each value is the number of seconds since the outage was last seen.
    - `ended` holds the ended incidents whose "over" notification has not been sent yet.

    The other fields are copies of attributes of `NotificationPolicy`.
    """

    sent: list[tuple[str, int, _SentRecord]] = msgspec.field(name="told", default=[])
    quorum: dict[str, float] = {}
    ended: list[IncidentReport] = []
    assumed: list[tuple[float, Notification]] = []
    summaries: list[str] = []
    epoch: int | None = None
    spikes: list[KnownSpike] = []
    blips: dict[str, float] = {}
    obstacles: dict[str, str] = {}


class NotificationPolicy:
    """Turns incident changes into notifications for each channel. `site_of` returns a node's site."""

    def __init__(
        self,
        settings: config.NotifyConfig,
        windows: Windows,
        site_of: Callable[[str], str],
        fleet: str,
        url: str,
        tunnel: config.SshTunnel | None = None,
    ) -> None:
        self.reconfigure(settings)
        self._windows = windows
        self.mutes: tuple[Mute, ...] = ()
        self._site_of = site_of
        self._fleet = fleet
        self._url = url.rstrip("/")
        self._tunnel = tunnel
        # The open incidents, and the ended incidents whose "over" notification has not been sent yet.
        self._incidents: dict[int, IncidentReport] = {}
        self._sent: dict[tuple[str, int], _SentRecord] = {}
        # When each very serious fault (such as a lost quorum or a dead node) was last seen, for each channel that has
        # been notified of it. This prevents a second notification of the same fault. `loss_key` builds the keys.
        self._loss_seen_at: dict[str, float] = {}
        self._losses_tracked_at = math.inf
        # Maps (channel, incident ID) to the time at which the incident became worse than in its last notification.
        self._worse_since: dict[tuple[str, int], float] = {}
        # Maps (channel, incident ID) to the faults that have changed since the last notification, with the time of each
        # change.
        self._differs_since: dict[tuple[str, int], dict[str, float]] = {}
        # Maps each ongoing fault to the ID of the open incident that contains the fault.
        self._active_faults: dict[str, int] = {}
        # While this controller is a standby, it leaves notifications to the leader. The recent ones are kept here with
        # their times, by (channel, incident ID), so that this controller can send them if it takes over.
        self._assumed: dict[tuple[str, int], tuple[float, Notification]] = {}
        # True after a restore from a backup, until the summaries are done. The operator has watched the restore, and
        # needs no notification that all is well.
        self.skip_empty_summary = False
        # Maps a channel to the time at which a summary of all open incidents must be sent to the channel.
        self._summaries: dict[str, float] = {}
        # True in a large fleet, where nodes with the same fault share their notifications.
        self.shares_messages = False
        self._waves = Waves()
        self._spikes = Spikes()
        self._obstacles = KnownObstacles()
        # The (channel, incident ID) of ending incidents whose notifications another incident has taken over.
        self._handed_over: set[tuple[str, int]] = set()
        # When each channel was last warned of a node's repeated blips. `loss_key` builds the keys.
        self._blips_warned_at: dict[str, float] = {}
        # When each piece of advice first and last appeared. Advice can disappear, return or move to another incident.
        self._advice_seen: dict[str, tuple[float, float]] = {}
        # Why channels have not been notified of each incident, and the incidents for which that has changed.
        self._silences: dict[int, dict[str, str]] = {}
        self._explanations: dict[int, tuple[str, ...]] = {}
        self._leads_since = math.inf
        # The last epoch (leadership term) in which this controller was the leader, or None if that is unknown.
        self.epoch: int | None = 0

    def reconfigure(self, settings: config.NotifyConfig) -> None:
        """Apply new channel settings. A new channel is notified of the open incidents that it subscribes to."""
        self._channels = settings.channel
        self._quiet = {
            channel.name: Windows(tuple(config.Window(at=at, reason=text.QUIET_HOURS) for at in channel.quiet))
            for channel in settings.channel
        }

    def tick(
        self,
        changed: Iterable[IncidentReport],
        now: float,
        wall: float | None,
        *,
        leads: bool,
        epoch: int = 0,
        new_troubles: Callable[[], Iterable[Trouble]] = tuple,
    ) -> list[Notification]:
        """Return the notifications to send now.

        `wall` is the Unix time, used only for quiet hours, maintenance windows and display. `new_troubles` returns the
        problems that have no incident yet.
        """
        self._apply_changes(list(changed))
        self._track_losses(now)
        self._track_advice(now)
        self._leads_since = min(self._leads_since, now) if leads else math.inf
        notifications = self._take_over(epoch, now) if leads else []
        # A new incident goes first, because it names the failure that has made an older one worse.
        known = {incident_id for (_, incident_id), sent in self._sent.items() if not sent.over}
        notifications += [
            notification
            for view in sorted(self._incidents.values(), key=lambda view: view.id in known)
            for channel in self._channels
            if (notification := self._decide(channel, view, now, wall) or self._warn_of_blips(channel, view, now, wall))
        ]
        for message in self._waves.release(self._incidents, self._reported_members, new_troubles, now):
            notifications += filter(None, [self._notify_together(message, now, wall)])
        if leads and not notifications:
            notifications = self._summarise(now, wall)
        latest = {(each.channel, each.incident): each for each in notifications}.values()
        notifications = [self._bundle(same, now) for same in bundles.group(latest, self._incidents)]
        self._prune(now)
        # Send the most serious notification first, in case the recipient reads only one.
        return sorted(
            notifications,
            key=lambda each: (each.what == "over", not each.quorum_lost, -SEVERITY_ORDER.index(each.severity)),
        )

    def _bundle(self, same: list[Notification], now: float) -> Notification:
        first = same[0]
        if len(same) == 1:
            return first
        views = [self._incidents[each.incident].aged(now) for each in same]
        title, body = text.describe_bundle(views, first.what, self._url)
        return msgspec.structs.replace(
            first,
            title=f"[{self._fleet}] {title}",
            text=body,
            faults={key: state for each in same for key, state in each.faults.items()},
            recovered=tuple(key for each in same for key in each.recovered),
            other_incidents=tuple(each.incident for each in same[1:]),
        )

    def on_dropped(self, notification: Notification, now: float) -> None:
        """Record that a channel's full queue dropped a notification, and schedule a summary of the open incidents."""
        self._summaries[notification.channel] = now + _CONFIRM_S
        for incident in (notification.incident, *notification.other_incidents):
            if sent := self._sent.get((notification.channel, incident)):
                sent.unconfirmed, sent.at = True, now

    def on_queued(self, notifications: list[Notification], waiting: list[Notification], now: float) -> None:
        """Send a summary at once if a new notification replaces a `waiting` one that also reports other incidents.

        A channel's queue keeps only the newest notification of each incident, and a shared message is queued under one.
        """
        newest = {(each.channel, each.incident): each for each in notifications}
        for old in waiting:
            new = newest.get((old.channel, old.incident))
            if new is not None and not set(old.other_incidents) <= set(new.other_incidents):
                self.on_dropped(old, now)
                self._summaries[old.channel] = now

    def _apply_changes(self, changed: list[IncidentReport]) -> None:
        merged = {view.id: view.merged_into for view in changed if view.state == "merged"}
        self._incidents |= {view.id: view for view in changed}
        self._waves.update(changed)
        for incident_id, into in merged.items():
            while into in merged:
                into = merged[into]
            self._merge(incident_id, into)
        if not self._channels:
            self._explanations |= {view.id: (text.NO_CHANNEL,) for view in changed if view.state == "open"}
        if changed:
            self._active_faults = {
                key: view.id for view in self._incidents.values() if view.state == "open" for key in view.faults
            }
            self._obstacles.update(changed, self._active_faults)

    def pop_explanations(self) -> dict[int, tuple[str, ...]]:
        """Return why channels were not notified, for each incident whose reasons changed since the last call."""
        explanations, self._explanations = self._explanations, {}
        return explanations

    def _explain(self, channel: config.Channel, view: IncidentReport, reason: str) -> None:
        reasons = self._silences.setdefault(view.id, {})
        if reasons.get(channel.name) != reason:
            reasons[channel.name] = reason
            self._explanations[view.id] = tuple(filter(None, reasons.values()))

    def _track_advice(self, now: float) -> None:
        seen = {key: times for key, times in self._advice_seen.items() if now - times[1] < _RECOVERY_DELAY_S}
        offered = (key for view in self._incidents.values() for key in _advice(view))
        self._advice_seen = seen | {key: (seen.get(key, (now,))[0], now) for key in offered}

    def _has_overdue_approval(self, view: IncidentReport, known: set[str], wait_s: float, now: float) -> bool:
        approvals = {f"approve:{pair}" for pair in view.awaiting if view.state == "open"} - known
        return any(now - self._advice_seen[key][0] >= wait_s for key in approvals)

    def active_quiet_hours(self, channel: str, wall: float | None) -> str:
        """Return a description of the channel's current quiet hours, or "" outside quiet hours."""
        return quiet_hours(self._quiet[channel].covering("", "", wall))

    def _track_losses(self, now: float) -> None:
        lost = {loss for view in self._incidents.values() for loss in losses_of(view)}
        # Look back from the previous call, so that a stall of the controller does not make an ongoing loss look new.
        before, self._losses_tracked_at = min(self._losses_tracked_at, now), now
        for channel in self._channels:
            self._loss_seen_at |= {
                loss_key(channel.name, loss): now for loss in lost if self._was_notified_of(channel.name, loss, before)
            }

    def _was_notified_of(self, channel: str, loss: str, now: float) -> bool:
        at = self._loss_seen_at.get(loss_key(channel, loss))
        return at is not None and now - at <= _SAME_LOSS_S

    # --- choosing notifications --------------------------------------------------------------------------------------

    def _decide(
        self, channel: config.Channel, view: IncidentReport, now: float, wall: float | None
    ) -> Notification | None:
        sent = self._sent.get((channel.name, view.id))
        if sent is not None and (successor := self._successor(channel.name, view, sent)) is not None:
            self._hand_over(channel.name, view.id, successor)
            return None
        if sent is None and not view.faults and (channel.name, view.id) in self._handed_over:
            return None
        routine = False
        if view.cause.kind == "load" and view.state == "open":
            notified = sent is not None and not sent.over
            routine = not notified and self._spikes.is_routine(channel.name, view, now)
            if notified or routine:
                self._spikes.observe(channel.name, view, now, notified=notified)
        kind = self._due_kind(channel, view, sent, now)
        is_unreported = view.state == "open" and (sent is None or sent.over)
        if kind is None:
            if is_unreported and (view.severity is view.worst or channel.name not in self._silences.get(view.id, ())):
                self._explain(channel, view, text.filtered(channel.name))
            return None
        severity = sent.severity if kind in ("over", "update") and sent is not None else view.severity
        waits = kind != "over" and blips.is_waiting(view, channel.wait_s, now)
        if waits and view.severity is not Severity.CRITICAL:
            waits = not self._has_overdue_approval(view, set(), blips.full_wait_s(channel.wait_s), now)
        if (channel.name, view.id) in self._waves.held and not any(fault.is_cause for fault in view.faults.values()):
            # The cause ended while it waited for a shared message, so it was no blip. Report it once its side effects
            # have ended too, or have moved to incidents of their own.
            waits = kind != "over" and bool(view.faults)
        due = self._due(channel, view, kind, severity, wall)
        if reason := suppression_reason(
            msgspec.structs.replace(due, routine_spike=routine, may_be_blip=waits, now=now)
        ):
            if is_unreported:
                self._explain(channel, view, text.suppressed(channel, reason, ongoing=bool(view.faults)))
            if reason is Suppression.BLIP:
                self._waves.expect(channel.name, view)
            return None
        self._explain(channel, view, "")
        if kind != "over" and not view.faults:
            sent = self._sent.setdefault((channel.name, view.id), _unsent(view, now))
            sent.missed, sent.severity = True, view.severity
            return None
        if self.shares_messages and (member := self._member(view, kind, sent)):
            self._waves.add(channel.name, view, kind, member)
            return None
        return self._notify(channel, view, kind, now, wall)

    def _member(self, view: IncidentReport, kind: NotificationKind, sent: _SentRecord | None) -> WaveMember | None:
        """Return the fault under which a notification can share a message, or None if it needs its own."""
        if kind == "over" and sent is not None and not sent.missed:
            return sent.member
        if kind != "over" and not any(fault.is_cause for fault in view.faults.values()):
            return None
        return None if _advice(view) - (sent.advice if sent else set()) else self._waves.members.get(view.id)

    def _reported_members(self, channel: str) -> dict[int, WaveMember]:
        records = ((key[1], sent) for key, sent in self._sent.items() if key[0] == channel and not sent.over)
        return {incident: sent.member for incident, sent in records if sent.member is not None}

    def _due(
        self,
        channel: config.Channel,
        view: IncidentReport,
        kind: NotificationKind,
        severity: Severity,
        wall: float | None,
    ) -> DueNotification:
        return DueNotification(
            channel=channel,
            incident=view,
            kind=kind,
            severity=severity,
            routine_spike=False,
            quiet_hours=self._quiet[channel.name],
            maintenance=self._windows,
            mutes=active_mutes(self.mutes, wall),
            site_of=self._site_of,
            wall=wall,
        )

    def _successor(self, channel: str, view: IncidentReport, sent: _SentRecord) -> int | None:
        """Return the incident in which the outage of an ended incident continues, or None if it is really over."""
        if view.faults or sent.over or view.state == "resolved":
            return None
        reported = sent.faults or {}
        for key in (*reported, *view.moved_out):
            if (other := self._active_faults.get(key)) is None:
                continue
            fault = self._incidents[other].faults[key]
            is_known_there = self._is_still_active(channel, key, closing=True)
            is_same_outage = (
                key in reported and not is_known_there and own_cause((fault.kind, fault.subject)).kind == sent.cause
            )
            if is_same_outage or (view.state == "over" and fault.traffic is PairTraffic.LOST and not fault.implied):
                return other
        return None

    def _warn_of_blips(
        self, channel: config.Channel, view: IncidentReport, now: float, wall: float | None
    ) -> Notification | None:
        """Return a warning if the incident's node or line keeps dropping out. Each gets at most one a day."""
        if (
            not view.episodes
            or view.state != "open"
            or (view.faults and view.severity is Severity.CRITICAL)
            or now < self._leads_since
        ):
            return None
        sent = self._sent.get((channel.name, view.id))
        if view.faults if sent is None or sent.over else sent.severity is Severity.CRITICAL:
            # Either the incident may yet be reported as usual, or the channel knows of something worse.
            return None
        if sent is not None and not sent.over and now - sent.at < _RECOVERY_DELAY_S:
            # The channel has just been notified of this incident, so a second warning can wait.
            return None
        reported = sent.faults or {} if sent is not None else {}
        repeated = {key: n for key, n in blips.repeated(view, channel.wait_s).items() if key not in reported}
        if all(loss_key(channel.name, key) in self._blips_warned_at for key in repeated):
            return None
        wanted = Severity.WARNING in channel.severities and self._is_routed_to(channel, view)
        if not wanted or suppression_reason(self._due(channel, view, "update", Severity.WARNING, wall)):
            return None
        self._blips_warned_at |= {loss_key(channel.name, key): now for key in view.episodes}
        title, body = text.repeated_blips(view, max(repeated.values()), self._url)
        return Notification(
            channel=channel.name,
            incident=view.id,
            what="update",
            severity=Severity.WARNING,
            title=f"[{self._fleet}] {title}",
            text=body,
            at=wall,
            cause=view.cause,
            blips=max(repeated.values()),
        )

    def _notify(
        self, channel: config.Channel, view: IncidentReport, kind: NotificationKind, now: float, wall: float | None
    ) -> Notification | None:
        """Return the notification, or None if this controller is a standby and leaves the sending to the leader."""
        notification = self._prepare(channel, view, kind, now, wall)
        return notification if notification and self._claim(notification, view, now) else None

    def _notify_together(self, message: SharedMessage, now: float, wall: float | None) -> Notification | None:
        """Like `_notify`, for one message about all nodes in `message`."""
        channel = next(each for each in self._channels if each.name == message.channel)
        if not message.is_shared:
            return self._notify(channel, message.due[0].view, message.due[0].kind, now, wall)
        parts = [part for each in message.due if (part := self._prepare(channel, each.view, each.kind, now, wall))]
        records = [self._sent[channel.name, each.view.id] for each in message.due]
        if message.phase == "alert":
            wave = [*records, *(self._sent[channel.name, incident] for incident in message.others)]
            for sent in wave:
                sent.member = sent.member and msgspec.structs.replace(sent.member, wave=message.due[0].view.id)
        if not parts:
            return None
        first, recovered = parts[0], tuple(key for each in parts for key in each.recovered)
        back = sorted(key.partition(":")[2] for key in recovered if key.startswith("liveness:"))
        title, body = waves_text.describe(message, back, self._still_open(channel), self._site_of, self._url)
        is_partial = first.what == "over" and bool(message.others)
        notification = msgspec.structs.replace(
            first,
            what="update" if is_partial else first.what,
            severity=message.due[0].member.fault.severity if is_partial else first.severity,
            title=f"[{self._fleet}] {title}",
            text=body,
            faults={key: state for each in parts for key, state in each.faults.items()},
            recovered=recovered,
            other_incidents=tuple(each.incident for each in parts[1:]),
            nodes=tuple(node for each in message.due for node in each.member.nodes),
        )
        is_ours = self._claim(notification, self._incidents[first.incident], now)
        for sent in records:
            sent.ours, sent.unconfirmed = sent.ours or is_ours, not is_ours
        return notification if is_ours else None

    def _prepare(
        self, channel: config.Channel, view: IncidentReport, kind: NotificationKind, now: float, wall: float | None
    ) -> Notification | None:
        """Record that the channel has been notified of the incident's current state, and return the notification.

        Return None for a recovery if the channel has turned off notifications about recoveries.
        """
        sent = self._sent.setdefault((channel.name, view.id), _unsent(view, now))
        changes = self._changes(channel.name, view, kind, sent, now)
        if kind == "over" and not sent.missed and sent.cause not in ("", view.cause.kind):
            # The incident's cause has changed, for example to a brief node outage, and the channel was not notified.
            view = msgspec.structs.replace(view, title=sent.title, ending="")
        self._record(channel.name, view, kind, changes.recovered, now)
        is_recovery = not changes.missed if kind == "over" else kind == "update" and not (changes.new or changes.advice)
        if is_recovery and not channel.recovery and not changes.restarts:
            return None
        return self._compose(channel, view.aged(now), kind, changes, wall)

    def _changes(
        self, channel: str, view: IncidentReport, kind: NotificationKind, sent: _SentRecord, now: float
    ) -> IncidentChanges:
        """Compare the incident with the channel's last notification."""
        previous = sent.faults or {}
        is_first = sent.over and kind != "update"
        listed = {} if is_first else {key: view.faults[key] for key in _reported_faults(view)}
        return IncidentChanges(
            new=tuple(fault for key, fault in listed.items() if previous.get(key) != fault.grade),
            recovered=tuple(key for key in previous if not self._is_still_active(channel, key, closing=kind == "over")),
            advice=frozenset(_advice(view) - sent.advice),
            more_severe=_is_more_severe(view, sent),
            quorum_lost=view.quorum_lost and not self._was_notified_of(channel, QUORUM, now),
            missed=sent.missed,
            last_title=sent.title,
            restarts=tuple(each for each in view.restarts if each.key not in sent.advice),
        )

    def _record(
        self, channel: str, view: IncidentReport, kind: NotificationKind, recovered: Iterable[str], now: float
    ) -> None:
        """Remember what the channel knows after this notification."""
        key = (channel, view.id)
        self._loss_seen_at |= {loss_key(channel, loss): now for loss in losses_of(view)}
        self._worse_since.pop(key, None)
        self._differs_since.pop(key, None)
        sent = self._sent[key]
        sent.severity, sent.at, sent.title, sent.cause = view.severity, now, view.title, view.cause.kind
        sent.over, sent.missed = kind == "over", False
        sent.faults = {} if sent.over else (sent.faults or {}) | _reported_faults(view)
        sent.advice = set() if sent.over else sent.advice | _advice(view)
        member = None if sent.over else self._waves.members.get(view.id)
        if member is not None and sent.member is not None and member.fault == sent.member.fault:
            member = msgspec.structs.replace(member, wave=sent.member.wave)
        sent.member = member
        sent.updates = 0 if sent.over else sent.updates + (kind == "update")
        for (name, _), other in self._sent.items():
            if name == channel and other.faults:
                for fault in recovered:
                    other.faults.pop(fault, None)

    def _compose(
        self,
        channel: config.Channel,
        view: IncidentReport,
        kind: NotificationKind,
        changes: IncidentChanges,
        wall: float | None,
    ) -> Notification:
        still_open = self._still_open(channel) if kind == "over" else []
        fixes = self._obstacles.fixes_for(view, self._incidents.values())
        title, body = text.describe(
            view, kind, changes, self._url, tunnel=self._tunnel, still_open=still_open, fixes=fixes
        )
        return Notification(
            channel=channel.name,
            incident=view.id,
            what=kind,
            severity=Severity.OK if kind == "over" else view.severity,
            title=f"[{self._fleet}] {title}",
            text=body,
            quorum_lost=changes.quorum_lost,
            at=wall,
            cause=view.cause,
            faults=_reported_faults(view),
            recovered=changes.recovered,
            advice=tuple(sorted(_advice(view))),
        )

    def _still_open(self, channel: config.Channel) -> list[IncidentReport]:
        ongoing = (each for each in self._incidents.values() if each.state == "open" and each.faults)
        return [each for each in ongoing if self._is_routed_to(channel, each)]

    def _claim(self, notification: Notification, view: IncidentReport, now: float) -> bool:
        """Return whether this controller sends the notification. If not, keep the notification for a takeover."""
        key = (notification.channel, notification.incident)
        sent = self._sent[key]
        is_local = any(trouble.kind in ("controller", "store") for trouble in view.troubles)
        if self._leads_since <= now or is_local or (sent.ours and notification.what != "lasts"):
            sent.ours, sent.unconfirmed = True, False
            self._assumed.pop(key, None)
            return True
        sent.unconfirmed = True
        self._assumed[key] = (now, notification)
        return False

    def _is_still_active(self, channel: str, fault: str, *, closing: bool) -> bool:
        """Return whether a fault is still active. If it is not, the channel's next notification lists it as recovered.

        `closing` is true if the incident that contained the fault is ending. The fault then counts as active only if it
        now belongs to another incident, and a notification about that incident has listed the fault.
        """
        if fault not in self._active_faults or not closing:
            return fault in self._active_faults
        other = self._sent.get((channel, self._active_faults[fault]))
        return other is not None and fault in (other.faults or ())

    def _due_kind(
        self, channel: config.Channel, view: IncidentReport, sent: _SentRecord | None, now: float
    ) -> NotificationKind | None:
        if view.state != "open":
            return "over" if sent is not None and sent.awaits_end else None
        wanted = view.severity in channel.severities and self._is_routed_to(channel, view)
        if sent is None and (channel.name, view.id) in self._handed_over:
            # The channel was already notified of this incident, so do not announce it as new. `sent` is None only
            # because `_hand_over` has moved that record to another incident.
            return "update" if wanted else None
        if sent is None or (sent.missed and not sent.title):
            return "began" if wanted else None
        if sent.over:
            return "back" if wanted else None
        if not view.faults:
            # The incident is about to close, and "over" is the only notification that reports a recovery.
            self._differs_since.pop((channel.name, view.id), None)
            return None
        if wanted and (worse := self._escalation_kind(channel, view, sent, now)):
            return worse
        if wanted and (channel.name, view.id) in self._worse_since:
            # A "worse" notification is due in a few seconds and will include these changes.
            return None
        if wanted and self._has_overdue_approval(view, sent.advice, _NEW_FAULT_DELAY_S, now):
            return "update"
        if self._is_outdated(channel, view, sent, now, wanted=wanted):
            return "update"
        if not wanted or view.acknowledged_by:
            return None
        confirms = sent.unconfirmed and now - max(sent.at, self._leads_since) >= _CONFIRM_S
        is_due = 0 < channel.repeat_s <= now - sent.at or self._waves.is_reminding(channel.name, view.id)
        return "lasts" if confirms or (is_due and _has_reminders(view)) else None

    def _is_outdated(
        self, channel: config.Channel, view: IncidentReport, sent: _SentRecord, now: float, *, wanted: bool
    ) -> bool:
        """Return whether an "update" notification is due.

        An update is due if the incident has changed since its last notification, and the change has lasted long enough.
        """
        previous = self._differs_since.pop((channel.name, view.id), {})
        if sent.faults is None:
            sent.faults = _reported_faults(view)
        if not any(fault.is_cause for fault in view.faults.values()):
            # Send no update: the root cause has ended, so the incident is about to close. Any faults that continue will
            # get incidents of their own.
            return False
        slow = min(_RECOVERY_DELAY_S * 2.0 ** min(sent.updates, 10), MAX_HOLD_S)
        waits = dict.fromkeys(sent.faults.keys() - self._active_faults.keys(), slow)
        if SEVERITY_ORDER.index(view.severity) < SEVERITY_ORDER.index(sent.severity):
            waits[_MILDER] = slow
        for key, fault in view.faults.items():
            sent_grade = sent.faults.get(key)
            if sent_grade == fault.grade or fault.implied or (sent_grade is None and not wanted):
                continue
            if sent_grade is None and _is_covered(fault, view, sent, now):
                sent.faults[key] = fault.grade
            else:
                urgent = sent_grade in (None, "impaired") or (sent_grade != "lost" and not sent.updates)
                is_new_fault = sent_grade is None and fault.kind == "machine" and fault.is_cause
                waits[key] = _NEW_FAULT_DELAY_S if is_new_fault or (urgent and not fault.lingers) else slow
                waits[key] = max(waits[key], blips.full_wait_s(channel.wait_s) * fault.can_be_blip)
        if wanted:
            waits |= dict.fromkeys(_advice(view) - sent.advice, _NEW_FAULT_DELAY_S)
        if not waits:
            return False
        since = self._differs_since[channel.name, view.id] = {key: previous.get(key, now) for key in waits}
        # Wait longer if the incident is a load spike that affects neither etcd nor a link. Such load often starts and
        # ends on one node after another, and each of these changes would cause an update.
        due = min(since[key] + (MAX_HOLD_S if view.harmless else wait) for key, wait in waits.items())
        # Delay the update while faults are still appearing or recovering, so that one update covers them all.
        return now >= max(due, min(max(since.values()) + _NEW_FAULT_DELAY_S, due + _RECOVERY_DELAY_S))

    def _escalation_kind(
        self, settings: config.Channel, view: IncidentReport, sent: _SentRecord, now: float
    ) -> NotificationKind | None:
        channel = settings.name
        has_cause = any(fault.is_cause for fault in view.faults.values())

        def counts(fault: IncidentFault) -> bool:
            # If the cause has ended, a dead link is about to get an explanation or an incident of its own.
            is_placed = has_cause or fault.traffic is None
            return is_placed and not fault.implied and blips.has_lasted(fault, settings.wait_s, now)

        lasting = losses_of(view, counts)
        lost = [loss for loss in lasting if not self._was_notified_of(channel, loss, now)]
        if view.acknowledged_by:
            # An operator has acknowledged the incident, so do not notify again when the same node goes down again. A
            # lost quorum, and a pair whose traffic is lost, are still notified every time.
            lost = [
                loss
                for loss in lost
                if loss == QUORUM or "--" in loss or loss_key(channel, loss) not in self._loss_seen_at
            ]
        critical = {fault.kind for fault in view.faults.values() if fault.severity is Severity.CRITICAL}
        # The two dead paths of a pair can be in two incidents. Only one of them reports that the pair is cut off.
        is_known = bool(lasting) and not lost and critical <= {"link", "stuck"}
        more_severe = _is_more_severe(view, sent) and not is_known
        if not (lost or more_severe):
            self._worse_since.pop((channel, view.id), None)
            return None
        since = self._worse_since.setdefault((channel, view.id), now)
        if QUORUM not in lost and (now - since < _WORSE_DELAY_S or (not more_severe and now - sent.at < _SAME_LOSS_S)):
            return None
        again = not more_severe and all(loss_key(channel, loss) in self._loss_seen_at for loss in lost)
        return "back" if again else "worse"

    def _is_routed_to(self, channel: config.Channel, view: IncidentReport) -> bool:
        if channel.kinds and view.cause.kind not in channel.kinds:
            if (view.quorum_lost or etcd_losses(view)) and "quorum" in channel.kinds:
                return True
            if all(
                own_cause((each.kind, each.subject)).kind not in channel.kinds for each in critical_consequences(view)
            ):
                return False
        if view.quorum_lost:
            # Ignore the channel's site filter, because a lost quorum affects every site.
            return True
        sites = self._sites(view)
        return not channel.sites or not sites or any(same_name(a, b) for a in sites for b in channel.sites)

    def _sites(self, view: IncidentReport) -> set[str]:
        """Return the sites that the incident concerns. An empty set means the whole fleet."""
        cause = view.cause
        sites = {cause.target} if cause.scope == "site" else set(map(self._site_of, affected_nodes(view)))
        cut_off = (
            node
            for fault in critical_consequences(view)
            if fault.kind == "link"
            for node in nodes_of((fault.kind, fault.subject))
        )
        return sites.union(map(self._site_of, cut_off)) if sites else sites

    # --- takeovers and cleanup ---------------------------------------------------------------------------------------

    def _take_over(self, epoch: int, now: float) -> list[Notification]:
        """Return the recent notifications that this controller did not send while it was a standby.

        The previous leader should have sent these notifications, but it may have died first.
        """
        if self.epoch is not None and epoch > self.epoch + 1:
            # The epoch (leadership term) has grown by more than one since this controller was last the leader. Either
            # another controller was the leader in between, or this controller has lost its saved state. In both cases
            # it is unknown which notifications were sent, so send every channel a summary.
            self._summaries = {channel.name: now + _CONFIRM_S for channel in self._channels}
            for sent in self._sent.values():
                sent.unconfirmed = True
        self.epoch = epoch
        assumed, self._assumed = self._assumed, {}
        for key in assumed.keys() & self._sent.keys():
            self._sent[key].ours, self._sent[key].unconfirmed = True, False
        return [notification for _, notification in assumed.values()]

    def _summarise(self, now: float, wall: float | None) -> list[Notification]:
        notifications = []
        for channel in self._channels:
            if now < self._summaries.get(channel.name, math.inf) or self.active_quiet_hours(channel.name, wall):
                continue
            open_incidents = [view for view in self._incidents.values() if view.state == "open"]
            is_silenced = self._windows.covering("", "", wall) or is_muted(active_mutes(self.mutes, wall))
            if is_silenced or any(view.cause.kind == "controller" for view in open_incidents):
                break
            del self._summaries[channel.name]
            if channel.recovery and (open_incidents or not self.skip_empty_summary):
                open_incidents = [view for view in open_incidents if self._is_routed_to(channel, view)]
                title, body = text.summary(open_incidents, self._url)
                faults = {
                    key: fault_grade for view in open_incidents for key, fault_grade in _reported_faults(view).items()
                }
                notifications.append(
                    Notification(
                        channel=channel.name,
                        incident=0,
                        what="summary",
                        severity=Severity.INFO,
                        title=f"[{self._fleet}] {title}",
                        text=body,
                        at=wall,
                        faults=faults,
                    )
                )
            self.skip_empty_summary &= bool(self._summaries)
        return notifications

    def _merge(self, incident_id: int, into: int | None) -> None:
        """Forget a merged incident, and move its records of sent notifications to the incident with the ID `into`."""
        del self._incidents[incident_id]
        for channel in self._channels:
            self._hand_over(channel.name, incident_id, into)

    def _hand_over(self, channel: str, incident_id: int, into: int | None) -> None:
        self._assumed.pop((channel, incident_id), None)
        self._handed_over.add((channel, incident_id))
        sent = self._sent.pop((channel, incident_id), None)
        if sent is None or sent.over or into is None:
            return
        other = self._sent.get((channel, into))
        if other is None or other.over:
            self._sent[channel, into] = sent
        else:
            other.faults = (sent.faults or {}) | (other.faults or {})
            other.advice |= sent.advice
            if other.member and sent.member and other.member.fault == sent.member.fault:
                nodes = tuple(sorted({*other.member.nodes, *sent.member.nodes}))
                other.member = WaveMember(other.member.fault, nodes, other.member.wave or sent.member.wave)
            other.ours, other.unconfirmed = other.ours or sent.ours, other.unconfirmed or sent.unconfirmed

    def _prune(self, now: float) -> None:
        ended = [view.id for view in self._incidents.values() if view.state != "open"]
        for each in ended:
            records = [sent for channel in self._channels if (sent := self._sent.get((channel.name, each))) is not None]
            if not any(sent.awaits_end for sent in records):
                del self._incidents[each]
        self._sent = {
            key: sent for key, sent in self._sent.items() if key[1] in self._incidents or now - sent.at < _REMEMBER_S
        }
        self._waves.prune(self._incidents)
        self._handed_over = {key for key in self._handed_over if key[1] in self._incidents}
        self._silences = {key: each for key, each in self._silences.items() if key in self._incidents}
        self._blips_warned_at = {key: at for key, at in self._blips_warned_at.items() if now - at < _REMEMBER_S}
        self._assumed = {key: each for key, each in self._assumed.items() if now - each[0] < _RESEND_WINDOW_S}
        self._differs_since = {key: each for key, each in self._differs_since.items() if key[1] in self._incidents}
        self._worse_since = {key: since for key, since in self._worse_since.items() if key[1] in self._incidents}
        self._loss_seen_at = {loss: at for loss, at in self._loss_seen_at.items() if now - at < _REMEMBER_S}

    # --- saving and restoring state ----------------------------------------------------------------------------------

    def snapshot(self, now: float, *, final: bool = True) -> NotificationState:
        """Return the notification state to save.

        `final` is false if the controller keeps running and may send more notifications after this save. If such a save
        is restored after a crash or from a backup, those later notifications are missing from it. The restored
        controller therefore sends a summary of the open incidents to every channel.
        """
        sent = [
            (channel, incident, msgspec.structs.replace(sent, at=now - sent.at))
            for (channel, incident), sent in self._sent.items()
        ]
        lost = {loss: now - at for loss, at in self._loss_seen_at.items()}
        return NotificationState(
            sent=sent,
            quorum=lost,
            ended=[
                msgspec.structs.replace(view, faults={}, timeline=(), notes=(), lost=(), episodes={})
                for view in self._incidents.values()
                if view.state != "open"
            ],
            assumed=[(now - at, notification) for at, notification in self._assumed.values()],
            summaries=[each.name for each in self._channels if not final or each.name in self._summaries],
            epoch=self.epoch,
            spikes=self._spikes.snapshot(now),
            blips={key: now - at for key, at in self._blips_warned_at.items()},
            obstacles=dict(self._obstacles.remedies),
        )

    def restore(self, state: NotificationState, incidents: Iterable[IncidentReport], now: float) -> None:
        """Restore saved notification state. `incidents` holds the restored open and recently ended incidents."""
        names = {channel.name for channel in self._channels}
        self._sent = {
            (channel, incident): msgspec.structs.replace(sent, at=now - sent.at)
            for channel, incident, sent in state.sent
            if channel in names
        }
        self._loss_seen_at = {loss: now - age for loss, age in state.quorum.items()}
        self._assumed = {
            (notification.channel, notification.incident): (now - age, notification)
            for age, notification in state.assumed
        }
        self._blips_warned_at = {key: now - age for key, age in state.blips.items()}
        self._summaries = dict.fromkeys(names.intersection(state.summaries), now + _CONFIRM_S)
        self._obstacles = KnownObstacles(state.obstacles)
        self._spikes, self.epoch = Spikes(state.spikes, now), state.epoch
        self._apply_changes([*state.ended, *(view for view in incidents if view.state != "merged")])
        for (_, incident), sent in self._sent.items():
            if sent.faults and incident in self._incidents:
                sent.faults = _with_machine_faults(sent.faults, self._incidents[incident])


def _with_machine_faults(reported: dict[str, str], view: IncidentReport) -> dict[str, str]:
    """Convert a record from before release 0.7, which had one entry with the codes of all of a machine's faults."""
    converted = {key: grade for key, grade in reported.items() if not key.startswith("machine:") or "/" in key}
    for key, fault in view.faults.items():
        node, _, subject = parse_fault(fault.subject)
        listed = reported.get(f"machine:{node}", "").split("+")
        has_subjects = any(each.startswith(f"{fault.state} ") for each in listed)
        if fault.kind == "machine" and (f"{fault.state} {subject}" if has_subjects else fault.state) in listed:
            converted[key] = fault.grade
    return converted


def _unsent(view: IncidentReport, now: float) -> _SentRecord:
    return _SentRecord(severity=view.severity, at=now, over=True, ours=False)


def _has_reminders(view: IncidentReport) -> bool:
    facts = (fault.facts for fault in view.faults.values())
    return any(not isinstance(each, MachineFault) or each.check.has_reminders for each in facts)


def _is_more_severe(view: IncidentReport, sent: _SentRecord) -> bool:
    return SEVERITY_ORDER.index(view.severity) > SEVERITY_ORDER.index(sent.severity)


def _reported_faults(view: IncidentReport) -> dict[str, str]:
    """Return the faults that a notification about the incident lists, with the state of each."""
    return {key: fault.grade for key, fault in view.faults.items() if view.state == "open" and not fault.implied}


def _advice(view: IncidentReport) -> set[str]:
    """Return a key for each piece of advice that often becomes known only after an incident's first notification."""
    if view.state != "open":
        return set()
    links = [fault.facts for fault in view.faults.values() if isinstance(fault.facts, LinkFacts) and not fault.implied]
    diagnoses = {f"obstacle:{code}" for facts in links for code in facts.obstacles}
    diagnoses |= {f"{lockout.kind}:{lockout.node}" for facts in links for lockout in facts.lockouts}
    diagnoses |= {f"unrepaired:{node}" for facts in links for node in facts.unrepaired}
    diagnoses |= {each.key for each in view.restarts if each.is_final}
    return diagnoses | {f"approve:{pair}" for pair in view.awaiting}


def _is_covered(fault: IncidentFault, view: IncidentReport, sent: _SentRecord, now: float) -> bool:
    """Return whether a newly failed link needs no update, because a recent notification already reported its outage.

    When a whole network fails, some of its dead links are often detected only after the first notification.
    """
    recent = not sent.updates and now - sent.at <= SIMULTANEOUS_S and sent.title == view.title
    return recent and fault.kind == "link" and fault.is_cause and fault.grade == grade("link", view.cause.state)
