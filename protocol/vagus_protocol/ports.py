"""What two agents exchange when a TCP probe fails: only the receiving node knows its listeners and its firewall.

JSON, enclosed in a wide probe (`probe.py`), which authenticates it. Release 0.2 takes it for padding.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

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
