"""agent.toml: what the line and Ansible put into it, questions about it, and changes that keep the rest. Pure."""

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
_CLUSTER: Final = ("admit_backup", "rebind_vxlan", "snat_pods", "keep_tailscale_out", "route_pods")


def tables(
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
) -> dict[str, Any]:
    """`roster`: the networks of peers that come from the controller; None: there are no such peers."""
    files = {"password_file": f"{ETC}/agent/mqtt-password", "ca_file": f"{ETC}/ca.pem"}
    host_changes = dict.fromkeys(_CLUSTER * cluster + ("snat_containers",) * containers, True)
    return {
        "fleet": fleet,
        "node": node,
        "site": site,
        "addresses": [*map(str, addresses)],
        "keys_file": f"{ETC}/agent/keys.toml",
        "paths": paths,
        **({"roster": {"networks": [*map(str, roster)]}} if roster is not None else {}),
        "mqtt": {**files, "brokers": [*brokers]},
        **({"tailscale": {"path": OVERLAY}} if tailscale else {}),
        **({"cluster": host_changes} if host_changes else {}),
    }


def broker(host: object, port: int, peer: str = "", path: str = BACKUP) -> Table:
    """`peer`: the node on the broker's machine, if `host` is its address on `path`."""
    return {"host": str(host), "port": port, "tls": True, **({"peer": peer, "path": path} if peer else {})}


def tunnels(settings: Table) -> list[Table]:
    """The paths whose interface vagus makes."""
    return [path for path in settings.get("paths", ()) if "tunnel" in path]


def port(path: Table) -> int:
    return int(path["tunnel"].get("port", 51820))


def interface_addresses(path: Table) -> list[str]:
    """The tunnel's addresses with prefix lengths, as `ip address` shows them."""
    networks = [ip_network(text) for text in path["networks"]]
    addresses = map(ip_address, path["tunnel"]["addresses"])
    return [f"{a}/{next((n.prefixlen for n in networks if a in n), a.max_prefixlen)}" for a in addresses]


def tunnel_change(old: str, new: str) -> Literal["none", "reload", "recreate", "remove"]:
    """What vagus-tunnel.service needs when `new` replaces `old`.

    `tunnel up` adds and updates. Only `tunnel down` removes an interface, address or rule, and needs the old settings.
    """
    try:
        before = _live(tomllib.loads(old))
    except (KeyError, ValueError, TypeError, RecursionError):
        return "reload"
    after = _live(tomllib.loads(new))
    if before and not after:
        return "remove"
    if before.keys() - after.keys():
        return "recreate"
    return "none" if before == after else "reload"


def _live(settings: Table) -> dict[tuple[str, str], object]:
    """(interface, address) → what can change in place."""
    return {
        (path["interface"], address): (path["tunnel"], settings.get("steering", {}).get("mark"))
        for path in tunnels(settings)
        for address in interface_addresses(path)
    }


def amended(edited: str, offered: str, asked: Collection[str]) -> str:
    """A user's file with the addresses that the controller `offered`, and its "site" and "endpoint" if `asked` names
    them. Raises ValueError where the user's layout leaves no safe place for a value."""
    new, wanted, text = tomllib.loads(offered), tomllib.loads(edited), edited
    changes: list[tuple[Any, str, str, object]]
    changes = [(wanted, "", key, new[key]) for key in ("addresses", "site") if key == "addresses" or key in asked]
    [theirs] = tunnels(new)
    for path in (each for each in tunnels(wanted) if each["interface"] == theirs["interface"]):
        changes.append((path["tunnel"], "paths.tunnel", "addresses", theirs["tunnel"]["addresses"]))
        if "endpoint" in asked and "endpoint" in theirs:
            changes.append((path, "paths", "endpoint", theirs["endpoint"]))
            changes.append((path["tunnel"], "paths.tunnel", "port", port(theirs)))
    for table, header, key, value in changes:
        if table.get(key) != value:
            table[key] = value
            if (found := toml_text.with_value(text, header, key, value, wanted)) is None:
                raise ValueError(toml_text.line(key, value).strip())
            text = found
    return text
