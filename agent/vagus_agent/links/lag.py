"""Estimates how late this machine and its peers are running, so that a busy node is not mistaken for a failed link."""

from __future__ import annotations

from math import inf
from typing import Final

from vagus_protocol.messages import System

# Event loop lag below this many seconds is ordinary scheduling delay.
ORDINARY_LAG_S: Final = 0.01
_NO_LAG_S: Final = 0.001
# When the event loop has been late, the agent waits longer for replies. The extra wait shrinks over time, with a
# half-life of this many seconds.
_LAG_HALF_LIFE_S: Final = 2.0
# Lag extends a timeout by at most this many seconds. Otherwise a peer could hide a dead path by reporting a large lag.
LAG_CAP_S: Final = 0.5
# On a machine that is starved of CPU, wait at least this many seconds longer for replies. The delay of the agent's own
# event loop is too low an estimate, because tunnel daemons wait for the CPU too. In a test on two overloaded cores, a
# daemon was silent for 0.46 s while the agent was only 0.03 s late (docs/contributing/decisions/0003).
_STARVED_LAG_S: Final = 0.4
_STARVED_PSI: Final = 0.7
# Thresholds for deciding that the machine is starved of CPU. It is starved if its CPU pressure (PSI) reaches
# `_STARVED_PSI`. PSI is a 10 s average and reacts slowly. So the lower threshold `_QUEUED_PSI` applies while there are
# at least `_STARVED_PER_CORE` runnable tasks per core. On a kernel without PSI, both the current and the mean number of
# tasks per core must reach `_STARVED_PER_CORE`. The mean keeps a brief peak from counting.
_STARVED_PER_CORE: Final = 6
_QUEUED_PSI: Final = 0.3
# Timeouts are extended once a probe and its echo have waited unread in sockets for more than this many seconds.
_BEHIND_S: Final = 0.04
# A longer wait counts as this many seconds, so that a slow agent cannot hide a dead path.
_MAX_BEHIND_S: Final = 1.0


def is_cpu_starved(system: System) -> bool:
    """Return whether tasks are queuing for the CPU, judged by their number and by CPU pressure (PSI) if available."""
    many = _STARVED_PER_CORE * system.cores
    queued = (system.runnable or 0) >= many
    if system.psi_cpu is None:
        return queued and (system.active_mean is None or system.active_mean >= many)
    return system.psi_cpu.some >= (_QUEUED_PSI if queued else _STARVED_PSI)


class LoopLag:
    def __init__(self, now: float) -> None:
        self.recent_s = 0.0
        self.starved = False
        self._recorded_at = now
        self._worst_s = 0.0

    @property
    def allowance_s(self) -> float:
        """Return how much longer this node and its peers should wait for replies."""
        lag = self.recent_s if self.recent_s > ORDINARY_LAG_S else 0.0
        return max(lag, _STARVED_LAG_S) if self.starved else lag

    def record(self, late_s: float, now: float) -> None:
        """Record that a timer has fired `late_s` after its time."""
        self.recent_s *= 0.5 ** ((now - self._recorded_at) / _LAG_HALF_LIFE_S)
        self._recorded_at = now
        if late_s > ORDINARY_LAG_S:
            self.recent_s = max(self.recent_s, min(late_s, LAG_CAP_S))
            self._worst_s = max(self._worst_s, late_s)
        elif self.recent_s < _NO_LAG_S:
            self.recent_s = 0.0

    def pop_worst(self) -> float:
        worst, self._worst_s = self._worst_s, 0.0
        return worst


class AnswerDelay:
    """Tracks how long a pair's probes and echoes have recently waited for the two agents to read them.

    The round trip leaves this time out. If timeouts did too, every late answer of a slow agent would cause a burst of
    probes, which would make its next answers later still.
    """

    __slots__ = ("_peak_s", "_recorded_at")

    def __init__(self) -> None:
        self._peak_s, self._recorded_at = 0.0, -inf

    def record(self, waited_s: float, now: float) -> None:
        if waited_s > _BEHIND_S:
            self._peak_s, self._recorded_at = max(min(waited_s, _MAX_BEHIND_S), self._recent_s(now)), now

    def allowance_s(self, now: float) -> float:
        """Return how much longer to wait before a probe counts as missed."""
        recent_s = self._recent_s(now)
        return 2 * recent_s if recent_s > _BEHIND_S else 0.0

    def is_overloaded(self, now: float) -> bool:
        """Return whether packets wait so long that the extra probes for measuring loss should pause."""
        return self._recent_s(now) > _MAX_BEHIND_S / 2

    def _recent_s(self, now: float) -> float:
        decay: float = 0.5 ** ((now - self._recorded_at) / _LAG_HALF_LIFE_S)
        return self._peak_s * decay
