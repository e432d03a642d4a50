"""Measure the backup network of the reference fleet: a VPS and Pis behind home routers, with real Tailscale.

  start     5 nodes: time until every pair has a proven backup, and how many are direct compared with Tailscale
  idle      recovery when a router reboots or gets a new address while the backup is idle
  busy      the same while the backup carries traffic
  upgrade   packets lost and reordered while a relayed pair tries a dead direct path, and while it becomes direct
  relay     throughput of the relay compared with Nebula's, and the delay of the relay's own probes under that load
  large     like start, with 18 nodes
  upkeep    bytes per day that keep the paths of one of 18 nodes open

The fleet uses the default settings. Running all scenarios takes about 12 minutes.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import table
from vagus_lab.fleet import HistorySince, LabMqttClient, pairs, until, until_settled
from vagus_lab.harness import LabError, LabHost, TcpStream, UdpStream
from vagus_lab.harness.services import FLEET
from vagus_lab.polling import PollTimeout
from vagus_lab.tailscale.reference import HOMES, ReferenceLab
from vagus_protocol import topics
from vagus_protocol.codec import decode
from vagus_protocol.messages import Report

ROWS = ("start", "idle", "busy", "upgrade", "relay", "large", "upkeep")
# Maps a scenario's name to the home whose router reboots, and whether the router gets a new address.
REBOOTS = {"reboot": ("a", False), "new address": ("a", True), "new address, carrier-grade NAT": ("c", True)}
IDLE_TARGET_S = 30.0
# A gap in a stream that is longer than this many seconds counts as an interruption.
GAP_S = 0.3
# An nft expression that matches the pings with which agents look for direct paths, by their first four bytes.
PING = f"@th,64,32 0x{b'vgd1'.hex()}"
# Bytes of overhead around a relayed packet: IPv4, UDP and WireGuard headers, plus the average padding.
RELAY_OVERHEAD_BYTES = 68
NEBULA_PORT = 4242


class Results:
    """Prints each figure when it is measured, and keeps it for the table and the JSON file."""

    def __init__(self) -> None:
        self.rows: list[tuple[str, str, str]] = []
        self.figures: dict[str, Any] = {}

    def add(self, name: str, template: str, target: str = "", **figures: Any) -> None:
        text = template.format(**figures)
        self.rows.append((name, text, target))
        self.figures[name] = figures | {"load": round(os.getloadavg()[0], 1)}
        print(f"{name}: {text}", file=sys.stderr, flush=True)


def wait(ready: Callable[[], object], timeout_s: float) -> None:
    """Wait until `ready()` is true, but ignore a timeout: the caller reports how far the fleet got."""
    with contextlib.suppress(PollTimeout):
        until(ready, timeout_s=timeout_s, every_s=1.0)


def count_packets(host: LabHost, matches: Mapping[str, Sequence[str]]) -> None:
    """Start one nftables counter for each name in `matches`.

    A counter counts the incoming and outgoing packets that match any of the nft expressions listed for its name.
    """
    lines = [f"counter {name} {{ }}" for name in matches]
    for hook in ("prerouting", "postrouting"):
        rules = [f"{match} counter name {name}" for name, expressions in matches.items() for match in expressions]
        lines += [f"chain {hook} {{", f"type filter hook {hook} priority -250;", *rules, "}"]
    host.run(["nft", "-f", "-"], input="\n".join(("table inet bench {", *lines, "}\n")))


def read_counters(host: LabHost) -> dict[str, Any]:
    listed = json.loads(host.run(["nft", "-j", "list", "counters", "table", "inet", "bench"]).stdout)["nftables"]
    return {entry["counter"]["name"]: entry["counter"] for entry in listed if "counter" in entry}


# --- start ---------------------------------------------------------------------------------------------------------


def measure_start(lab: ReferenceLab, results: Results) -> None:
    size, all_pairs = len(lab.hosts), pairs(lab)
    started_at = lab.start()
    proven: set[tuple[str, str]] = set()

    def all_proven() -> bool:
        proven.update(lab.proven("backup"))
        return len(proven) == len(all_pairs)

    wait(all_proven, 180)
    results.add(
        f"{size} nodes: pairs with a proven backup",
        "{proven} of {pairs} after {seconds:.0f} s",
        f"all within {30 if size < 18 else 60} s",
        proven=len(proven),
        pairs=len(all_pairs),
        seconds=time.monotonic() - started_at,
    )
    wait(lambda: not lab.detours(), 60)
    # Give Tailscale time to find its own direct paths, and any incident time to appear.
    time.sleep(10)
    tailscale_direct, transports = lab.direct_addresses(), lab.transports()
    tailscale_pairs = {(a, b) for a, b in all_pairs if tailscale_direct.get((a, b)) or tailscale_direct.get((b, a))}
    backup_pairs = {(a, b) for a, b in all_pairs if {transports[a, b], transports[b, a]} <= {"lan", "direct"}}
    results.add(
        f"{size} nodes: Tailscale's direct pairs, direct on the backup",
        "{both} of {tailscale}, and {more} more",
        "all",
        both=len(backup_pairs & tailscale_pairs),
        tailscale=len(tailscale_pairs),
        more=len(backup_pairs - tailscale_pairs),
        missing=sorted(tailscale_pairs - backup_pairs),
    )
    titles = [incident["title"] for incident in lab.api("/api/v1/incidents") if incident["cause"]["kind"] != "machine"]
    results.add(f"{size} nodes: incidents at the start", "{count}", "0", count=len(titles), titles=titles)


# --- routers -------------------------------------------------------------------------------------------------------


def measure_idle(lab: ReferenceLab, results: Results, down_s: float) -> None:
    """Reboot routers while the backup is idle, and count the pairs that recover within `IDLE_TARGET_S` seconds.

    Test traffic would speed up the recovery. So each pair is tested only when that time is over, with one ping in each
    direction.
    """
    for name, (site, new_address) in REBOOTS.items():
        affected = [(lab[a], lab[b]) for a, b in pairs(lab) if (lab[a].site == site) != (lab[b].site == site)]
        lab.router(site).reboot(new_address=new_address, down_s=down_s)
        time.sleep(IDLE_TARGET_S)

        def is_reachable(ends: tuple[LabHost, LabHost], site: str = site) -> bool:
            # Ping from outside first, because a packet from inside the home would open its router's NAT.
            outside, inside = sorted(ends, key=lambda host: host.site == site)
            directions = ((outside, inside), (inside, outside))
            return all(a.ping(b.backup, count=1, timeout_s=1.0).answered for a, b in directions)

        with ThreadPoolExecutor(len(affected)) as pool:
            recovered = sum(pool.map(is_reachable, affected))
        results.add(
            f"idle backup, {name}", "{back} of {pairs} pairs back in 30 s", "all", back=recovered, pairs=len(affected)
        )


@contextlib.contextmanager
def traffic(lab: ReferenceLab, node_pairs: Sequence[tuple[str, str]], interval_s: float) -> Iterator[list[UdpStream]]:
    """Run a TCP connection and numbered UDP streams in both directions for each pair, and yield the UDP streams."""
    with contextlib.ExitStack() as stack:
        for pair in node_pairs:
            stack.enter_context(TcpStream(lab, *pair))
        both_ways = [ends for pair in node_pairs for ends in (pair, pair[::-1])]
        streams = [stack.enter_context(UdpStream(lab, *ends, interval_s=interval_s)) for ends in both_ways]
        time.sleep(3)
        yield streams


def until_steady(streams: Sequence[UdpStream]) -> None:
    time.sleep(3)
    wait(lambda: all(stream.gap(time.monotonic() - 3).seconds < GAP_S for stream in streams), 60)


def resumed_at(stream: UdpStream) -> float:
    """Return when the stream's last interruption ended, or the current time if it is still interrupted."""
    now = time.monotonic()
    arrivals = stream.arrivals()
    if now - arrivals[-1].arrived > GAP_S:
        return now
    steps = itertools.pairwise(arrivals)
    return max((b.arrived for a, b in steps if b.arrived - a.arrived > GAP_S and b.seq > a.seq + 1), default=0.0)


