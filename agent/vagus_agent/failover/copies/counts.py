"""Turns the kernel's counters into the totals that the agent reports."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple


class KernelCounts(NamedTuple):
    """One peer's counters, since the table was installed."""

    sent: int = 0
    sent_bytes: int = 0
    # The copies that were delivered, and the originals that arrived after their copy.
    first: int = 0
    late: int = 0


@dataclass(slots=True)
class CopyTotals:
    """One peer's totals since the agent started. They never decrease."""

    sent: int = 0
    sent_bytes: int = 0
    rescued: int = 0
    _first: int = 0
    _late: int = 0
    _last: KernelCounts = KernelCounts()  # noqa: RUF009  # A named tuple is immutable.

    def update(self, counts: KernelCounts) -> None:
        sent, sent_bytes, first, late = (max(new - old, 0) for new, old in zip(counts, self._last, strict=True))
        self._last = counts
        self.sent += sent
        self.sent_bytes += sent_bytes
        self._late += late
        # If the standby is the faster path, a copy is delivered while its original is still on its way. So count only
        # the copies of the previous update, whose originals have had time to arrive.
        self.rescued = max(self.rescued, self._first - self._late)
        self._first += first

    def restart(self) -> None:
        """Record that the kernel's counters start from 0 again."""
        self._last = KernelCounts()
