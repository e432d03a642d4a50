"""agent.toml of a node that joins by a line: what differs from the defaults, and nothing else."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable
from ipaddress import ip_address
from itertools import count

from vagus_controller.config import Join
from vagus_controller.joining.registry import Entry

INTERFACE = "wg-vagus"
TUNNEL_PORT = 51820
TAILSCALE = ("100.64.0.0/10", "fd7a:115c:a1e0::/48")
CLUSTER = ("admit_backup", "rebind_vxlan", "snat_pods", "keep_tailscale_out", "route_pods")


def agent_toml(
    fleet: str,
    join: Join,
    entry: Entry,
    here: Entry | None,
    *,
    tailscale: bool,
    port: int = TUNNEL_PORT,
    taken: Collection[int] = (),
) -> str:
    """`here`: the node on the broker's own machine, when it has joined. `port`: where it listens if it has an
    endpoint. `taken`: UDP ports that other programs have."""
    lines = [
        "# Generated when this machine joined the fleet; you can edit it. All settings: vagus-agent example agent.toml",
        f"fleet = {_text(fleet)}",
        f"node = {_text(entry.name)}",
        f"site = {_text(entry.site)}",
        f"addresses = {_list(entry.addresses)}",
        'keys_file = "/etc/vagus/agent/keys.toml"',
    ]
    if tailscale:
        lines += ["", "[[paths]]", 'name = "overlay"', 'interface = "tailscale0"', f"networks = {_list(TAILSCALE)}"]
    lines += ["", "[[paths]]", 'name = "backup"', f"interface = {_text(INTERFACE)}"]
    lines += [f"networks = {_list(map(str, join.backup_networks))}"]
    lines += [f"endpoint = {_text(entry.endpoint)}"] if entry.endpoint else []
    lines += ["", "[paths.tunnel]", f"addresses = {_list(entry.inner)}", 'key_file = "/etc/vagus/agent/wireguard.key"']
    port = port if entry.endpoint else _free(own_port(entry.inner[0]), taken)
    lines += [f"port = {port}"] if port != TUNNEL_PORT else []
    lines += ["", "# Peers come from the controller.", "[roster]"]
    lines += [f"networks = {_list(map(str, join.service_networks))}"]
    lines += ["", "[mqtt]", 'password_file = "/etc/vagus/agent/mqtt-password"', 'ca_file = "/etc/vagus/ca.pem"']
    first, *standbys = join.brokers or (join.address,)
    brokers = [(host, "") for host in ("127.0.0.1" if entry.here else first, *standbys)]
    if here is not None and not entry.here:
        brokers.insert(0, (here.inner[0], here.name))
    for host, peer in brokers:
        lines += ["", "[[mqtt.brokers]]", f"host = {_text(host)}", f"port = {join.broker_port}", "tls = true"]
        lines += [f"peer = {_text(peer)}", 'path = "backup"'] if peer else []
    lines += ["", "[tailscale]"] if tailscale else []
    if join.keep_addresses:
        lines += ["", "# What the agent may change outside its routing table; `vagus-agent routes show` lists it."]
        lines += ["[cluster]", *(f"{setting} = true" for setting in CLUSTER)]
    return "\n".join(lines) + "\n"


def tunnel_port(*, flannel_wireguard: bool, taken: Collection[int] = ()) -> int:
    """The listen port of a node with an endpoint. flannel's wireguard-native has 51820 and 51821."""
    return _free(51822, taken) if flannel_wireguard or TUNNEL_PORT in taken else TUNNEL_PORT


def _free(first: int, taken: Collection[int]) -> int:
    return next(port for port in count(first) if port not in taken)


def own_port(tunnel_address: str) -> int:
    """The listen port of a node behind NAT: 52002 for 10.88.0.2. Nodes with the same port would compete for it at their
    router. Clear of 51820 and 51821, which flannel uses."""
    return 52000 + int(ip_address(tunnel_address)) % 1024


def _text(value: str) -> str:
    """A JSON string is a TOML one."""
    return json.dumps(value, ensure_ascii=False)


def _list(values: Iterable[str]) -> str:
    return f"[{', '.join(map(_text, values))}]"
