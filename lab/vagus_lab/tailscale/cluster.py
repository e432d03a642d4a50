"""The reference fleet with a k3s-like cluster that already runs on Tailscale's addresses before vagus is installed.

Every node has three pod networks side by side, each with its own flannel, bridge and pod:

| kind | network | flannel's backend |
| --- | --- | --- |
| vxlan | 10.42.0.0/16 | vxlan, bound to tailscale0 |
| wireguard | 10.44.0.0/16 | extension, with wireguard-go in place of wireguard-native |
| tailscale | 10.45.0.0/16 | extension, with the command of k3s' --vpn-auth |

Services are iptables rules as kube-proxy writes them; tests/kubernetes runs the real kube-proxy. Tailscale's firewall
is in nftables mode on a2 and c1, and in iptables mode on the other nodes.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from ipaddress import ip_network
from itertools import count
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from vagus_controller.config import JoinConfig
from vagus_controller.joining import settings as joining
from vagus_lab.fleet import LabMqttClient, agents, until
from vagus_lab.harness.hosts import LabHost
from vagus_lab.harness.namespaces import LabProcess
from vagus_lab.harness.services import FLEET, command
from vagus_lab.tailscale.fleet import HERE
from vagus_lab.tailscale.flows import PORT
from vagus_lab.tailscale.programs import build
from vagus_lab.tailscale.reference import K3S_TIMERS, ReferenceLab
from vagus_protocol import topics
from vagus_protocol.codec import decode
from vagus_protocol.messages import Report

KINDS: Final = {"vxlan": 42, "wireguard": 44, "tailscale": 45}
_MTU: Final = {"vxlan": 1230, "wireguard": 1200, "tailscale": 1280}
_NFTABLES_MODE: Final = ("a2", "c1")
_POD_RULES: Final = (("input", "saddr"), ("forward", "saddr"), ("forward", "daddr"))
# Until vagus is installed, this rule stops Tailscale from sending its own packets through the pod networks. Without the
# rule, two nodes that Tailscale relays would use a pod network as a direct path. The pod networks themselves run over
# Tailscale, so the packets would loop.
_NO_LOOP: Final = (
    "table ip no-loop { chain out { type filter hook output priority 0; "
    "ip daddr 10.40.0.0/13 udp sport 41641 drop; }; }"
)
_numbers = count()


class TcpFlow(NamedTuple):
    """A TCP connection to test. `pod` is the kind of the client's pod, or "" for the host itself."""

    client: str
    name: str
    pod: str
    address: str
    port: int = PORT


def pod_address(kind: str, host: LabHost) -> str:
    return f"10.{KINDS[kind]}.{host.number}.2"


def cluster_ip(kind: str, host: LabHost) -> str:
    """Return the cluster IP of the service that leads to the host's pod in the pod network `kind`.

    If `kind` is empty, the service leads to the host itself, as the service of the Kubernetes API server does.
    """
    return f"10.43.{KINDS.get(kind, 1)}.{host.number}"


def node_port(kind: str, host: LabHost) -> int:
    return 30000 + 100 * (KINDS.get(kind, 41) - 40) + host.number


