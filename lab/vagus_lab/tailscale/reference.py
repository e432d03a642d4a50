"""The reference fleet: a VPS and Pis in homes, 40 to 160 ms apart, with Tailscale itself and the shipped settings.

| site | router | 5 nodes | 18 nodes |
| --- | --- | --- | --- |
| cloud | none | vps: broker and controller | vps |
| a | ordinary | a1, a2 | a1 to a5 |
| b | ordinary | b1 | b1 to b4 |
| c | behind carrier-grade NAT | c1 | c1 to c4 |
| d | ordinary, with IPv6 | | d1 to d4 |

The fleet of 3 nodes has only vps, a1 and c1, and that of 9 has two Pis in each home. a1, b1 and c1 are etcd members
with k3s' timers. cluster.py adds pods. The disks are this machine's.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import combinations
from typing import Any, Final

from vagus_lab.fleet import fleet, until
from vagus_lab.harness.homes import HomesLab
from vagus_lab.harness.hosts import PORT, HostSpec, LabHost
from vagus_lab.harness.routers import CARRIER_GRADE, RouterSpec
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_lab.tailscale.fleet import TailscaleLab

HOMES: Final = {
    "a": RouterSpec(delay_s=0.015),
    "b": RouterSpec(delay_s=0.025),
    "c": replace(CARRIER_GRADE, delay_s=0.035),
    "d": RouterSpec(ipv6=True, delay_s=0.045),
}
_PIS: Final = {
    3: {"a": 1, "c": 1},
    5: {"a": 2, "b": 1, "c": 1},
    9: {"a": 2, "b": 2, "c": 2, "d": 2},
    18: {"a": 5, "b": 4, "c": 4, "d": 4},
}
_CLOUDS: Final = {"cloud": 0.005, "cloud2": 0.03}
_MEMBERS: Final = ("a1", "b1", "c1")
K3S_TIMERS: Final = ("--heartbeat-interval=500", "--election-timeout=5000")
# This is the only change from the default settings. It disables load alerts, because every lab host sees the load of
# the whole machine.
_CONTROLLER: Final = {"load": {"enter_per_core": 1000.0}}


class ReferenceLab(HomesLab, TailscaleLab):
    """The reference fleet with `size` nodes.

    `second_vps` adds vps2, a publicly reachable node that is farther away. If `distances` is false, packets are not
    delayed.
    """

    def __init__(
        self,
        size: int = 5,
        *,
        second_vps: bool = False,
        etcd: bool = True,
        distances: bool = True,
        homes: Mapping[str, RouterSpec] = HOMES,
        **options: Any,
    ) -> None:
        specs = [HostSpec("vps", "cloud", {"broker", "controller"})]
        for site, count in _PIS[size].items():
            names = (f"{site}{number}" for number in range(1, count + 1))
            specs += [HostSpec(name, site, {"etcd"} if etcd and name in _MEMBERS else set()) for name in names]
        if second_vps:
            specs.append(HostSpec("vps2", "cloud2"))
        routers = {site: homes[site] if distances else replace(homes[site], delay_s=0.0) for site in _PIS[size]}
        super().__init__(specs, routers, _CLOUDS if distances else {}, **{"controller": _CONTROLLER, **options})

    def _start_overlay(self, new_hosts: Sequence[LabHost]) -> None:
        self._prepare_tailnet(new_hosts)
        with ThreadPoolExecutor(5) as pool:
            list(pool.map(self._join, new_hosts))

    def start_etcd(self, *flags: str, wait_s: float = DEFAULT_TIMEOUT_S) -> float:
        """Ping between all etcd members, then start etcd.

        The pings make Tailscale connect the members first. etcd's members dial each other at the same moment, and if
        that is their first contact, Tailscale can leave a pair disconnected for half a minute. vagus would then rightly
        move that pair to the backup, which the test does not expect.
        """
        for a, b in combinations(self.with_role("etcd"), 2):
            until(lambda a=a, b=b: a.ping(b.service, count=1, source=a.service).answered, f"{a.name} reaches {b.name}")
        return super().start_etcd(*flags, wait_s=wait_s)

    def hide_pressure(self) -> None:
        """Hide /proc/pressure from the hosts. Benchmarks call this before the agents start.

        Raspberry Pi OS has no pressure stall information (PSI), and a lab host would report the pressure of the whole
        machine. The machine's number of runnable tasks stays visible to the hosts.
        """
        for host in self.hosts.values():
            host.run(["sh", "-c", "[ ! -d /proc/pressure ] || mount -t tmpfs none /proc/pressure"])

    def start_cluster(self) -> None:
        """Start etcd with its traffic routed over Tailscale, as in a fleet before vagus is installed."""

        def routed(host: LabHost) -> bool:
            routes = host.run(["ip", "route", "show", "table", "52"], check=False).stdout.split()
            return all(peer.service in routes for peer in self.others(host))

        until(lambda: all(map(routed, self.hosts.values())), "Tailscale has a route to every service address")
        # Add routes that set the source address. With only Tailscale's routes, etcd would connect from 100.x addresses
        # instead of the service addresses.
        self.static_routes("overlay")
        self.start_etcd(*K3S_TIMERS)

    def start(self, *names: str) -> float:
        """Start the cluster, then vagus with agents on `names` (default: all). Return the agents' start time."""
        self.start_cluster()
        self.start_broker()
        self.start_controller()
        started_at = time.monotonic()
        self.start_agents(*names)
        return started_at

    def cut_tailscale(self) -> float:
        """Silently cut Tailscale everywhere, including its servers, DERP and LAN traffic. Return the monotonic time."""
        self.internet.processes["control"].freeze()
        chain = f"chain input {{ type filter hook input priority -20; udp dport {PORT['overlay']} drop; }}"
        return self._nft(dict.fromkeys(self.hosts.values(), f"table inet outage {{\n{chain}\n}}\n"))

    def restore_tailscale(self) -> float:
        self.internet.processes["control"].thaw()
        return self._nft(dict.fromkeys(self.hosts.values(), "table inet outage\ndelete table inet outage\n"))

    def proven(self, path: str) -> set[tuple[str, str]]:
        """Return the pairs for which the controller shows that `path` has passed its tests."""
        return {
            tuple(pair["nodes"])
            for pair in fleet(self)["pairs"]
            if any(entry["path"] == path and entry["proven"] for entry in pair["paths"])
        }

    def best_transport(self, a: str, b: str) -> str:
        """Return the most direct connection that the routers between two hosts allow: "lan", "direct" or "relayed"."""
        sites = {self[a].site, self[b].site}
        if len(sites) == 1:
            return "lan"
        routers = [self.routers[site].spec for site in sites if site in self.routers]
        direct = (
            len(routers) < 2 or all(router.ipv6 for router in routers) or not any(router.hard for router in routers)
        )
        return "direct" if direct else "relayed"

    def detours(self) -> dict[tuple[str, str], str]:
        """Return the pairs whose backup is less direct than the routers allow, such as through a needless relay."""
        return {
            ends: transport for ends, transport in self.transports().items() if transport != self.best_transport(*ends)
        }
