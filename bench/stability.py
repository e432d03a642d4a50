"""Count automatic moves in the reference fleet, under disturbances that should not cause any.

The disturbances are 5 % random loss each way on both paths, 25 busy processes on one node, and two broker restarts. For
comparison, the output shows how often a single end reported a link as down, and roughly how many single probes were
missed. Simpler failover rules would have acted on those.

The controller's ledger has no provisional moves, so the benchmark also counts the route changes in every kernel.

With nine nodes, the disturbances begin once the idle pairs sleep, which takes about four minutes. With five, no pair
sleeps.
"""

from __future__ import annotations

import argparse
import collections
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import table
from priority import unit_priority
from route_watch import record_moves
from sleeping import sleeping_pairs, wait_for_sleep
from vagus_lab.fleet import until
from vagus_lab.harness import Lab, TcpStream
from vagus_lab.tailscale.reference import ReferenceLab

_LOADED_HOST = "b1"
# Pairs that are far enough apart for early bursts. Their lost packets make the kernel report missing answers.
_STREAMS = (("a1", "c1"), ("a2", "b1"))
_COLUMNS = {
    "minutes": "minutes",
    "load1": "worst load1",
    "moves": "automatic moves",
    "route_changes": "route changes",
    "downs": "down by one end",
    "links": "pairs × paths",
    "suspicions": "suspicions, est.",
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=30.0)
    parser.add_argument("--nodes", type=int, choices=(5, 9), default=9)
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    seconds = options.minutes * 60
    pairs = options.nodes * (options.nodes - 1) // 2
    with ReferenceLab(options.nodes) as lab, ExitStack() as streams:
        lab.hide_pressure()
        lab.start()
        until(lambda: len(lab.proven("overlay") & lab.proven("backup")) == pairs, "both paths of every pair work")
        for sender, receiver in _STREAMS:
            streams.enter_context(TcpStream(lab, sender, receiver, interval_s=0.1))
        time.sleep(10)
        asleep = wait_for_sleep(lab) if options.nodes > 5 else set()
        route_changes = streams.enter_context(record_moves(lab))
        started_at, started_wall = time.monotonic(), time.time()
        for path in ("overlay", "backup"):
            lab.loss(path, 0.05)
        lab[_LOADED_HOST].hog(25, seconds)
        streams.enter_context(unit_priority(lab, _LOADED_HOST))
        restarts = [seconds / 3, seconds * 2 / 3]
        loads = []
        while (elapsed := time.monotonic() - started_at) < seconds:
            if restarts and elapsed > restarts[0]:
                restarts.pop(0)
                lab.kill_broker()
                time.sleep(3)
                lab.start_broker()
                print(f"  {elapsed:.0f} s: broker killed and restarted", file=sys.stderr, flush=True)
            time.sleep(5)
            loads.append(float(Path("/proc/loadavg").read_text().split()[0]))
        figures = _collect_figures(lab, started_wall, seconds, max(loads))
        figures |= {"asleep_before": len(asleep), "asleep_after": len(sleeping_pairs(lab))}
    figures |= {"route_changes": len(route_changes), "why": figures["why"] + route_changes}
    table.show("disturbances that should cause no move", list(_COLUMNS.values()), [[figures[key] for key in _COLUMNS]])
    sleepers = [[pairs, figures["asleep_before"], figures["asleep_after"]]]
    table.show("sleeping pairs", ["all pairs", "asleep before the disturbances", "asleep at their end"], sleepers)
    table.write(options.json, figures)
    if figures["why"]:
        raise SystemExit("moves:\n" + "\n".join(figures["why"]))


def _collect_figures(lab: Lab, started_wall: float, seconds: float, load1: float) -> dict[str, Any]:
    fleet = lab.api("/api/v1/fleet")
    links = [path for pair in fleet["pairs"] for path in pair["paths"]]
    ledger = [
        entry
        for entry in _fetch_all(lab, "ledger", started_wall)
        if entry["action"] in ("failover", "failback", "adopt")
    ]
    downs: collections.Counter[str] = collections.Counter()
    for event in _fetch_all(lab, "events", started_wall):
        if event["kind"] == "link" and event["source"] != "controller" and " is down" in event["text"]:
            downs[event["subject"]] += 1
    # Estimate the number of missed probes. Both ends probe each link at about the interval that it has now. With 5 %
    # loss in each direction, a probe or its echo is lost with probability 1 - 0.95².
    probes = sum(2 * seconds / link["idle_interval_s"] for link in links if link["idle_interval_s"])
    suspicions = round(probes * (1 - 0.95**2))
    return {
        "minutes": round(seconds / 60, 1),
        "load1": load1,
        "moves": len(ledger),
        "downs": downs.total(),
        "links": len(links),
        "suspicions": suspicions,
        "why": [f"{entry['subject']} {entry['action']}: {entry['reason']}" for entry in ledger],
    }


def _fetch_all(lab: Lab, resource: str, started_wall: float) -> list[Any]:
    """Fetch all entries of `resource` ("ledger" or "events") since the Unix time `started_wall`, page by page."""
    entries: list[Any] = []
    before = ""
    while True:
        page = lab.api(f"/api/v1/{resource}?limit=500{before}")
        items = page["items"] if isinstance(page, dict) else page
        entries += [item for item in items if item["at"] >= started_wall]
        if not items or items[-1]["at"] < started_wall or len(items) < 500:
            return entries
        before = f"&before={items[-1]['id']}"


if __name__ == "__main__":
    main()
