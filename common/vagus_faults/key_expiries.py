"""Knows when each node's Tailscale key expires. Nodes that were set up together share one warning."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

_DAY_S: Final = 86_400.0
# A warning also names the keys that expire up to this many seconds after its own.
_NAMED_WITHIN_S: Final = 7 * _DAY_S
# A report's time left is some minutes old. A smaller change than this many seconds is no new date.
_SAME_DATE_S: Final = 3600.0


class _Key(NamedTuple):
    expires_at: float
    has_warning: bool


class KeyExpiries:
    def __init__(self, is_reporting: Callable[[str, float], bool]) -> None:
        self._is_reporting = is_reporting
        self._keys: dict[str, _Key] = {}

    def note(self, node: str, left_s: float | None, now: float, *, has_warning: bool) -> None:
        """`left_s` is None if the key never expires."""
        known = self._keys.pop(node, None)
        if left_s is not None:
            at = now + left_s
            is_same = known is not None and abs(known.expires_at - at) < _SAME_DATE_S
            self._keys[node] = _Key(known.expires_at if known and is_same else at, has_warning)

    def is_covered(self, node: str, now: float) -> bool:
        """Return whether another node has, or is about to get, a warning that is early enough for this one too."""
        own = self._keys.get(node)
        if own is None or own.has_warning:
            return False
        return any(
            key.expires_at < own.expires_at + _DAY_S
            if key.has_warning
            else now < key.expires_at and (key.expires_at, name) < (own.expires_at, node)
            for name, key in self._others(node, now)
            if own.expires_at <= key.expires_at + _NAMED_WITHIN_S
        )

    def named_with(self, node: str, now: float) -> tuple[str, ...]:
        until = self._keys[node].expires_at + _NAMED_WITHIN_S if node in self._keys else now
        return tuple(sorted(name for name, key in self._others(node, now) if now < key.expires_at <= until))

    def _others(self, node: str, now: float) -> list[tuple[str, _Key]]:
        return [(name, key) for name, key in self._keys.items() if name != node and self._is_reporting(name, now)]
