"""The saved format of the notification state."""

from __future__ import annotations

from msgspec import Struct, field

from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.core.notifications.sent import SentRecord
from vagus_controller.core.notifications.spikes import KnownSpike


class NotificationState(Struct, kw_only=True):
    """The notification state that is saved across restarts.

    - `sent` holds tuples of (channel, incident ID, last notification).
    - `quorum` and `spikes` are only read. Releases before 0.8 store the reported losses and spikes there.
    - `ended` holds the ended incidents whose "over" notification has not been sent yet.

    The other fields are the snapshots of the other stages.
    """

    sent: list[tuple[str, int, SentRecord]] = field(name="told", default=[])
    quorum: dict[str, float] = {}
    ended: list[IncidentReport] = []
    assumed: list[tuple[float, Notification]] = []
    summaries: list[str] = []
    epoch: int | None = None
    spikes: list[KnownSpike] = []
    obstacles: dict[str, str] = {}