def measure_busy(lab: ReferenceLab, results: Results, down_s: float) -> None:
    with traffic(lab, [("a1", "b1"), ("a1", "c1"), ("a2", "vps")], 0.02) as streams:
        for name, (site, new_address) in REBOOTS.items():
            wait(lambda: not lab.detours(), 60)
            rebooted_at = lab.router(site).reboot(new_address=new_address, down_s=down_s)
            until_steady(streams)
            gaps = [round(max(resumed_at(stream) - rebooted_at, 0.0), 2) for stream in streams]
            results.add(f"busy backup, {name}", "back after {seconds:.1f} s", "5 s", seconds=max(gaps), streams=gaps)


def count_losses(streams: Sequence[UdpStream], since: float) -> dict[str, int]:
    """Count the datagrams that were sent, lost and reordered between `since` and now."""
    end = time.monotonic()
    time.sleep(1)
    sent = lost = reordered = 0
    for stream in streams:
        arrivals = stream.arrivals()
        first = max(arrival.seq for arrival in arrivals if arrival.sent < since)
        last = min(
            (arrival.seq for arrival in arrivals if arrival.sent > end),
            default=first + int((end - since) / stream.interval_s),
        )
        numbers = [arrival.seq for arrival in arrivals if first < arrival.seq <= last]
        sent += last - first
        lost += last - first - len(set(numbers))
        reordered += sum(seq < top for seq, top in zip(numbers, itertools.accumulate(numbers, max), strict=True))
    return {"sent": sent, "lost": lost, "reordered": reordered}


