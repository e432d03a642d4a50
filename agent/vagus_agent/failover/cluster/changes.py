"""Applies the host changes that the `[cluster]` settings allow.

This module also lists everything that vagus changes on a host, apart from vagus's own routing table, and removes the
table of `[copies]`.

vagus can recognize each of its changes by reading the kernel's state. No state file is needed to undo a change. All
calls block briefly.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, Literal

from vagus_agent.base.kernel import interfaces, nftables
from vagus_agent.base.kernel.entries import KEEP_OUT_PRIORITY
from vagus_agent.base.kernel.host import address_devices
from vagus_agent.config import ClusterConfig, Config
from vagus_agent.failover.cluster import containers, firewall, plan, snat
from vagus_agent.failover.cluster.plan import HostChanges
from vagus_agent.failover.copies import table as copies_table
from vagus_agent.failover.netfilter import host as netfilter_host
from vagus_agent.failover.wireguard import endpoints, relay
from vagus_agent.links.pods import flannel
from vagus_agent.links.pods.pods import FlannelNetwork
from vagus_agent.links.routes.rules import keep_out_protocol
from vagus_agent.overlay.ranges import CGNAT


@dataclass(frozen=True, slots=True)
class HostChange:
    """One change to the host, as `routes show` lists it. `setting` names the setting that controls the change."""

    change: str
    setting: str
    state: Literal["ok", "missing", "left-over"] = "ok"


_COPIES: Final = HostChange(f"nftables table {copies_table.TABLE}", "copies.enabled")


def read_installed(config: Config) -> HostChanges:
    """Return the `[cluster]` changes that are currently in the kernel. Raises OSError."""
    return HostChanges(
        firewall.read().admitted,
        flannel.rebound_devices(),
        snat.installed_rules(),
        interfaces.keep_outs(keep_out_protocol(config)),
    )


def reconcile_admissions(config: Config, enabled: ClusterConfig, has_pods: bool) -> None:
    """Add or remove the rules that let packets from the backup network pass Tailscale's firewall. Raises OSError."""
    chains = firewall.read()
    firewall.reconcile(chains, plan.admissions(config, enabled, has_pods, chains.drops))


def protect_pods(
    config: Config, enabled: ClusterConfig, networks: Sequence[FlannelNetwork], *, adopt: bool
) -> dict[str, str]:
    """Apply the `[cluster]` settings for pod networks. Return an error message for each setting that failed.

    When the SNAT table changes, open connections get new conntrack entries, so that the connections survive a move (see
    `snat.adopt`). With `adopt=True`, the entries are renewed even if the table is already correct.
    """
    wanted = plan.wanted_changes(config, enabled, networks, ())
    rules = list(plan.snat_rules(config, enabled, networks))

    def rebind() -> None:
        for name in flannel.rebound_devices() - wanted.rebound:
            flannel.restore_binding(name)
        for name in wanted.rebound:
            flannel.rebind(name)

    def translate() -> None:
        differs = sorted(snat.installed_rules()) != sorted(wanted.snat)
        if differs:
            snat.install(rules) if rules else snat.remove()
        if differs or adopt:
            snat.adopt(rules)

    def keep_out() -> None:
        protocol = keep_out_protocol(config)
        present = interfaces.keep_outs(protocol)
        for network in wanted.kept_out - present:
            interfaces.add_keep_out(network, protocol)
        for network in present - wanted.kept_out:
            interfaces.remove_keep_out(network, protocol)

    steps: dict[str, Callable[[], None]] = {"keep_tailscale_out": keep_out, "rebind_vxlan": rebind}
    failed = {}
    for setting, step in (steps | {"snat_pods": translate}).items():
        try:
            step()
        except OSError as error:
            failed[setting] = error.strerror or str(error)
    return failed


def clear(config: Config) -> list[str]:
    """Undo all changes of `[cluster]` and `[copies]`, and return what was removed. Raises OSError."""
    before, copies = read_installed(config), [_COPIES] if _has_copies_table() else []
    copies_table.remove()
    reconcile_admissions(config, ClusterConfig(), False)
    for setting, reason in protect_pods(config, ClusterConfig(), (), adopt=False).items():
        raise OSError(0, f"cluster.{setting}: {reason}")
    lines = [*_describe_changes(before), *_describe_container_rules(containers.installed_rules())]
    containers.reconcile(config, [], adopt=False)
    return [line.change for line in (*lines, *copies)]


