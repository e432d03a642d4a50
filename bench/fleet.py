"""What vagus costs a k3s-shaped fleet with shipped settings, and how soon it moves a pair there.

Three Pis are servers with etcd, and every other Pi holds an idle connection to each of them. The yardstick for bytes is
the same cluster before vagus starts. By default it is the reference fleet: Tailscale itself, home routers, distances.
`--flat` has wireguard-go on one bridge instead, which shows what vagus sends without what Tailscale adds to it.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import statistics
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

sys.path[:0] = [str(Path(__file__).parents[1] / "tests"), str(Path(__file__).parent)]

import table
from footprint import DAY_S, usage
from until import until

from lab.fleet_helpers import SHARED_KERNEL, Since, ends_go, fleet
from lab.harness import HostSpec, Lab, TcpStream, UdpStream
from tailscale.reference import K3S_TIMERS, ReferenceLab

MB = 1e6
# A fleet that has just started is full of news, and reports it.
SETTLE_S = 100.0
PATIENCE_S = 180.0
OUTAGE_S = 4.0
_LISTEN = "import socket, time; s = socket.create_server(('', 6443)); time.sleep(3600)"
_HOLD = "import socket, sys, time; s = [socket.create_connection((a, 6443)) for a in sys.argv[1:]]; time.sleep(3600)"


def flat_lab(nodes: int) -> Lab:
    pis = [HostSpec(f"pi-{n:02}", "abcd"[n % 4], {"etcd"} if n > nodes - 4 else set()) for n in range(1, nodes)]
    return Lab([HostSpec("vps", "cloud", {"broker", "controller"}), *pis], controller=SHARED_KERNEL, tls=True)


def start_cluster(lab: Lab, servers: Sequence[str], workers: Sequence[str]) -> None:
    if isinstance(lab, ReferenceLab):
        lab.start_cluster()
    else:
        lab.static_routes("overlay")
        lab.start_etcd(*K3S_TIMERS)
    for name in servers:
        lab[name].spawn([sys.executable, "-S", "-c", _LISTEN], name="apiserver")
        until(partial(lab[name].listens, 6443), f"{name} listens", PATIENCE_S)
    for name in workers:
        lab[name].spawn([sys.executable, "-S", "-c", _HOLD, *(lab[one].service for one in servers)], name="kubelet")


def uplink_bytes(lab: Lab, name: str) -> tuple[int, float]:
    files = [f"/sys/class/net/wan0/statistics/{way}_bytes" for way in ("rx", "tx")]
    return sum(int(count) for count in lab[name].run(["cat", *files]).stdout.split()), time.monotonic()


def mb_per_day(lab: Lab, names: Sequence[str], seconds: float) -> dict[str, float]:
    before = {name: uplink_bytes(lab, name) for name in names}
    time.sleep(seconds)
    after = {name: uplink_bytes(lab, name) for name in names}
    return {name: (after[name][0] - count) / (after[name][1] - at) * DAY_S / MB for name, (count, at) in before.items()}


def nft(lab: Lab, commands: dict[str, str]) -> None:
    """On all these hosts at once."""
    with ThreadPoolExecutor(len(commands)) as pool:
        list(pool.map(lambda name: lab[name].run(["nft", commands[name]]), commands))


@contextmanager
def overlay_cut(lab: Lab, *pair: str) -> Iterator[float]:
    """Between two nodes, or everywhere; behind tailscaled, so that DERP is no way round. Gives the time."""
    sources = {name: f"ip saddr {lab[peer].service}" for name, peer in itertools.permutations(pair, 2)}
    chain = "chain input {{ type filter hook input priority -20; iifname tailscale0 {} drop; }}"
    rules = {name: chain.format(source) for name, source in (sources or dict.fromkeys(lab.hosts, "")).items()}
    at = time.monotonic()
    nft(lab, {name: f"table inet bench {{ {rule}; }}" for name, rule in rules.items()})
    try:
        yield at
    finally:
        nft(lab, dict.fromkeys(rules, "delete table inet bench"))


def silence_s(lab: Lab, a: str, b: str, interval_s: float, rng: random.Random) -> float:
    with UdpStream(lab, a, b, interval_s=interval_s) as stream:
        time.sleep(rng.uniform(7.0, 8.0))
        with overlay_cut(lab, a, b) as at:
            until(lambda: ends_go(lab, "backup", [(a, b)]), f"{a}--{b} is on the backup", PATIENCE_S)
            time.sleep(1.0)
            return stream.gap(at).seconds


def cuts(lab: Lab, servers: Sequence[str], workers: Sequence[str]) -> dict[str, list[float]]:
    """Each pair once, so that none is damped. The last server has more pairs with traffic than it watches."""
    rng, server = random.Random(), servers[-1]

    def each(pairs: Iterable[tuple[str, str]], interval_s: float) -> list[float]:
        return [silence_s(lab, *pair, interval_s, rng) for pair in pairs if ends_go(lab, "overlay", [pair])]

    found = {"two etcd members": each(itertools.combinations(servers, 2), 0.02)}
    with TcpStream(lab, workers[0], server, interval_s=0.01), TcpStream(lab, workers[1], server, interval_s=0.01):
        found["a server's fifth busy pair"] = each(((name, server) for name in workers[2:7]), 0.05)
    return found


def outage(lab: Lab) -> dict[str, Any]:
    since = Since(lab)
    with overlay_cut(lab) as at:
        time.sleep(OUTAGE_S)
    back_s = None
    try:
        until(lambda: is_calm(lab), "all pairs are back on primary", PATIENCE_S)
        back_s = time.monotonic() - at
    except TimeoutError as error:
        say(str(error))
    ledger = since.ledger()
    held = {entry["subject"] for entry in ledger if entry["action"] == "hold"}
    checks = [check for name in held for check in lab.api(f"/api/v1/why/{name}")["checks"]]
    return {
        "moved": len({subject for action, subject in since.moves() if action != "failback"}),
        "rolled back": [entry["outcome"] for entry in ledger if entry["outcome"].startswith("rolled back")],
        "damped": sum((check["what"], check["result"]) == ("flap damping", "block") for check in checks),
        "back_s": back_s,
    }


def is_calm(lab: Lab) -> bool:
    """Asks seldom: an answer about 153 pairs costs this machine more than an agent does."""
    time.sleep(2.0)
    pairs, nodes = fleet(lab)["pairs"], len(lab.hosts)
    return len(pairs) == nodes * (nodes - 1) // 2 and all(
        pair["observed"] == ["overlay"] * 2 and all(path["proven"] for path in pair["paths"]) for pair in pairs
    )


def say(text: str) -> None:
    print(f"  {text} (load {os.getloadavg()[0]:.1f})", file=sys.stderr, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, choices=(5, 18), default=18)
    parser.add_argument("--flat", action="store_true", help="without Tailscale, routers and distances")
    parser.add_argument("--seconds", type=float, default=60.0, help="of counting bytes, without and with vagus")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    figures: dict[str, Any] = {"nodes": options.nodes}
    with (flat_lab if options.flat else ReferenceLab)(options.nodes) as lab:
        servers = [host.name for host in lab.with_role("etcd")]
        workers = [host.name for host in lab.hosts.values() if not host.roles]
        start_cluster(lab, servers, workers)
        say("the cluster runs")
        time.sleep(5.0)
        without = mb_per_day(lab, [*servers, *workers], options.seconds)
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        try:
            until(lambda: is_calm(lab), "every path is proven, and every pair on primary", PATIENCE_S)
        except TimeoutError as error:
            say(f"{error}; {fleet(lab)['summary']}")
        time.sleep(SETTLE_S)
        say("vagus runs")
        before = {name: usage(lab.process(name, "agent").pid) for name in without}
        with_vagus = mb_per_day(lab, list(without), options.seconds)
        after = {name: usage(lab.process(name, "agent").pid) for name in without}
        cpu = {name: 100 * (after[name].cpu_s - old.cpu_s) / (after[name].at - old.at) for name, old in before.items()}
        rows = []
        for role, names in (("worker", workers), ("server", servers)):
            added = [with_vagus[name] - without[name] for name in names]
            cost = (without[name] for name in names), added, (cpu[name] for name in names)
            own, median, share = figures[role] = [statistics.median(each) for each in cost]
            rows.append([role, f"{own:.0f}", f"{median:.0f}", f"{max(added):.0f}", f"{share:.1f} %"])
        table.show("MB a day, both ways", ["", "without vagus", "vagus adds", "at most", "CPU of the agent"], rows)

        found = figures["outage"] = outage(lab)
        back = "never" if found["back_s"] is None else f"{found['back_s']:.0f} s"
        row = [found["moved"], len(found["rolled back"]), found["damped"], back]
        title = f"the whole overlay is dead for {OUTAGE_S:.0f} s"
        table.show(title, ["pairs moved", "rolled back", "damped", "all on primary after"], [row])

        if len(workers) > 2:
            silences = figures["silences_s"] = cuts(lab, servers, workers)
            rows = [[name, ", ".join(map(table.milliseconds, each))] for name, each in silences.items()]
            table.show("the overlay dies for one pair", ["", "silence"], rows)
    table.write(options.json, figures)


if __name__ == "__main__":
    main()
