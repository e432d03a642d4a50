"""Limits how often tailscaled is restarted.

An attempt has an age instead of a date, because the wall clock can jump. The age grows only by time that was measured
within one boot. A reboot can therefore make the limit last longer, but never shorter.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Struct

MAX_ATTEMPTS: Final = 2
WINDOW_S: Final = 6 * 3600.0
# The minimum seconds between two attempts. A new tailscaled needs time to connect before anyone can judge it.
GAP_S: Final = 120.0


class RestartAttempts(Struct, frozen=True):
    """The ages of the recent attempts, as of `uptime_s` in the boot with the ID `boot`."""

    boot: str
    uptime_s: float
    ages_s: tuple[Annotated[float, Meta(ge=0)], ...]

    @property
    def left(self) -> int:
        return max(MAX_ATTEMPTS - len(self.ages_s), 0)

    @property
    def allows_another(self) -> bool:
        return self.left > 0 and all(age >= GAP_S for age in self.ages_s)

    def at(self, boot: str, uptime_s: float) -> RestartAttempts:
        """Return the attempts that still count at the given moment."""
        # After a reboot, not even the uptime counts: a container sees the uptime of its host.
        elapsed_s = max(uptime_s - self.uptime_s, 0.0) if boot == self.boot else 0.0
        ages_s = (age + elapsed_s for age in self.ages_s)
        return RestartAttempts(boot, uptime_s, tuple(age for age in ages_s if age < WINDOW_S))

    def with_another(self) -> RestartAttempts:
        return RestartAttempts(self.boot, self.uptime_s, (*self.ages_s, 0.0))
