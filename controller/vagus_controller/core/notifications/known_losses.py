"""Remembers which losses (see `losses.py`) each channel knows of, so that none is notified twice."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Final

from vagus_controller.config import Channel
from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.notifications.losses import loss_key, losses_of
from vagus_controller.core.notifications.sent import REMEMBER_S

# If a serious fault (such as a lost quorum or a dead node) ends and comes back within this many seconds, no second
# notification is sent.
SAME_LOSS_S: Final = 30.0


class KnownLosses:
    def __init__(self) -> None:
        # When each loss was last seen, for each channel that has been notified of it. `loss_key` builds the keys.
        self._seen_at: dict[str, float] = {}
        self._tracked_at = math.inf

    def track(self, channels: Iterable[Channel], incidents: Iterable[IncidentReport], now: float) -> None:
        lost = {loss for view in incidents for loss in losses_of(view)}
        # Look back from the previous call, so that a stall of the controller does not make an ongoing loss look new.
        before, self._tracked_at = min(self._tracked_at, now), now
        for channel in channels:
            self._seen_at |= {
                loss_key(channel.name, loss): now for loss in lost if self.is_known(channel.name, loss, before)
            }

    def is_known(self, channel: str, loss: str, now: float) -> bool:
        at = self._seen_at.get(loss_key(channel, loss))
        return at is not None and now - at <= SAME_LOSS_S

    def has_happened_before(self, channel: str, loss: str) -> bool:
        return loss_key(channel, loss) in self._seen_at

    def record(self, channel: str, view: IncidentReport, now: float) -> None:
        self._seen_at |= {loss_key(channel, loss): now for loss in losses_of(view)}

    def prune(self, now: float) -> None:
        self._seen_at = {loss: at for loss, at in self._seen_at.items() if now - at < REMEMBER_S}

    def snapshot(self, now: float) -> dict[str, float]:
        return {loss: now - at for loss, at in self._seen_at.items()}

    def restore(self, ages: Mapping[str, float], now: float) -> None:
        self._seen_at = {loss: now - age for loss, age in ages.items()}
