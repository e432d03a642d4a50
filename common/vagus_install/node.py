"""Sets up this machine as a node, according to a `NodeSpec` description."""

from __future__ import annotations

import secrets
import tomllib
from base64 import b64encode
from collections.abc import Iterator, Mapping
from typing import Final

from vagus_install import (
    advertised,
    blocked_ports,
    cluster,
    consent,
    etcd_client,
    frugality,
    helpers,
    k3s,
    monitoring,
    outside,
    plans,
    private_pages,
    record,
    repair,
    settings,
    survey,
)
from vagus_install.apply import InstallChange, InstallRun
from vagus_install.machine import (
    AGENT,
    AGENT_TOML,
    CURRENT,
    ETC,
    ETCD_TOML,
    TUNNEL,
    TUNNEL_KEY,
    UNITS,
    HostFacts,
    InstallError,
    InstallPlan,
    LocalEtcd,
    NodeSpec,
    PlannedFile,
    ShippedFiles,
)
from vagus_install.system import LocalSystem


def apply(run: InstallRun, node: NodeSpec, shipped: ShippedFiles, *, restart: bool = False) -> None:
    """Install the node's files and units. With `restart`, the agent is restarted even if no file changes."""
    system, old = run.system, run.system.read(AGENT_TOML) or ""
    if node.discovers and not run.check and cluster.find_etcd(system) is None and cluster.has_plain_etcd():
        with record.edit(system) as installed:
            installed.etcd_by_port = True
    config, facts = tomllib.loads(node.settings), _gather_facts(run, node)
    run.validate(AGENT, AGENT_TOML, node.settings)
    change = settings.tunnel_change(old, node.settings)
    if change == "remove" and monitoring.is_monitor_only(config):
        _clear_routes(run)
    if change in ("recreate", "remove"):
        # Stop the tunnel before replacing agent.toml, because `tunnel down` needs the old settings.
        run.stop(TUNNEL)
    if not facts.has_movable_names and system.path(f"{UNITS}/{plans.NAMES}.service").exists():
        run.stop(plans.NAMES)
    if not node.discovers and system.path(f"{UNITS}/{plans.DISCOVER}.timer").exists():
        run.stop(f"{plans.DISCOVER}.timer")
        run.apply(plans.discovery_removal(node.settings, shipped), wait=AGENT)
    addresses = plans.managed_addresses(node, facts)
    _withdraw_addresses(run, node, old, addresses)
    if run.force and not run.check:
        with record.edit(system) as installed:
            installed.advertised = outside.routes(node.advertised)

    # After failover is turned off, this unit must not add the addresses at the next boot. Users' units may require it.
    is_emptied = monitoring.is_monitor_only(config) and system.path(f"{UNITS}/{plans.ADDRESSES}.service").exists()

    def plan(facts: HostFacts) -> InstallPlan:
        result = plans.node_plan(node, shipped, facts)
        result = plans.with_addresses_unit(result, addresses, even_if_empty=is_emptied) if run.force else result
        removed = (TUNNEL, plans.NFTABLES) if change == "remove" else ()
        obsolete = [PlannedFile(f"{UNITS}/{unit}.service", "") for unit in removed]
        return result._replace(obsolete=[*result.obsolete, *obsolete])

    tunnels = settings.tunnels(config)
    reload = [TUNNEL] if tunnels and (change == "reload" or (restart and not run.force)) else []
    frugality.apply(run, node.is_frugal)
    run.apply(plan(facts), restart=[AGENT] if restart else [], reload=reload, wait=AGENT)
    repair.apply(run, config, shipped, node.repairs_tailscale)
    helpers.CONTAINERS.apply(run, shipped, node.watches_containers)
    helpers.DISKS.apply(run, shipped, node.watches_disks)
    private_pages.apply(run, node.reads_private_pages)
    tunnel_missing = not run.check and not all(_is_tunnel_up(system, path) for path in tunnels)
    # The tunnel has now started, so we can see whether it uses wireguard-go or the kernel's WireGuard.
    facts = facts._replace(wireguard_go=_uses_wireguard_go(system, config))
    run.apply(plan(facts), restart=[TUNNEL, AGENT] if tunnel_missing else ([AGENT] if restart and run.check else []))
    if node.discovers:
        _record_kubeadm_drop_in(run, facts)
    if node.failover_settings:
        run.apply(monitoring.waiting_plan(node.failover_settings))
    elif (tunnels or run.force or node.keys) and system.path(monitoring.FAILOVER_TOML).exists():
        run.stop(f"{monitoring.UNIT}.path")
        run.apply(InstallPlan([], obsolete=monitoring.waiting_plan("").files))


