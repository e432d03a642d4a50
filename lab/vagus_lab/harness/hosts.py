"""A lab host with its addresses, roles and tunnel keys, and the shell scripts that set it up."""

from __future__ import annotations

import base64
import dataclasses
import ipaddress
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Literal

from vagus_lab.harness import tailscale_rules
from vagus_lab.harness.namespaces import LabProcess, Namespace
from vagus_lab.polling import DEFAULT_TIMEOUT_S

PathName = Literal["overlay", "backup"]
HERE = Path(__file__).parent
# The lab's addresses differ on purpose from those of a real fleet, such as 10.99.0.0/24 and fd99::/64 in the example
# Ansible inventory.
INTERNET = "198.18.255.254"
INTERNET6 = "2001:db8::ffff"
INTERFACE: Mapping[PathName, str] = {"overlay": "tailscale0", "backup": "wg0"}
PORT: Mapping[PathName, int] = {"overlay": 41641, "backup": 51820}
MTU: Mapping[PathName, int] = {"overlay": 1280, "backup": 1420}
NETWORKS: Mapping[PathName, tuple[str, str]] = {
    "overlay": ("100.64.0.0/10", "fd7a:115c:a1e0::/48"),
    "backup": ("10.60.0.0/16", "fd60::/64"),
}

BROKER_FILTER = """
table inet lab {
  chain broker-in { type filter hook input priority -10; policy accept; }
}
"""


@dataclasses.dataclass(frozen=True)
class HostSpec:
    """Describes a host to build.

    The roles are "etcd" (a cluster member), "broker" (runs mosquitto) and "controller". Only one host may be the
    broker, and only one the controller.
    """

    name: str
    site: str = ""
    roles: frozenset[str] | set[str] = frozenset()
    agent: bool = True


@dataclasses.dataclass(frozen=True)
class TunnelKey:
    private: str
    public: str

    @property
    def public_hex(self) -> str:
        return base64.b64decode(self.public).hex()


@dataclasses.dataclass(frozen=True)
class PingResult:
    """The result of a series of pings.

    `rtts` holds round-trip times in seconds, with None for an unanswered ping. `errors` describes ICMP errors and
    failures to send.
    """

    rtts: list[float | None]
    errors: list[str]

    @property
    def answered(self) -> int:
        return len([rtt for rtt in self.rtts if rtt is not None])


