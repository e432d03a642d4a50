"""Measure vagus's overhead and failover time in a k3s-like fleet with default settings.

Three Pis are servers with etcd. Every other Pi keeps a connection to each server and pings it every 5 s, as k3s does.
The baselines are the same cluster before vagus starts, and FRR (BGP, BFD 100 ms × 3) between one server and its peers.

By default the benchmark uses the reference fleet, with real Tailscale, home routers and latencies. `--flat` uses
wireguard-go on one bridge instead, and skips FRR.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import random
import statistics
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import psutil

import frr
import table
from until import until
from usage import DAY_S, read_usage
from vagus_lab.fleet import SHARED_KERNEL, HistorySince, fleet
from vagus_lab.harness import HostSpec, Lab, TcpStream, UdpStream
from vagus_lab.tailscale.reference import K3S_TIMERS, ReferenceLab

MB = 1e6
# Seconds to wait before counting bytes, because a fleet that has just started sends many extra reports.
SETTLE_S = 70.0
# Seconds for the agents to notice the workers' traffic, and to finish the extra probes that new traffic causes.
RESUME_S = 30.0
TIMEOUT_S, START_TIMEOUT_S = 180.0, 300.0
OUTAGE_S = 4.0
CUT_S = 3.0
FAILBACK_HOLD_S = 60.0
# nftables rules that count Tailscale's own pings, recognized by their first bytes. Tailscale pings every peer that it
# recently carried traffic for.
_HEARTBEAT_RULES = """table inet heartbeats {{
    counter seen {{}}
    chain in {{ type filter hook prerouting priority -400; iifname wan0 {0}; }}
    chain out {{ type filter hook postrouting priority 400; oifname wan0 {0}; }}
}}""".format("meta l4proto udp @th,64,32 0x5453f09f counter name seen")
_ETHERNET_BYTES = 14
_LISTEN_SCRIPT = "import socket, time; s = socket.create_server(('', 6443)); time.sleep(3600)"
_HOLD_SCRIPT = """
import socket, sys, time
held = [socket.create_connection((address, 6443)) for address in sys.argv[1:]]
for _ in range(720):
    for connection in held:
        connection.send(bytes(28))
    time.sleep(5)