def _clear_routes(run: InstallRun) -> None:
    """Hand the traffic back to Tailscale before the backup goes. This needs the old settings."""
    if run.record_change(InstallChange("run", "vagus-agent routes clear")):
        # A running agent would add the routes again. It stays enabled, so that it also returns after a power cut.
        run.system.call("systemctl", "stop", AGENT)
        # A failure must not leave the node without an agent. The new agent also removes routes that it does not want.
        run.system.call(f"{CURRENT}/bin/{AGENT}", "routes", "clear")


def set_up(run: InstallRun, node: NodeSpec, confirm: consent.Confirm) -> list[str]:
    """Install the node's files and units, and configure Tailscale and the firewall. Return the user's manual steps."""
    system, config = run.system, tomllib.loads(node.settings)
    if any(path["tunnel"]["key_file"] == TUNNEL_KEY for path in settings.tunnels(config)):
        node = node._replace(tunnel_key=tunnel_key(system))
    apply(run, node, system.shipped(), restart=not run.check)
    is_passive = monitoring.is_monitor_only(config) and not outside.routes(config["addresses"])
    notes = [] if is_passive else list(_configure_external(run, config, confirm))
    if _lacks_etcd_client(system, config):
        notes += etcd_client.add(run)
    return notes + discovery_notes(system, node)


def discover(run: InstallRun) -> list[str]:
    """Update the agent's files after etcd or k3s was installed, removed or given new certificates.

    Also advertise again any Tailscale routes that k3s withdrew. Return any manual steps for the user.
    """
    node = current_spec(run.system)
    # Restore the routes first, because the next step reads k3s's files and can hang on a failing disk.
    notes = advertised.restore(run, tomllib.loads(node.settings))
    facts = _gather_facts(run, node)
    run.apply(plans.discovery_plan(node.settings, run.system.shipped(), facts))
    _record_kubeadm_drop_in(run, facts)
    if _lacks_etcd_client(run.system, tomllib.loads(node.settings)):
        etcd_client.add_in_background(run)
    return notes + discovery_notes(run.system, node)


def enforce_access(run: InstallRun) -> bool:
    """Turn on `tailscale.enforce_access`, and reload a running agent. Return False if it was already on.

    Raises InstallError.
    """
    system = run.system
    installed, old = record.read(system.path(ETC)), current_spec(system).settings
    if AGENT in installed.ansible:
        raise InstallError(
            "nothing was changed: Ansible set this machine up: set `vagus_enforce_access: true` in the inventory, and "
            "run site.yml"
        )
    system.run(f"{CURRENT}/bin/{AGENT}", "check-config", "--no-files")
    config = tomllib.loads(old)
    if "tailscale" not in config:
        raise InstallError(
            f"nothing was changed: {AGENT_TOML} has no [tailscale] table, so there are no rules to apply"
        )
    if not settings.tunnels(config):
        raise InstallError(
            "nothing was changed: vagus does not manage this node's backup, and so cannot filter it. Close the same "
            "ports in that network's own rules, or in this node's firewall"
        )
    was_off = not settings.enforces_access(config)
    new = settings.with_enforce_access(old, enforce=True) if was_off else old
    run.validate(AGENT, AGENT_TOML, new)
    # As in `plans.node_plan`, the mode "replace" keeps an edited file marked as edited.
    existing: Final = "replace" if run.is_edited(AGENT_TOML, installed) else "edits"
    file = PlannedFile(AGENT_TOML, new, 0o640, AGENT, existing=existing)
    plan = plans.access_plan(config, system.shipped())
    run.apply(plan._replace(files=[*plan.files, *([file] if was_off else [])]), reload=[AGENT])
    # A stopped agent cannot install the rules, and its tunnel still carries traffic.
    system.run(f"{CURRENT}/bin/{AGENT}", "restore-access")
    return was_off


