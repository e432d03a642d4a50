"""Data types for the controller's absence. All times are Unix times."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct


class AbsenceKind(StrEnum):
    # The controller's machine booted together with other machines of its home.
    POWER_CUT = "power cut"
    CRASH = "crash"


class Gap(Struct, frozen=True, kw_only=True):
    """What the controller knew when its machine went down without a shutdown.

    `host` is that machine's node, or the controller's name if it has no agent. `boots` has the boot ID of each node
    that had not announced a shutdown, and `silent` names those that had already stopped reporting. If the machine goes
    down again before the gap is explained, only `times` and `last_ran_at` change.
    """

    host: str
    began_at: float
    last_ran_at: float
    boots: dict[str, str]
    silent: frozenset[str] = frozenset()
    times: int = 1


class SavedRun(Struct, frozen=True, kw_only=True):
    """One run of the controller. `boot` is its machine's boot ID, and `gap` is not explained yet."""

    boot: str = ""
    has_stopped: bool = False
    gap: Gap | None = None


class Absence(Struct, frozen=True, kw_only=True):
    """An explained gap. If `is_timed` is false, `ended_at` comes from a clock that may have stood still."""

    kind: AbsenceKind
    host: str
    # The host's home, or "" if that is unknown.
    home: str
    began_at: float
    ended_at: float
    is_timed: bool
    times: int
    # The nodes that booted together with the host, and the host itself.
    together: tuple[str, ...]
    # The home's other nodes that rebooted, with the seconds from the host's boot to theirs.
    others: dict[str, float]
    kept_running: tuple[str, ...]
    missing: tuple[str, ...]
    # For how long the controller was certainly down. This replaces a length that the clocks do not show at all.
    min_length_s: float = 0.0

    @property
    def length_s(self) -> float:
        return max(self.ended_at - self.began_at, self.min_length_s)
