"""Simulated home routers, for lab hosts and for fully booted test hosts.

    internet  198.18.255.254                 one hop between any two routers
      └ wan0  198.18.N.1, 2001:db8::1:N      NAT without hairpin; a stateful firewall for IPv6
    router N
      └ lan0  192.168.1.0/24                 the same in every home, hosts from .10 on; 2001:db8:N::/64

Usage:

    router = Router("tokyo", 1, RouterSpec(), internet)
    router.lease(host)      # sets host.underlay; works before the router and the host are running
    router.power_on()       # after internet.set_up()
    router.plug_in(host)    # at each boot of the host, instead of internet.connect([host])
    router.forward(2222, host, 22, "tcp")
    router.close()
"""

from __future__ import annotations

import dataclasses
import subprocess
import time
from ipaddress import ip_address
from typing import Literal

from vagus_lab.harness.hosts import INTERNET, INTERNET6, LabHost
from vagus_lab.harness.internet import MAX_HOSTS, Internet
from vagus_lab.harness.namespaces import LabError, Namespace
from vagus_lab.harness.services import require_program
from vagus_lab.polling import DEFAULT_TIMEOUT_S

_LAN = "192.168.1"
# The network between the carrier's NAT and the home's own router.
_CARRIER = "100.72.0"
_NO_DAD = "sysctl -qw " + " ".join(f"net.ipv6.conf.{name}.accept_dad=0" for name in ("all", "default", "wan0"))


@dataclasses.dataclass(frozen=True)
class RouterSpec:
    """Describes a router's NAT behaviour. By default it preserves source ports and drops unsolicited packets."""

    # If true, the NAT picks a random public port for each destination.
    hard: bool = False
    # If true, the router keeps a NAT entry for each unsolicited packet from outside. LAN hosts then cannot send from
    # the public port that the packet was addressed to.
    tracks_unsolicited: bool = False
    ipv6: bool = False
    # If true, the home is behind two NATs in a row, and the other fields describe the outer NAT.
    double: bool = False
    udp_timeout_s: int = 30
    # One-way delay between the router and the internet, in seconds.
    delay_s: float = 0.0


CARRIER_GRADE = RouterSpec(hard=True, double=True)


class Router(Namespace):
    """The NAT router that holds a home's public address. `index` numbers the homes from 1."""

    def __init__(self, site: str, index: int, spec: RouterSpec, internet: Internet) -> None:
        super().__init__(f"router-{site}", internet.directory.with_name(f"router-{site}"))
        self.spec = spec
        self.number = MAX_HOSTS + index
        self.public = f"198.18.{index}.1"
        self._public6 = f"2001:db8::1:{index}"
        self._prefix6 = f"2001:db8:{index}::"
        self._internet = internet
        self._leases: dict[str, int] = {}
        # The home's NATs, ordered from the internet to the LAN.
        self._nats: list[Namespace] = [self]
        if spec.double:
            self._nats.append(Namespace(f"{self.name}-inner", self.directory.with_name(f"{self.name}-inner")))

    def lease(self, host: LabHost) -> None:
        """Set the host's `underlay` and `underlay6` to its LAN addresses, which stay the same on every call."""
        last = self._leases.setdefault(host.name, 10 + len(self._leases))
        host.underlay, host.underlay6 = f"{_LAN}.{last}", f"{self._prefix6}{last}"

    def power_on(self) -> None:
        for nat in self._nats:
            nat.start()
            nat.ready()
        self._internet.connect([self])
        self._internet.route(f"{self._prefix6}/64", self._public6)
        if self.spec.delay_s:
            self._internet.delay(self, self.spec.delay_s)
        uplink = uplink_script(self.public, self._public6)
        if not self.spec.double:
            _shell(self, uplink, _nat_script(self.spec, _LAN, self._prefix6))
            return
        onward = f"ip route add {self._prefix6}/64 via fd72::2"
        _shell(self, uplink, _nat_script(self.spec, _CARRIER, "fd72::"), onward)
        inner = self._nats[-1]
        _connect_veth(self, "inner", inner)
        _shell(inner, _client_script(_CARRIER, "fd72::", 2), _nat_script(RouterSpec(), _LAN, self._prefix6))

    def plug_in(self, host: LabHost) -> None:
        """Connect a running host to the LAN through its `wan0`, with addresses and default routes."""
        self.lease(host)
        _connect_veth(self._nats[-1], f"h{host.number}", host)
        _shell(host, _client_script(_LAN, self._prefix6 if self.spec.ipv6 else "", self._leases[host.name]))

    def forward(self, port: int, host: LabHost, host_port: int, protocol: Literal["udp", "tcp"] = "udp") -> str:
        """Forward a public port through all NATs to `host_port` on `host`, and return the public "address:port"."""
        for nat in self._nats:
            target = f"{host.underlay}:{host_port}" if nat is self._nats[-1] else f"{_CARRIER}.2:{port}"
            nat.run(["nft", f"add rule inet home ports iifname wan0 {protocol} dport {port} dnat ip to {target}"])
        return f"{self.public}:{port}"

    def map_port(self, port: int, host: LabHost, host_port: int) -> None:
        """Forward a public UDP port to the host, as NAT-PMP does. The host's outgoing packets also use that port."""
        self.forward(port, host, host_port)
        for nat in self._nats:
            address, source = (host.underlay, host_port) if nat is self._nats[-1] else (f"{_CARRIER}.2", port)
            rule = f"oifname wan0 ip saddr {address} udp sport {source} masquerade to :{port}"
            nat.run(["nft", f"insert rule inet home postrouting {rule}"])

    def fail(self) -> None:
        """Drop all packets until `reboot` is called."""
        self.run(["nft", "add rule inet home power drop"])

    def reboot(self, *, new_address: bool = False, down_s: float = 0.0) -> float:
        """Drop all packets for `down_s`, flush all NAT entries, and return the monotonic time of recovery."""
        self.fail()
        time.sleep(down_s)
        if new_address:
            self.public = str(ip_address(self.public) + 1)
            _shell(self, "ip -4 addr flush dev wan0", uplink_script(self.public, self._public6))
        for nat in self._nats:
            nat.run([require_program("conntrack", "conntrack"), "-F"])
        self.run(["nft", "flush chain inet home power"])
        return time.monotonic()

    def block(self, other: Router) -> float:
        """Silently drop all packets between the two homes, even after an address change. Return the monotonic time."""
        blocked_at = time.monotonic()
        self._blocklist("add", other)
        return blocked_at

    def unblock(self, other: Router) -> float:
        self._blocklist("add", other)  # Add first, because nft cannot delete a missing element.
        self._blocklist("delete", other)
        return time.monotonic()

    def _blocklist(self, verb: str, other: Router) -> None:
        for near, far in ((self, other), (other, self)):
            networks = {"blocked": f"{far.public.rpartition('.')[0]}.0/24", "blocked6": f"{far._prefix6}/64"}
            near.run(["nft", "; ".join(f"{verb} element inet home {name} {{ {n} }}" for name, n in networks.items())])

    def close(self) -> None:
        try:
            for nat in self._nats[1:]:
                nat.close()
        finally:
            super().close()


