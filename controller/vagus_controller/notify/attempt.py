"""Decides which of a channel's targets an attempt sends to, and records what became of each.

A target is a mailbox, a chat, a topic or the like. Apprise's plugins call `is_delivered` before they send to a target,
and `mark_delivered` after it has accepted. Apprise forgets the answers after one dispatch, so vagus gives them.

A request that times out after it was sent has probably arrived, so it is repeated only after each of `_PAUSES_S`. If
the channel has delivered something else in the meantime, the pause ends early.
"""

from __future__ import annotations

import hashlib
import re
from math import inf
from typing import Any, Final
from urllib.parse import unquote

from msgspec.structs import replace

from vagus_controller.core.notifications.notification import Progress

_PAUSES_S: Final = (30.0, 600.0, inf)


class DeliveryAttempt:
    """`now` and `worked_at`, the time of the channel's latest complete delivery, are Unix times."""

    def __init__(self, progress: Progress | None = None, now: float = 0.0, worked_at: float = -inf) -> None:
        self.progress = progress or Progress(since=now)
        self.now, self._worked_at = now, worked_at
        # Whether a target that has not answered was left out, and whether it will get another copy later.
        self._has_skipped = self.is_postponed = False
        # The targets that were tried and have not accepted, and the keys of those that the plugin is sending to now.
        self._lacking: dict[str, object] = {}
        self._sending: list[str] = []
        self._has_failed = False

    def follow(self, service: Any, url: str) -> None:
        self._service, self._url = service, url
        service.is_delivered, service.mark_delivered = self.is_delivered, self.mark_delivered

    def is_delivered(self, target: object, per_message: bool = False) -> bool:
        key = self._key(target, per_message)
        times = self.progress.unanswered.get(key, ())
        if key in self.progress.reached:
            return True
        is_spent = len(times) > len(_PAUSES_S)
        if is_spent or (times and self._worked_at <= times[-1] <= self.now < times[-1] + _PAUSES_S[len(times) - 1]):
            self._has_skipped, self.is_postponed = True, self.is_postponed or not is_spent
            return True
        # The question about a whole part of the message comes first. It stands for the target if no other follows.
        others = () if self._has_failed else self._sending
        self._sending = [*(each for each in others if not _is_part(self._lacking.get(each))), key]
        self._lacking[key], self._has_failed = target, False
        return False

    def mark_delivered(self, target: object, per_message: bool = False) -> None:
        key = self._key(target, per_message)
        self._lacking.pop(key, None)
        if not (self._has_skipped and _is_part(target)):
            self.progress = replace(self.progress, reached=self.progress.reached | {key})

    def on_failure(self, *, is_unanswered: bool) -> None:
        self._has_failed = True
        while is_unanswered and self._sending:
            if (key := self._sending.pop()) in self._lacking:
                times = (*self.progress.unanswered.get(key, ()), self.now)
                self.progress = replace(self.progress, unanswered=self.progress.unanswered | {key: times})

    def lacking_names(self) -> list[str]:
        """Name the targets that did not accept. A plugin may put a target into a tuple, with labels and counters."""
        words = (word for each in self._lacking.values() for word in (each if type(each) is tuple else [each]))
        in_url = re.split(r"[/?&=,:\s][+#]?", unquote(self._url))
        return sorted({_shown(word) for word in words if "@" in str(word) or str(word).lstrip("+#") in in_url})

    def _key(self, target: object, per_message: bool) -> str:
        part, _ = self._service._slot(target, per_message)
        # A name still means the same target after the URL has changed. A position in the URL does not.
        name = repr(target) if isinstance(target, str | tuple) else f"{self._url} {_is_part(target) or target}"
        return hashlib.sha256(f"{part} {name}".encode(errors="replace")).hexdigest()[:8]


def _is_part(target: object) -> bool:
    """Return whether this is Apprise's marker for a whole part of the message, with all its targets."""
    return type(target) is object


def _shown(target: object) -> str:
    """Abbreviate all but an address or a chat's ID, because a topic or a device token works as a password."""
    name = str(target)
    ends = min(len(name) // 4, 4)
    is_public = isinstance(target, int) or ("@" in name and "/" not in name) or len(name) < 6
    return name if is_public else f"{name[:ends]}…{name[-ends:]}"
