"""Measure the CPU time that the controller's detectors and incident tracker use per tick (one round of its loop).

The fleet is a ring of nodes, each with four peers over two paths, running in virtual time. Ticks are measured while the
fleet is healthy, while the overlay fails everywhere, and while the overlay stays down.

With --words, measure the length of notifications instead.
"""

from __future__ import annotations

import argparse
import itertools
from pathlib import Path
from time import process_time
from typing import Any

import notification_words
import table
from vagus_controller.config import FailoverConfig
from vagus_controller.core.assessment.rating import Assessor
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.liveness.detector import LivenessDetector
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_lab.offline import messages as build

_TICK_S = 0.5
_TICKS_PER_REPORT = 4
_SITES = 20


class Ring:
    def __init__(self, size: int) -> None:
        names = [f"n{number:05}" for number in range(size)]
        self.peers = {
            name: [names[(index + step) % size] for step in (-2, -1, 1, 2)] for index, name in enumerate(names)
        }
        config = build.config()
        self.now, self.seq, self.ticks = 100.0, 0, 0
        self.fleet = Fleet(config)
        self.fleet.on_session(True, self.now, "bench")
        for index, name in enumerate(names):
            self.fleet.on_presence(build.presence(name, *self.peers[name], site=f"s{index % _SITES}"), self.now)
        self.links, self.liveness = LinkDetector(config), LivenessDetector(config)
        ids = itertools.count(1)
        failover = FailoverPolicy(FailoverConfig(), self.links)
        self.assessor = Assessor(self.fleet, failover)
        self.incidents = Incidents(self.fleet, failover, frozenset, lambda _above: next(ids), self.assessor)

    def run(self, seconds: float, dead: str = "") -> dict[str, list[float]]:
        """Simulate `seconds` with the path `dead` down, and return the CPU milliseconds of each tick."""
        cpu_ms: dict[str, list[float]] = {"detectors": [], "incidents": []}
        for _ in range(round(seconds / _TICK_S)):
            if self.ticks % _TICKS_PER_REPORT == 0:
                self._report(dead)
            self.ticks += 1
            self.now += _TICK_S
            started_at = process_time()
            observer = self.liveness.controller(self.fleet, self.now)
            self.liveness.evaluate(self.fleet, self.now)
            self.links.evaluate(self.fleet, self.now)
            detected_at = process_time()
            verdicts = (observer, *self.liveness.updates, *self.links.updates)
            self.assessor.update(verdicts, self.now)
            self.incidents.on_verdicts(verdicts)
            self.incidents.tick(self.now, self.now)
            self.incidents.briefs(self.now)
            cpu_ms["detectors"].append((detected_at - started_at) * 1000)
            cpu_ms["incidents"].append((process_time() - detected_at) * 1000)
        return cpu_ms

    def _report(self, dead: str) -> None:
        self.seq += 1
        for name, peers in self.peers.items():
            links = tuple(
                build.link(peer, path, "down" if path == dead else "up") for peer in peers for path in build.PATHS
            )
            self.fleet.on_report(build.report(name, self.seq, links=links), self.now)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[1000], help="sizes of the fleet")
    parser.add_argument("--json", type=Path, metavar="FILE")
    parser.add_argument("--words", action="store_true", help="count the words of notifications")
    parser.add_argument("--show", action="store_true", help="with --words, print every notification")
    options = parser.parse_args()
    if options.words:
        table.write(options.json, notification_words.measure(show=options.show))
        return
    figures: dict[str, Any] = {}
    rows = []
    for size in options.nodes:
        ring = Ring(size)
        ring.run(20)
        for phase, seconds, dead in (
            ("all well", 60, ""),
            ("overlay dies", 10, "overlay"),
            ("overlay dead", 60, "overlay"),
        ):
            cpu_ms = ring.run(seconds, dead)
            spread = {name: table.spread(values) for name, values in cpu_ms.items()}
            figures[f"{size} nodes, {phase}"] = spread
            rows.append(
                [
                    f"{size:,} nodes, {phase}",
                    *(f"{spread[name][key]:.2f}" for name in spread for key in ("median", "max")),
                    len(ring.incidents.open(ring.now)),
                ]
            )
    columns = ["", "detectors, median ms", "worst", "incidents, median ms", "worst", "open"]
    table.show("One tick of half a second, CPU time", columns, rows)
    table.write(options.json, figures)


if __name__ == "__main__":
    main()