class ClusterLab(ReferenceLab):
    def __init__(self, kinds: Iterable[str] = KINDS, **options: Any) -> None:
        super().__init__(**options)
        self.kinds = tuple(kinds)
        self.tunnel_port = joining.tunnel_port(flannel_wireguard="wireguard" in self.kinds)
        # Hosts on which tailscaled does not start at boot.
        self.without_tailscale: set[str] = set()
        self._flannel = build(HERE / "flannel") / "flannel"

    # --- the cluster before vagus is installed -----------------------------------------------------------------------

    def _network(self, host: LabHost) -> str:
        """Return the network script without service addresses, and with the pod firewall rules from the k3s manual."""
        lines = [line for line in super()._network(host).splitlines() if " dev lo" not in line]
        rules = (f"{chain} ip {end} 10.40.0.0/13 accept" for chain, end in _POD_RULES)
        lines += ["sysctl -qw net.ipv4.ip_forward=1", *(f"nft add rule inet firewall {rule}" for rule in rules)]
        return "\n".join((*lines, f"nft '{_NO_LOOP}'"))

    def _firewall_mode(self, host: LabHost) -> str:
        return "nftables" if host.name in _NFTABLES_MODE else "iptables"

    def _join(self, host: LabHost) -> None:
        if host.name in self.without_tailscale:
            return
        self.start_tailscaled(host)
        self._log_in(host)
        host.service, host.service6 = host.overlay, host.overlay6

    def start_cluster(self) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._start_node, self.hosts.values()))
        self.start_etcd(*K3S_TIMERS)

    def _start_node(self, host: LabHost) -> None:
        for kind in self.kinds:
            self.start_flannel(host, kind)
            subnet, mtu = f"10.{KINDS[kind]}.{host.number}", _MTU[kind]
            bridge, veth = f"cni{KINDS[kind]}", f"veth{KINDS[kind]}"
            script = f"""ip netns add {kind}
                ip link add {bridge} mtu {mtu} up type bridge
                ip address add {subnet}.1/24 dev {bridge}
                ip link add {veth} mtu {mtu} master {bridge} up type veth peer name eth0 mtu {mtu} netns {kind}
                ip -n {kind} address add {subnet}.2/24 dev eth0
                ip -n {kind} link set eth0 up
                ip -n {kind} route add default via {subnet}.1"""
            host.run(["sh", "-ec", script])
        self._start_services(host)
        host.python(HERE / "flows.py", "serve", *self.kinds, name="serve")
        until(lambda: host.is_listening(PORT), f"the echo server of {host.name}")

    def start_flannel(self, host: LabHost, kind: str) -> None:
        """Start the host's flannel for this kind of pod network, or restart it if it is running."""
        if running := host.processes.get(f"flannel-{kind}"):
            running.stop()
        wireguard = f"sh {HERE / 'flannel-wg'}"
        backends = {
            "vxlan": {"Type": "vxlan"},
            "wireguard": {
                "PreStartupCommand": f"{wireguard} key",
                "PostStartupCommand": f"{wireguard} up",
                "SubnetAddCommand": f"{wireguard} peer",
            },
            "tailscale": {
                "PostStartupCommand": f"{self._programs}/tailscale --socket=/run/tailscale/tailscaled.sock"
                " set --accept-routes --advertise-routes=$SUBNET"
            },
        }
        config = {"Network": f"10.{KINDS[kind]}.0.0/16", "Backend": {"Type": "extension", **backends[kind]}}
        leases, file = self.dir / f"leases-{kind}", f"/run/flannel/{'subnet' if kind == self.kinds[0] else kind}.env"
        leases.mkdir(exist_ok=True)
        host.run(["sh", "-ec", f"mkdir -p /run/flannel; rm -f {file}"])
        argv = [self._flannel, json.dumps(config), f"10.{KINDS[kind]}.{host.number}.0/24", "tailscale0", leases, file]
        flannel = host.spawn([str(argument) for argument in argv], name=f"flannel-{kind}")
        # Each host runs several flannel instances. At startup, an instance empties these nftables chains and refills
        # them in the background. Wait until the chains are filled and then rename them, so that the next instance does
        # not empty them.
        chains = (("nat", "FLANNEL-POSTRTG", "MASQUERADE"), ("filter", "FLANNEL-FWD", "accept"))
        filled = [f"nft list chain ip {table} {chain} | grep -qi {rule}" for table, chain, rule in chains]
        ready = " && ".join((f"test -e {file}", *filled))
        until(lambda: not flannel.alive or not host.run(["sh", "-c", ready], check=False).returncode, flannel.tail)
        assert flannel.alive, flannel.tail()
        for table, chain, _ in chains:
            host.run(["nft", "rename", "chain", "ip", table, chain, f"{chain}-{next(_numbers)}"])

    def _start_services(self, host: LabHost) -> None:
        """Install kube-proxy's NAT rules.

        The rules masquerade all traffic to services, except traffic from a pod to a cluster IP.
        """
        rules = [
            *(f":{chain} -" for chain in ("KUBE-SERVICES", "KUBE-POSTROUTING")),
            *(f"-A {chain} -j KUBE-SERVICES" for chain in ("PREROUTING", "OUTPUT")),
            "-I POSTROUTING -j KUBE-POSTROUTING",
            "-A KUBE-POSTROUTING -m mark ! --mark 0x4000/0x4000 -j RETURN",
            "-A KUBE-POSTROUTING -j MARK --xor-mark 0x4000",
            "-A KUBE-POSTROUTING -j MASQUERADE --random-fully",
            "-A KUBE-SERVICES ! -s 10.40.0.0/13 -d 10.43.0.0/16 -j MARK --or-mark 0x4000",
            "-A KUBE-SERVICES -p tcp --dport 30000:32767 -m addrtype --dst-type LOCAL -j MARK --or-mark 0x4000",
        ]
        for peer in self.hosts.values():
            for kind in ("", *self.kinds):
                dnat = f"-j DNAT --to {pod_address(kind, peer) if kind else peer.service}:{PORT}"
                rules += [
                    f"-A KUBE-SERVICES -p tcp -d {cluster_ip(kind, peer)} {dnat}",
                    f"-A KUBE-SERVICES -p tcp --dport {node_port(kind, peer)} -m addrtype --dst-type LOCAL {dnat}",
                ]
        host.run(["iptables-restore", "--noflush"], input="\n".join(("*nat", *rules, "COMMIT\n")))

    def flows(self, client: str, server: str, outsider: str) -> Iterator[TcpFlow]:
        """Yield every kind of connection from `client` to `server`. `outsider` connects to the client's NodePorts."""
        target, via = self[server], self[client].service
        pair = f"{client}>{server}"
        yield TcpFlow(client, f"{pair} host", "", target.service)
        yield TcpFlow(client, f"{pair} host IPv6", "", target.service6)
        yield TcpFlow(client, f"{pair} host to API service", "", cluster_ip("", target))
        for kind in self.kinds:
            yield TcpFlow(client, f"{pair} {kind} pod to pod", kind, pod_address(kind, target))
            yield TcpFlow(client, f"{pair} {kind} pod to service", kind, cluster_ip(kind, target))
            yield TcpFlow(client, f"{pair} {kind} pod to API server", kind, cluster_ip("", target))
            yield TcpFlow(client, f"{pair} {kind} host to pod", "", pod_address(kind, target))
            yield TcpFlow(outsider, f"{outsider}>{pair} {kind} NodePort", "", via, node_port(kind, target))

    # --- vagus -------------------------------------------------------------------------------------------------------

    def _join_settings(self) -> JoinConfig:
        networks = tuple(map(ip_network, joining.TAILSCALE_NETWORKS))
        return replace(super()._join_settings(), service_networks=networks, keep_addresses=True)

    def install(self) -> None:
        self.start_broker()
        self.start_controller()
        self.start_agents()
        until(lambda: all("10.4" in host.run(["ip", "rule"]).stdout for host in self.hosts.values()), "rule 5190")
        self._nft(dict.fromkeys(self.hosts.values(), "delete table ip no-loop\n"))

    def _run_agent(self, host: LabHost) -> LabProcess:
        """Put the service addresses on `lo`, as the vagus-address@ units do, and start vagus-names and the agent."""
        for address in (host.service, host.service6):
            host.run(["ip", "address", "replace", address, "dev", "lo"])
        self.start_names(host)
        return super()._run_agent(host)

    def log_in_anew(self, host: LabHost) -> None:
        """Delete Tailscale's state on the host and log in again, which gives it new Tailscale addresses."""
        host.processes["tailscaled"].stop()
        host.run(["rm", "-r", str(host.directory / "tailscale")])
        self.start_tailscaled(host)
        self._log_in(host)

    def vagus_agent(self, host: LabHost, *arguments: str) -> str:
        argv = [*command("vagus-agent"), *arguments, "--config", str(host.directory / "agent.toml")]
        result = host.run(argv, check=False)
        return result.stdout + result.stderr

    def reports(self) -> dict[str, Report]:
        """Wait for the next report of every node, and return the reports by node."""
        with LabMqttClient(self, "controller", f"{topics.ROOT}/{FLEET}/nodes/+/report") as client:

            def latest_reports() -> dict[str, Report]:
                return {
                    report.node: report for report in (decode(message.payload, Report) for message in client.received)
                }

            until(lambda: latest_reports().keys() == set(agents(self)), "a report from every node")
            return latest_reports()

    def until_pods_are_proven(self) -> None:
        """Wait until each node reports that every pod network reaches every peer and would survive a failover."""
        proven = {kind: ((), ["up"] * (len(agents(self)) - 1)) for kind in self.kinds}

        def unproven() -> dict[str, object]:
            by_node = {
                name: {
                    network.backend: (network.risks, [link.state for link in network.links]) for network in report.pods
                }
                for name, report in self.reports().items()
            }
            return {name: states for name, states in by_node.items() if states != proven}

        until(lambda: not unproven(), unproven)

    def uninstall(self, host: LabHost) -> None:
        """Uninstall vagus from the host by following the manual's steps, without systemd."""
        host.run(["nft", _NO_LOOP])
        host.processes["agent"].stop()
        self.vagus_agent(host, "routes", "clear")
        self.vagus_agent(host, "tunnel", "down")
        for address in (f"{host.service}/32", f"{host.service6}/128"):
            host.run(["ip", "address", "delete", address, "dev", "lo"])


