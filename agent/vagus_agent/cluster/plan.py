"""Plans the host changes for each `[cluster]` setting, and determines the risks to pods without them.

admit_backup        Tailscale drops 100.64.0.0/10 on all interfaces but its own. A rule before that drop
                    passes the backup's packets on to the host's firewall.
rebind_vxlan        The kernel deletes flannel.1 together with the interface that it is bound to, and
                    flannel recreates it without routes. Bound to lo, it survives and follows the routes.
snat_pods           Masquerading depends on the outgoing interface, so a move resets connections. SNAT to
                    this node's address gives the same result on every path.
snat_containers     Does the same for all other masqueraded connections; see `containers.py`.
keep_tailscale_out  Stops Tailscale from reaching peers through the pod network, which runs over the backup.
route_pods          Adds the peers' pod subnets to the agent's own routing table; see `pods.add_pod_prefixes`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Final, Literal, NamedTuple

from vagus_agent.cluster import pods
from vagus_agent.cluster.pods import FlannelNetwork, SubnetOwners
from vagus_agent.config import Address, ClusterConfig, Config, Network
from vagus_agent.overlay.ranges import in_tailscale_range
from vagus_agent.routing import layout

INPUT, FORWARD = "ts-input", "ts-forward"
ALL_ENABLED: Final = ClusterConfig(
    admit_backup=True, rebind_vxlan=True, snat_pods=True, snat_containers=True, keep_tailscale_out=True, route_pods=True
)


class Admission(NamedTuple):
    chain: str
    interface: str


class SnatRule(NamedTuple):
    """One rule of the SNAT table for pods. `match` says which connections the rule applies to.

    A "to" rule selects connections to a peer's `network` and passes them on to the other rules. Those translate the
    source to `own_address`: "marked" for connections that kube-proxy has marked for masquerading, "leaving" for
    connections from the pod `network`, and "entering" for connections to it.
    """

    match: Literal["to", "marked", "leaving", "entering"]
    network: Network
    own_address: Address

    def __str__(self) -> str:
        return f"{self.match} {self.network} as {self.own_address}"


@dataclass(frozen=True, slots=True)
class HostChanges:
    """A set of host changes, either wanted or installed.

    `rebound` holds the names of the vxlan devices that are bound to lo, and `snat` holds the SNAT table's rules as
    text.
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
    """Return the changes that the settings `enabled` call for.

    `dropping_chains` names Tailscale's chains that currently have the drop rule.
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
    """Return the rules that admit the backup's packets in Tailscale's chains.

    The chain ts-forward needs a rule only on a node with pods. There, a request to a NodePort may arrive over the
    backup and be forwarded to a pod over the overlay.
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
    """Yield SNAT rules for exactly the connections to peers that flannel and kube-proxy would masquerade."""
    for version in (4, 6) if enabled.snat_pods else ():
        own, family = layout.own_address(config, version), [n for n in networks if n.network.version == version]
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


def find_risks(config: Config, network: FlannelNetwork, owners: SubnetOwners, installed: HostChanges) -> Iterator[str]:
    """Yield the risk codes that apply to a pod network; see `messages.PodNetwork`."""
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