class LabHost(Namespace):
    """A `Namespace` with addresses and roles.

    `number` counts from 1. If `cgnat` is true, applications on the host use its overlay addresses (in 100.64.0.0/10)
    instead of separate service addresses.
    """

    def __init__(
        self,
        spec: HostSpec,
        number: int,
        directory: Path,
        cgroup: Path | None,
        keys: Sequence[TunnelKey],
        *,
        cgnat: bool = False,
    ) -> None:
        super().__init__(spec.name, directory, cgroup)
        self.site = spec.site
        self.roles = frozenset(spec.roles)
        self.agent = spec.agent
        self.number = number
        self.underlay = _nth_address("198.18.0.0", number)
        self.underlay6 = _nth_address("2001:db8::", number)
        self.service = _nth_address("10.118.0.0", number)
        self.service6 = _nth_address("fd76::", number)
        self.overlay = _nth_address("100.64.0.0", number)
        self.overlay6 = _nth_address("fd7a:115c:a1e0::", number)
        if cgnat:
            self.service, self.service6 = self.overlay, self.overlay6
        self.backup = _nth_address("10.60.0.0", number)
        self.backup6 = _nth_address("fd60::", number)
        # Networks behind this host. Both tunnels also carry their traffic.
        self.prefixes: Sequence[str] = ()
        self.key: Mapping[PathName, TunnelKey] = {"overlay": keys[0], "backup": keys[1]}

    def tunnel_addresses(self, path: PathName) -> tuple[str, str]:
        return (self.overlay, self.overlay6) if path == "overlay" else (self.backup, self.backup6)

    def ping(
        self, address: str, *, count: int = 3, interval_s: float = 0.05, timeout_s: float = 10.0, source: str = ""
    ) -> PingResult:
        argv = [sys.executable, "-I", "-S", str(HERE / "ping.py"), address, count, interval_s, timeout_s, source]
        result = self.run(
            [str(argument) for argument in argv if argument != ""],
            timeout_s=count * interval_s + timeout_s + DEFAULT_TIMEOUT_S,
        )
        return PingResult(**json.loads(result.stdout))

    def is_listening(self, port: int) -> bool:
        """Return whether a TCP socket listens on `port` in the host."""
        for table in ("tcp", "tcp6"):
            for line in Path(f"/proc/{self.pid}/net/{table}").read_text().splitlines()[1:]:
                fields = line.split()
                if fields[3] == "0A" and int(fields[1].rsplit(":", 1)[1], 16) == port:
                    return True
        return False

    def hog(self, tasks: int = 25, seconds: float = 60.0, *, name: str = "hog", nice: int = 0) -> LabProcess:
        """Start `tasks` busy-looping processes called `name`, which exit after `seconds`.

        All hosts share one kernel, so every host sees the load and the CPU pressure, but only this host sees the
        processes.
        """
        busy = self.directory / "bin" / name
        busy.parent.mkdir(exist_ok=True)
        if not busy.exists():
            busy.symlink_to(shutil.which("dash") or "/bin/sh")
        loop = f"timeout --foreground {seconds} nice -n {nice} {busy} -c 'while :; do :; done'"
        script = f"i=0; while [ $i -lt {tasks} ]; do i=$((i+1)); {loop} & done; wait"
        return self.spawn(["sh", "-c", script], name=name)

    def start_tunnel(self, path: PathName) -> LabProcess:
        # A killed wireguard-go leaves its socket behind, which would be mistaken for the new daemon's.
        Path(f"/proc/{self.pid}/root/run/wireguard/{INTERFACE[path]}.sock").unlink(missing_ok=True)
        # One Go thread is enough for the lab, and leaves the CPU to the programs under test.
        env = {"WG_PROCESS_FOREGROUND": "1", "GOMAXPROCS": "1", "LOG_LEVEL": "error"}
        return self.spawn(["wireguard-go", INTERFACE[path]], name=f"wireguard-{path}", env=env)


# --- shell scripts that set up a host --------------------------------------------------------------------------------


def network_script(host: LabHost, ipv6: bool, *, cgnat_drop: bool = True) -> str:
    """Return a script that sets up the underlay, default route, service addresses and Tailscale's rules."""
    sysctl = "net.ipv6.conf.all.accept_dad=0 net.ipv6.conf.default.accept_dad=0 net.ipv6.conf.default.accept_ra=0"
    if not ipv6:
        sysctl = "net.ipv6.conf.all.disable_ipv6=1 net.ipv6.conf.default.disable_ipv6=1"
    batch = [
        f"addr add {host.underlay}/16 dev wan0",
        "link set wan0 up",
        f"route add default via {INTERNET} dev wan0",
        f"addr add {host.service}/32 dev lo",
        *(f"rule add pref {pref} {selector}" for pref, selector in tailscale_rules.RULES),
    ]
    if ipv6:
        batch += [
            f"addr add {host.underlay6}/64 dev wan0 nodad",
            f"-6 route add default via {INTERNET6} dev wan0",
            f"addr add {host.service6}/128 dev lo nodad",
            *(f"-6 rule add pref {pref} {selector}" for pref, selector in tailscale_rules.RULES),
        ]
    return "\n".join(
        (
            f"sysctl -qw {sysctl}",
            f"nft -f - <<'END'\n{BROKER_FILTER}\nEND",
            ip_batch(batch),
            tailscale_rules.filter_script(drop=cgnat_drop),
        )
    )