def list_changes(config: Config) -> list[HostChange]:
    """Return the wanted and the installed host changes, for `routes show`. Raises OSError."""
    networks, installed = flannel.read_networks(config.cluster.flannel_dir), read_installed(config)
    wanted = plan.wanted_changes(config, plan.effective_settings(config), networks, firewall.read().drops)
    # A device that flannel itself has bound to lo needs no change.
    on_lo = {
        network.device.name for network in networks if network.device and network.device.lower == "lo"
    } - installed.rebound
    present = [*_describe_changes(installed), *_describe_container_rules(containers.installed_rules())]
    needed = [
        *_describe_changes(wanted, without=on_lo),
        *_describe_container_rules(_wanted_container_rules(config, networks)),
    ]
    return [
        *_describe_installation(config),
        *_describe_copies(config),
        *(line if line in present else HostChange(line.change, line.setting, "missing") for line in needed),
        *(HostChange(line.change, line.setting, "left-over") for line in present if line not in needed),
    ]


def _describe_copies(config: Config) -> Iterator[HostChange]:
    if config.copies.enabled and config.steering.enabled and config.addresses:
        yield HostChange(_COPIES.change, _COPIES.setting, "ok" if copies_table.is_installed(config) else "missing")
    elif _has_copies_table():
        yield HostChange(_COPIES.change, _COPIES.setting, "left-over")


def _has_copies_table() -> bool:
    """Return whether the table exists for any IP version, including one that the settings no longer use."""
    return any(nftables.rules(family, copies_table.TABLE) for family in (nftables.IPV4, nftables.IPV6))


def _describe_changes(changes: HostChanges, without: set[str] | None = None) -> Iterator[HostChange]:
    for chain, interface in sorted(changes.admitted):
        yield HostChange(f"{chain}: return {CGNAT} on {interface}", "cluster.admit_backup")
    for name in sorted(changes.rebound - (without or set())):
        yield HostChange(f"{name} bound to lo", "cluster.rebind_vxlan")
    if changes.snat:
        yield HostChange(f"nftables table {snat.TABLE}, {len(changes.snat)} rules", "cluster.snat_pods")
    for network in sorted(changes.kept_out, key=str):
        yield HostChange(f"rule {KEEP_OUT_PRIORITY} to {network}", "cluster.keep_tailscale_out")


def _wanted_container_rules(config: Config, networks: Sequence[FlannelNetwork]) -> list[str]:
    if not plan.effective_settings(config).snat_containers:
        return []
    interfaces = netfilter_host.read(config)
    rulesets = containers.read_rulesets(config, interfaces)
    masquerades = containers.find_masquerades(config, interfaces, rulesets, [network.network for network in networks])
    return containers.describe_rules(config, masquerades)


def _describe_container_rules(rules: Sequence[str]) -> Iterator[HostChange]:
    if rules:
        yield HostChange(f"nftables table {containers.TABLE}, {len(rules)} rules", "cluster.snat_containers")


def _describe_installation(config: Config) -> Iterator[HostChange]:
    """Yield a `routes show` entry for each service address, and for each tunnel's interface, rules and relay routes."""

    def line(change: str, setting: str, present: object) -> HostChange:
        return HostChange(change, setting, "ok" if present else "missing")

    for address, devices in address_devices(config).items():
        yield line(f"{address} on lo", "addresses", "lo" in devices)
    for path in config.paths:
        tunnel_line = partial(line, setting="paths.tunnel")
        if path.tunnel is not None:
            yield tunnel_line(f"interface {path.interface}", present=interfaces.read_link(path.interface))
            for network in path.networks:
                if any(address in network for address in path.tunnel.addresses):
                    yield tunnel_line(
                        f"rule {KEEP_OUT_PRIORITY} to {network}", present=interfaces.has_keep_out(network)
                    )
            if nftables.rules(nftables.NETDEV, relay.table_name(path.interface)):
                yield HostChange(f"nftables table {relay.table_name(path.interface)}", "paths.tunnel.relay")
        for peer in config.peers:
            tunnel, inner = peer.tunnels.get(path.name), endpoints.first_ipv4(peer.via.get(path.name, ()))
            if tunnel is not None and tunnel.relay and inner is not None:
                yield HostChange(f"route {endpoints.aliases(inner).network} to relay {peer.name}", "paths.tunnel")