def measure_upgrade(lab: ReferenceLab, results: Results) -> None:
    a, b = lab.router("a"), lab.router("b")
    template = "{lost} lost, {reordered} reordered of {sent}"

    def until_transport(transport: str) -> None:
        until(lambda: lab.transports()["a1", "b1"] == transport, f"a1 ↔ b1 is {transport}", 400, every_s=1.0)

    until_transport("direct")
    with traffic(lab, [("a1", "b1")], 0.005) as streams:
        blocked = a.block(b)
        until_transport("relayed")
        until_steady(streams)
        seconds = max(map(resumed_at, streams)) - blocked
        results.add("direct path blocked", "relayed after {seconds:.1f} s", seconds=seconds)

        started_at = time.monotonic()
        count_packets(lab["a1"], {"attempts": [f"ip daddr {b.public} meta l4proto udp {PING}"]})
        until(
            lambda: read_counters(lab["a1"])["attempts"]["packets"], "an attempt at the direct path", 400, every_s=1.0
        )
        time.sleep(3)
        results.add("trying a dead direct path", template, "none lost", **count_losses(streams, started_at))

        started_at = a.unblock(b)
        until_transport("direct")
        seconds = time.monotonic() - started_at
        time.sleep(2)
        results.add(
            "from relayed to direct", template, "none lost", **count_losses(streams, started_at), seconds=seconds
        )


# --- relay ---------------------------------------------------------------------------------------------------------


def start_nebula(lab: ReferenceLab) -> str:
    """Start Nebula with the VPS as lighthouse and relay for b1 and c1. Return c1's Nebula address."""
    addresses = {name: f"10.61.0.{lab[name].number}" for name in ("vps", "b1", "c1")}
    subprocess.run(["nebula-cert", "ca", "-name", "lab"], cwd=lab.dir, check=True)
    lab["vps"].run(["nft", f"add rule inet firewall input udp dport {NEBULA_PORT} accept"])
    for name, address in addresses.items():
        subprocess.run(["nebula-cert", "sign", "-name", name, "-ip", f"{address}/24"], cwd=lab.dir, check=True)
        hubs = [] if name == "vps" else [addresses["vps"]]
        # Restrict Nebula to the uplink, or it would find a "direct" path inside one of the other tunnels.
        underlay_only = {"local_allow_list": {"interfaces": {"wan0": True}}}
        settings = {
            "pki": {"ca": f"{lab.dir}/ca.crt", "cert": f"{lab.dir}/{name}.crt", "key": f"{lab.dir}/{name}.key"},
            "static_host_map": {hub: [f"{lab['vps'].underlay}:{NEBULA_PORT}"] for hub in hubs},
            "lighthouse": {"am_lighthouse": not hubs, "hosts": hubs, **underlay_only},
            "listen": {"host": "0.0.0.0", "port": NEBULA_PORT},
            "punchy": {"punch": True},
            "relay": {"am_relay": not hubs, "relays": hubs},
            "tun": {"dev": "nebula0"},
            "firewall": {
                direction: [{"port": "any", "proto": "any", "host": "any"}] for direction in ("inbound", "outbound")
            },
        }
        file = lab[name].directory / "nebula.yml"
        file.write_text(json.dumps(settings))
        lab[name].run(["nft", "add rule inet firewall input iifname nebula0 accept"])
        # Limit Nebula to one thread, like wireguard-go, for a fair comparison.
        lab[name].spawn(["nebula", "-config", str(file)], name="nebula", env={"GOMAXPROCS": "1"})
    until(lambda: lab["b1"].ping(addresses["c1"], timeout_s=1.0).answered, lab.process("b1", "nebula").tail)
    return addresses["c1"]


