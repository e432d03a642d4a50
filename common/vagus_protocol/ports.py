"""Defines the messages that an agent uses to ask a peer about the peer's listening ports, firewall and lockouts.

Each message is JSON, and travels inside a full-size probe packet in place of the padding. The packet's authentication
tag also covers the message; see `probe.py`.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Struct

# These limits keep a message within one probe packet.
MAX_PREFIXES: Final = 24
FORWARD: Final = "forward"
MAX_PORTS: Final = 64
MAX_UNFORWARDED: Final = 12
MAX_LOCKOUTS: Final = 96

# The `Firewall.kind` of a node that admits only vagus' own ports, because it has never had Tailscale's access rules.
NO_ACCESS_RULES: Final = "no-access-rules"

Port = Annotated[int, Meta(ge=1, le=65535)]
# The characters are restricted, because this text becomes part of a command that an operator pastes into a shell.
_ShellSafeText = Annotated[str, Meta(pattern=r"\A[\w./ -]{0,100}\Z")]


class Firewall(Struct, frozen=True, kw_only=True):
    """Describes the firewall that filters a path's interface."""

    # "ufw", "firewalld", "nftables", "iptables" or `NO_ACCESS_RULES`. Any other value means an unknown firewall.
    kind: _ShellSafeText = ""
    interface: _ShellSafeText
    # True if the interface is a tunnel. Only the fleet's nodes can send through a tunnel, so it is safe to open all
    # ports on the interface.
    tunnel: bool = True
    # The family, table and chain, if the firewall is nftables. `FORWARD` if ufw blocks a forwarded port.
    chain: _ShellSafeText = ""
    # True if an explicit rule denies the traffic, rather than the default policy.
    explicit: bool = False


class Query(Struct, frozen=True, kw_only=True, tag="query"):
    """Asks whether the receiver listens on a TCP port.

    The sender uses the answer to distinguish a blocked port from a closed port. The query concerns the path over which
    it arrives.
    """

    id: int
    address: str
    port: Port
    # All of the receiver's ports that the sender has found blocked on this path. If this is None, the receiver keeps
    # the list from the previous query.
    blocked: Annotated[tuple[Port, ...], Meta(max_length=64)] | None = None
    # The address from which the sender connects.
    source: str = ""


class Answer(Struct, frozen=True, kw_only=True, tag="answer"):
    id: int = 0
    listening: bool
    # True if the listener's accept queue is full, so that the kernel itself drops new connections.
    overloaded: bool = False
    # The path over which the answering node routes its TCP replies, or "" if it uses none of vagus's paths.
    route: str
    # The answering node's firewall. It is included only if the query lists blocked ports.
    firewall: Firewall | None = None
    # True if the tailnet's access rules close this port to the sender.
    refused: bool = False


class TrafficQuery(Struct, frozen=True, kw_only=True, tag="traffic-query"):
    """Asks the receiver to check whether it forwards traffic for `prefixes`.

    The sender routes these networks through the receiver, or would like to. `drops` is True if the sender has found
    that a backup drops part of the pair's traffic (`drops.py`).
    """

    prefixes: Annotated[tuple[str, ...], Meta(max_length=MAX_PREFIXES)] = ()
    drops: bool = False


class TrafficAnswer(Struct, frozen=True, kw_only=True, tag="traffic-answer"):
    """Acknowledges a `TrafficQuery`.

    `tailscale_ports` are the answering node's TCP ports on which tailscaled itself handles the connections.
    `unforwarded` are the query's prefixes that the node would forward on no backup. The node repeats its answer when
    these change.
    """

    tailscale_ports: Annotated[tuple[Port, ...], Meta(max_length=MAX_PORTS)] = ()
    unforwarded: Annotated[tuple[str, ...], Meta(max_length=MAX_UNFORWARDED)] = ()


class Lockouts(Struct, frozen=True, kw_only=True, tag="lockouts"):
    """Lists the nodes that the sender has seen leave the tailnet. `asks` requests the receiver's list."""

    # Each name is hashed with `probe.path_hash`, so that a whole fleet fits into one packet.
    peers: tuple[int, ...]
    asks: bool = False
