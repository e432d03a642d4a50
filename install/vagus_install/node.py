"""Sets up this machine as a node, according to a `Node` description."""

from __future__ import annotations

import secrets
import tomllib
from base64 import b64encode
from collections.abc import Iterator
from typing import Final

from vagus_install import advertised, cluster, consent, k3s, outside, plans, record, settings, survey
from vagus_install.apply import Change, Run
from vagus_install.machine import (
    AGENT,
    AGENT_TOML,
    CURRENT,
    ETC,
    ETCD_TOML,
    TUNNEL,
    TUNNEL_KEY,
    UNITS,
    Etcd,
    Failed,
    File,
    Found,
    Node,
    Plan,
    Shipped,
)
from vagus_install.system import System

_ETCD_PART: Final = f"{CURRENT}/lib/python3*/site-packages/etcd3"


def apply(run: Run, node: Node, shipped: Shipped, *, restart: bool = False) -> None:
    """Install the node's files and units. With `restart`, the agent is restarted even if no file changes."""
    system, old = run.system, run.system.read(AGENT_TOML) or ""
    told, found = tomllib.loads(node.settings), _found(run, node)
    run.validate(AGENT, AGENT_TOML, node.settings)
    change = settings.tunnel_change(old, node.settings)
    if change in ("recreate", "remove"):
        # Stop the tunnel before replacing the settings, because `tunnel down` needs the old ones.
        run.stop(TUNNEL)
    addresses = plans.addresses(node, found)
    _withdraw_addresses(run, node, old, addresses)
    if run.force and not run.check:
        with record.changing(system) as kept:
            kept.advertised = outside.routes(node.advertised)

    def plan(found: Found) -> Plan:
        made = plans.node(node, shipped, found)
        made = plans.with_addresses_unit(made, addresses) if run.force else made
        gone = [File(f"{UNITS}/{TUNNEL}.service", "")] if change == "remove" else []
        return made._replace(obsolete=[*made.obsolete, *gone])

    tunnels = settings.tunnels(told)
    reload = [TUNNEL] if tunnels and (change == "reload" or (restart and not run.force)) else []
    run.apply(plan(found), restart=[AGENT] * restart, reload=reload, wait=AGENT)
    lost = not run.check and not all(_stands(system, path) for path in tunnels)
    # Only now that the tunnel has started can we see whether it uses wireguard-go instead of the kernel.
    found = found._replace(wireguard_go=_uses_wireguard_go(system, told))
    run.apply(plan(found), restart=[TUNNEL, AGENT] if lost else [AGENT] * (restart and run.check))
    if node.discovers:
        _record_kubeadm_drop_in(run, found)


def set_up(run: Run, node: Node, ask: consent.Ask) -> list[str]:
    """Run `apply`, then configure Tailscale and the firewall. Return any manual steps for the user."""
    system, told = run.system, tomllib.loads(node.settings)
    if not run.check and cluster.etcd(system) is None and cluster.answers():
        with record.changing(system) as kept:
            kept.etcd_by_port = True
    if any(path["tunnel"]["key_file"] == TUNNEL_KEY for path in settings.tunnels(told)):
        node = node._replace(tunnel_key=tunnel_key(system))
    apply(run, node, system.shipped(), restart=not run.check)
    notes = list(_outside(run, told, ask))
    if not system.glob(_ETCD_PART) and cluster.etcd(system) is not None:
        notes.append("etcd runs here: to watch it, install the release again with `--parts agent,etcd`")
    return notes + discovery_notes(system, node)


def discover(run: Run) -> list[str]:
    """Adapt to an etcd or k3s that was installed, renewed or removed, and restore the routes that k3s withdrew.

    Return any manual steps for the user.
    """
    node = described(run.system)
    # The routes come first, because reading k3s' files can hang on a failing disk.
    notes = advertised.restore(run, tomllib.loads(node.settings))
    found = _found(run, node)
    run.apply(plans.discovered(node.settings, run.system.shipped(), found))
    _record_kubeadm_drop_in(run, found)
    return notes + discovery_notes(run.system, node)


def discovery_notes(system: System, node: Node) -> list[str]:
    """Return a note with a remedy if k3s is installed but its files are missing."""
    found = k3s.find(system) if node.discovers else None
    return [f"{found.problem.text}: {found.problem.remedy}"] if found and found.problem else []


def _record_kubeadm_drop_in(run: Run, found: Found) -> None:
    if found.kubeadm_drop_in != "keep" and not run.check:
        with record.changing(run.system) as kept:
            kept.kubeadm_drop_in_removed = found.kubeadm_drop_in == "remove"


def described(system: System) -> Node:
    """Return the node description for the existing agent.toml. Raises Failed if there is none."""
    text = system.read(AGENT_TOML)
    if text is None:
        raise Failed(f"nothing was changed: {AGENT_TOML} does not exist; see docs/install.md#install-by-hand")
    return Node(text)


