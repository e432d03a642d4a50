"""Lists what vagus changes on a host outside its routing table, and applies the changes that `[cluster]` allows.

Every change can be recognized in the kernel, so undoing it needs no state file. All calls block briefly.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Literal

from vagus_agent.cluster import containers, firewall, flannel, plan, snat
from vagus_agent.cluster.plan import Changes
from vagus_agent.cluster.pods import PodNetwork
from vagus_agent.config import Cluster, Config
from vagus_agent.diagnostics import facts
from vagus_agent.diagnostics.obstacles import CGNAT
from vagus_agent.kernel import interfaces as host
from vagus_agent.kernel import nftables
from vagus_agent.netfilter import host as netfilter_host
from vagus_agent.routing.layout import KEEP_OUT_PRIORITY
from vagus_agent.wireguard import endpoints, relay


@dataclass(frozen=True, slots=True)
class Line:
    """One change to the host, as `routes show` lists it. `setting` names the setting that controls the change."""

    change: str
    setting: str
    state: Literal["ok", "missing", "left-over"] = "ok"


def standing(config: Config) -> Changes:
    """Return the `[cluster]` changes that are currently in the kernel. Raises OSError."""
    return Changes(firewall.read().admitted, flannel.rebound(), snat.standing(), host.keep_outs(_protocol(config)))


def admit(config: Config, on: Cluster, has_pods: bool) -> None:
    """Add or remove the rules that admit the backup's packets in Tailscale's firewall. Raises OSError."""
    chains = firewall.read()
    firewall.reconcile(chains, plan.admissions(config, on, has_pods, chains.drops))


def protect_pods(config: Config, on: Cluster, networks: Sequence[PodNetwork], *, adopt: bool) -> dict[str, str]:
    """Apply the pod network settings, and return the error message for each setting that failed.

    With `adopt`, existing connections are adopted even if the SNAT table is already correct.
    """
    wanted = plan.wanted(config, on, networks, ())
    rules = list(plan.snat_rules(config, on, networks))

    def rebind() -> None:
        for name in flannel.rebound() - wanted.rebound:
            flannel.bind_back(name)
        for name in wanted.rebound:
            flannel.rebind(name)

    def translate() -> None:
        differs = sorted(snat.standing()) != sorted(wanted.snat)
        if differs:
            snat.install(rules) if rules else snat.remove()
        if differs or adopt:
            snat.adopt(rules)

    def keep_out() -> None:
        protocol = _protocol(config)
        present = host.keep_outs(protocol)
        for network in wanted.kept_out - present:
            host.add_keep_out(network, protocol)
        for network in present - wanted.kept_out:
            host.remove_keep_out(network, protocol)

    steps: dict[str, Callable[[], None]] = {"keep_tailscale_out": keep_out, "rebind_vxlan": rebind}
    failed = {}
    for setting, step in (steps | {"snat_pods": translate}).items():
        try:
            step()
        except OSError as error:
            failed[setting] = error.strerror or str(error)
    return failed


def clear(config: Config) -> list[str]:
    """Undo all `[cluster]` changes and return what was removed. Raises OSError."""
    before = standing(config)
    admit(config, Cluster(), False)
    for setting, why in protect_pods(config, Cluster(), (), adopt=False).items():
        raise OSError(0, f"cluster.{setting}: {why}")
    lines = [*_lines(before), *_container_lines(containers.installed())]
    containers.reconcile(config, [], adopt=False)
    return [line.change for line in lines]


def listed(config: Config) -> list[Line]:
    """Return the wanted and the installed host changes, for `routes show`. Raises OSError."""
    networks, found = flannel.networks(config.cluster.flannel_dir), standing(config)
    wanted = plan.wanted(config, plan.switches(config), networks, firewall.read().drops)
    # A device that flannel itself has bound to lo needs no change.
    on_lo = {each.device.name for each in networks if each.device and each.device.lower == "lo"} - found.rebound
    present = [*_lines(found), *_container_lines(containers.installed())]
    needed = [*_lines(wanted, without=on_lo), *_container_lines(_wanted_container_rules(config, networks))]
    return [
        *_of_installation(config),
        *(line if line in present else Line(line.change, line.setting, "missing") for line in needed),
        *(Line(line.change, line.setting, "left-over") for line in present if line not in needed),
    ]


def _lines(changes: Changes, without: set[str] | None = None) -> Iterator[Line]:
    for chain, interface in sorted(changes.admitted):
        yield Line(f"{chain}: return {CGNAT} on {interface}", "cluster.admit_backup")
    for name in sorted(changes.rebound - (without or set())):
        yield Line(f"{name} bound to lo", "cluster.rebind_vxlan")
    if changes.snat:
        yield Line(f"nftables table {snat.TABLE}, {len(changes.snat)} rules", "cluster.snat_pods")
    for network in sorted(changes.kept_out, key=str):
        yield Line(f"rule {KEEP_OUT_PRIORITY} to {network}", "cluster.keep_tailscale_out")


def _wanted_container_rules(config: Config, networks: Sequence[PodNetwork]) -> list[str]:
    if not plan.switches(config).snat_containers:
        return []
    interfaces = netfilter_host.read(config)
    rulesets = containers.read_rulesets(config, interfaces)
    found = containers.masqueraded(config, interfaces, rulesets, [each.network for each in networks])
    return containers.described(config, found)


def _container_lines(rules: Sequence[str]) -> Iterator[Line]:
    if rules:
        yield Line(f"nftables table {containers.TABLE}, {len(rules)} rules", "cluster.snat_containers")


def _of_installation(config: Config) -> Iterator[Line]:
    """Yield a line for each service address and each part of a tunnel that the agent keeps in place."""

    def line(change: str, setting: str, present: object) -> Line:
        return Line(change, setting, "ok" if present else "missing")

    for address, devices in facts.places(config).items():
        yield line(f"{address} on lo", "addresses", "lo" in devices)
    for path in config.paths:
        of_tunnel = partial(line, setting="paths.tunnel")
        if path.tunnel is not None:
            yield of_tunnel(f"interface {path.interface}", present=host.link(path.interface))
            for network in path.networks:
                if any(address in network for address in path.tunnel.addresses):
                    yield of_tunnel(f"rule {KEEP_OUT_PRIORITY} to {network}", present=host.has_keep_out(network))
            if nftables.rules(nftables.NETDEV, relay.table(path.interface)):
                yield Line(f"nftables table {relay.table(path.interface)}", "paths.tunnel.relay")
        for peer in config.peers:
            tunnel, inner = peer.tunnels.get(path.name), endpoints.first_ipv4(peer.via.get(path.name, ()))
            if tunnel is not None and tunnel.relay and inner is not None:
                yield Line(f"route {endpoints.aliases(inner).network} to relay {peer.name}", "paths.tunnel")


def _protocol(config: Config) -> int:
    """Return the protocol number for the rules that keep Tailscale out of pod networks.

    It differs from `steering.protocol`, because the routing code removes unknown rules that have its number.
    """
    return config.steering.protocol ^ 1