def discovery_notes(system: LocalSystem, node: NodeSpec) -> list[str]:
    """Return a note with a remedy if k3s is installed but its files are missing."""
    install = k3s.find(system) if node.discovers else None
    return [f"{install.problem.text}: {install.problem.remedy}"] if install and install.problem else []


def _record_kubeadm_drop_in(run: InstallRun, facts: HostFacts) -> None:
    if facts.kubeadm_drop_in != "keep" and not run.check:
        with record.edit(run.system) as installed:
            installed.kubeadm_drop_in_removed = facts.kubeadm_drop_in == "remove"


def current_spec(system: LocalSystem) -> NodeSpec:
    """Return a `NodeSpec` with the settings from the existing agent.toml. Raises InstallError if there is none."""
    text = system.read(AGENT_TOML)
    if text is None:
        raise InstallError(f"nothing was changed: {AGENT_TOML} does not exist; see docs/install.md#install-by-hand")
    return NodeSpec(text)


def with_failover(run: InstallRun, node: NodeSpec) -> NodeSpec:
    """Return `node` with the failover settings that it stored when it joined. Raises InstallError."""
    system = run.system
    if (stored := system.read(monitoring.FAILOVER_TOML)) is None:
        if tomllib.loads(node.settings).get("steering", {}).get("enabled", True):
            return node
        raise InstallError(
            f"nothing was changed: {monitoring.FAILOVER_TOML} does not exist. Run `{monitoring.ENABLE_COMMAND}` on the "
            f"controller or, if you turned steering off yourself, edit {AGENT_TOML}"
        )
    edited = run.is_edited(AGENT_TOML, record.read(system.path(ETC)))
    return node._replace(settings=monitoring.with_failover(node.settings, stored), edited=edited)


def tunnel_key(system: LocalSystem) -> str:
    """Return the existing WireGuard key, or a new one if the file is missing or empty.

    A power cut or a full disk may leave the file empty or filled with zero bytes.
    """
    return (system.read(TUNNEL_KEY) or "").strip("\0") or b64encode(secrets.token_bytes(32)).decode() + "\n"


def _gather_facts(run: InstallRun, node: NodeSpec) -> HostFacts:
    system, config = run.system, tomllib.loads(node.settings)
    interfaces = survey.addresses(system)
    unmanaged = [
        address
        for address in config["addresses"]
        if (":" in address and not survey.has_ipv6(system))
        or (monitoring.is_monitor_only(config) and _is_overlay_address(address, config, interfaces))
        or (not run.force and any(address in assigned for name, assigned in interfaces.items() if not _may_share(name)))
    ]
    return HostFacts(
        supports_backoff=survey.supports_backoff(system),
        wireguard_go=_uses_wireguard_go(system, config),
        # Without the client, the agent gets no settings for etcd, and so reports it as unwatched.
        etcd=_find_etcd(system) if etcd_client.is_installed(system) else None,
        k3s=k3s.find(system),
        unmanaged=unmanaged,
        kubeadm_drop_in=cluster.kubeadm_drop_in_action(system, record.read(system.path(ETC))),
        has_movable_names=_has_movable_names(config),
        has_failover=_has_failover(run),
    )


def _has_movable_names(config: settings.Table) -> bool:
    has_tailscale_address = len(outside.routes(config["addresses"])) < len(config["addresses"])
    return "tailscale" in config and has_tailscale_address and config.get("steering", {}).get("enabled", True)


def _has_failover(run: InstallRun) -> bool:
    try:
        was_monitor = monitoring.is_monitor_only(tomllib.loads(run.system.read(AGENT_TOML) or ""))
    except (ValueError, TypeError, AttributeError, RecursionError):
        was_monitor = False
    # A run ends by enabling the agent and deleting the stored failover settings, so an interrupted one does not count.
    return run.is_enabled(AGENT) and not (was_monitor or run.system.path(monitoring.FAILOVER_TOML).exists())


def _is_overlay_address(address: str, config: settings.Table, interfaces: Mapping[str, list[str]]) -> bool:
    is_tailscale_address = not outside.routes([address])
    return is_tailscale_address or any(address in interfaces.get(path["interface"], ()) for path in config["paths"])


