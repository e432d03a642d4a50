"""Tests that the backup carries full-size packets over lines with a small MTU, without configuration or ICMP."""

from __future__ import annotations

import sys
from dataclasses import replace
from pathlib import Path

from vagus_lab.fleet import SHARED_KERNEL, VPS, describe_state, pair, until, until_healthy, until_settled
from vagus_lab.harness import HostSpec
from vagus_lab.harness.homes import HomesLab
from vagus_lab.harness.routers import CARRIER_GRADE, RouterSpec

PROGRAM = Path(__file__).with_name("full_packets.py")
HOMES = {"pppoe": RouterSpec(ipv6=True), "tunnel": RouterSpec(ipv6=True), "lte": CARRIER_GRADE}
SPECS = (replace(VPS, site="cloud"), *(HostSpec(f"pi-{site}", site) for site in HOMES))


def drop(lab: HomesLab, site: str, device: str, condition: str) -> None:
    """Make the site's router silently drop the matching packets that arrive on `device`."""
    chain = f"chain {device} {{ type filter hook ingress device {device} priority 0; {condition} drop; }}"
    lab.router(site).run(["nft", f"table netdev line {{ {chain}; }}"])


def endpoint(lab: HomesLab, name: str, peer: str) -> str:
    output = lab[name].run(["wg", "show", lab.interfaces["backup"], "endpoints"]).stdout
    address = dict(line.split() for line in output.splitlines())[lab[peer].key["backup"].public]
    return address.rpartition(":")[0].strip("[]")


def failing_addresses(lab: HomesLab, name: str) -> list[str]:
    addresses = [address for peer in lab.others(lab[name]) for address in (peer.service, peer.service6)]
    return lab[name].run([sys.executable, "-IS", str(PROGRAM), "send", *addresses]).stdout.split()


def test_backup_counts_as_usable_only_if_it_carries_full_size_packets() -> None:
    with HomesLab(SPECS, HOMES, controller=SHARED_KERNEL) as lab:
        drop(lab, "pppoe", "wan0", "meta length > 1492")
        # At this site only inbound IPv6 has a small MTU.
        drop(lab, "tunnel", "wan0", "meta protocol ip6 meta length > 1280")
        # An MTU of 1400 is too small for the two WireGuard headers of a relayed packet.
        for device in ("wan0", "lan0"):
            drop(lab, "lte", device, "meta length > 1400")
        for host in lab.hosts.values():
            host.python(PROGRAM, "serve", name="serve")
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until_healthy(lab)

        lab.cut("overlay")
        until_settled(lab, "backup")
        until(lambda: endpoint(lab, "vps", "pi-pppoe") == lab["pi-pppoe"].underlay6, "PPPoE carries the backup's IPv6")
        for name in lab.hosts:
            until(
                lambda name=name: not failing_addresses(lab, name),
                lambda name=name: f"{name} reaches {failing_addresses(lab, name)}: {describe_state(lab)}",
            )
        assert lab.transports()["pi-lte", "pi-pppoe"] == "relayed"

        # With WireGuard's headers, a full-size packet is 1340 bytes long here. Make the limit one byte too small: vagus
        # must detect that large packets are lost.
        drop(lab, "lte", "wan0", "meta length > 1339")
        until(
            lambda: pair(lab, "pi-lte", "vps")["paths"][1]["verdict"]["state"] == "black-hole",
            lambda: describe_state(lab),
        )
        assert not pair(lab, "pi-lte", "vps")["paths"][1]["proven"]