def measure_throughput(lab: ReferenceLab, address: str) -> float:
    """Measure the throughput of one TCP connection from b1 to c1, in Mbit/s."""
    server = lab["c1"].spawn(["iperf3", "--server", "--bind", address], name="iperf")
    until(lambda: lab["c1"].is_listening(5201), server.tail)
    report = json.loads(lab["b1"].run(["iperf3", "--json", "--time", "5", "--client", address]).stdout)
    server.kill()
    return float(report["end"]["sum_received"]["bits_per_second"]) / 1e6


def measure_relay(lab: ReferenceLab, results: Results) -> None:
    lab.router("b").block(lab.router("c"))
    lab.start()
    until(lambda: len(lab.proven("backup") & lab.proven("overlay")) == len(pairs(lab)), "all paths are proven")
    lab.cut_tailscale()
    nebula = start_nebula(lab)
    until_settled(lab, "backup")
    speeds: dict[str, list[float]] = {"vagus": [], "Nebula": []}
    # Keep a connection open between b1 and the relay, because the relay probes b1 at full rate only while they exchange
    # traffic. We measure those probes, which share the tunnel with the relayed load.
    with TcpStream(lab, "b1", "vps"), LabMqttClient(lab, "controller", topics.node(FLEET, "vps", "report")) as wire:
        time.sleep(22)
        captured = {"idle": wire.received[-2:], "loaded": []}
        since = HistorySince(lab)
        for _ in range(3):
            wire.received.clear()
            speeds["vagus"].append(measure_throughput(lab, lab["c1"].service))
            captured["loaded"] += wire.received
            speeds["Nebula"].append(measure_throughput(lab, nebula))
    for name, samples in speeds.items():
        target = "ahead of Nebula" if name == "vagus" else ""
        results.add(
            f"through the relay, {name}",
            "{median:.0f} Mbit/s ({min:.0f} to {max:.0f})",
            target,
            **table.spread(samples),
        )
    for name, messages in captured.items():
        reports = [report for item in messages if isinstance(report := decode(item.payload, Report), Report)]
        links = [link for item in reports for link in item.links if (link.peer, link.path) == ("b1", "backup")]
        results.add(
            f"the relay's own probes, {name}",
            "at most {late_ms:.0f} ms late, round trip {rtt_ms:.1f} ms, {loss:.0%} lost",
            "on time",
            # `lag_s` is how late the agent's event loop runs. Agents do not report a lag below 10 ms, so use that as
            # the minimum.
            late_ms=max(10.0, *(1000 * item.lag_s for item in reports)),
            rtt_ms=1000 * statistics.median(link.rtt_s or 0.0 for link in links),
            loss=max(link.loss_10s or 0.0 for link in links),
        )
    downs = [item["text"] for item in since.downs() if item["subject"].endswith("/backup")]
    results.add("backup links called down under that load", "{count}", "0", count=len(downs), events=downs)


# --- upkeep --------------------------------------------------------------------------------------------------------