class TcpFlows:
    """A set of TCP connections that are opened once and stay open until the lab closes."""

    def __init__(self, lab: ClusterLab) -> None:
        self._lab = lab
        self._files: list[Path] = []
        self._names: set[str] = set()

    def open(self, flows: Sequence[TcpFlow], label: str = "") -> None:
        for client in {flow.client for flow in flows}:
            own = {f"{label}{flow.name}": flow for flow in flows if flow.client == client}
            arguments = [f"{name},{flow.pod},{flow.address},{flow.port}" for name, flow in own.items()]
            file = self._lab[client].directory / f"flows-{next(_numbers)}.json"
            self._lab[client].python(HERE / "flows.py", "connect", file, *arguments, name=file.stem)
            self._files.append(file)
            self._names.update(own)

    def assert_all_pass(self) -> None:
        """Wait until every connection has carried newly sent data. Fail if any connection has ended."""
        since = time.monotonic()

        def silent() -> list[str]:
            states = {}
            for file in filter(Path.exists, self._files):
                states |= json.loads(file.read_text())
            ended = {name: state for name, state in states.items() if isinstance(state, str)}
            assert not ended, ended
            return sorted(name for name in self._names if states.get(name, 0.0) < since)

        until(lambda: not silent(), lambda: f"silent: {silent()}")
