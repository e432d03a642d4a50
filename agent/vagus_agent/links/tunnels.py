"""The interface through which the agent reads the state of its WireGuard tunnels."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from vagus_agent.links.link import LinkMonitor
from vagus_protocol.messages import Transport


class Tunnels:
    """Used as it is on a node without tunnels. The subclass `WireGuardService` manages real ones."""

    @property
    def is_changing(self) -> bool:
        return False

    @property
    def is_applying(self) -> bool:
        return False

    @property
    def faults(self) -> dict[str, dict[str, str]]:
        return {}

    def set_traffic(self, carriers: Mapping[str, str]) -> None: ...

    def fit_packets(self, links: Sequence[LinkMonitor], now: float) -> bool:
        return False

    def transport(self, peer: str, path: str) -> tuple[Transport | None, str]:
        return None, ""
