"""Collects the events that follow when the controller loses or regains contact with the fleet.

Without its broker, the controller records an unknown state for every node and link, and later their recovery. These
events say nothing about the fleet itself, so they belong in the timeline entry about the broker.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final, NamedTuple

from vagus_controller.models.records import Severity
from vagus_controller.models.views import EventEntry

_BAD: Final = (Severity.WARNING, Severity.CRITICAL)
_VERDICTS: Final = ("liveness", "link", "quorum", "load", "machine")
# The kinds of event that every node causes when the broker stops or starts.
_SIDE_EFFECTS: Final = ("offline", "gap", "uplink")


class ContactChange(NamedTuple):
    """One loss or return of contact. `own` holds the controller's events about itself, and `effects` the others."""

    is_loss: bool
    own: list[EventEntry]
    effects: list[EventEntry]

    @property
    def lead(self) -> EventEntry:
        """Return the event that describes the change best."""
        return max(self.own, key=lambda row: (row.kind == "session", row.severity in (Severity.CRITICAL, Severity.OK)))


def contact_changes(events: Sequence[EventEntry], before_s: float, after_s: float) -> list[ContactChange]:
    """Return the changes of contact in `events`, which must be ordered oldest first.

    An effect may follow the change by `after_s` seconds. It may precede a loss by `before_s` seconds, because reports
    are overdue before the controller notices that it has lost contact.
    """
    changes: list[ContactChange] = []
    for row in events:
        if row.source == "controller" and row.kind in ("session", "controller"):
            is_loss, last = row.severity in _BAD, changes[-1] if changes else None
            if (
                last
                and (last.is_loss, last.own[0].subject) == (is_loss, row.subject)
                and row.at - last.own[0].at <= after_s
            ):
                last.own.append(row)
            else:
                changes.append(ContactChange(is_loss, [row], []))
    starts = [change.own[0].at for change in changes]
    was_unknown: dict[tuple[str, str], bool] = {}
    for row in events:
        follows_loss = follows_return = row.kind in _SIDE_EFFECTS and row.severity not in _BAD
        if row.source == "controller" and row.kind in _VERDICTS:
            follows_loss = row.severity is Severity.UNKNOWN or (row.kind, row.severity) == ("liveness", Severity.INFO)
            follows_return = was_unknown.get((row.kind, row.subject), False) and row.severity not in _BAD
            was_unknown[row.kind, row.subject] = follows_loss
        index = bisect_right(starts, row.at)
        previous = changes[index - 1] if index and row.at - starts[index - 1] <= after_s else None
        if previous and (follows_loss if previous.is_loss else follows_return):
            previous.effects.append(row)
        elif follows_loss and index < len(changes) and changes[index].is_loss and starts[index] - row.at <= before_s:
            changes[index].effects.append(row)
    return changes
