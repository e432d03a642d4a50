"""The baseline for failover benchmarks: FRR's bgpd and bfdd over the lab's two tunnels, in a conventional setup.

eBGP runs on both tunnels, and prefers the overlay (local preference 200 against 100). Every session uses BFD, which is
multihop on the overlay because its addresses are host routes, like Tailscale's. Each host announces only its own
service address.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Sequence
from pathlib import Path

from vagus_agent.failover.copies.table import TABLE
from vagus_lab.harness import Lab, LabError
from vagus_lab.harness.hosts import LabHost

_DAEMON_DIR = "/usr/lib/frr"


def _neighbors(lab: Lab, hub: str, host: LabHost) -> list[LabHost]:
    return lab.others(host) if host.name == hub else [lab[hub]]


def replace_vagus(lab: Lab, hub: str) -> None:
    """Stop vagus and let FRR route instead, with BFD at 100 ms × 3. The tunnels stay as the agents left them."""
    lab.kill_controller()
    for host in lab.hosts.values():
        lab.process(host.name, "agent").freeze()
        host.run(["sh", "-c", "ip rule del lookup 5180; ip -6 rule del lookup 5180"])
        # The kernel would go on copying packets for FRR. Each table is added first, because it may not exist.
        script = "".join(f"add table {family} {TABLE}\ndelete table {family} {TABLE}\n" for family in ("ip", "ip6"))
        host.run(["nft", "-f", "-"], input=script)
    start(lab, hub, 100)


def start(lab: Lab, hub: str, interval_ms: int, multiplier: int = 3) -> None:
    """Run zebra, bfdd and bgpd on every host, with sessions between `hub` and each of the others."""
    if not Path(_DAEMON_DIR, "bgpd").exists():
        raise LabError("FRR is missing: apt-get install frr")
    for host in lab.hosts.values():
        others = _neighbors(lab, hub, host)
        for other in others:
            # zebra looks for next hops only in the main routing table, so add the route to the peer there. The lab,
            # like Tailscale, puts this route only in table 52.
            host.run(["ip", "route", "replace", f"{other.overlay}/32", "dev", "tailscale0"])
            # This rule must precede Tailscale's own rules, because Tailscale's table also contains the service address.
            host.run(["ip", "rule", "add", "priority", "5100", "to", other.service, "lookup", "main"])
        directory = host.directory / "frr"
        directory.mkdir(exist_ok=True)
        shutil.chown(directory, "frr", "frr")
        config = directory / "frr.conf"
        config.write_text(_render_config(host, others, interval_ms, multiplier))
        shutil.chown(config, "frr", "frr")
        host.run(["sh", "-c", "mkdir -p /run/frr && chown frr:frr /run/frr"])
        # Start the daemons in this order, waiting for each one's socket. Otherwise bgpd gives up its BFD sessions.
        for daemon, socket in (("zebra", "zserv.api"), ("bfdd", "bfdd.vty"), ("bgpd", "bgpd.vty")):
            host.spawn(
                [
                    f"{_DAEMON_DIR}/{daemon}",
                    "-f",
                    str(config),
                    "-i",
                    f"/run/frr/{daemon}.pid",
                    "-z",
                    "/run/frr/zserv.api",
                    "--vty_socket",
                    "/run/frr",
                    "-A",
                    "127.0.0.1",
                    "--log",
                    "stdout",
                ],
                name=daemon,
            )
            host.run(
                ["sh", "-c", f"for i in $(seq 100); do [ -S /run/frr/{socket} ] && exit; sleep 0.05; done; exit 1"]
            )


def is_ready(lab: Lab, hub: str, *peers: str) -> bool:
    """Return whether `hub` and `peers` (default: all) have their BFD sessions up, and route over the overlay."""
    selected = [host for host in lab.hosts.values() if not peers or host.name in (hub, *peers)]
    for host in selected:
        others = [other for other in _neighbors(lab, hub, host) if other in selected]
        result = host.run(["vtysh", "--vty_socket", "/run/frr", "-c", "show bfd peers json"], check=False)
        try:
            sessions = json.loads(result.stdout)
        except ValueError:
            return False
        up = {session["peer"] for session in sessions if session["status"] == "up"}
        for other in others:
            if not {other.overlay, other.backup} <= up:
                return False
            route = host.run(["ip", "route", "get", other.service, "from", host.service], check=False).stdout
            if f"via {other.overlay} " not in route:
                return False
    return True


def _render_config(host: LabHost, others: Sequence[LabHost], interval_ms: int, multiplier: int) -> str:
    timers = f"{multiplier} {interval_ms} {interval_ms}"
    neighbors, policies = [], []
    for other in others:
        # Make one end of each session passive. If both connect at once, repeated collisions can delay BGP for minutes.
        passive = [
            f" neighbor {address} passive" for address in (other.overlay, other.backup) if host.number > other.number
        ]
        neighbors += [
            f" neighbor {other.overlay} remote-as {65000 + other.number}",
            f" neighbor {other.overlay} ebgp-multihop 2",
            f" neighbor {other.overlay} update-source {host.overlay}",
            f" neighbor {other.overlay} bfd {timers}",
            f" neighbor {other.overlay} timers connect 1",
            f" neighbor {other.backup} remote-as {65000 + other.number}",
            f" neighbor {other.backup} bfd {timers}",
            f" neighbor {other.backup} timers connect 1",
            *passive,
        ]
        policies += [
            f"  neighbor {other.overlay} route-map OVERLAY in",
            f"  neighbor {other.backup} route-map BACKUP in",
            *(f"  neighbor {address} prefix-list OWN out" for address in (other.overlay, other.backup)),
        ]
    return "\n".join(
        [
            "frr defaults datacenter",
            f"hostname {host.name}",
            f"ip prefix-list OWN permit {host.service}/32",
            f"router bgp {65000 + host.number}",
            f" bgp router-id {host.service}",
            " no bgp ebgp-requires-policy",
            *neighbors,
            " address-family ipv4 unicast",
            f"  network {host.service}/32",
            *policies,
            " exit-address-family",
            "route-map OVERLAY permit 10",
            " set local-preference 200",
            "route-map BACKUP permit 10",
            " set local-preference 100",
            "",
        ]
    )
