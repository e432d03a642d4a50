"""Describes the devices in the tailnet, and which of them holds an address."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from ipaddress import ip_address, ip_network

from msgspec import Struct

from vagus_agent.config import Address, Network
from vagus_agent.overlay.ranges import in_tailscale_range


class ListedDevice(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A device in Tailscale's status. Addresses stay text, because a tailnet can have thousands of devices.

    `id` is the ID of one login: a machine that logs in as a new device gets a new ID. `name` is the host name, in lower
    case. `addresses` are the device's own Tailscale addresses, and `routes` are its approved subnet routes. `online`
    means that the device is connected to Tailscale's control server.
    """

    id: str
    name: str = ""
    os: str = ""
    addresses: tuple[str, ...] = ()
    routes: tuple[str, ...] = ()
    online: bool = False
    # True if the device's Tailscale key has expired. Tailscale may still list the device as online.
    expired: bool = False
    # The Unix time at which the key expires or has expired. None if it never does.
    key_expiry: float | None = None
    # True if that time has passed or is only seconds away, by this node's clock.
    is_due: bool = False
    is_self: bool = False
    # This node's own approved routes. Empty for the other devices.
    own_routes: tuple[str, ...] = ()
    # The device's full MagicDNS name. Empty for this node, and if the tailnet has MagicDNS turned off.
    dns_name: str = ""
    # True for this node, unless its tailscaled runs in userspace networking mode.
    has_interface: bool = False


def subnets(routes: Iterable[str]) -> Iterator[Network]:
    """Yield the valid `routes` that lead to a subnet, and not to an exit node or to Tailscale's own addresses."""
    return (network for network in networks(routes) if not in_tailscale_range(network))


def networks(texts: Iterable[str]) -> Iterator[Network]:
    """Yield the networks that can be parsed, without an exit node's default routes."""
    for text in texts:
        with suppress(ValueError):
            if (network := ip_network(text, strict=False)).prefixlen:
                yield network


class DeviceIndex:
    def __init__(self, devices: tuple[ListedDevice, ...]) -> None:
        self.by_id: Mapping[str, ListedDevice] = {device.id: device for device in devices}
        self._owners = {address: device for device in devices for address in device.addresses}
        self._routers: dict[str, list[ListedDevice]] = {}
        for device in devices:
            for route in device.routes:
                self._routers.setdefault(route, []).append(device)

    def owner(self, address: Address) -> ListedDevice | None:
        """Return the device that has `address` as its own Tailscale address."""
        return self._owners.get(str(address))

    def routers(self, network: Network) -> list[ListedDevice]:
        """Return the devices that have a route for exactly `network`."""
        return self._routers.get(str(network), [])

    def holder(self, addresses: Iterable[Address]) -> ListedDevice | None:
        """Return the device that has one of `addresses`, as its own or as a route to that single address."""
        for address in addresses:
            if device := self.owner(address) or next(iter(self.routers(ip_network(address))), None):
                return device
        return None

    def owners_inside(self, network: Network) -> Iterator[ListedDevice]:
        """Yield the devices whose own Tailscale address lies inside `network`."""
        return (device for address, device in self._parsed if address in network)

    def is_online(self, device_id: str) -> bool:
        return device_id in self.by_id and self.by_id[device_id].online

    @cached_property
    def _parsed(self) -> list[tuple[Address, ListedDevice]]:
        parsed = []
        for text, device in self._owners.items():
            with suppress(ValueError):
                parsed.append((ip_address(text), device))
        return parsed
