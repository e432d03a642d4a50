"""Queries between two agents about what only the receiving node knows: its listeners and its firewall.

JSON, enclosed in a wide probe (`probe.py`), which authenticates it. Release 0.2 takes it for padding.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Struct

# These limits keep a message within one probe packet.
MAX_PREFIXES: Final = 24
MAX_PORTS: Final = 64

Port = Annotated[int, Meta(ge=1, le=65535)]
# Becomes part of a command that a person pastes into a shell.
_Words = Annotated[str, Meta(pattern=r"\A[\w./ -]{0,100}\Z")]


class Firewall(Struct, frozen=True, kw_only=True):
    """What filters a path's interface."""

    # "ufw", "firewalld", "nftables" or "iptables"; anything else: unknown.
    kind: _Words = ""
    interface: _Words
    # Only the fleet can send on a tunnel, so all of it may be opened.
    tunnel: bool = True
    # For nftables: family, table and chain.
    chain: _Words = ""
    # A rule denies the traffic, and not just the default policy.
    explicit: bool = False


class Query(Struct, frozen=True, kw_only=True, tag="query"):
    """About one of the receiver's ports, and the path that this message takes."""

    id: int
    address: str
    port: Port
    # All of the receiver's ports that the sender finds blocked on this path; None: no news.
    blocked: Annotated[tuple[Port, ...], Meta(max_length=64)] | None = None


class Answer(Struct, frozen=True, kw_only=True, tag="answer"):
    id: int = 0
    listening: bool
    # The listener's accept queue is full, so the kernel itself drops new connections.
    overloaded: bool = False
    # The path that the sender's TCP replies take; "": none of vagus's.
    route: str
    # Only if the query lists blocked ports.
    firewall: Firewall | None = None


class TrafficQuery(Struct, frozen=True, kw_only=True, tag="traffic-query"):
    """Names the prefixes that the sender routes to the receiver, so that the receiver checks their forwarding."""

    prefixes: Annotated[tuple[str, ...], Meta(max_length=MAX_PREFIXES)] = ()


class TrafficAnswer(Struct, frozen=True, kw_only=True, tag="traffic-answer"):
    """Confirms a `TrafficQuery`, and names the sender's TCP ports whose connections end inside tailscaled."""

    tailscale_ports: Annotated[tuple[Port, ...], Meta(max_length=MAX_PORTS)] = ()
