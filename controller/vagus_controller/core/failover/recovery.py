"""Measures how long a preferred path has been healthy while a pair waits to fail back to it.

An interruption normally restarts this time. There are three exceptions, in which a brief interruption is no evidence
against the path:

- The path in use failed too. A node has then stalled, restarted or lost its uplink.
- The path never became unusable, and either a failback was rolled back or the path in use missed probes too.
- The path's last reply was only too old, as when a rarely probed link has just begun to probe often.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from vagus_controller.core.detect.link.status import LinkStatus, ProofGap

# An interruption of more than this many seconds always restarts the wait. The limit covers a trial and the backoff
# after its first or second failure (`trials.py`), so a failback that keeps failing gets only two quick retries.
BRIEF_S: Final = 30.0


@dataclass(slots=True)
class _Interruption:
    since: float
    is_trial: bool = False
    was_unusable: bool = False
    both_unproven: bool = False
    both_failing: bool = False
    is_only_outdated: bool = True

    def is_excused(self, now: float) -> bool:
        is_inconclusive = not self.was_unusable and (self.is_trial or self.both_unproven or self.is_only_outdated)
        return now - self.since <= BRIEF_S and (self.both_failing or is_inconclusive)


class PathRecovery:
    """The health of one path of one pair. Create it when the path becomes healthy."""

    __slots__ = ("_interruption", "_since")

    def __init__(self, now: float) -> None:
        self._since = now
        self._interruption: _Interruption | None = None

    def healthy_for_s(self, now: float) -> float | None:
        """Return how long the path has been healthy, or None during an interruption."""
        return now - self._since if self._interruption is None else None

    def on_healthy(self, now: float) -> None:
        if self._interruption is not None and not self._interruption.is_excused(now):
            self._since = now
        self._interruption = None

    def on_unhealthy(self, link: LinkStatus, in_use: LinkStatus, now: float) -> None:
        """Start or continue an interruption of `link`."""
        interruption = self._interruption = self._interruption or _Interruption(now)
        interruption.was_unusable |= link.unusable
        interruption.both_unproven |= not (link.proven or in_use.proven)
        interruption.both_failing |= link.is_failing and in_use.is_failing
        interruption.is_only_outdated &= {proof.gap for proof in link.missing} == {ProofGap.OLD_REPLY}

    def on_trial(self, now: float) -> None:
        """Record that a move to the path has started."""
        self._interruption = self._interruption or _Interruption(now, is_trial=True)