def tunnel_script(
    host: LabHost,
    peers: Iterable[LabHost],
    path: PathName,
    ipv6: bool,
    endpoint: Callable[[LabHost, LabHost, PathName], str],
) -> str:
    """Return a script that gives a started wireguard-go its keys, peers, addresses and routes.

    `endpoint(host, peer, path)` returns the address to which `host` sends packets for `peer`.
    """
    peers, device = tuple(peers), INTERFACE[path]
    conf = ["[Interface]", f"PrivateKey = {host.key[path].private}", f"ListenPort = {PORT[path]}", "FwMark = 0x80000"]
    for peer in peers:
        allowed = [*peer.tunnel_addresses(path), peer.service, peer.service6, *peer.prefixes]
        conf += ["[Peer]", f"PublicKey = {peer.key[path].public}", f"AllowedIPs = {', '.join(allowed)}"]
        conf.append(f"Endpoint = {endpoint(host, peer, path)}")
    address4, address6 = host.tunnel_addresses(path)
    # Tailscale uses a /32 address and one route per peer in table 52. Plain WireGuard puts its whole network on the
    # interface.
    batch = [f"addr add {address4}/{32 if path == 'overlay' else 16} dev {device}"]
    if ipv6:
        batch.append(f"addr add {address6}/{128 if path == 'overlay' else 64} dev {device} nodad")
    batch.append(f"link set {device} mtu {MTU[path]} up")
    if path == "overlay":
        batch += [f"route add {peer.overlay} dev {device} table 52" for peer in peers]
        batch += [f"-6 route add {peer.overlay6} dev {device} table 52" for peer in peers if ipv6]
    # Keep Tailscale's own packets out of the backup tunnel, as on a real node. Ignore errors, because the rule already
    # exists when a tunnel restarts.
    keep_out = [
        f"ip {family} rule add priority 5190 fwmark 0x80000/0xff0000 to {network} prohibit 2>/dev/null || true"
        for family, network in zip(("-4", "-6"), NETWORKS[path], strict=True)
        if path == "backup"
    ]
    return "\n".join(
        (
            # Wait until wireguard-go's control socket is listening (flag 00010000 in /proc/net/unix). If `wg` runs
            # earlier, it takes the socket for a stale one and removes it.
            f"n=0; until grep -q ' 00010000 .*/{device}.sock$' /proc/net/unix; do "
            "n=$((n+1)); [ $n -lt 500 ]; sleep 0.01; done",
            f"wg setconf {device} /dev/stdin <<'END'\n" + "\n".join(conf) + "\nEND",
            ip_batch(batch),
            *keep_out,
        )
    )


def service_routes(host: LabHost, peers: Iterable[LabHost], path: PathName, ipv6: bool) -> list[str]:
    """Return `ip` commands that route the peers' service addresses over `path`, in Tailscale's table 52."""
    routes = []
    for peer in peers:
        routes.append(f"route replace {peer.service} dev {INTERFACE[path]} src {host.service} table 52")
        if ipv6:
            routes.append(f"-6 route replace {peer.service6} dev {INTERFACE[path]} src {host.service6} table 52")
    return routes


def ip_batch(lines: Sequence[str]) -> str:
    """Return a script that runs the `ip` commands in batches.

    Commands that start with -6 get a separate batch, because a batch has only one address family.
    """
    lines4 = [line for line in lines if not line.startswith("-6 ")]
    lines6 = [line.removeprefix("-6 ") for line in lines if line.startswith("-6 ")]
    parts = (("ip", lines4), ("ip -6", lines6))
    return "\n".join(f"{ip} -batch - <<'END'\n" + "\n".join(batch) + "\nEND" for ip, batch in parts if batch)


def tunnel_keys(count: int) -> list[TunnelKey]:
    private = [base64.b64encode(os.urandom(32)).decode() for _ in range(count)]
    script = "while read -r key; do echo $key | wg pubkey; done"
    argv = ["sh", "-ec", script]
    result = subprocess.run(argv, input="\n".join(private) + "\n", capture_output=True, text=True, check=True)
    return [TunnelKey(*pair) for pair in zip(private, result.stdout.split(), strict=True)]


def _nth_address(base: str, number: int) -> str:
    return str(ipaddress.ip_address(base) + number)