"""


class UplinkBytes(NamedTuple):
    """Bytes on a node's uplink in both directions: the total, and the part that Tailscale's own pings use."""

    all: float
    heartbeats: float


def flat_lab(nodes: int) -> Lab:
    pis = [HostSpec(f"pi-{n:02}", "abcd"[n % 4], {"etcd"} if n > nodes - 4 else set()) for n in range(1, nodes)]
    return Lab([HostSpec("vps", "cloud", {"broker", "controller"}), *pis], controller=SHARED_KERNEL, tls=True)


def start_cluster(lab: Lab, servers: Sequence[str], workers: Sequence[str]) -> None:
    if isinstance(lab, ReferenceLab):
        lab.hide_pressure()
        lab.start_cluster()
    else:
        lab.static_routes("overlay")
        lab.start_etcd(*K3S_TIMERS)
    nft(lab, dict.fromkeys(lab.hosts, _HEARTBEAT_RULES))
    for name in servers:
        lab[name].spawn([sys.executable, "-S", "-c", _LISTEN_SCRIPT], name="apiserver")
        until(partial(lab[name].is_listening, 6443), f"{name} listens", TIMEOUT_S)
    for name in workers:
        lab[name].spawn(
            [sys.executable, "-S", "-c", _HOLD_SCRIPT, *(lab[server].service for server in servers)], name="kubelet"
        )


def start_vagus(lab: Lab, workers: Sequence[str]) -> None:
    """Start vagus, and keep the workers' traffic paused until the fleet has settled.

    All hosts share this machine, and lose probes while they start. A pair with traffic is probed quickly for a while
    after it loses a probe. With 42 such pairs, that can keep a small machine overloaded indefinitely.
    """
    with ExitStack() as stack:
        for name in workers:
            kubelet = lab.process(name, "kubelet")
            kubelet.freeze()
            stack.callback(kubelet.thaw)
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        try:
            until(lambda: is_settled(lab), "every path is proven, and every pair on primary", START_TIMEOUT_S)
        except TimeoutError as error:
            sys.exit(f"bench/fleet: {error}. This machine may be too slow for the fleet; try --flat or --nodes 5.")
        echo("the fleet has settled")
        time.sleep(SETTLE_S)
    time.sleep(RESUME_S)


def uplink_bytes(lab: Lab, name: str) -> tuple[UplinkBytes, float]:
    files = [f"/sys/class/net/wan0/statistics/{direction}_bytes" for direction in ("rx", "tx")]
    total, at = sum(int(count) for count in lab[name].run(["cat", *files]).stdout.split()), time.monotonic()
    heartbeats = json.loads(lab[name].run(["nft", "-j", "list counter inet heartbeats seen"]).stdout)["nftables"][-1]
    return UplinkBytes(total, heartbeats["counter"]["bytes"] + _ETHERNET_BYTES * heartbeats["counter"]["packets"]), at


def mb_per_day(lab: Lab, names: Sequence[str], seconds: float) -> dict[str, UplinkBytes]:
    before = {name: uplink_bytes(lab, name) for name in names}
    time.sleep(seconds)
    rates = {}
    for name, (old, started_at) in before.items():
        new, ended_at = uplink_bytes(lab, name)
        rates[name] = UplinkBytes(
            *((b - a) / (ended_at - started_at) * DAY_S / MB for a, b in zip(old, new, strict=True))
        )
    return rates


def nft(lab: Lab, commands: dict[str, str]) -> None:
    """Run one nft command on each of the named hosts, all in parallel."""
    with ThreadPoolExecutor(len(commands)) as pool:
        list(pool.map(lambda name: lab[name].run(["nft", commands[name]]), commands))


@contextmanager
def overlay_cut(lab: Lab, *pair: str) -> Iterator[float]:
    """Cut the overlay between two nodes, or everywhere if none are named, and yield the time of the cut.

    Packets are dropped when they arrive on `tailscale0`, so that Tailscale's relay (DERP) cannot bypass the cut.
    """
    sources = {
        name: f"ip saddr {{ {lab[peer].service}, {lab[peer].overlay} }}"
        for name, peer in itertools.permutations(pair, 2)
    }
    chain = "chain input {{ type filter hook input priority -20; iifname tailscale0 {} drop; }}"
    rules = {name: chain.format(source) for name, source in (sources or dict.fromkeys(lab.hosts, "")).items()}
    at = time.monotonic()
    nft(lab, {name: f"table inet bench {{ {rule}; }}" for name, rule in rules.items()})
    try:
        yield at
    finally:
        nft(lab, dict.fromkeys(rules, "delete table inet bench"))


def measure_gap(lab: Lab, a: str, b: str, interval_s: float, rng: random.Random) -> float:
    """Cut the overlay between two nodes, and return how many seconds a UDP stream is interrupted.

    The stream starts only seconds before the cut, as a user's might. A stream that never resumes counts as `CUT_S`.
    A TCP stream runs beside it, because a stream that gets no answers would be copied even before the cut.
    """
    with UdpStream(lab, a, b, interval_s=interval_s) as stream, TcpStream(lab, a, b, interval_s=interval_s):
        time.sleep(rng.uniform(5.0, 6.0))
        with overlay_cut(lab, a, b) as at:
            time.sleep(CUT_S)
            return stream.gap(at).seconds


def measure_cuts(
    lab: Lab, members: Iterable[tuple[str, str]], server: str, workers: Sequence[str]
) -> dict[str, list[float]]:
    """Measure how long an overlay cut interrupts traffic: between etcd members, and between a server and workers.

    Each pair is cut only once, to avoid flap damping.

    The workers are not among the server's four busiest peers, which get the most probes: extra streams keep four other
    peers busier.
    """
    rng = random.Random()

    def measure_pairs(pairs: Iterable[tuple[str, str]], interval_s: float) -> list[float]:
        return [measure_gap(lab, *pair, interval_s, rng) for pair in pairs if uses_overlay(lab, *pair)]

    gaps = {"two etcd members": measure_pairs(members, 0.02)}
    with TcpStream(lab, workers[0], server, interval_s=0.01), TcpStream(lab, workers[1], server, interval_s=0.01):
        gaps["a server's fifth busy pair"] = measure_pairs(((name, server) for name in workers[2:7]), 0.05)
    return gaps


def uses_overlay(lab: Lab, a: str, b: str) -> bool:
    route = lab[a].run(["ip", "route", "get", lab[b].service, "from", lab[a].service]).stdout.split()
    return lab.interfaces["overlay"] in route


def show_cuts(title: str, gaps: dict[str, list[float]]) -> None:
    rows = [[name, ", ".join(map(table.milliseconds, seconds))] for name, seconds in gaps.items()]
    table.show(title, ["", "silence"], rows)


def measure_frr(
    lab: Lab, servers: Sequence[str], workers: Sequence[str], without: dict[str, UplinkBytes], seconds: float
) -> dict[str, Any]:
    """Repeat the traffic and failover measurements with FRR instead of vagus.

    Only the last server has BGP sessions, because two cores cannot sustain sessions between all pairs.
    """
    *others, hub = servers
    frr.replace_vagus(lab, hub)
    until(partial(frr.is_ready, lab, hub), "FRR's sessions are up", TIMEOUT_S)
    added = mb_per_day(lab, [hub], seconds)[hub].all - without[hub].all
    table.show("MB a day, both ways", ["", "FRR adds"], [[f"server {hub}", f"{added:.0f}"]])
    gaps = measure_cuts(lab, [(other, hub) for other in others], hub, workers)
    show_cuts("the overlay dies for one pair, with FRR", gaps)
    return {"server": added, "silences_s": gaps}


def measure_outage(lab: Lab) -> dict[str, Any]:
    since = HistorySince(lab)
    with overlay_cut(lab) as at:
        time.sleep(OUTAGE_S)
    back_s = None
    # Pairs wait this long before they return to the overlay, so polling any earlier would only add load.
    time.sleep(FAILBACK_HOLD_S)
    try:
        until(lambda: is_settled(lab), "all pairs are back on primary", TIMEOUT_S - FAILBACK_HOLD_S)
        back_s = time.monotonic() - at
    except TimeoutError as error:
        echo(str(error))
    ledger = since.ledger()
    held = {entry["subject"] for entry in ledger if entry["action"] == "hold"}
    checks = [check for name in held for check in lab.api(f"/api/v1/why/{name}")["checks"]]
    if back_s is None:
        echo(f"not back: {[pair['name'] for pair in fleet(lab)['pairs'] if pair['observed'] != ['overlay'] * 2]}")
    return {
        "moved": len({subject for action, subject in since.moves() if action != "failback"}),
        "rolled back": [entry["outcome"] for entry in ledger if entry["outcome"].startswith("rolled back")],
        "damped": sum((check["what"], check["result"]) == ("flap damping", "block") for check in checks),
        "back_s": back_s,
        "ledger": ledger,
    }


def is_settled(lab: Lab) -> bool:
    """Return whether every pair is on the overlay and all paths have passed their tests.

    The function sleeps first, so that callers cannot poll often. The query covers 153 pairs. With frequent polling, the
    controller would spend more CPU on the answers than an agent uses in total.
    """
    time.sleep(4.0)
    pairs, nodes = fleet(lab)["pairs"], len(lab.hosts)
    return len(pairs) == nodes * (nodes - 1) // 2 and all(
        pair["observed"] == ["overlay"] * 2 and all(path["proven"] for path in pair["paths"]) for pair in pairs
    )


def echo(text: str) -> None:
    """Print progress with the load and CPU steal, because steal delays packets and distorts every measurement."""
    stolen = psutil.cpu_times_percent().steal
    print(f"  {text} (load {os.getloadavg()[0]:.1f}, {stolen:.0f} % of the CPU stolen)", file=sys.stderr, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, choices=(5, 18), default=18)
    parser.add_argument("--flat", action="store_true", help="without Tailscale, routers and distances")
    parser.add_argument("--seconds", type=float, default=60.0, help="how long to count bytes, without and with vagus")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    figures: dict[str, Any] = {"nodes": options.nodes}
    with (flat_lab if options.flat else ReferenceLab)(options.nodes) as lab:
        servers = [host.name for host in lab.with_role("etcd")]
        workers = [host.name for host in lab.hosts.values() if not host.roles]
        start_cluster(lab, servers, workers)
        echo("the cluster runs")
        time.sleep(5.0)
        without = mb_per_day(lab, [*servers, *workers], options.seconds)
        start_vagus(lab, workers)
        echo("vagus runs")
        before = {name: read_usage(lab.process(name, "agent").pid) for name in without}
        with_vagus = mb_per_day(lab, list(without), options.seconds)
        after = {name: read_usage(lab.process(name, "agent").pid) for name in without}
        cpu = {name: 100 * (after[name].cpu_s - old.cpu_s) / (after[name].at - old.at) for name, old in before.items()}
        echo("bytes and CPU are counted")
        rows = []
        for role, names in (("worker", workers), ("server", servers)):
            added = [with_vagus[name].all - without[name].all for name in names]
            cost = figures[role] = {
                "without vagus": statistics.median(without[name].all for name in names),
                "vagus adds": statistics.median(added),
                "at most": max(added),
                "of it Tailscale's heartbeats": statistics.median(
                    with_vagus[name].heartbeats - without[name].heartbeats for name in names
                ),
                "CPU of the agent": statistics.median(cpu[name] for name in names),
            }
            *volumes, share = cost.values()
            rows.append([role, *(f"{volume:.0f}" for volume in volumes), f"{share:.1f} %"])
        table.show("MB a day, both ways", ["", *cost], rows)

        if len(workers) > 2:
            figures["silences_s"] = measure_cuts(lab, itertools.combinations(servers, 2), servers[-1], workers)
            echo("the cuts are over")
            show_cuts("the overlay dies for one pair", figures["silences_s"])

        outage_result = figures["outage"] = measure_outage(lab)
        echo("the outage is over")
        back = "never" if outage_result["back_s"] is None else f"{outage_result['back_s']:.0f} s"
        row = [outage_result["moved"], len(outage_result["rolled back"]), outage_result["damped"], back]
        title = f"the whole overlay is dead for {OUTAGE_S:.0f} s"
        table.show(title, ["pairs moved", "rolled back", "damped", "all on primary after"], [row])

        if len(workers) > 2 and not options.flat:
            figures["frr"] = measure_frr(lab, servers, workers, without, options.seconds / 2)
    table.write(options.json, figures)


if __name__ == "__main__":
    main()