def measure_upkeep(lab: ReferenceLab, results: Results, seconds: float) -> None:
    """Measure the daily traffic that keeps a node's backup paths open.

    The result counts IP bytes in both directions, including the LAN. Relayed packets are counted inside the tunnel,
    with their overhead added.
    """
    nodes = {"a2": "ordinary router", "c2": "carrier-grade NAT", "vps": "the relay"}
    tunnel = lab.interfaces["backup"]
    # Match on WireGuard's message type: 1 and 2 are the handshake, and 4 without a payload is a keepalive.
    kinds = {"pings": [PING], "wireguard": ["@th,64,8 1-2", "@th,64,8 4 udp length 40"], "everything": [""]}
    time.sleep(seconds)
    for name in nodes:
        port = lab[name].run(["wg", "show", tunnel, "listen-port"]).stdout.strip()
        matches = {}
        for layer, device in (("outer", "wan0"), ("inner", tunnel)):
            directions = (f"iifname {device} udp dport {port}", f"oifname {device} udp sport {port}")
            matches |= {
                f"{kind}_{layer}": [f"{direction} {item}" for direction in directions for item in expressions]
                for kind, expressions in kinds.items()
            }
        count_packets(lab[name], matches)
    time.sleep(seconds)
    scale = 86400 / seconds / 1e6
    for name, kind in nodes.items():
        counted = read_counters(lab[name])
        size = {
            key: item["bytes"] + key.endswith("inner") * RELAY_OVERHEAD_BYTES * item["packets"]
            for key, item in counted.items()
        }
        pings, wireguard = (scale * (size[f"{key}_outer"] + size[f"{key}_inner"]) for key in ("pings", "wireguard"))
        results.add(
            f"upkeep, {kind}",
            "{upkeep_mb:.1f} MB a day (pings {pings_mb:.1f}); whole tunnel {tunnel_mb:.0f}",
            "30 MB",
            upkeep_mb=pings + wireguard,
            pings_mb=pings,
            tunnel_mb=scale * size["everything_outer"],
        )


def measure(options: argparse.Namespace, results: Results) -> None:
    rows = set(options.rows or ROWS)
    homes = {site: replace(spec, tracks_unsolicited=options.tracking) for site, spec in HOMES.items()}
    fleet = {"etcd": False, "homes": homes, "second_vps": options.second_vps}
    if rows & {"start", "idle", "busy", "upgrade"}:
        with ReferenceLab(5, **fleet) as lab:
            measure_start(lab, results)
            if "idle" in rows:
                measure_idle(lab, results, options.down)
            if rows & {"busy", "upgrade"}:
                lab.cut_tailscale()
                until_settled(lab, "backup")
            if "upgrade" in rows:
                measure_upgrade(lab, results)
            if "busy" in rows:
                measure_busy(lab, results, options.down)
    if "relay" in rows:
        # Disable simulated latency, because the program that delays packets would be the bottleneck.
        with ReferenceLab(5, etcd=False, distances=False) as lab:
            measure_relay(lab, results)
    if rows & {"large", "upkeep"}:
        with ReferenceLab(18, **fleet) as lab:
            measure_start(lab, results)
            if "upkeep" in rows:
                measure_upkeep(lab, results, options.seconds)


def main() -> int:
    parser = argparse.ArgumentParser("bench/homes", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW", help="what to measure (default: everything)")
    parser.add_argument("--down", type=int, default=2, metavar="SECONDS", help="a router's downtime (default: 2)")
    parser.add_argument(
        "--seconds", type=int, default=140, help="upkeep: seconds to wait, and then to count (default: 140)"
    )
    parser.add_argument("--tracking", action="store_true", help="routers that track unsolicited packets")
    parser.add_argument("--second-vps", action="store_true", help="add a second reachable node")
    parser.add_argument("--json", type=Path, metavar="FILE", help="save the figures")
    options = parser.parse_args()
    if unknown := [row for row in options.rows if row not in ROWS]:
        parser.error(f"no row {unknown[0]!r}; there are {', '.join(ROWS)}")
    if options.down < 0 or options.seconds < 1:
        parser.error("--down must be at least 0, and --seconds at least 1")
    if options.json is not None and not options.json.parent.is_dir():
        parser.error(f"--json {options.json}: there is no directory {options.json.parent}")
    results = Results()
    try:
        measure(options, results)
    except (LabError, AssertionError) as error:
        print(f"bench/homes: stopped early: {error}", file=sys.stderr)
        return 1
    finally:
        table.show("The backup behind home routers", ("", "measured", "target"), results.rows)
        table.write(options.json, results.figures)
    return 0


if __name__ == "__main__":
    sys.exit(main())
