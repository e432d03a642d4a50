"""Builds a VPS and three homes inside the virtual machine.

Each node is a network namespace with its own copy of the shipped systemd units.

    vps                 public, the relay; forwards nothing
    a1, a2 ─ router a   one LAN
    b      ─ router b
    c      ─ router c   a random port for each destination, so it has to be relayed

The overlay is a plain bridge. Each node's settings file lists its peers, as Ansible writes it. There is no broker.
"""

from __future__ import annotations

import json
from typing import Any, Final

from kernel.machine import AGENT, VirtualMachine
from support.sources import REPOSITORY
from support.toml_text import to_toml
from vagus_controller.joining.settings import TUNNEL_PORT, nat_port

NODES: Final = {"vps": 1, "a1": 2, "a2": 3, "b": 4, "c": 5}
PUBLIC: Final = {"vps": "198.18.0.1", "router-a": "198.18.1.1", "router-b": "198.18.2.1", "router-c": "198.18.3.1"}
# Five agents share one emulated CPU that is twenty times slower than a real one. At the default interval of 0.25 s,
# probing alone would use all of it.
_PROBE_RATE: Final = {"idle_interval_s": 2.0}

_INTERNET: Final = """
ip netns add internet
ip netns exec internet sysctl -qw net.ipv4.ip_forward=1
ip -n internet link add overlay up type bridge
"""
_UPLINK: Final = """
ip -n internet link add to-{name} up type veth peer wan0 netns {name}
ip -n internet address add {address}0/24 dev to-{name}
ip -n {name} address add {address}/24 dev wan0
ip -n {name} link set wan0 up
ip -n {name} route add default via {address}0
"""
_ROUTER: Final = """
ip -n {name} link add lan0 up type bridge
ip -n {name} address add 192.168.1.1/24 dev lan0
ip netns exec {name} sysctl -qw net.ipv4.ip_forward=1
ip netns exec {name} nft 'table ip home {{
  chain block {{ type filter hook forward priority 0; }}
  chain input {{ type filter hook input priority 0; iifname wan0 drop; }}
  chain out {{ type nat hook postrouting priority srcnat; oifname wan0 masquerade {ports}; }}
}}'
"""
_LAN: Final = """
ip -n router-{name[0]} link add to-{name} up master lan0 type veth peer wan0 netns {name}
ip -n {name} address add 192.168.1.{number}/24 dev wan0
ip -n {name} link set wan0 up
ip -n {name} route add default via 192.168.1.1
"""
_NODE: Final = """
ip -n internet link add overlay-{name} up master overlay type veth peer tailscale0 netns {name}
ip -n {name} -batch - <<END
link set tailscale0 up
address add 100.64.0.{number}/10 dev tailscale0
link set lo up
address add 10.118.0.{number} dev lo
address add fd76::{number} dev lo
END
ip netns exec {name} nft 'table inet firewall {{
  chain forward {{ type filter hook forward priority 0; policy drop; }}
  chain input {{
    type filter hook input priority 0; policy drop;
    ct state established,related accept; meta l4proto {{ icmp, icmpv6 }} accept; udp dport {{ 5180, 51820 }} accept
    iifname lo accept; tcp dport 7000 accept
  }}
}}'
mkdir /etc/vagus/{name}; cd /etc/vagus/{name}; umask 077
printf 'node = "%064d"\\nprobe = "%064d"\\n' {number} 9 >keys.toml; chown vagus-agent keys.toml
wg genkey | tee wireguard.key | wg pubkey
"""
# The watchdog is disabled, because its timeout is too short for an emulated CPU.
_DROP_IN: Final = """\
[Service]
NetworkNamespacePath=/run/netns/%i
BindReadOnlyPaths=/etc/vagus/%i/agent.toml:/etc/vagus/agent.toml
WatchdogSec=0
"""


