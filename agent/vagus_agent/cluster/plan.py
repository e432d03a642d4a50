"""What `[cluster]` changes on a host, one kind for each setting, and what pods risk without it.

admit_backup        Tailscale drops 100.64.0.0/10 on all interfaces but its own. A rule in front of that drop returns
                    the backup's packets to the host's firewall.
rebind_vxlan        The kernel deletes flannel.1 with the interface that it is bound to, and flannel makes it again
                    without routes. Bound to lo it stays, and its packets follow the routes.
snat_pods           Masquerading follows the outgoing interface, so a move resets the connection. SNAT to this node's
                    address is the same on every path.
snat_containers     The same for all other masqueraded connections. `containers.py` has those rules.
keep_tailscale_out  Tailscale would find a way to its peers through the pod network, which runs over the backup.
route_pods          is `pods.join`: those routes go into the agent's own table.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Final, Literal, NamedTuple

from vagus_agent.cluster import pods
from vagus_agent.cluster.pods import Owners, PodNetwork
from vagus_agent.config import Address, Cluster, Config, Network
from vagus_agent.core import ladder
from vagus_agent.core.tailscale import is_tailscales

INPUT, FORWARD = "ts-input", "ts-forward"
EVERYTHING: Final = Cluster(
    admit_backup=True, rebind_vxlan=True, snat_pods=True, snat_containers=True, keep_tailscale_out=True, route_pods=True
)


class Admission(NamedTuple):
    chain: str
    interface: str


class SnatRule(NamedTuple):
    """`match` "to": a peer's `network`; only connections there meet the other rules. These translate to `own` what
    kube-proxy has "marked" for masquerading, and what is "leaving" or "entering" the pod `network`."""

    match: Literal["to", "marked", "leaving", "entering"]
    network: Network
    own: Address

    def __str__(self) -> str:
        return f"{self.match} {self.network} as {self.own}"


@dataclass(frozen=True, slots=True)
class Changes:
    """Those that are wanted, or those that stand. `rebound`: devices; `snat`: the table's rules, as text."""

    admitted: frozenset[Admission] = frozenset()
    rebound: frozenset[str] = frozenset()
    snat: tuple[str, ...] = ()
    kept_out: frozenset[Network] = frozenset()


def switches(config: Config) -> Cluster:
    """A node that only watches changes nothing."""
    return config.cluster if config.steering.enabled else Cluster()


def wanted(config: Config, on: Cluster, networks: Sequence[PodNetwork], dropping: Collection[str]) -> Changes:
    """`dropping`: Tailscale's chains that have the drop now."""
    interfaces = {"lo", *(path.interface for path in config.paths)}
    devices = (each.device for each in networks if each.device is not None and on.rebind_vxlan)
    return Changes(
        admitted=admissions(config, on, bool(networks), dropping),
        rebound=frozenset(each.name for each in devices if each.local in config.addresses and each.lower in interfaces),
        snat=tuple(map(str, snat_rules(config, on, networks))),
        kept_out=frozenset(each.network for each in networks if on.keep_tailscale_out),
    )


def admissions(config: Config, on: Cluster, has_pods: bool, dropping: Collection[str]) -> frozenset[Admission]:
    """In ts-forward only with pods: a NodePort's client may come by the backup while its pod is on the overlay."""
    if not on.admit_backup or not any(own.version == 4 and is_tailscales(ip_network(own)) for own in config.addresses):
        return frozenset()
    overlay = config.tailscale.path if config.tailscale is not None else config.paths[0].name
    return frozenset(
        Admission(chain, path.interface)
        for chain in ((INPUT, FORWARD) if has_pods else (INPUT,))
        for path in config.paths
        if chain in dropping and path.name != overlay
    )


def snat_rules(config: Config, on: Cluster, networks: Sequence[PodNetwork]) -> Iterator[SnatRule]:
    """For what flannel and kube-proxy would masquerade on its way to a peer, and nothing else."""
    for version in (4, 6) if on.snat_pods else ():
        own, family = ladder.own_address(config, version), [n for n in networks if n.network.version == version]
        if own is None or not family:
            continue
        for peer in config.peers:
            subnets = (prefix for prefix in peer.prefixes if any(pods.inside(prefix, n.network) for n in family))
            for network in (*(ip_network(each) for each in peer.addresses if each.version == version), *subnets):
                yield SnatRule("to", network, own)
        yield SnatRule("marked", ip_network((own, 0), strict=False), own)
        for each in family:
            if each.masquerades:
                yield from (SnatRule("leaving", each.network, own), SnatRule("entering", each.network, own))


def risks(config: Config, network: PodNetwork, owners: Owners, standing: Changes) -> Iterator[str]:
    """The codes of `messages.PodNetwork.risks`."""
    needed, device = wanted(config, EVERYTHING, [network], ()), network.device
    if device is not None and device.name in needed.rebound and device.lower != "lo":
        yield "vxlan-bound"
    if not set(needed.snat) <= set(standing.snat):
        yield "pods-masqueraded"
    prefixes = {peer.name: peer.prefixes for peer in config.peers}
    for subnet, peer in pods.routed_by_tailscale([network], owners).items():
        if not any(pods.inside(subnet, prefix) for prefix in prefixes.get(peer, (subnet,))):
            yield "pods-not-routed"
            break
    if device is not None and not _is_steered(config, device):
        yield "pods-not-steered"
    if device is not None and config.tailscale is not None and network.network not in standing.kept_out:
        yield "tailscale-in-pods"


def _is_steered(config: Config, device: pods.Device) -> bool:
    if device.local is not None:
        return device.local in config.addresses
    addresses = {address for peer in config.peers for address in peer.addresses}
    return not (addresses and device.remotes) or not addresses.isdisjoint(device.remotes)
