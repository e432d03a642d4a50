"""Decides which host changes the `[cluster]` settings need, and which risks remain while a change is missing.

Each setting solves one problem:

- `admit_backup`: Tailscale drops packets from 100.64.0.0/10 unless they arrive on Tailscale's own interface. vagus
  inserts a rule before the drop rule. The new rule passes the backup's packets on to the host's firewall.
- `rebind_vxlan`: The device flannel.1 is bound to an interface. When this interface disappears, the kernel deletes
  flannel.1 too, and flannel recreates the device without routes. vagus binds flannel.1 to lo instead. The device then
  survives, and its packets follow the host's routes.
- `snat_pods`: Masquerading depends on the outgoing interface, so a move to another path resets the pods' connections.
  vagus uses SNAT to this node's address instead, which gives the same result on every path.
- `snat_containers`: All other masqueraded connections have the same problem and get the same fix; see `containers.py`.
- `keep_tailscale_out`: Tailscale may reach a peer through the pod network, which itself runs over the backup. vagus
  adds a routing rule that prevents this.
- `route_pods`: Without a flannel tunnel, only Tailscale has routes to the peers' pod subnets. vagus adds the subnets to
  the agent's own routing table; see `pods.add_pod_prefixes`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Final, Literal, NamedTuple

from vagus_agent.config import Address, ClusterConfig, Config, Network
from vagus_agent.links.pods import pods
from vagus_agent.links.pods.pods import FlannelNetwork, SubnetOwners
from vagus_agent.links.routes.lookup import own_address
from vagus_agent.overlay.chains import FORWARD, INPUT
from vagus_agent.overlay.ranges import in_tailscale_range

ALL_ENABLED: Final = ClusterConfig(
    admit_backup=True, rebind_vxlan=True, snat_pods=True, snat_containers=True, keep_tailscale_out=True, route_pods=True
)


class Admission(NamedTuple):
    chain: str
    interface: str


class SnatRule(NamedTuple):
    """One rule of the SNAT table for pods. `match` selects the connections:

    - "to": connections to `network`, which belongs to a peer. Only these connections reach the next three kinds of
      rule.
    - "marked": connections that kube-proxy has marked for masquerading.
    - "leaving": connections from the pod network `network` to the outside.
    - "entering": connections from the outside into the pod network `network`.
    - "tunnelled": marked connections that leave through flannel's vxlan device for the pod network `network`.

    All kinds but the first change the connection's source address to `own_address`.
    """

    match: Literal["to", "marked", "leaving", "entering", "tunnelled"]
    network: Network
    own_address: Address

    def __str__(self) -> str:
        return f"{self.match} {self.network} as {self.own_address}"


@dataclass(frozen=True, slots=True)
class HostChanges:
    """A set of host changes, either wanted or installed.

    - `admitted`: the rules in Tailscale's chains that let the backup's packets pass.
    - `rebound`: the names of the vxlan devices that are bound to lo.
    - `snat`: the rules of the SNAT table, as text.
    - `kept_out`: the pod networks that Tailscale must not use for its own packets.
    """

    admitted: frozenset[Admission] = frozenset()
    rebound: frozenset[str] = frozenset()
    snat: tuple[str, ...] = ()
    kept_out: frozenset[Network] = frozenset()


def effective_settings(config: Config) -> ClusterConfig:
    """Return the `[cluster]` settings in effect. They are all off if `steering.enabled` is false (monitoring only)."""
    return config.cluster if config.steering.enabled else ClusterConfig()


def wanted_changes(
    config: Config, enabled: ClusterConfig, networks: Sequence[FlannelNetwork], dropping_chains: Collection[str]
) -> HostChanges:
    """Return the host changes that the `[cluster]` settings in `enabled` require.

    `dropping_chains` names the Tailscale chains that currently contain Tailscale's drop rule.
    """
    interfaces = {"lo", *(path.interface for path in config.paths)}
    devices = (item.device for item in networks if item.device is not None and enabled.rebind_vxlan)
    return HostChanges(
        admitted=admissions(config, enabled, bool(networks), dropping_chains),
        rebound=frozenset(item.name for item in devices if item.local in config.addresses and item.lower in interfaces),
        snat=tuple(map(str, snat_rules(config, enabled, networks))),
        kept_out=frozenset(item.network for item in networks if enabled.keep_tailscale_out),
    )


def admissions(
    config: Config, enabled: ClusterConfig, has_pods: bool, dropping_chains: Collection[str]
) -> frozenset[Admission]:
    """Return the rules that Tailscale's chains need to let the backup's packets pass.

    The chain ts-forward needs a rule only on a node with pods. Such a node may receive a NodePort request over the
    backup and forward the request to a pod over the overlay.
    """
    if not enabled.admit_backup or not any(
        own.version == 4 and in_tailscale_range(ip_network(own)) for own in config.addresses
    ):
        return frozenset()
    overlay = config.tailscale.path if config.tailscale is not None else config.paths[0].name
    return frozenset(
        Admission(chain, path.interface)
        for chain in ((INPUT, FORWARD) if has_pods else (INPUT,))
        for path in config.paths
        if chain in dropping_chains and path.name != overlay
    )


def snat_rules(config: Config, enabled: ClusterConfig, networks: Sequence[FlannelNetwork]) -> Iterator[SnatRule]:
    """Yield the SNAT rules for connections to peers.

    The rules cover exactly the connections that flannel and kube-proxy would otherwise masquerade.
    """
    for version in (4, 6) if enabled.snat_pods else ():
        own, family = own_address(config, version), [n for n in networks if n.network.version == version]
        if own is None or not family:
            continue
        for peer in config.peers:
            subnets = (prefix for prefix in peer.prefixes if any(pods.is_subnet_of(prefix, n.network) for n in family))
            for network in (*(ip_network(item) for item in peer.addresses if item.version == version), *subnets):
                yield SnatRule("to", network, own)
        yield SnatRule("marked", ip_network((own, 0), strict=False), own)
        for item in family:
            if item.masquerades:
                yield from (SnatRule("leaving", item.network, own), SnatRule("entering", item.network, own))
            # A restarting flannel replaces a device that is bound to lo, and the kernel then forgets the connections
            # that were masqueraded on it.
            if item.device is not None and item.device.backend == "vxlan":
                yield SnatRule("tunnelled", item.network, item.subnet[0])


def find_risks(config: Config, network: FlannelNetwork, owners: SubnetOwners, installed: HostChanges) -> Iterator[str]:
    """Yield a code for each reason why pod traffic would not survive a failover. `messages.PodNetwork` lists them."""
    needed, device = wanted_changes(config, ALL_ENABLED, [network], ()), network.device
    if device is not None and device.name in needed.rebound and device.lower != "lo":
        yield "vxlan-bound"
    if not set(needed.snat) <= set(installed.snat):
        yield "pods-masqueraded"
    prefixes = {peer.name: peer.prefixes for peer in config.peers}
    for subnet, peer in pods.routed_by_tailscale([network], owners).items():
        if not any(pods.is_subnet_of(subnet, prefix) for prefix in prefixes.get(peer, (subnet,))):
            yield "pods-not-routed"
            break
    if device is not None and not _is_steered(config, device):
        yield "pods-not-steered"
    if device is not None and config.tailscale is not None and network.network not in installed.kept_out:
        yield "tailscale-in-pods"


def _is_steered(config: Config, device: pods.FlannelDevice) -> bool:
    if device.local is not None:
        return device.local in config.addresses
    addresses = {address for peer in config.peers for address in peer.addresses}
    return not (addresses and device.remotes) or not addresses.isdisjoint(device.remotes)
