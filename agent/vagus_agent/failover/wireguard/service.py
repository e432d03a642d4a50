"""Manages WireGuard in the running agent, with one `TunnelReconciler` for each path."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence

from vagus_agent.base.settings.paths import wireguard_paths
from vagus_agent.config import Address, Config
from vagus_agent.failover.wireguard.files import TunnelFiles
from vagus_agent.failover.wireguard.reconciler import TunnelReconciler
from vagus_agent.links.budget import ProbeBudget
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.tunnels import Tunnels
from vagus_protocol.messages import Relayed, Transport


class WireGuardService(Tunnels):
    def __init__(
        self,
        config: Config,
        probe_key: bytes,
        budget: ProbeBudget,
        on_restored: Callable[[list[str]], None] = lambda _: None,
        public_address: Callable[[str], Address | None] = lambda _: None,
        on_identity: Callable[[], None] = lambda: None,
    ) -> None:
        """`public_address(peer)` returns the address on the internet at which Tailscale reaches the peer.

        `on_identity` is called when the key, the port or the mark of an interface has changed.
        """
        self._files = TunnelFiles(config.state_dir)
        self._paths: dict[str, TunnelReconciler] = {}
        for path in wireguard_paths(config):
            self._paths[path.name] = TunnelReconciler(
                config, path, probe_key, budget, self._files, on_restored, public_address, on_identity
            )

    def reconfigure(self, config: Config, in_file: Collection[str]) -> None:
        """Apply a new configuration. `config` has all peers, and `in_file` names the peers from the settings file."""
        for path in wireguard_paths(config):
            self._paths[path.name].reconfigure(config, path, frozenset(in_file))

    def hurry(self, seconds: float) -> None:
        for reconciler in self._paths.values():
            reconciler.timer.hurry(seconds)

    @property
    def is_changing(self) -> bool:
        """Return whether an endpoint may have changed recently."""
        return any(reconciler.timer.is_hurried for reconciler in self._paths.values())

    @property
    def is_applying(self) -> bool:
        """Return whether the latest configuration has yet to reach an interface."""
        return any(reconciler.is_applying for reconciler in self._paths.values())

    def survey_now(self) -> None:
        for reconciler in self._paths.values():
            reconciler.survey_now()

    def set_traffic(self, carriers: Mapping[str, str]) -> None:
        """Record which peers use each path. `carriers` maps each peer with traffic to the path that carries it."""
        for path, reconciler in self._paths.items():
            reconciler.set_busy({peer for peer, carrier in carriers.items() if carrier == path})

    def fit_packets(self, links: Sequence[LinkMonitor], now: float) -> bool:
        """Check that full-size packets reach each peer, and work around the links that lose such packets.

        A full-size probe is scheduled whenever a peer's endpoint changes. If these probes are lost, the agent fragments
        relayed packets or avoids IPv6. Return whether any link now needs to be probed sooner.
        """
        changed = False
        for link in links:
            if link.path in self._paths:
                changed |= self._paths[link.path].fit_packets(link, now)
        return changed

    def transport(self, peer: str, path: str) -> tuple[Transport | None, str]:
        """Return how the path reaches the peer (None if unknown), and the name of the relay, if any."""
        return self._paths[path].transport(peer) if path in self._paths else (None, "")

    @property
    def relayed(self) -> tuple[Relayed, ...]:
        return tuple(entry for reconciler in self._paths.values() for entry in reconciler.relay.carried)

    @property
    def faults(self) -> dict[str, dict[str, str]]:
        """The current problems of each WireGuard path, as {path: {the part that fails: the system's error message}}."""
        return {path: reconciler.faults for path, reconciler in self._paths.items()}

    async def run(self) -> None:
        await self._files.load()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._files.run())
            for reconciler in self._paths.values():
                tasks.create_task(reconciler.run(tasks))
