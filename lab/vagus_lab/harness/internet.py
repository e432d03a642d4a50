"""The simulated internet between lab hosts: a bridge with an nftables table that drops packets, and a relay.

Every tunnel packet is looked up in one nftables set that lists the links to cut. Any number of links can therefore be
cut at the same instant, and silently (no ICMP, no interface event).
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

from vagus_lab.harness.hosts import HERE, INTERNET, INTERNET6, PORT, LabHost, PathName
from vagus_lab.harness.namespaces import LabError, LabProcess, Namespace
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until

MAX_HOSTS = 200
_RELAY_PORTS = 20000
_NFT = """
table bridge lab {
  set cut { type ipv4_addr . ipv4_addr . inet_service; }
  chain loss { }
  chain leaked {
    # A lab host has its tunnels before it has any route through them. Its kernel then answers the peers' probes, and
    # their pings of 8 bytes, over the default route. That is no traffic.
    icmp type destination-unreachable drop
    icmpv6 type destination-unreachable drop
    icmp type echo-reply ip length 36 drop
    icmpv6 type echo-reply ip6 length 16 drop
    counter drop
  }
  chain prerouting {
    type filter hook prerouting priority -300; policy accept;
    ip saddr . ip daddr . udp dport @cut drop
    jump loss
    ip daddr 10.118.0.0/16 goto leaked
    ip6 daddr fd76::/64 goto leaked
  }
}
"""
_SETUP = f"""
nft -f -
sysctl -qw net.ipv6.conf.all.accept_dad=0 net.ipv6.conf.default.accept_dad=0
ip link add inet0 address 02:00:00:00:00:01 type bridge forward_delay 0 mcast_snooping 0
ip addr add {INTERNET}/16 dev inet0
ip addr add {INTERNET6}/64 dev inet0 nodad
ip link set inet0 up
"""


class PathFlow(NamedTuple):
    """The packets from one host to another over one path."""

    path: PathName
    src: LabHost
    dst: LabHost


class InternetSubscriber(Protocol):
    """A host or router that is connected directly to the internet."""

    number: int
    pid: int


class Internet(Namespace):
    def __init__(self, directory: Path, cgroup: Path | None = None) -> None:
        super().__init__("internet", directory, cgroup)
        self._relay: subprocess.Popen[str] | None = None

    def set_up(self) -> None:
        self.run(["sh", "-ec", _SETUP], input=_NFT)

    def guard(self, ipv4: str, ipv6: str) -> None:
        """Count and drop packets that reach the internet addressed to the networks `ipv4` and `ipv6`.

        Such packets should travel only inside a tunnel, so each one is a leak of unencrypted traffic.
        """
        lines = (
            f"add rule bridge lab prerouting ip daddr {ipv4} goto leaked",
            f"add rule bridge lab prerouting ip6 daddr {ipv6} goto leaked",
        )
        self.run(["nft", "-f", "-"], input="\n".join(lines) + "\n")

    def connect(self, hosts: Iterable[InternetSubscriber]) -> None:
        """Give each host a `wan0` interface whose other end is attached to the bridge."""
        hosts = tuple(hosts)
        links = [f"link add h{host.number} type veth peer name wan0 netns {host.pid}" for host in hosts]
        links += [f"link set h{host.number} master inet0 up" for host in hosts]
        # Enter only the internet's network namespace, because the hosts' PIDs are not valid in its PID namespace.
        argv = ["nsenter", f"--net=/proc/{self.pid}/ns/net", "ip", "-force", "-batch", "-"]
        # Delete old veth interfaces first. After a host is killed, its veth remains until the kernel has removed the
        # host's namespace, which can take seconds.
        old = "\n".join(f"link del h{host.number}" for host in hosts)
        subprocess.run(argv, check=False, input=old, capture_output=True, text=True, timeout=DEFAULT_TIMEOUT_S)
        argv.remove("-force")
        result = subprocess.run(
            argv, check=False, input="\n".join(links), capture_output=True, text=True, timeout=DEFAULT_TIMEOUT_S
        )
        if result.returncode != 0:
            raise LabError(f"internet: {result.stderr.strip()}")

    def route(self, prefix6: str, via: str) -> None:
        """Route a home's IPv6 prefix to its router, and make the simulated internet forward IP packets."""
        settings = ["net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"]
        settings += [f"net.ipv4.conf.{device}.send_redirects=0" for device in ("all", "inet0")]
        settings += [f"net.bridge.bridge-nf-call-{tables}=0" for tables in ("iptables", "ip6tables")]
        self.run(["sh", "-ec", f"sysctl -eqw {' '.join(settings)}\nip route add {prefix6} via {via}"])

    def delay(self, subscriber: InternetSubscriber, seconds: float) -> LabProcess:
        """Delay a host's or router's packets by `seconds` each way. Call this again after every `connect`.

        Return the process that forwards the packets. While it is frozen, they wait in a queue.
        """
        n = subscriber.number
        script = f"ip link set h{n} master br{n}"
        if f"distance{n}" not in self.processes:
            self.python(HERE / "distance.py", seconds, f"a{n}", f"b{n}", name=f"distance{n}")
            until(
                lambda: not self.run(["ip", "link", "show", f"b{n}"], check=False).returncode, "both tap devices exist"
            )
            # Without arp_ignore this bridge would answer ARP requests for the gateway, and packets would skip the
            # delay.
            script = f"""ip link add br{n} up type bridge forward_delay 0 mcast_snooping 0
sysctl -qw net.ipv4.conf.br{n}.arp_ignore=1
ip link set a{n} master br{n} up
ip link set b{n} master inet0 up
{script}"""
        self.run(["sh", "-ec", script])
        return self.processes[f"distance{n}"]

    def filter(self, cut: Iterable[PathFlow], loss: Mapping[PathFlow, float], narrow: Mapping[PathFlow, int]) -> float:
        """Replace all drop rules in one transaction.

        Flows in `cut` lose every packet. `loss` maps a flow to the fraction of packets to drop, and `narrow` maps a
        flow to the largest packet, in bytes, that passes. Return the monotonic time just before the transaction, which
        takes a few milliseconds.
        """
        lines = ["flush set bridge lab cut", "flush chain bridge lab loss"]
        if elements := [" . ".join(entry) for flow in cut for entry in _matches(flow)]:
            lines.append("add element bridge lab cut {" + ", ".join(elements) + "}")
        for flow, share in loss.items():
            for src, dst, port in _matches(flow):
                match = f"ip saddr {src} ip daddr {dst} udp dport {port}"
                lines.append(f"add rule bridge lab loss {match} numgen random mod 10000 < {round(share * 10000)} drop")
        for flow, size in narrow.items():
            for src, dst, port in _matches(flow):
                match = f"ip saddr {src} ip daddr {dst} udp dport {port}"
                lines.append(f"add rule bridge lab loss {match} ip length > {size} drop")
        nft = self.popen(["nft", "-f", "-"], stdin=subprocess.PIPE, stderr=subprocess.PIPE)
        applied_at = time.monotonic()
        _, error = nft.communicate("\n".join(lines) + "\n", 10)
        if nft.returncode != 0:
            raise LabError(f"internet: nft: {error.strip()}")
        return applied_at

    def leaks(self) -> int:
        """Return the number of packets to service addresses that left a host unencrypted."""
        rules = json.loads(self.run(["nft", "-j", "list", "chain", "bridge", "lab", "leaked"]).stdout)["nftables"]
        [packets] = [
            step["counter"]["packets"]
            for entry in rules
            if "rule" in entry
            for step in entry["rule"]["expr"]
            if "counter" in step
        ]
        return int(packets)

    # --- relay -------------------------------------------------------------------------------------------------------

    def relay(
        self, a: LabHost, b: LabHost, ends: Sequence[tuple[str, int]], delay_s: float, jitter_s: float, loss: float
    ) -> None:
        """Start relaying a pair's overlay traffic. Both hosts must then run `relay_script`.

        A second call replaces the delay, jitter and loss.
        """
        self._send_to_relay(
            op="add",
            address=INTERNET,
            ends=ends,
            ports=[relay_port(a, b), relay_port(b, a)],
            delay_s=delay_s,
            jitter_s=jitter_s,
            loss=loss,
        )

    def stop_relay(self, a: LabHost, b: LabHost) -> None:
        self._send_to_relay(op="remove", ports=[relay_port(a, b), relay_port(b, a)])

    def _send_to_relay(self, **command: object) -> None:
        if self._relay is None:
            argv = [sys.executable, "-I", "-S", str(HERE / "relay.py")]
            self._relay = self.popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._relay.stdin is not None
        assert self._relay.stdout is not None
        self._relay.stdin.write(json.dumps(command) + "\n")
        self._relay.stdin.flush()
        if not self._relay.stdout.readline():
            raise LabError("the relay exited: are its ports free in the internet namespace?")


