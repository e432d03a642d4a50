"""Checks this host's interfaces, service addresses and kernel settings."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from vagus_agent.config import Address, Config, PathConfig, Peer
from vagus_agent.diagnostics.checks.remedies import RELOAD_TUNNEL, interface_remedy, start_command
from vagus_agent.diagnostics.checks.tailscale import check_tailscale
from vagus_agent.diagnostics.model import HostFacts, RouteLookup
from vagus_agent.links.obstacle import Obstacle
from vagus_agent.links.routes.lookup import own_address
from vagus_protocol.path_names import path_label

# The smallest MTU that IPv6 allows, and also Tailscale's MTU. Connections that began over Tailscale keep sending
# packets of this size after a move, so the backup must be able to carry them.
MIN_MTU: Final = 1280


def check_interface(config: Config, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    if path.name not in facts.devices:
        return
    device = facts.devices[path.name]
    if device is None:
        yield Obstacle(
            "interface-missing",
            f"path {path.name}",
            f"interface {path.interface} is missing",
            start_command(path, facts),
        )
    elif not device.up:
        remedy = RELOAD_TUNNEL if path.tunnel is not None else f"run `sudo ip link set {path.interface} up`"
        yield Obstacle("interface-down", f"path {path.name}", f"interface {path.interface} is down", remedy)


def check_mtu(config: Config, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    device = facts.devices.get(path.name)
    if device is not None and device.mtu is not None and device.mtu < MIN_MTU:
        consequence = (
            "no IPv6 passes" if own_address(config, 6) is not None else "larger packets are fragmented or lost"
        )
        yield Obstacle(
            "small-mtu",
            f"path {path.name}",
            f"the MTU of {path.interface} is {device.mtu}, below the {MIN_MTU} that traffic needs, so {consequence}",
            interface_remedy(f"sudo ip link set {path.interface} mtu {MIN_MTU}", "MTU", path, facts),
        )


def check_network_overlap(config: Config, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if the network of a WireGuard backup overlaps a local network, or Podman's default network.

    Other kinds of path may overlap a local network on purpose. For example, Wi-Fi and a cable can lead to the same LAN.
    """
    if path.name == config.paths[0].name or path.interface not in facts.tunnels:
        return
    podman = facts.podman_network
    for own in path.networks:
        overlaps = f"the network {own} of {path_label(path.name)} overlaps"
        if podman is not None and podman.overlaps(own):
            text = f"{overlaps} Podman's default network {podman}, so containers may get no network"
            remedy = "set default_subnet under [network] in /etc/containers/containers.conf to a free network"
            yield Obstacle("network-overlap", f"path {path.name}", text, remedy)
        for network, device in facts.lans.items():
            if network != podman and network.overlaps(own):
                text = f"{overlaps} {network} on {device}, so addresses in both are reachable on only one of them"
                yield Obstacle("network-overlap", f"path {path.name}", text, f"give {device} another network")


def check_address_placement(address: Address, devices: Iterable[str], unit: str) -> Obstacle | None:
    """Return an obstacle if a service address is not on lo, the only interface that never disappears.

    `unit` names the systemd unit that should add the address, or is "" if there is none.
    """
    if "lo" in devices:
        return None
    remedy = f"run `sudo ip addr add {address}/{address.max_prefixlen} dev lo`, and make it permanent for the next boot"
    if unit:
        remedy = f"run `sudo systemctl restart {unit}`"
    names = ", ".join(sorted(devices))
    if names:
        return Obstacle(
            "address-misplaced",
            "service address",
            f"the service address {address} is only on {names}, so its connections break if that interface goes away",
            remedy,
        )
    text = f"the service address {address} is not on any interface"
    return Obstacle("address-missing", "service address", text, remedy)


def check_service_addresses(config: Config, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if a service address is missing, or exists only on another path's interface.

    An address on another path's interface may disappear when the other path fails, which is when `path` is needed.
    """
    others = {other.interface for other in config.paths if other.interface != path.interface}
    for address in config.addresses:
        devices = facts.address_devices.get(str(address))
        if devices is not None and devices <= others:
            obstacle = check_address_placement(address, devices, facts.address_units.get(str(address), ""))
            if obstacle is not None:
                yield obstacle


def check_reverse_path(config: Config, peer: Peer, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if strict rp_filter drops the peer's packets that arrive over `path`.

    Strict rp_filter drops a packet if the route back to the sender uses a different interface.
    """
    device = facts.devices.get(path.name)
    if device is not None and not device.addressed and any(check_tailscale(config, path, facts)):
        # Tailscale removes its addresses when it stops or its key expires, and then even loose rp_filter drops packets.
        return
    for address in peer.addresses:
        reason = facts.drops.get((str(address), path.interface))
        # If there is no route back at all, even loose rp_filter drops the packets, so strict mode is not the cause.
        # `check_misrouted` or `check_service_addresses` reports the missing route.
        if reason and not (
            facts.routed_paths.get(str(address)) and facts.lookups.get(str(address), RouteLookup()).error
        ):
            # sysctl writes a dot in an interface's name as a slash.
            setting = f"net.ipv4.conf.{path.interface.replace('.', '/')}.rp_filter=2"
            remedy = f"run `sudo sysctl -w {setting}`, and make it permanent in /etc/sysctl.d"
            if device is not None and not device.addressed and "rp_filter" in reason:
                reason = f"{path.interface} has no IPv4 address, so rp_filter drops the packets of {address} there"
                remedy = f"give {path.interface} its address, for example by restarting the program that created it"
            elif "rp_filter" not in reason:
                remedy = f"check that this node's service address is on lo, and that {path.interface} is up"
            yield Obstacle("rp-filter", "rp_filter", reason, remedy)
            return


def check_ipv6(config: Config, peer: Peer, facts: HostFacts) -> Iterator[Obstacle]:
    if (
        6 not in facts.families
        and own_address(config, 6)
        and any(candidate.version == 6 for candidate in peer.addresses)
    ):
        remedy = "remove ipv6.disable=1 from the kernel command line, or the IPv6 service address from the settings"
        yield Obstacle("family-missing", "IPv6", "this host has no IPv6, so only IPv4 fails over", remedy)


def check_conntrack(config: Config, path: PathConfig, facts: HostFacts) -> Iterator[Obstacle]:
    """Yield an obstacle if `flush_conntrack` is on, but this host cannot delete NAT entries after a move.

    The obstacle is reported for every path except the primary path.
    """
    if facts.conntrack_error and path != config.paths[0]:
        yield conntrack_obstacle(facts.conntrack_error)


def conntrack_obstacle(error: str) -> Obstacle:
    text = f"flush_conntrack is on, but NAT entries cannot be flushed here: {error}"
    remedy = "run `sudo modprobe nf_conntrack_netlink`, or turn steering.flush_conntrack off"
    return Obstacle("conntrack-refused", "conntrack", text, remedy)
