"""The retained message in which a node says that it is online, and which paths it has."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Final, Literal

from msgspec import Meta

from vagus_protocol.messages.base import (
    Count,
    Message,
    Name,
    Payload,
    Seconds,
    Text,
)


class PathOffer(Message, frozen=True, kw_only=True):
    """A path that this node has. A node lists its paths in order of preference, with the primary path first."""

    name: Name
    metered: bool = False
    idle_interval_s: Seconds = 0.2
    # True if this node relays traffic between other nodes on this path.
    relay: bool = False


class PeerOffer(Message, frozen=True, kw_only=True):
    """A peer in this node's configuration. For traffic to this peer, the controller may choose only from `paths`."""

    name: Name
    addresses: tuple[str, ...]
    paths: tuple[Name, ...]
    prefixes: tuple[str, ...] = ()


class ClaimCode(StrEnum):
    """Why a node may not use an address or a network. Sent as text, because later releases may add more values."""

    # Tailscale sends the address to another device. The node is not accepted as a peer.
    ADDRESS = "address"
    # The prefix or pod subnet contains the Tailscale address of another device. Only this network is left out.
    PREFIX = "prefix"
    # Tailscale routes the pod subnet to another device. Only this subnet is left out.
    POD_SUBNET = "pod-subnet"
    # The controller's own findings: the node joined with other Tailscale addresses, or another node has the address.
    NOT_JOINED = "not-joined"
    OTHER_NODE = "other-node"


# The maximum number of `RefusedClaim` entries in one message.
MAX_REFUSED_CLAIMS: Final = 256


class RefusedClaim(Message, frozen=True, kw_only=True):
    """An address or a network that `peer` may not use. `code` is a `ClaimCode`, and `owner` names the real holder."""

    peer: Name
    code: Text
    network: Text
    owner: Text = ""


# The `reason` in every agent's MQTT last will. It distinguishes a lost connection from a clean shutdown. Programs
# compare this exact text, so never change it.
LAST_WILL: Final = "connection lost"


class Presence(Payload, frozen=True, kw_only=True):
    """Announces that a node is online, has shut down cleanly, or has lost its connection.

    When the connection is lost, the broker publishes the node's last will. The last will is a `Presence` with
    `online=False` and `reason=LAST_WILL`.
    """

    node: Name
    session: Text
    online: bool
    boot_id: Text = ""
    version: Text = ""
    site: Text = ""
    addresses: tuple[str, ...] = ()
    paths: tuple[PathOffer, ...] = ()
    peers: tuple[PeerOffer, ...] = ()
    reflex: Literal["orphaned", "always", "off"] = "orphaned"
    # Whether the controller may move traffic between this node and its peers without an operator's command.
    automatic: bool = True
    etcd_member: bool = False
    reason: Text = ""
    # A hash of /etc/machine-id. If two nodes have the same hash, one's disk was copied from the other's.
    machine: Text = ""
    # The node's addresses and public keys, as a `Card` signed with the node's key. A node sends a card only if it gets
    # its peers from the controller. A node that lists its peers in its settings file sends "".
    card: Annotated[str, Meta(max_length=8192)] = ""
    # The name of the peer that hosts the broker, or "" if the node's settings name no such peer.
    broker_peer: Text = ""
    # The addresses and networks of other nodes that this node refuses to use.
    refused: Annotated[tuple[RefusedClaim, ...], Meta(max_length=MAX_REFUSED_CLAIMS)] = ()
    # Whether the agent leaves the routes alone (`steering.enabled = false`). It then offers one path to each peer.
    monitor_only: bool = False
    # A monitored node's `report.interval_s`, so that a controller that has just started knows how long to wait.
    report_interval_s: Seconds | None = None
    # The start of the SHA-256 of the board's serial number, or "" if it has none. It outlasts a new card.
    board: Text = ""
    # The names of the board and the operating system, and the kernel's release. Each is "" if it is unknown.
    model: Text = ""
    os: Text = ""
    kernel: Text = ""
    # Whether the agent runs checks that the controller orders. None if its release is older than 0.9.
    accepts_checks: bool | None = None
    # The agent's `CHECK_LEVEL`. A controller of release 0.10 gives level 0 only the plainest checks.
    check_level: Count = 0
    # The node's private IPv4 addresses. They show which node a check's target is on.
    lan: Annotated[tuple[Text, ...], Meta(max_length=8)] = ()

    @property
    def is_last_will(self) -> bool:
        return not self.online and self.reason == LAST_WILL