def relay_port(src: LabHost, dst: LabHost) -> int:
    """Return the relay port to which `src` sends its packets for `dst`."""
    return _RELAY_PORTS + (src.number - 1) * MAX_HOSTS + dst.number - 1


def relay_script(relay_ports: Mapping[str, int]) -> str:
    """Return the shell script that makes a host send tunnel packets through the relay.

    `relay_ports` maps a peer's endpoint ("address:port") to the relay's port for that peer. The script replaces the
    host's previous rules.

    The rules rewrite the packets in both directions, so WireGuard keeps seeing the peer's own endpoint. Setting the
    relay as the endpoint would be unreliable: WireGuard replies to the source of the last packet, so a direct packet
    that is still queued would end the relaying.
    """
    lines = ["add table ip lab_relay", "delete table ip lab_relay"]
    if relay_ports:
        lines += [
            "add table ip lab_relay",
            # Rewrite before connection tracking on the way out, and after the host's firewall on the way in.
            "add chain ip lab_relay output { type route hook output priority -300; }",
            "add chain ip lab_relay input { type filter hook input priority 200; }",
        ]
    for endpoint, relay in relay_ports.items():
        address, port = endpoint.split(":")
        lines += [
            f"add rule ip lab_relay output ip daddr {address} udp dport {port}"
            f" ip daddr set {INTERNET} udp dport set {relay}",
            f"add rule ip lab_relay input ip saddr {INTERNET} udp sport {relay}"
            f" ip saddr set {address} udp sport set {port}",
        ]
    return "\n".join(("nft -f - <<'END'", *lines, "END"))


def _matches(flow: PathFlow) -> Sequence[tuple[str, str, str]]:
    """Return the (source, destination, port) tuples that match the flow's direct and relayed packets."""
    direct = (flow.src.underlay, flow.dst.underlay, str(PORT[flow.path]))
    if flow.path == "backup":
        return (direct,)
    return (direct, (flow.src.underlay, INTERNET, str(relay_port(flow.src, flow.dst))))