class KernelFleet:
    def __init__(self, machine: VirtualMachine) -> None:
        self.machine = machine
        self.keys: dict[str, str] = {}

    def build(self) -> None:
        """Create the networks, settings and systemd units, without starting the units."""
        run = self.machine.run
        run(_INTERNET + "".join(f"ip netns add {name}\n" for name in {*NODES, *PUBLIC}))
        for name, address in PUBLIC.items():
            run(_UPLINK.format(name=name, address=address))
            if name not in NODES:
                run(_ROUTER.format(name=name, ports="fully-random" if name == "router-c" else ""))
        for name, number in NODES.items():
            self.keys[name] = run((_NODE if name in PUBLIC else _LAN + _NODE).format(name=name, number=number)).strip()
        for name in NODES:
            self.machine.write(f"/etc/vagus/{name}/agent.toml", to_toml(self._settings(name)))
        for unit in ("vagus-agent", "vagus-tunnel"):
            shipped = (REPOSITORY / f"agent/vagus_agent/examples/{unit}.service").read_text()
            self.machine.write(f"/etc/systemd/system/{unit}@.service", shipped)
            self.machine.write(f"/etc/systemd/system/{unit}@.service.d/node.conf", _DROP_IN)
        run("touch /etc/vagus/agent.toml; systemctl daemon-reload")

    def systemctl(self, verb: str, unit: str, *names: str) -> None:
        self.machine.run(f"systemctl {verb} " + " ".join(f"{unit}@{name}" for name in names or NODES))

    def run(self, name: str, command: str, *, check: bool = True) -> str:
        return self.machine.run(f"ip netns exec {name} {command}", check=check)

    def python(self, name: str, program: str) -> str:
        return self.run(name, f"env PYTHONPATH=/opt/vagus/current/bin python3 - <<'END'\n{program}\nEND")

    def doctor(self, name: str) -> dict[str, Any]:
        return json.loads(self.run(name, f"{AGENT} doctor --json --config /etc/vagus/{name}/agent.toml", check=False))

    def wg(self, name: str, field: str) -> dict[str, str]:
        """Return one field of `wg show` on a node, keyed by peer name."""
        values = dict(line.split("\t", 1) for line in self.run(name, f"wg show wg-vagus {field}").splitlines())
        return {peer: values[key] for peer, key in self.keys.items() if key in values}

    def transports(self, name: str) -> dict[str, str]:
        """Return how each peer is reached (LAN, direct or relayed), as the kernel shows it, not as the agent reports
        it.
        """
        kinds = {"192": "lan", "198": "direct", "(no": ""}
        return {peer: kinds.get(endpoint[:3], "relayed") for peer, endpoint in self.wg(name, "endpoints").items()}

    def can_ping(self, name: str, peer: str, options: str = "", network: str = "10.60.0.") -> bool:
        return " 1 received" in self.run(name, f"ping -c1 -W5 {options} {network}{NODES[peer]}", check=False)

    def logs(self) -> str:
        journal = self.machine.run("journalctl -n 150 -o with-unit -u 'vagus-*'; dmesg -l warn,err")
        return journal + "".join(f"--- {name}\n{self.run(name, 'wg')}" for name in NODES)

    def _settings(self, name: str) -> dict[str, Any]:
        own, folder = self._peer(name), f"/etc/vagus/{name}"
        end = own["tunnels"]["backup"]
        tunnel = {"addresses": own["via"]["backup"], "key_file": f"{folder}/wireguard.key", "port": end["port"]}
        backup = {"networks": ["10.60.0.0/24", "fd60::/64"], "endpoint": end["endpoint"], "tunnel": tunnel}
        return {
            "fleet": "lab",
            "node": name,
            "addresses": own["addresses"],
            "keys_file": f"{folder}/keys.toml",
            "state_dir": f"/var/lib/vagus-agent/{name}",
            "paths": [
                {"name": "overlay", "interface": "tailscale0", "networks": ["100.64.0.0/10"], **_PROBE_RATE},
                {"name": "backup", "interface": "wg-vagus", **backup, **_PROBE_RATE},
            ],
            "peers": [self._peer(other) for other in NODES if other != name],
            "mqtt": {"brokers": [{"host": "127.0.0.1"}]},
        }

    def _peer(self, name: str) -> dict[str, Any]:
        number = NODES[name]
        end = {"key": self.keys[name], "endpoint": "", "port": nat_port(f"10.60.0.{number}")}
        if name in PUBLIC:
            end |= {"endpoint": f"{PUBLIC[name]}:{TUNNEL_PORT}", "port": TUNNEL_PORT, "relay": True}
        return {
            "name": name,
            "addresses": [f"10.118.0.{number}", f"fd76::{number}"],
            "via": {"overlay": [f"100.64.0.{number}"], "backup": [f"10.60.0.{number}", f"fd60::{number}"]},
            "tunnels": {"backup": end},
        }