def _may_share(interface: str) -> bool:
    """Return whether an address that is already on this interface may be added to `lo` as well.

    This is allowed for Tailscale's interface. When Tailscale stops, its interface loses its addresses, and the copies
    on `lo` keep these addresses usable.
    """
    return interface in ("lo", survey.TAILSCALE_INTERFACE)


def _lacks_etcd_client(system: LocalSystem, config: settings.Table) -> bool:
    return not etcd_client.is_installed(system) and ("etcd" in config or _find_etcd(system) is not None)


def _find_etcd(system: LocalSystem) -> LocalEtcd | None:
    installed, text = record.read(system.path(ETC)), system.read(ETCD_TOML)
    if text is not None and "[etcd]" not in text:
        return None
    return cluster.find_etcd(system) or (LocalEtcd("port") if installed.etcd_by_port else None)


def _uses_wireguard_go(system: LocalSystem, config: settings.Table) -> bool:
    managed = config["paths"] if "roster" in config else settings.tunnels(config)
    interfaces = {path["interface"] for path in managed} - {survey.TAILSCALE_INTERFACE}
    return any(system.path(f"/run/wireguard/{name}.sock").exists() for name in interfaces)


def _is_tunnel_up(system: LocalSystem, path: settings.Table) -> bool:
    [device] = system.json("ip", "-json", "address", "show", "dev", path["interface"]) or [{}]
    assigned = {
        f"{info['local']}/{info['prefixlen']}" for info in device.get("addr_info", ()) if info["scope"] == "global"
    }
    return assigned >= set(settings.interface_addresses(path))


def _withdraw_addresses(run: InstallRun, node: NodeSpec, old: str, wanted: list[str]) -> None:
    """Remove this node's former service addresses, because Tailscale or the controller may reassign them."""
    if not node.manages_addresses:
        return
    system = run.system
    try:
        previous = list(tomllib.loads(old)["addresses"])
    except (KeyError, ValueError, TypeError):
        previous = []
    config = tomllib.loads(node.settings)
    current = config["addresses"]
    if monitoring.is_monitor_only(config):
        current, previous = wanted, [address for address in previous if address not in current]
    removed = [
        candidate
        for candidate in dict.fromkeys((*record.read(system.path(ETC)).addresses, *previous))
        if candidate not in current
    ]
    # Stopping a unit deletes its address.
    for unit in plans.address_units(removed):
        run.stop(unit)
    if removed and not run.force and (state := survey.tailscale(system)) is not None:
        for command in outside.withdraw_commands(state, removed):
            if run.record_change(InstallChange("run", " ".join(command))):
                system.run(*command)
    if not run.check:
        with record.edit(system) as installed:
            installed.addresses = wanted


def _configure_external(run: InstallRun, config: settings.Table, confirm: consent.Confirm) -> Iterator[str]:
    system, tunnels = run.system, settings.tunnels(config)
    notes = []
    if firewall := survey.firewall(system):
        steps = [outside.open_interface(firewall, path["interface"]) for path in tunnels]
        reachable = [path for path in tunnels if path.get("endpoint")]
        steps += [outside.open_port(firewall, f"{settings.port(path)}/udp", "the backup") for path in reachable]
        notes = list(consent.run_steps(run, steps, confirm))
    yield from notes or blocked_ports.notes(system, blocked_ports.to_backup(system, config), is_managed=bool(firewall))
    own_routes = outside.routes(config["addresses"])
    if len(config["paths"]) == 1:
        yield "install Tailscale or another VPN, and add it to [[paths]]: this node has only one path"
    elif own_routes and any(path["interface"] == survey.TAILSCALE_INTERFACE for path in config["paths"]):
        state = survey.tailscale(system)
        if state is None:
            yield "Tailscale is not running: run `sudo tailscale up`, then `sudo vagus-agent setup`"
            return
        local = survey.networks(system, [path["interface"] for path in tunnels])
        yield from consent.run_steps(run, outside.tailscale_steps(state, config["addresses"], local), confirm)
        if not run.check:
            with record.edit(system) as installed:
                installed.advertised = own_routes
        if not set(own_routes) <= set(state.advertised):
            yield f"approve the routes {' and '.join(own_routes)} in Tailscale's admin console, unless your policy does"
