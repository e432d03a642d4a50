"""Restores the service addresses and the tunnel interfaces after another program has removed them.

This module does not undo what an operator did on purpose. It restores nothing that was removed by `tunnel down`, or by
stopping the systemd unit that adds a service address. It also skips an address or a tunnel whose settings were edited
after the agent started.

Other modules restore the rest. `routing/steering.py` restores the routing rules and the routes. `wireguard/`
restores the WireGuard peers and the relay.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from ipaddress import ip_interface
from math import inf
from time import monotonic
from typing import Final

from vagus_agent.base.component import Component
from vagus_agent.base.kernel import interfaces, wireguard
from vagus_agent.base.kernel.host import is_address_unit_running
from vagus_agent.base.kernel.interfaces import InterfaceRepair
from vagus_agent.base.schedule import periods
from vagus_agent.base.schedule.timer import JobTimer
from vagus_agent.config import Address, Config, PathConfig, TunnelConfig
from vagus_agent.failover.wireguard import interface
from vagus_protocol.tailscale import TAILSCALE_RANGES
from vagus_runtime import threads
from vagus_runtime.settings import ConfigError

log = logging.getLogger("vagus")

# Seconds between the kernel's first notification of a change and the repair. The wait doubles while another program
# keeps undoing the repairs.
_SETTLE_S: Final = 0.2
# A systemd unit adds each service address, and removes the address when the unit stops. A stopping unit still counts as
# running, so the agent may put the address back by mistake. If the agent finds the unit stopped within this many
# seconds after such a repair, the agent removes the address again.
_UNDO_S: Final = 2 * periods.RESTORE.active_s
_DEVICE_TIMEOUT_S: Final = 1.0


class Restorer(Component):
    def __init__(
        self,
        config: Config,
        load_config: Callable[[], Config],
        on_restored: Callable[[list[str]], None] = lambda _: None,
    ) -> None:
        """`load_config` loads the current settings from the file, and raises ConfigError if they are invalid."""
        self._config, self._load_config, self._on_restored = config, load_config, on_restored
        self._timer = JobTimer()
        # `_seen` holds each service address as it was last seen on `lo`, so that it can be restored in the same form.
        # `_by_unit` holds the addresses that a running systemd unit was seen to manage.
        self._seen: dict[Address, interfaces.InterfaceAddress] = {}
        self._by_unit: set[Address] = set()
        self._restored_at: dict[Address, float] = {}
        # Maps each interface to its private key. The keys are cached because only root can read the key file.
        self._keys: dict[str, str] = {}
        self._failed: set[str] = set()

    def wake(self) -> None:
        """Check soon. Call this when the network, or the key, port or mark of a tunnel has changed."""
        self._timer.hurry()
        self._timer.wake()

    async def run(self) -> None:
        settle_s = _SETTLE_S
        self.wake()
        while True:
            if await self._timer.wait(periods.RESTORE, active=bool(self._failed)):
                await asyncio.sleep(settle_s)
            self._timer.clear()
            if restored := await threads.run("restorer", self.restore):
                self._on_restored(restored)
            settle_s = min(2 * settle_s, periods.RESTORE.active_s) if restored else _SETTLE_S

    def restore(self) -> list[str]:
        """Apply all needed repairs and return descriptions of what was restored. This call blocks."""
        restored: list[str] = []
        failed: dict[str, str] = {}

        def apply(repairs: Iterable[InterfaceRepair]) -> None:
            for repair in repairs:
                try:
                    repair.apply()
                    restored.append(repair.description)
                except (OSError, ConfigError) as error:
                    failed[repair.description] = getattr(error, "strerror", None) or str(error)

        try:
            apply(self._address_repairs())
            for path in self._config.paths:
                if path.tunnel is not None:
                    with interface.locked(path.interface):
                        apply(self._repairs_if_unchanged(path, path.tunnel))
        except OSError as error:
            failed["addresses and interfaces"] = error.strerror or str(error)
        for description in failed.keys() - self._failed:
            log.warning("cannot restore %s: %s", description, failed[description])
        self._failed = set(failed)
        return restored

    def _address_repairs(self) -> Iterator[InterfaceRepair]:
        on_lo = {assigned.ip: assigned for assigned in interfaces.addresses(interfaces.LOOPBACK)}
        is_monitored = not self._config.steering.enabled and all(path.tunnel is None for path in self._config.paths)
        for address in self._config.addresses:
            if is_monitored and any(address in network for network in TAILSCALE_RANGES):
                # A monitored node needs no copy of this address. Setup adds one while it turns failover on.
                continue
            if running := is_address_unit_running(address):
                self._by_unit.add(address)
            stopped = not running and address in self._by_unit
            if address in on_lo:
                self._seen[address] = on_lo[address]
                if stopped and monotonic() - self._restored_at.pop(address, -inf) < _UNDO_S:
                    interfaces.remove_address(interfaces.LOOPBACK, on_lo[address])
            elif stopped:
                self._by_unit.discard(address)
                self._seen.pop(address, None)
            elif (running or (address in self._seen and self._config.steering.enabled)) and (
                address in self._current_config().addresses
            ):
                self._restored_at[address] = monotonic()
                add = partial(
                    interfaces.add_address, interfaces.LOOPBACK, self._seen.get(address) or ip_interface(address)
                )
                yield InterfaceRepair(f"service address {address} on lo", add)

    def _repairs_if_unchanged(self, path: PathConfig, tunnel: TunnelConfig) -> Iterator[InterfaceRepair]:
        for repair in self._tunnel_repairs(path, tunnel):
            current = self._current_config()
            tunnels = [
                (current_path.interface, current_path.networks, current_path.tunnel, current.steering.mark)
                for current_path in current.paths
            ]
            if (path.interface, path.networks, tunnel, self._config.steering.mark) not in tunnels:
                return
            yield repair

    def _tunnel_repairs(self, path: PathConfig, tunnel: TunnelConfig) -> Iterator[InterfaceRepair]:
        name, mark = path.interface, self._config.steering.mark

        def configure() -> None:
            interface.configure(name, self._keys.get(name) or interface.read_key(tunnel), tunnel.port, mark)

        if interface.was_deleted(path, tunnel):
            yield InterfaceRepair(f"interface {name}", configure)
        yield from interface.repairs(path, tunnel)
        # Ignore a device that cannot be read, because wireguard/reconciler.py reports it.
        with suppress(OSError):
            if (state := wireguard.read(name, _DEVICE_TIMEOUT_S)) is not None:
                if state.key:
                    self._keys[name] = wireguard.private_key(name)
                if not state.key or (state.port, state.mark) != (tunnel.port, mark):
                    yield InterfaceRepair(f"key, port and mark of {name}", configure)

    def _current_config(self) -> Config:
        try:
            return self._load_config()
        except ConfigError:
            return self._config
