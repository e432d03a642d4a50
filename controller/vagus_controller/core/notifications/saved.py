"""The saved format of the notification state."""

from __future__ import annotations

from msgspec import Struct, field

from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.core.notifications.sent import SentRecord


class NotificationState(Struct, kw_only=True):
    """The notification state that is saved across restarts.

    - `sent` holds tuples of (channel, incident ID, last notification).
    - `ended` holds the ended incidents whose "over" notification has not been sent yet.

    The other fields are the snapshots of the other stages.
    """

    sent: list[tuple[str, int, SentRecord]] = field(name="told", default=[])
    ended: list[IncidentReport] = []
    assumed: list[tuple[float, Notification]] = []
    summaries: list[str] = []
    epoch: int | None = None
    obstacles: dict[str, str] = {}
