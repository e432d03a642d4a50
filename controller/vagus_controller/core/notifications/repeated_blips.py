"""Decides when to warn of a node or line that keeps dropping out. Each gets at most one warning a day."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from vagus_controller.config import Channel
from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.notifications import wait
from vagus_controller.core.notifications.losses import loss_key
from vagus_controller.core.notifications.sent import REMEMBER_S, SentRecord
from vagus_controller.models.records import Severity

# This many blips of one node or link within `blips.WINDOW_S` seconds cause a warning.
_REPEATED: Final = 3
# Seconds after a notification about the same incident in which the warning is not sent.
_PAUSE_S: Final = 120.0


def _repeated(report: IncidentReport, wait_s: float) -> dict[str, int]:
    """Return the incident's faults that have been too brief to report several times, and how many times."""
    counts = {key: sum(each < wait.full_wait_s(wait_s) for each in lengths) for key, lengths in report.episodes.items()}
    return {key: number for key, number in counts.items() if number >= _REPEATED}


class RepeatedBlips:
    def __init__(self) -> None:
        # When each channel was last warned of a node's repeated blips. `loss_key` builds the keys.
        self._warned_at: dict[str, float] = {}

    def count(self, channel: Channel, view: IncidentReport, sent: SentRecord | None, now: float) -> int:
        """Return the number of blips to warn of, or 0 if no warning is due."""
        if not view.episodes or view.state != "open" or (view.faults and view.severity is Severity.CRITICAL):
            return 0
        if view.faults if sent is None or sent.over else sent.severity is Severity.CRITICAL:
            # Either the incident may yet be reported as usual, or the channel knows of something worse.
            return 0
        if sent is not None and not sent.over and now - sent.at < _PAUSE_S:
            # The channel has just been notified of this incident, so a second warning can wait.
            return 0
        reported = sent.faults or {} if sent is not None else {}
        repeated = {key: n for key, n in _repeated(view, wait.wait_s(channel, view)).items() if key not in reported}
        if all(loss_key(channel.name, key) in self._warned_at for key in repeated):
            return 0
        return max(repeated.values())

    def record(self, channel: str, view: IncidentReport, now: float) -> None:
        self._warned_at |= {loss_key(channel, key): now for key in view.episodes}

    def prune(self, now: float) -> None:
        self._warned_at = {key: at for key, at in self._warned_at.items() if now - at < REMEMBER_S}

    def snapshot(self, now: float) -> dict[str, float]:
        return {key: now - at for key, at in self._warned_at.items()}

    def restore(self, ages: Mapping[str, float], now: float) -> None:
        self._warned_at = {key: now - age for key, age in ages.items()}
