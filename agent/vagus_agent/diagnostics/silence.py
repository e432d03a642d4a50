"""Detects WireGuard peers that send nothing back."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from vagus_agent.config import PathConfig, Peer
from vagus_agent.diagnostics.model import (
    HostFacts,
    tunnel_peers_of,
)

# Seconds without received bytes before a WireGuard peer counts as silent. This leaves time for several attempts: a dead
# link is probed every 4 s, and WireGuard retries its handshake every 5 s.
_SILENT_AFTER_S: Final = 15.0


class SilenceDetector:
    """Detects WireGuard peers that stay silent while being probed. WireGuard itself needs 3 minutes to notice."""

    def __init__(self) -> None:
        # Maps each peer's key to its received byte count and the time when that count last changed.
        self._received: dict[str, tuple[int, float]] = {}

    def mark_silent(self, facts: HostFacts, dead: Iterable[tuple[Peer, PathConfig]], now: float) -> HostFacts:
        """Return `facts` with `silent` set on each WireGuard peer that has sent nothing for `_SILENT_AFTER_S` seconds.

        `dead` lists the links that are probed but do not answer. Only the WireGuard peers of these links are marked.
        """
        dead_keys = {tunnel_peer.key for peer, path in dead for tunnel_peer in tunnel_peers_of(peer, path, facts)}
        tunnels = {}
        for name, tunnel in facts.tunnels.items():
            peers = []
            for peer in tunnel.peers:
                last_received, since = self._received.get(peer.key, (-1, now))
                if peer.received != last_received:
                    last_received, since = self._received[peer.key] = peer.received, now
                silent = bool(peer.endpoint) and peer.key in dead_keys and now - since >= _SILENT_AFTER_S
                peers.append(replace(peer, silent=peer.silent or silent))
            tunnels[name] = replace(tunnel, peers=tuple(peers))
        return replace(facts, tunnels=tunnels)
