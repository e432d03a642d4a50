"""Builds the messages about blocked ports, including the command that opens the firewall."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from vagus_agent.links.obstacle import Obstacle, add_capability
from vagus_protocol.ports import FORWARD, NO_ACCESS_RULES, Firewall

_KNOWN_FIREWALLS: Final = ("ufw", "firewalld", "nftables", "iptables")


class PortBlock(NamedTuple):
    client: str
    server: str
    path: str
    ports: Sequence[int]
    # The addresses of the node at the other end of the connection. The firewall must allow these addresses.
    addresses: Sequence[str]
    firewall: Firewall
    # True if the client's own firewall blocks the outgoing connection.
    outgoing: bool = False


def blocked(block: PortBlock) -> Obstacle:
    node, kind = block.client if block.outgoing else block.server, block.firewall.kind
    traffic = f"new connections from {block.client} to {_format_ports(block.ports)} of {block.server} over {block.path}"
    if kind == NO_ACCESS_RULES:
        text = f"{node} has no access rules from Tailscale yet, so it blocks {traffic}"
        remedy = f"on {node}, make sure that Tailscale is logged in, and that vagus-netmap.socket is running"
    elif kind in _KNOWN_FIREWALLS:
        text, remedy = f"the firewall of {node} ({kind}) blocks {traffic}", f"on {node}, run `{open_command(block)}`"
        if kind == "nftables":
            remedy += ", and make it permanent in /etc/nftables.conf"
        elif kind == "iptables":
            remedy += ", and make it permanent in /etc/iptables"
    elif not block.outgoing and {":" in address for address in block.addresses} == {True}:
        text = f"{traffic} fail with IPv6, so that network may carry only IPv4"
        remedy = (
            f"let the network of {block.firewall.interface} carry both nodes' IPv6 addresses, or connect over IPv4."
            " Nebula carries IPv6 only from release 1.10. If the network does carry IPv6, check its access rules"
        )
    else:
        text = f"a firewall blocks {traffic}"
        remedy = (
            f"allow them on {block.firewall.interface} on both nodes, and in that network's own access rules. If {node}"
            f" uses ufw, run `{open_command(block)}` there"
        )
    return Obstacle("ports-blocked", "firewall", text, remedy)


def unreachable(peer: str, ports: Sequence[int]) -> Obstacle:
    text = f"no path accepts new connections to {_format_ports(ports)} of {peer}"
    remedy = f"allow them in both nodes' firewalls, and check that the service on {peer} uses the service address"
    return Obstacle("ports-unreachable", f"peer {peer}", text, remedy)


def unprivileged() -> Obstacle:
    text = "the agent cannot test TCP ports without CAP_NET_RAW"
    return Obstacle("ports-untested", "firewall", text, add_capability("CAP_NET_RAW"))


def open_command(block: PortBlock) -> str:
    return " && ".join(
        dict.fromkeys(_open_command_for(block.firewall, address, block.outgoing) for address in block.addresses)
    )


def _open_command_for(firewall: Firewall, address: str, outgoing: bool) -> str:
    """Return the command that opens the firewall.

    On a tunnel interface, the command allows all traffic. This also covers UDP, and ports that come into use later. If
    the interface is not a tunnel, the command allows only the peer's traffic.
    """
    interface, suffix = firewall.interface, "6" if ":" in address else ""
    direction, side = ("out", "d") if outgoing else ("in", "s")
    match firewall.kind:
        case "firewalld":
            option = f"--change-interface={interface}" if firewall.tunnel else f"--add-source={address}"
            return f"sudo firewall-cmd --permanent --zone=trusted {option} && sudo firewall-cmd --reload"
        case "nftables":
            restriction = "" if firewall.tunnel else f" ip{suffix} {side}addr {address}"
            return f"sudo nft insert rule {firewall.chain} {direction[0]}ifname {interface}{restriction} accept"
        case "iptables":
            restriction = "" if firewall.tunnel else f" -{side} {address}"
            return f"sudo ip{suffix}tables -I {direction.upper()}PUT -{direction[0]} {interface}{restriction} -j ACCEPT"
        case _:
            # If a ufw rule blocks the traffic explicitly, our rule must come before it. But ufw refuses to prepend a
            # rule that already exists, such as one that allows the whole interface. Adding the peer's address makes our
            # rule a different one.
            restriction = (
                "" if firewall.tunnel and not firewall.explicit else f" {'to' if outgoing else 'from'} {address}"
            )
            ufw = "sudo ufw route" if firewall.chain == FORWARD else "sudo ufw"
            return f"{ufw} {'prepend ' if firewall.explicit else ''}allow {direction} on {interface}{restriction}"


def _format_ports(ports: Sequence[int]) -> str:
    return f"TCP port{'s' if len(ports) > 1 else ''} {', '.join(map(str, ports))}"
