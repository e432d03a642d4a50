"""Finds out why Tailscale is silent, in the two cases that its status does not show.

- If tailscaled's socket is closed, systemd knows whether the unit has failed.
- If tailscaled runs but no peer answers, two kinds of ping tell a broken tunnel from other causes:

| plain ping, beside the tunnel | TSMP ping, inside the tunnel | cause |
| --- | --- | --- |
| no reply | no reply | the network, a relay or the peer |
| reply | reply | access rules, a firewall or the peer's agent |
| reply | no reply | tailscaled carries nothing |
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from math import inf
from time import monotonic
from typing import Final

from vagus_agent.base.schedule import periods, ticks
from vagus_agent.collectors.units import UnitProbe
from vagus_agent.config import Address, TailscaleConfig
from vagus_agent.overlay import localapi

# Seconds for which the tunnels must fail the test. After an outage, WireGuard repeats its handshake within 5 s.
_BROKEN_AFTER_S: Final = 8.0
# Seconds after the start of a silence in which the tests run often, so that the first notification has their result.
_URGENT_S: Final = 30.0
_MAX_PINGED: Final = 8


class SilenceDiagnosis:
    """Runs no test while Tailscale works."""

    def __init__(self, units: UnitProbe) -> None:
        self._units = units
        self._wakeup = ticks.Wakeup()
        self._is_closed = False
        self._silent_peers: Sequence[Address] = ()
        self._urgent_until = 0.0
        self._broken_since: float | None = None
        self.carries_nothing = False

    def update(self, silent_peers: Sequence[Address], now: float, *, is_closed: bool) -> None:
        """`silent_peers` has an address of each peer that Tailscale lists, or is empty if any of them answers."""
        if (is_closed, bool(silent_peers)) != (self._is_closed, bool(self._silent_peers)):
            self._urgent_until, self._broken_since, self.carries_nothing = now + _URGENT_S, None, False
            self._wakeup.set()
        self._is_closed, self._silent_peers = is_closed, silent_peers

    async def run(self, tailscale: TailscaleConfig) -> None:
        while True:
            is_urgent = monotonic() < self._urgent_until
            is_needed = bool(self._silent_peers) or (self._is_closed and is_urgent)
            period = periods.TAILSCALE_SILENCE
            period_s = period.active_s if is_urgent or self._is_undecided else period.calm_s
            if await self._wakeup.wait(period_s if is_needed else inf):
                continue
            if self._is_closed:
                self._units.check_soon()
            elif self._silent_peers:
                await self._test_tunnels(tailscale)

    @property
    def _is_undecided(self) -> bool:
        return self._broken_since is not None and not self.carries_nothing

    async def _test_tunnels(self, tailscale: TailscaleConfig) -> None:
        peers, started_at = self._silent_peers[:_MAX_PINGED], monotonic()
        inside, beside = await asyncio.gather(
            asyncio.gather(*(localapi.answers_ping(tailscale, peer) for peer in peers)),
            asyncio.gather(*(localapi.answers_ping(tailscale, peer, kind="disco") for peer in peers)),
        )
        if any(inside) or not self._silent_peers:
            self._broken_since, self.carries_nothing = None, False
        elif any(beside):
            self._broken_since = self._broken_since or started_at
            self.carries_nothing |= monotonic() - self._broken_since >= _BROKEN_AFTER_S
        else:
            # One lost ping must not withdraw the result, and with it the planned restart.
            self.carries_nothing &= self._broken_since is not None
            self._broken_since = None
