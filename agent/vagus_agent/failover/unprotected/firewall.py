"""Checks whether the host's firewall would break masqueraded or forwarded traffic after a move.

This module also updates the SNAT table, which gives the traffic of containers the same source address on every path.
All checks block, and may raise OSError.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import NamedTuple

from vagus_agent.base.kernel import nftables
from vagus_agent.base.kernel.entries import NatEntry
from vagus_agent.base.kernel.sources import source_for
from vagus_agent.config import Address, Config, Network, Peer
from vagus_agent.failover.cluster import containers, plan, snat
from vagus_agent.failover.netfilter import forwarding, host
from vagus_agent.failover.netfilter.forwarding import ForwardedFlow
from vagus_agent.failover.netfilter.host import HostNetworks
from vagus_agent.failover.netfilter.masquerade import Masquerade
from vagus_agent.failover.netfilter.ruleset import Ruleset
from vagus_agent.failover.netfilter.trace import (
    Action,
    FirewallInterface,
    FirewallVerdict,
    TracedPacket,
    address_range,
    trace,
)
from vagus_agent.failover.ports.proof import PortTarget
from vagus_agent.links.routes.lookup import destinations
from vagus_protocol.messages import MAX_UNPROTECTED_ITEMS, FirewallRule, Unprotected, UnprotectedCode


class FirewallInputs(NamedTuple):
    """The inputs of the firewall check that come from the running agent rather than from the kernel."""

    config: Config
    pod_networks: tuple[Network, ...] = ()
    # Maps each peer to the networks that the peer reaches through this node.
    prefixes: Mapping[str, Sequence[Network]] = {}
    # True if Tailscale applies source NAT to the connections that it forwards into a LAN.
    tailscale_snat: bool = False


class FirewallCheck:
    """Runs the firewall checks.

    The firewall's rules are read again only after they change, because a Kubernetes node has thousands of rules.
    """

    def __init__(self) -> None:
        # The error from the last attempt to write the SNAT table, or "" if there was no error.
        self.error = ""
        # The servers to which containers and pods had open connections at the last call of `unexplained_nat`.
        self.translated_targets: set[PortTarget] = set()
        self._generation: object = None
        self._inputs: object = None
        self._rulesets: dict[int, Ruleset] = {}
        self._masquerades: list[Masquerade] = []
        self._forwarding: list[Unprotected] = []
        self._reconciled = False
        # The container networks in which Tailscale's NAT has hidden a peer's address at least once.
        self._hiding_clients: set[Network] = set()

    def run(self, context: FirewallInputs) -> list[Unprotected]:
        config, networks = context.config, host.read(context.config)
        generation = networks.forwarded, nftables.generation() if networks.forwarded else None
        rules_changed = generation != self._generation
        if rules_changed:
            self._rulesets, self._generation = containers.read_rulesets(config, networks), generation
        inputs = context, networks, self._rulesets
        if inputs_changed := inputs != self._inputs:
            self._masquerades = containers.find_masquerades(config, networks, self._rulesets, context.pod_networks)
            self._forwarding = list(_forwarding_findings(context, networks, self._rulesets, self._masquerades))
            self._inputs = inputs
        enabled = plan.effective_settings(config).snat_containers
        if rules_changed or inputs_changed or self.error:
            try:
                containers.reconcile(config, self._masquerades if enabled else [], adopt=not self._reconciled)
                self.error, self._reconciled = "", True
            except OSError as error:
                self.error = (error.strerror or str(error)) if enabled else ""
        sources = [source for group in self._masquerades for source in group.sources]
        exposed = sources if self.error or not enabled else []
        return [*_finding(UnprotectedCode.MASQUERADED, exposed), *self._forwarding]

    def unexplained_nat(self, context: FirewallInputs) -> list[Unprotected]:
        """Report open connections to peers that use NAT, although the check of the firewall's rules did not predict it.

        That check (`run`) cannot evaluate the rules of iptables-legacy, or rules that match on ipsets, ports or marks.
        """
        networks = host.read(context.config)
        connections = [
            (rules, *each) for version, rules in self._rulesets.items() for each in snat.translated_connections(version)
        ]
        self.translated_targets = {
            PortTarget(str(seen_as), str(server), port) for _, (_, seen_as, server), _, port in connections
        }
        sources = (
            ip_network(entry.source)
            for rules, entry, redirected, _ in connections
            # Skip connections to Kubernetes Services. kube-proxy masquerades these connections, and the checks of the
            # pod network already report them.
            if not (redirected and context.pod_networks) and self._is_unexplained(entry, context, networks, rules)
        )
        return _finding(UnprotectedCode.TRANSLATED, sources)

    def hidden_clients(self, context: FirewallInputs) -> list[Unprotected]:
        """Report containers that see another client address over Tailscale than over the backup.

        Tailscale masquerades the connections that it forwards, including those to a published port. Whether it gets to
        do so depends on the order of the firewall's rules, so only a real connection counts as evidence.
        """
        if not context.tailscale_snat or not self._masquerades:
            self._hiding_clients = set()
            return []
        bridges = {flow.local for flow in _container_flows(host.read(context.config), self._masquerades)}
        peers = [prefix for peer in context.config.peers for prefix in destinations(peer)]
        servers = {
            server
            for version in self._rulesets
            for client, seen_as, server in snat.published_connections(version)
            if client != seen_as and _any_contains(peers, client) and not _any_contains(context.pod_networks, server)
        }
        self._hiding_clients = {
            bridge for bridge in bridges if bridge in self._hiding_clients or _any_contains([bridge], *servers)
        }
        return _finding(UnprotectedCode.CLIENT_ADDRESS, self._hiding_clients)

    def _is_unexplained(
        self, connection: NatEntry, context: FirewallInputs, networks: HostNetworks, rules: Ruleset
    ) -> bool:
        source, translated, target = connection
        config = context.config
        if source == translated or _any_contains(context.pod_networks, source, target):
            return False
        if not any(_any_contains(destinations(peer), target) for peer in config.peers):
            return False
        if any(
            _any_contains(item.sources, source) and _any_contains(item.destinations, target)
            for item in self._masquerades
        ):
            return False
        interface = next((item for network, item in networks.local.items() if source in network), None)
        primary = networks.paths[config.paths[0].name]
        result = trace(
            rules.source_nat, TracedPacket((int(source),) * 2, (int(target),) * 2, source.version, interface, primary)
        )
        # SNAT to the service address is harmless, because it gives the same source address on every path.
        is_snat = any(item.action is Action.SNAT for item in (result.verdict, *result.exceptions))
        return not (is_snat and translated in config.addresses)


def _forwarding_findings(
    context: FirewallInputs, networks: HostNetworks, rulesets: Mapping[int, Ruleset], masquerades: Sequence[Masquerade]
) -> Iterator[Unprotected]:
    """Yield the problems with forwarded traffic.

    A firewall rule that would drop traffic gives one finding for each affected path. The other findings are disabled IP
    forwarding, a missing return route, and prefixes that cannot be checked.
    """
    config = context.config
    primary = networks.paths[config.paths[0].name]
    blocked: dict[tuple[str, FirewallVerdict], set[Network]] = {}
    needs_route: set[Network] = set()
    for peer in config.peers:
        for flow in _prefix_flows(context, networks, peer):
            rules = rulesets.get(flow.local.version)
            for path in config.paths_to(peer)[1:] if rules is not None else ():
                assert rules is not None
                backup = networks.paths[path.name]
                if rule := (
                    forwarding.blocking_rule(rules.forward, flow, primary, backup, inbound=True)
                    or forwarding.blocking_rule(rules.forward, flow, primary, backup, inbound=False)
                    or forwarding.closing_rule(rules.forward, flow, backup)
                ):
                    blocked.setdefault((path.name, rule), set()).add(flow.local)
                if context.tailscale_snat and not _translates_into(rules, flow, backup):
                    needs_route.add(flow.local)
    for flow in _container_flows(networks, masquerades):
        for path in config.paths[1:]:
            hooks, backup = rulesets[flow.local.version].forward, networks.paths[path.name]
            if rule := forwarding.blocking_rule(hooks, flow, primary, backup, inbound=False):
                blocked.setdefault((path.name, rule), set()).add(flow.local)
    for (name, rule), affected in blocked.items():
        location = FirewallRule(table=rule.table, chain=rule.chain, number=rule.rule, manager=_manager(rulesets, rule))
        yield Unprotected(
            code=UnprotectedCode.FORWARDING_BLOCKED, networks=_format_networks(affected), path=name, rule=location
        )
    prefixes = {flow.local for peer in config.peers for flow in _prefix_flows(context, networks, peer)}
    disabled = {prefix for prefix in prefixes if prefix.version not in networks.forwarded}
    yield from _finding(UnprotectedCode.FORWARDING_OFF, disabled)
    yield from _finding(UnprotectedCode.FORWARDING_RETURN_ROUTE, needs_route)
    if prefixes - disabled and host.uses_legacy_iptables():
        yield from _finding(UnprotectedCode.FORWARDING_UNCHECKED, prefixes - disabled)


def _prefix_flows(context: FirewallInputs, networks: HostNetworks, peer: Peer) -> Iterator[ForwardedFlow]:
    for prefix in context.prefixes.get(peer.name, ()):
        if (interface := _interface_to(prefix, networks)) is not None:
            remotes = (remote for remote in destinations(peer) if remote.version == prefix.version)
            yield from (
                ForwardedFlow(prefix, interface, remote)
                for remote in remotes
                if not any(map(remote.overlaps, context.pod_networks))
            )


def _interface_to(prefix: Network, networks: HostNetworks) -> FirewallInterface | None:
    """Return the interface that leads to `prefix`, or None if the addresses in `prefix` belong to this node."""
    address = prefix[prefix.num_addresses // 2]
    source = source_for(address, 0)
    if source == address and prefix.num_addresses == 1:
        return None
    attached = (interface for network, interface in networks.local.items() if network.overlaps(prefix))
    routed = (interface for network, interface in networks.local.items() if source is not None and source in network)
    return next(attached, None) or next(routed, None if source == address else FirewallInterface(""))


def _container_flows(networks: HostNetworks, masquerades: Sequence[Masquerade]) -> Iterator[ForwardedFlow]:
    for group in masquerades:
        for network, interface in networks.local.items():
            if source := next((candidate for candidate in group.sources if candidate.overlaps(network)), None):
                yield ForwardedFlow(
                    max(source, network, key=lambda candidate: candidate.prefixlen), interface, group.destinations[0]
                )


def _translates_into(rules: Ruleset, flow: ForwardedFlow, path: FirewallInterface) -> bool:
    packet = TracedPacket(
        address_range(flow.remote), address_range(flow.local), flow.local.version, path, flow.interface
    )
    return trace(rules.source_nat, packet).verdict.action is not Action.ACCEPT


def _manager(rulesets: Mapping[int, Ruleset], rule: FirewallVerdict) -> str:
    """Return the name of the tool that manages the rule: firewalld, ufw, iptables or nftables."""
    hooks = [hook for rules in rulesets.values() for hook in rules.forward if hook.table == rule.table]
    if rule.table == "inet firewalld":
        return "firewalld"
    if any(chain.startswith("ufw") for hook in hooks for chain in hook.chains):
        return "ufw"
    return "iptables" if any(hook.chain == "FORWARD" for hook in hooks) and rule.table.startswith("ip") else "nftables"


def _any_contains(networks: Iterable[Network], *addresses: Address) -> bool:
    return any(address in network for network in networks for address in addresses)


def _finding(code: UnprotectedCode, networks: Iterable[Network]) -> list[Unprotected]:
    listed = _format_networks(networks)
    return [Unprotected(code=code, networks=listed)] if listed else []


def _format_networks(networks: Iterable[Network]) -> tuple[str, ...]:
    ordered = sorted(set(networks), key=lambda network: (network.version, network))
    return tuple(map(str, ordered[:MAX_UNPROTECTED_ITEMS]))
