"""Shares the state of the push checks' jobs with the other controllers."""

from __future__ import annotations

import math
from typing import Final

from vagus_controller.core.checks.pushes import PushChecks, SavedPushes
from vagus_controller.storage.tables import Mailbox

MAILBOX: Final = "pushes"
# The least seconds between two messages: after a change of state, and after pushes that only confirm it.
_NEWS_S, _ROUTINE_S = 5.0, 60.0


class PushSharing:
    def __init__(self, pushes: PushChecks, mailbox: Mailbox) -> None:
        self._pushes = pushes
        self._mailbox = mailbox
        self._sent_at, self._revision, self._news = -math.inf, -1, -1

    def tick(self, now: float) -> None:
        pushes, mailbox = self._pushes, self._mailbox
        for sender, shared in mailbox.pop(SavedPushes).items():
            pushes.merge(sender, shared)
        wait_s = _NEWS_S if pushes.news != self._news else _ROUTINE_S if pushes.revision != self._revision else math.inf
        if mailbox.is_shared and now - self._sent_at >= wait_s:
            self._sent_at, self._revision, self._news = now, pushes.revision, pushes.news
            if (snapshot := pushes.snapshot()).jobs or mailbox.content:
                mailbox.send(snapshot)
