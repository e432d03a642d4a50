"""Generates, inspects and amends the content of agent.toml for the join line and Ansible. Does no I/O."""

from __future__ import annotations

import tomllib
from collections.abc import Collection, Iterable, Mapping
from ipaddress import ip_address, ip_network
from typing import Any, Final, Literal

from vagus_install import toml_text
from vagus_install.machine import ETC

Table = Mapping[str, Any]

OVERLAY: Final = "overlay"
BACKUP: Final = "backup"
ENFORCE_ACCESS: Final = "enforce_access"
_CLUSTER_KEYS: Final = ("admit_backup", "rebind_vxlan", "snat_pods", "keep_tailscale_out", "route_pods")


def agent_tables(
    fleet: str,
    node: str,
    site: str,
    addresses: Iterable[object],
    *,
    paths: object,
    brokers: Iterable[Table],
    roster: Iterable[object] | None,
    tailscale: bool,
    cluster: bool,
    containers: bool,
    enforce_access: bool = True,
) -> dict[str, Any]:
    """Return the content of agent.toml as a dict.

    If the agent gets its list of peers from the controller, `roster` lists the IP networks that contain the peers'
    addresses. Otherwise `roster` is None.
    """
    files = {"password_file": f"{ETC}/agent/mqtt-password", "ca_file": f"{ETC}/ca.pem"}
    host_changes = dict.fromkeys(
        (_CLUSTER_KEYS if cluster else ()) + (("snat_containers",) if containers else ()), True
    )
    return {
        "fleet": fleet,
        "node": node,
        "site": site,
        "addresses": [*map(str, addresses)],
        "keys_file": f"{ETC}/agent/keys.toml",
        "paths": paths,
        **({"roster": {"networks": [*map(str, roster)]}} if roster is not None else {}),
        "mqtt": {**files, "brokers": [*brokers]},
        **({"tailscale": {"path": OVERLAY, ENFORCE_ACCESS: enforce_access}} if tailscale else {}),
        **({"cluster": host_changes} if host_changes else {}),
    }


def broker_entry(host: object, port: int, peer: str = "", path: str = BACKUP) -> Table:
    """Return an entry for the agent's list of brokers.

    If the broker is reached through a tunnel, `peer` is the node that runs on the broker's machine, and `path` is the
    path to use, such as the backup.
    """
    return {"host": str(host), "port": port, "tls": True, **({"peer": peer, "path": path} if peer else {})}


def tunnels(settings: Table) -> list[Table]:
    """Return the paths whose interface vagus creates."""
    return [path for path in settings.get("paths", ()) if "tunnel" in path]


def enforces_access(settings: Table) -> bool:
    tailscale = settings.get("tailscale")
    return isinstance(tailscale, Mapping) and tailscale.get(ENFORCE_ACCESS) is not False


def with_enforce_access(text: str, *, enforce: bool) -> str:
    """Return agent.toml with `tailscale.enforce_access` set. Raises InstallError."""
    return toml_text.set_values(text, "tailscale", {ENFORCE_ACCESS: enforce})


def port(path: Table) -> int:
    return int(path["tunnel"].get("port", 51820))


def interface_addresses(path: Table) -> list[str]:
    """Return the tunnel's addresses with prefix lengths, as `ip address` shows them."""
    networks = [ip_network(text) for text in path["networks"]]
    addresses = map(ip_address, path["tunnel"]["addresses"])
    return [f"{a}/{next((n.prefixlen for n in networks if a in n), a.max_prefixlen)}" for a in addresses]


def tunnel_change(old: str, new: str) -> Literal["none", "reload", "recreate", "remove"]:
    """Return the action that vagus-tunnel.service needs when the settings change from `old` to `new`.

    A reload runs `tunnel up`, which can only add and update things. To remove an interface, address or rule, `tunnel
    down` must run with the old settings.
    """
    try:
        before = _live_settings(tomllib.loads(old))
    except (KeyError, ValueError, TypeError, RecursionError):
        return "reload"
    after = _live_settings(tomllib.loads(new))
    if before and not after:
        return "remove"
    if before.keys() - after.keys():
        return "recreate"
    return "none" if before == after else "reload"


def _live_settings(settings: Table) -> dict[tuple[str, str], object]:
    """Map each tunnel's (interface, address) to the settings that a reload can change without recreating the tunnel."""
    return {
        (path["interface"], address): (path["tunnel"], settings.get("steering", {}).get("mark"))
        for path in tunnels(settings)
        for address in interface_addresses(path)
    }


def amend(edited: str, offered: str, requested: Collection[str]) -> str:
    """Return the user's `edited` agent.toml, updated with the addresses from the controller's version (`offered`).

    "site" and "endpoint" are also updated if `requested` names them. Raises ValueError if a value cannot be written
    into the file without changing other settings.
    """
    new, wanted, text = tomllib.loads(offered), tomllib.loads(edited), edited
    changes: list[tuple[Any, str, str, object]]
    changes = [(wanted, "", key, new[key]) for key in ("addresses", "site") if key == "addresses" or key in requested]
    offered_paths = {path["interface"]: path for path in tunnels(new)}
    for path in (candidate for candidate in tunnels(wanted) if candidate["interface"] in offered_paths):
        offered_path = offered_paths[path["interface"]]
        changes.append((path["tunnel"], "paths.tunnel", "addresses", offered_path["tunnel"]["addresses"]))
        if "endpoint" in requested and "endpoint" in offered_path:
            changes.append((path, "paths", "endpoint", offered_path["endpoint"]))
            changes.append((path["tunnel"], "paths.tunnel", "port", port(offered_path)))
    for table, header, key, value in changes:
        if table.get(key) != value:
            table[key] = value
            if (updated := toml_text.with_value(text, header, key, value, wanted)) is None:
                raise ValueError(toml_text.format_line(key, value).strip())
            text = updated
    return text
