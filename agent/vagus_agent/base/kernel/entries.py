"""Describes the entries of the kernel's tables as plain values: routes, policy rules, NAT entries, WireGuard peers."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from vagus_agent.config import Address, Network
from vagus_protocol.discovery import Endpoint

# The priority of the routing rule that stops Tailscale from sending its own packets through the backup network. The
# kernel evaluates this rule after vagus's main rule and before Tailscale's rules (5200 to 5299).
KEEP_OUT_PRIORITY: Final = 5190
RouteKind = Literal["unicast", "unreachable", "other"]
# Each route and rule carries a protocol number that shows which program added it. The names are from linux/rtnetlink.h
# and iproute2's rt_protos.
_PROTOCOL_OWNERS: Final = {
    2: "kernel",
    3: "boot",
    4: "static",
    11: "zebra",
    12: "bird",
    16: "dhcp",
    18: "keepalived",
    42: "babel",
    84: "ovn",
    186: "bgp",
    188: "ospf",
}


@dataclass(frozen=True, slots=True)
class Route:
    """A route in vagus's table. `destination` is a canonical prefix such as "10.99.0.2/32", and `family` is 4 or 6."""

    family: int
    destination: str
    metric: int
    kind: RouteKind = "unicast"
    device: str | None = None
    gateway: str | None = None
    source: str | None = None
    # The TCP segment size to advertise, or 0 for the default. The size is only an optimization, so two routes that
    # differ only in this field compare equal.
    mss: int = field(default=0, compare=False)
    # The route's MTU in bytes, or 0 for the interface's MTU. Two routes that differ only in this field compare equal.
    # The agent therefore corrects a wrong MTU without warning that another program has changed the route.
    mtu: int = field(default=0, compare=False)

    @property
    def key(self) -> tuple[str, int]:
        """Return the key that identifies a route in its table. A new route replaces one that has the same key."""
        return self.destination, self.metric

    def __str__(self) -> str:
        target = f"unreachable {self.destination}" if self.kind == "unreachable" else self.destination
        via = f" via {self.gateway}" if self.gateway else ""
        device = f" dev {self.device}" if self.device else ""
        return f"{target}{via}{device} metric {self.metric}"


@dataclass(frozen=True, slots=True)
class Rule:
    """A routing policy rule, as listed by `ip rule`.

    `selector` holds the rule's conditions as text, except for the firewall mark. vagus's main rule has an empty
    `selector`.
    """

    family: int
    priority: int
    table: int
    mark: int = 0
    mask: int = 0
    inverted: bool = False
    protocol: int = 0
    selector: str = ""
    action: str = "lookup"
    # Four conditions from `selector`, named as in `ip rule`: the `to` prefix, the `ipproto` number, whether the rule
    # has `suppress_prefixlength`, and the `from` prefix.
    destination: str = field(default="", compare=False)
    ip_protocol: int = field(default=0, compare=False)
    suppresses: bool = field(default=False, compare=False)
    source: str = field(default="", compare=False)

    @property
    def owner(self) -> str:
        """Describe who added the rule, judging by its protocol number.

        For example, "protocol 4, static" means systemd-networkd or an operator.
        """
        name = _PROTOCOL_OWNERS.get(self.protocol)
        return f"protocol {self.protocol}, {name}" if name else f"protocol {self.protocol}"

    def __str__(self) -> str:
        mark = f" fwmark {self.mark:#x}/{self.mask:#x}" if self.mask else ""
        selector = f" {self.selector}" if self.selector else ""
        target = f"lookup {self.table}" if self.action == "lookup" else self.action
        inverted = "not " if self.inverted else ""
        return f"IPv{self.family} rule {self.priority}: {inverted}from all{selector}{mark} {target}"


@dataclass(frozen=True, slots=True)
class StrayRoute:
    """A route with vagus's protocol number outside vagus's table, left over from an earlier configuration."""

    table: int
    route: Route

    def __str__(self) -> str:
        return f"{self.route} table {self.table}"


class NatEntry(NamedTuple):
    """A tracked connection that uses source NAT.

    `source` is the original source address, and NAT replaces it with `translated`. `target` is the destination address
    after any DNAT.
    """

    source: Address
    translated: Address
    target: Address


class PeerState(NamedTuple):
    """The state of one peer of a WireGuard interface.

    `sent` and `received` count bytes. `handshake` is the Unix time of the last handshake, or 0 if there was none.
    """

    allowed: frozenset[Network] = frozenset()
    keepalive_s: int = 0
    endpoint: Endpoint | None = None
    sent: int = 0
    received: int = 0
    handshake: int = 0


class PeerChange(NamedTuple):
    """A request to add, update or remove the WireGuard peer with this key. Fields that are None stay unchanged."""

    key: str
    allowed: frozenset[Network] | None = None
    keepalive_s: int | None = None
    endpoint: Endpoint | None = None
    remove: bool = False
