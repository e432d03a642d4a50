"""The signed lists from which nodes learn their peers and their brokers."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from vagus_protocol.messages.base import (
    Count,
    Message,
    Name,
    Payload,
    Text,
)


class Tunnel(Message, frozen=True, kw_only=True):
    """A node's WireGuard public key on one path, and its endpoint as host:port ("" if the node is behind NAT)."""

    key: Text
    endpoint: Text = ""
    # The node's WireGuard listen port. With 0, the node supports neither endpoint discovery nor relays.
    port: Annotated[int, Meta(ge=0, le=65535)] = 0
    # True if the node relays traffic between other nodes.
    relay: bool = False
    # The node's private IPv4 addresses. Nodes on the same LAN use them to connect directly.
    lan: Annotated[tuple[Text, ...], Meta(max_length=8)] = ()


class TailscaleLogin(Message, frozen=True, kw_only=True):
    """A device in the tailnet: its ID in Tailscale's status, and its host name in lower case."""

    id: Text
    name: Text = ""


# The maximum number of subnet routes that a node offers.
MAX_SUBNETS: Final = 24


class Member(Message, frozen=True, kw_only=True):
    """The data that other nodes need to add this node as a peer.

    `paths` maps each of the node's paths to the node's addresses on that path. A list of addresses may be empty.
    `tunnels` has an entry for each WireGuard path.
    """

    name: Name
    addresses: tuple[str, ...]
    paths: dict[Name, tuple[str, ...]]
    tunnels: dict[Name, Tunnel] = {}
    # The Tailscale device that the node says it is. None without Tailscale.
    tailscale: TailscaleLogin | None = None
    # The node's approved subnet routes that may fail over with it.
    subnets: Annotated[tuple[Text, ...], Meta(max_length=MAX_SUBNETS)] = ()
    # Whether the node was set up to be frugal. The controller decides, and answers in `Roster.frugal`.
    wants_frugal: bool = False


class Card(Payload, frozen=True, kw_only=True):
    """A node's addresses and public keys.

    The node signs the card with its own key, so that nobody else can redirect the traffic for these addresses.

    `epoch` is the epoch of the newest `Roster` that the node has accepted. A controller that has no stored epoch must
    choose a higher value, or the node would refuse its rosters.
    """

    fleet: Name
    member: Member
    epoch: Count = 0


class BrokerAddress(Message, frozen=True, kw_only=True):
    """The address of an MQTT broker that uses TLS."""

    host: Annotated[str, Meta(max_length=253)]
    port: Annotated[int, Meta(ge=1, le=65535)]


class Roster(Payload, frozen=True, kw_only=True):
    """The list of the fleet's members. `node` is the receiver, and is in the list too.

    A roster is signed with the receiver's key. Rosters are ordered by (epoch, generation). They have their own
    generation counter, which is independent of `Desired` messages.
    """

    fleet: Name
    node: Name
    epoch: Count
    generation: Count
    members: tuple[Member, ...]
    # Additional brokers. The node tries them in this order, after the brokers in its own settings file.
    # `former_brokers` lists hosts that no longer run a broker.
    brokers: tuple[BrokerAddress, ...] = ()
    former_brokers: tuple[Text, ...] = ()
    # The members whose service addresses are those that the controller recorded when they joined.
    joined: tuple[Name, ...] = ()
    # Whether join lines set up failover. Nodes that joined while the fleet only monitored then turn it on.
    failover: bool = False
    # Whether the receiver saves data: it has no peers, and reports rarely.
    frugal: bool = False


class Redirect(Payload, frozen=True, kw_only=True):
    """Suggests a broker to a node that cannot reach any broker.

    The message is sent as a signed datagram to the node's probe port. It has no epoch or generation, because a replayed
    redirect is harmless. TLS authenticates the broker, and the node forgets the redirect when the next `Roster`
    arrives.
    """

    fleet: Name
    node: Name
    broker: BrokerAddress


class NodeList(Payload, frozen=True, kw_only=True):
    """A signed copy of `nodes.json` (the nodes that have joined the fleet), sent from one controller to the others."""

    fleet: Name
    content: str
    # A copy of `join-lines.json`. It is "" if there are no shared join lines.
    lines: str = ""
    # A copy of `node-profiles.json`. It is "" if there are no profiles.
    profiles: str = ""
    # A copy of `checks.json`. It is "" if there is no such file.
    checks: str = ""