def uplink_script(ipv4: str, ipv6: str) -> str:
    """Return a script that puts public addresses on `wan0`.

    All packets go through the gateway, so that any two routers are one hop apart.
    """
    return f"""{_NO_DAD}
ip link set wan0 up
ip addr add {ipv4}/32 dev wan0
ip route add default via {INTERNET} dev wan0 onlink
ip addr replace {ipv6}/64 dev wan0 nodad
ip -6 route replace default via {INTERNET6}"""


def _client_script(network: str, prefix6: str, last: int) -> str:
    lines = [_NO_DAD, "ip link set wan0 up", f"ip addr add {network}.{last}/24 dev wan0"]
    lines.append(f"ip route add default via {network}.1")
    if prefix6:
        lines += [f"ip addr add {prefix6}{last}/64 dev wan0 nodad", f"ip -6 route add default via {prefix6}1"]
    return "\n".join(lines)


def _nat_script(spec: RouterSpec, network: str, prefix6: str) -> str:
    timeout = "net.netfilter.nf_conntrack_udp_timeout"
    # Give the bridge a fixed MAC address. Otherwise its address would change when a host is plugged in.
    return f"""ip link add lan0 address 02:00:00:00:00:02 type bridge forward_delay 0 mcast_snooping 0
ip addr add {network}.1/24 dev lan0
ip addr add {prefix6}1/64 dev lan0 nodad
ip link set lan0 up
nft -f - <<'END'
table inet home {{
  set blocked {{ type ipv4_addr; flags interval; }}
  set blocked6 {{ type ipv6_addr; flags interval; }}
  chain power {{ type filter hook prerouting priority raw; }}
  chain blocklist {{ type filter hook prerouting priority raw; ip saddr @blocked drop; ip6 saddr @blocked6 drop; }}
  chain ports {{ type nat hook prerouting priority dstnat; }}
  chain input {{
    type filter hook input priority 0;
    {"" if spec.tracks_unsolicited else "iifname wan0 ct state new,invalid drop"}
  }}
  chain forward {{
    type filter hook forward priority 0;
    ct state invalid drop
    ct status dnat accept
    iifname wan0 ct state new drop
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat;
    meta nfproto ipv4 oifname wan0 masquerade {"fully-random" if spec.hard else ""}
  }}
}}
END
sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
sysctl -qw {timeout}={spec.udp_timeout_s} {timeout}_stream={spec.udp_timeout_s}
sysctl -eqw net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0"""


def _shell(namespace: Namespace, *scripts: str) -> None:
    namespace.run(["sh", "-ec", "\n".join(scripts)])


def _connect_veth(router: Namespace, port: str, client: Namespace) -> None:
    # Delete the old veth first. A killed host's veth remains until the kernel has cleared its namespace.
    router.run(["ip", "link", "del", port], check=False)
    # Enter only the router's network namespace, because the client's PID is not valid in the router's PID namespace.
    argv = ["nsenter", f"--net=/proc/{router.pid}/ns/net", "ip", "link", "add", port, "up", "master", "lan0"]
    argv += ["type", "veth", "peer", "wan0", "netns", str(client.pid)]
    result = subprocess.run(argv, check=False, capture_output=True, text=True, timeout=DEFAULT_TIMEOUT_S)
    if result.returncode:
        raise LabError(f"{router.name}: cannot connect {client.name}: {result.stderr.strip()}")