def tunnel_key(system: System) -> str:
    """Return the existing WireGuard key, or a new one if the file is missing or empty.

    A power cut or a full disk may leave the file empty or filled with zero bytes.
    """
    return (system.read(TUNNEL_KEY) or "").strip("\0") or b64encode(secrets.token_bytes(32)).decode() + "\n"


def _found(run: Run, node: Node) -> Found:
    system, told = run.system, tomllib.loads(node.settings)
    interfaces = survey.addresses(system)
    unmanaged = [
        address
        for address in told["addresses"]
        if (":" in address and not survey.has_ipv6(system))
        or (not run.force and any(address in own for name, own in interfaces.items() if not _may_share(name)))
    ]
    return Found(
        backs_off=survey.backs_off(system),
        wireguard_go=_uses_wireguard_go(system, told),
        etcd=_etcd(run),
        k3s=k3s.find(system),
        unmanaged=unmanaged,
        kubeadm_drop_in=cluster.kubeadm_drop_in(system, record.read(system.path(ETC))),
    )


def _may_share(interface: str) -> bool:
    """Return whether an address on this interface may also be put on `lo`.

    Tailscale's addresses disappear when it stops, so `lo` holds a copy.
    """
    return interface in ("lo", survey.TAILSCALE_INTERFACE)


def _etcd(run: Run) -> Etcd | None:
    system = run.system
    kept, text = record.read(system.path(ETC)), system.read(ETCD_TOML)
    if not system.glob(_ETCD_PART) or (text is not None and "[etcd]" not in text):
        return None
    return cluster.etcd(system) or (Etcd("port") if kept.etcd_by_port else None)


def _uses_wireguard_go(system: System, told: settings.Table) -> bool:
    managed = told["paths"] if "roster" in told else settings.tunnels(told)
    interfaces = {path["interface"] for path in managed} - {survey.TAILSCALE_INTERFACE}
    return any(system.path(f"/run/wireguard/{name}.sock").exists() for name in interfaces)


def _stands(system: System, path: settings.Table) -> bool:
    [device] = system.json("ip", "-json", "address", "show", "dev", path["interface"]) or [{}]
    has = {f"{each['local']}/{each['prefixlen']}" for each in device.get("addr_info", ()) if each["scope"] == "global"}
    return has >= set(settings.interface_addresses(path))


def _withdraw_addresses(run: Run, node: Node, old: str, wanted: list[str]) -> None:
    """Remove this node's former service addresses, because Tailscale or the controller may reassign them."""
    if not node.manages_addresses:
        return
    system = run.system
    try:
        before = list(tomllib.loads(old)["addresses"])
    except (KeyError, ValueError, TypeError):
        before = []
    now = tomllib.loads(node.settings)["addresses"]
    gone = [each for each in dict.fromkeys((*record.read(system.path(ETC)).addresses, *before)) if each not in now]
    for address, unit in zip(gone, plans.address_units(gone), strict=True):
        run.stop(unit)
        # Also delete the address directly, because the playbooks of releases 0.1 and 0.2 had no per-address unit.
        if address in survey.addresses(system).get("lo", ()) and run.note(Change("delete", f"{address} on lo")):
            system.call("ip", "address", "del", address, "dev", "lo")
    if gone and not run.force and (state := survey.tailscale(system)) is not None:
        for command in outside.withdrawal(state, gone):
            if run.note(Change("run", " ".join(command))):
                system.run(*command)
    if not run.check:
        with record.changing(system) as kept:
            kept.addresses = wanted


def _outside(run: Run, told: settings.Table, ask: consent.Ask) -> Iterator[str]:
    system, tunnels = run.system, settings.tunnels(told)
    if firewall := survey.firewall(system):
        steps = [outside.open_interface(firewall, path["interface"]) for path in tunnels]
        reachable = [path for path in tunnels if path.get("endpoint")]
        steps += [outside.open_port(firewall, f"{settings.port(path)}/udp", "the backup") for path in reachable]
        yield from consent.carry_out(run, steps, ask)
    mine = outside.routes(told["addresses"])
    if len(told["paths"]) == 1:
        yield "install Tailscale or another overlay, and add it to [[paths]]: this node has only one path"
    elif mine and any(path["interface"] == survey.TAILSCALE_INTERFACE for path in told["paths"]):
        state = survey.tailscale(system)
        if state is None:
            yield "Tailscale is not running: run `tailscale up`, then `vagus-agent setup`"
            return
        local = survey.networks(system, [path["interface"] for path in tunnels])
        yield from consent.carry_out(run, outside.tailscale(state, told["addresses"], local), ask)
        if not run.check:
            with record.changing(system) as kept:
                kept.advertised = mine
        if not set(mine) <= set(state.advertised):
            yield f"approve the routes {' and '.join(mine)} in Tailscale's admin console, unless your policy does"
