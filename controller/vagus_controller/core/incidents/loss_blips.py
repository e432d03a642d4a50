"""Tells lasting packet loss, in which a link may be down for a moment, from an outage."""

from __future__ import annotations

import math
from collections.abc import Sequence

from vagus_controller.core.detect.link.status import DEAD, LOSSY
from vagus_controller.core.incidents.occurrences import BLIP_S
from vagus_controller.core.incidents.scopes import Trouble


class LossAndOutages:
    """Measures how long the links of one incident's cause have lost packets, and how long they were down."""

    def __init__(self) -> None:
        self.had_lasting_outage = False
        self._lossy_s = 0.0
        self._down_since = math.inf
        self._updated_at = math.inf

    @property
    def is_mainly_loss(self) -> bool:
        """Whether packet loss has lasted at least `BLIP_S` seconds, and every outage was shorter than that."""
        return self._lossy_s >= BLIP_S and not self.had_lasting_outage

    def update(self, links: Sequence[Trouble], now: float) -> bool:
        """Note the present states of the cause's links. Return whether `is_mainly_loss` has changed."""
        before = self.is_mainly_loss
        if dead := [each.verdict.since if each.verdict else now for each in links if each.state in DEAD]:
            self._down_since = min(self._down_since, *dead)
            self.had_lasting_outage |= now - self._down_since >= BLIP_S
        else:
            self._down_since = math.inf
            if any(each.state in LOSSY for each in links):
                self._lossy_s += max(now - self._updated_at, 0.0)
        self._updated_at = now
        return self.is_mainly_loss != before
