"""Compares what a running tailscaled lists with what it has installed in the kernel."""

from __future__ import annotations

import socket
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from vagus_agent.base.kernel import interfaces, route_socket, rules
from vagus_agent.config import Config
from vagus_agent.overlay import localapi
from vagus_agent.overlay.devices import ListedDevice
from vagus_protocol.tailscale import TAILSCALE_NETWORKS
from vagus_protocol.tailscale_gaps import TailscaleGap
from vagus_runtime import threads

TAILSCALE_TABLE: Final = 52
# tailscaled's own address. vagus never routes it, so its route shows where the rest of the tailnet's traffic goes.
_SERVICE_ADDRESS: Final = "100.100.100.100"


class KernelSetup(NamedTuple):
    """Addresses and routes stay text, because a tailnet can have thousands of devices."""

    ifindex: int
    addresses: frozenset[str]
    routes: frozenset[str]
    # The IP versions that have a rule for Tailscale's table.
    rule_versions: frozenset[int]
    allows_ipv6: bool
    # Whether packets to tailscaled's own address take Tailscale's interface.
    is_routed: bool


class GapFinder:
    def __init__(self) -> None:
        self._ifindex = 0
        # The routes that Tailscale had installed, and still lists. Its status alone does not say which it installs.
        self._seen: set[str] = set()

    def forget(self) -> None:
        self._seen = set()

    async def find(self, config: Config, devices: Sequence[ListedDevice]) -> tuple[TailscaleGap, ...] | None:
        """Return None if Tailscale's interface or the routing rules cannot be read."""
        assert config.tailscale is not None
        interface = next((path.interface for path in config.paths if path.name == config.tailscale.path), "")
        if (setup := await threads.run("tailscale", lambda: _read_setup(interface))) is None:
            return None
        if gaps := tuple(_compare(setup, devices)):
            return gaps
        routed = _routed(devices)
        hosts = {f"{address}/32" for device in routed for address in device.addresses if ":" not in address}
        subnets = {route for device in routed for route in device.routes if not route.endswith("/0")}
        earlier = self._seen if setup.ifindex == self._ifindex else set()
        self._ifindex, self._seen = setup.ifindex, (earlier | setup.routes) & (hosts | subnets)
        if (self._seen & subnets) - setup.routes:
            own = await localapi.read_self(config.tailscale)
            if own is not None and not own.accepts_routes:
                self._seen -= subnets
        fleet = {f"{address}/32" for peer in config.peers for address in peer.addresses}
        lost = (self._seen | (fleet & hosts)) - setup.routes
        # In a large tailnet, one route covers all devices.
        if TAILSCALE_NETWORKS[0] in setup.routes or 4 not in _versions(setup.addresses):
            lost -= hosts
        return (TailscaleGap.SOME_ROUTES,) if lost else ()


async def read_gaps(config: Config) -> tuple[TailscaleGap, ...]:
    """Ask tailscaled once, and return the gaps that are certain."""
    assert config.tailscale is not None
    devices: list[ListedDevice] = []
    await localapi.TailscaleProbe(config.tailscale, {}, devices.extend).read({})
    return (await GapFinder().find(config, devices) or ()) if uses_kernel(devices) else ()


def uses_kernel(devices: Sequence[ListedDevice]) -> bool:
    """Return False in userspace networking mode, in which tailscaled installs nothing."""
    return any(device.has_interface for device in devices)


def _routed(devices: Sequence[ListedDevice]) -> list[ListedDevice]:
    """Return the peers for which tailscaled should have routes: those that are online and have an unexpired key."""
    return [device for device in devices if device.online and not (device.is_self or device.expired)]


def _compare(setup: KernelSetup, devices: Sequence[ListedDevice]) -> Iterator[TailscaleGap]:
    own = {_version(address): address for device in devices if device.is_self for address in device.addresses}
    needed = _versions([address for each in _routed(devices) for address in each.addresses])

    def first_gap(version: int) -> TailscaleGap | None:
        if own[version] not in setup.addresses:
            return TailscaleGap.ADDRESS
        if version in needed and version not in _versions(setup.routes):
            return TailscaleGap.ROUTES
        return None if version in setup.rule_versions or (version == 4 and setup.is_routed) else TailscaleGap.RULE

    if gap := first_gap(min(own)):
        yield gap
        return
    # Where IPv6 does not work, tailscaled installs neither the address nor the rule.
    if 6 in own and setup.allows_ipv6 and (6 in setup.rule_versions or own[6] in setup.addresses) and first_gap(6):
        yield TailscaleGap.IPV6
    if f"{_SERVICE_ADDRESS}/32" in setup.routes and not setup.is_routed:
        yield TailscaleGap.DIVERTED


def _version(text: str) -> int:
    return 6 if ":" in text else 4


def _versions(texts: Collection[str]) -> set[int]:
    return set(map(_version, texts))


def read_routes(kernel: socket.socket) -> list[str]:
    """Return the destinations that tailscaled routes into the tailnet. Raises OSError."""
    entries = (entry for family in (4, 6) for entry in route_socket.show(kernel, family, str, TAILSCALE_TABLE))
    return [each.route.destination for each in entries if (each.table, each.route.kind) == (TAILSCALE_TABLE, "unicast")]


def _read_setup(interface: str) -> KernelSetup | None:
    with suppress(OSError), route_socket.open_socket() as kernel:
        ifindex = route_socket.interface_index(kernel, interface)
        # Without policy routing there are no rules, and tailscaled uses the main table.
        if tables := rules.tables_in_use(kernel):
            return KernelSetup(
                ifindex=ifindex,
                addresses=frozenset(str(each.ip) for each in interfaces.addresses(ifindex)),
                routes=frozenset(read_routes(kernel)),
                rule_versions=frozenset(version for version, table in tables if table == TAILSCALE_TABLE),
                allows_ipv6=_allows_ipv6(interface),
                is_routed=_outgoing_interface(kernel) == ifindex,
            )
    return None


def _allows_ipv6(interface: str) -> bool:
    with suppress(OSError):
        return Path("/proc/sys/net/ipv6/conf", interface, "disable_ipv6").read_text().strip() == "0"
    return False


def _outgoing_interface(kernel: socket.socket) -> int:
    with suppress(OSError):
        return route_socket.get(kernel, _SERVICE_ADDRESS).interface
    return 0
