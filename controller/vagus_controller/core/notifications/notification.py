"""The message that a channel receives."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.core.incidents.report import NotificationKind
from vagus_controller.models.records import CauseView, Severity


class Progress(Struct, frozen=True, kw_only=True):
    """How far a notification has got. The keys are hashes of a target and a part of the message."""

    # The Unix time of the first attempt that reached a target, or may have reached one.
    since: float
    reached: frozenset[str] = frozenset()
    # The Unix times of the attempts that were sent in full and then timed out.
    unanswered: dict[str, tuple[float, ...]] = {}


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
    # For a fault that keeps returning, how often it has occurred. Otherwise 0.
    times: int = 0
    # The other incidents that the same message reports (see `bundles.py` and `waves.py`).
    other_incidents: tuple[int, ...] = ()
    # If several nodes with the same fault share the message, the nodes that it is due for.
    nodes: tuple[str, ...] = ()
    # For a recovery, the text to send if its alert was never delivered.
    text_if_missed: str = ""
    # None while it is certain that no target has the notification.
    progress: Progress | None = None

    @property
    def has_arrived(self) -> bool:
        """Whether at least one of the channel's targets has accepted the notification."""
        return self.progress is not None and bool(self.progress.reached)

    @property
    def is_about_contact(self) -> bool:
        """Whether this says that the controller lacks its line or its contact with the fleet now."""
        return self.cause is not None and self.cause.kind == "controller" and self.what != "over"

    def replacing(self, undelivered: Notification | None) -> Notification:
        """Return the notification to queue in place of an older one about the same incident."""
        return replace(self, text=self.text_if_missed) if undelivered and self.text_if_missed else self
