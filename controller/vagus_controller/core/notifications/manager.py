"""Connects the incident tracker to the notification policy, and decides when to save the state of both.

`Incidents` turns the detectors' verdicts and the ledger entries into incidents. `NotificationPolicy` turns changed
incidents into notifications. `IncidentManager` passes the notifications to the outbox.

The engine owns one `IncidentManager`. Like the rest of the core, the manager does no I/O and sends all output through
the outbox. In its methods, `now` is monotonic time and `wall` is Unix time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

import msgspec

from vagus_controller.core.absence.facts import Absence
from vagus_controller.core.downtime import Downtime
from vagus_controller.core.incidents import migrations, timeline_text
from vagus_controller.core.incidents.elections import ElectionNote
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_controller.core.incidents.occurrences import SavedSeries
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.core.notifications.policy import NotificationPolicy
from vagus_controller.core.notifications.saved import NotificationState
from vagus_controller.core.outbox import Outbox
from vagus_controller.models.records import IncidentView, NoteView
from vagus_protocol.tolerance import from_later_json

# Minor changes to incidents are saved and published at most once in this many seconds. This limits disk writes, because
# each save of a large incident writes about 60 kB.
_SAVE_INTERVAL_S: Final = 2.0


class IncidentOutbox(Outbox, Protocol):
    """An `Outbox` that also stores incidents and delivers notifications."""

    def new_incident_id(self, above: int) -> int:
        """Return an unused incident ID that is greater than `above`."""

    def incident(self, incident: IncidentView) -> None:
        """Record a new or changed incident in the history."""

    def notify(self, notifications: Sequence[Notification]) -> list[Notification]:
        """Queue notifications for delivery, and return any older ones that were dropped to make room."""

    def unsent(self) -> list[Notification]:
        """Return the queued notifications that their channels have not accepted yet."""

    def save_incidents(self, state: bytes) -> None:
        """Write `state` to disk. After a restart, these bytes are passed to `IncidentManager.restore`."""


class _SavedIncidentState(msgspec.Struct):
    incidents: msgspec.Raw
    notices: NotificationState
    unsent: list[Notification]
    # The Unix time of the save, or None if it is unknown. All other times are saved as ages.
    saved_at: float | None = None
    # The monotonic time from which the ages are counted. `history/incident_parts.py` needs it.
    saved_monotonic: float = 0.0
    occurrences: list[SavedSeries] = []
    # The elections that are not in `occurrences` yet, with ages instead of times.
    elections: list[ElectionNote] = []


class IncidentManager:
    """Updates the incidents (`tracker`), sends the notifications that are due (`policy`), and saves both."""

    def __init__(self, tracker: Incidents, policy: NotificationPolicy, outbox: IncidentOutbox) -> None:
        self.tracker = tracker
        self.policy = policy
        self._outbox = outbox
        # The elections that still wait for an explanation. The first tick after a restart counts the restored ones.
        self.uncounted: list[ElectionNote] = []
        self.restored_elections: list[ElectionNote] = []
        # The incidents that changed since the last save, by ID.
        self._changed: dict[int, IncidentView] = {}
        # The most important fields of each open incident when it was last published, by ID. If one of these fields
        # changes, the incident is saved and published at once.
        self._published: dict[int, tuple[object, ...]] = {}
        self._save_due = 0.0
        self._saved_revision = 0
        # The state must also be saved when one of these changes: the epoch (leadership term), the incidents that caused
        # a move but are not shown to operators yet, and `uncounted`. This holds their values from the last tick.
        self._pending: tuple[object, ...] = ()
        self._downtime = Downtime()

    def tick(self, now: float, wall: float | None, *, leads: bool, epoch: int) -> None:
        """Update the incidents and send the notifications that are due.

        `wall` is None if the Unix time is unknown. The incidents then get 0 as their timestamps.
        """
        if downtime_s := self._downtime.tick(now, wall):
            self.tracker.add_downtime(downtime_s)
        while self.restored_elections:
            election = self.restored_elections.pop(0)
            self.tracker.on_brief_event(election._replace(at=election.at - downtime_s).verdict(), now)
        changed = self.tracker.tick(now, wall or 0.0)
        for report in changed:
            # A dict keeps insertion order. Remove the incident and add it again, so that incidents are published in the
            # order of their last change.
            self._changed.pop(report.id, None)
            self._changed[report.id] = report.view()
        self.policy.shares_messages = self.tracker.is_large_fleet
        outdated = self.tracker.undecided(now)
        notifications = self.policy.tick(
            changed, now, wall, leads=leads, epoch=epoch, new_troubles=self.tracker.new_troubles, outdated=outdated
        )
        if notifications:
            self.policy.on_queued(notifications, self._outbox.unsent(), now)
        for dropped in self._outbox.notify(notifications):
            self.policy.on_dropped(dropped, now)
        for incident_id, reasons in self.policy.holds.explanations.items():
            self.tracker.set_not_notified(incident_id, reasons)
        self.policy.holds.explanations.clear()
        before, self._pending = self._pending, (self.policy.standby.epoch, self.tracker.unannounced(), self.uncounted)
        is_significant = notifications or any(
            _significant_fields(incident) != self._published.get(incident.id) for incident in self._changed.values()
        )
        has_changes = self._changed or self._saved_revision != self.tracker.occurrences.revision
        if is_significant or before != self._pending or (has_changes and now >= self._save_due):
            self._save_due = now + _SAVE_INTERVAL_S
            self.save(now)

    def on_absence(self, absence: Absence, now: float, wall: float) -> None:
        if (incident := self.tracker.on_absence(absence, now, wall)) is not None:
            self.policy.on_ended_unseen(incident)

    def on_delivered(self, notification: Notification, wall: float) -> None:
        """Add a delivered notification to its incident's timeline."""
        text = timeline_text.notified(notification.channel, notification.title)
        for incident in (notification.incident, *notification.other_incidents):
            self.tracker.remark(incident, text, wall)

    # --- Saving and restoring state ----------------------------------------------------------------------------------

    def save(self, now: float, *, final: bool = False) -> None:
        """Save the state and publish the changed incidents.

        `final` is true for the last save before the controller stops, after which no more notifications are sent.
        """
        saved = _SavedIncidentState(
            incidents=msgspec.Raw(self.tracker.dump_state(now)),
            notices=self.policy.snapshot(now, final=final),
            unsent=self._outbox.unsent(),
            saved_at=self._downtime.saved_at(now),
            saved_monotonic=now,
            occurrences=self.tracker.occurrences.snapshot(now),
            elections=[each._replace(at=now - each.at) for each in (*self.restored_elections, *self.uncounted)],
        )
        self._saved_revision = self.tracker.occurrences.revision
        self._outbox.save_incidents(msgspec.json.encode(saved))
        for view in self._changed.values():
            self._published.pop(view.id, None)
            if view.state == "open":
                self._published[view.id] = _significant_fields(view)
            self._outbox.incident(view)
        self._changed.clear()

    def restore(self, state: bytes, now: float) -> str:
        """Restore the state that a previous run saved, and queue its unsent notifications again.

        Return "" on success. If the state is corrupt, restore nothing and return the error.
        """
        try:
            saved = from_later_json(migrations.incident_state(state), _SavedIncidentState)
        except msgspec.MsgspecError as error:
            return str(error)
        self.tracker.occurrences.restore(saved.occurrences, now)
        if damage := self.tracker.restore(bytes(saved.incidents), now):
            return damage
        self.policy.restore(saved.notices, self.tracker.reports(now), now)
        self._downtime.restore(saved.saved_at, now)
        self.restored_elections = [each._replace(at=now - each.at) for each in saved.elections]
        self._outbox.notify(saved.unsent)
        self._published = {incident.id: _significant_fields(incident) for incident in self.tracker.open(now)}
        return ""

    # --- Operator actions --------------------------------------------------------------------------------------------

    def acknowledge(self, incident_id: int, now: float, wall: float, *, who: str) -> IncidentView:
        view = self.tracker.acknowledge(incident_id, who, now, wall)
        return self._record_action("acknowledge", view, "", who, now)

    def note(self, incident_id: int, text: str, now: float, wall: float, *, who: str) -> IncidentView:
        view = self.tracker.note(incident_id, text, who, now, wall)
        return self._record_action("note", view, text, who, now)

    def note_archived(self, view: IncidentView, text: str, now: float, wall: float, *, who: str) -> IncidentView:
        """Add a note to an incident that ended so long ago that only the history has it."""
        notes = (*view.notes, NoteView(at=wall, who=who, text=text))
        return self._record_action("note", msgspec.structs.replace(view, notes=notes), text, who, now)

    def resolve(self, incident_id: int, note: str, now: float, wall: float, *, who: str) -> IncidentView:
        view = self.tracker.resolve(incident_id, note, who, now, wall)
        return self._record_action("resolve", view, note, who, now)

    def _record_action(self, action: str, view: IncidentView, text: str, who: str, now: float) -> IncidentView:
        reason = timeline_text.ledger_reason(view.id, view.title, text)
        self._outbox.decision(who, action, view.subject or "fleet", reason)
        self._changed[view.id] = view
        self.save(now)
        return view


def _significant_fields(view: IncidentView) -> tuple[object, ...]:
    """Return the incident's most important fields. A change in one of these fields is saved and published at once."""
    return (view.state, view.severity, view.title, view.did, view.acknowledged_by, len(view.notes))
