"""Measure how long UDP streams between two hosts, and between their pods, are interrupted by four Tailscale failures.

The streams send every 10 ms from a1 to b1 (80 ms round trip) in the five-node reference fleet, which uses Tailscale's
own addresses and flannel's three kinds of pod network. Settings are the defaults, except for a shorter failback hold.
Each result is the longest gap between the failure and the pair's return to Tailscale.

Each stream has a counterpart in the other direction, which is not measured. A stream that gets no answers would be
copied to the backup before the failure, and the result would depend on how much of the budget for copies is left.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import sys
import time

import table
from vagus_lab.fleet import CONTROLLER, settled_on, until, until_healthy
from vagus_lab.harness.hosts import HERE, LabHost
from vagus_lab.harness.measure import UdpStream
from vagus_lab.harness.namespaces import LabProcess
from vagus_lab.tailscale.cluster import KINDS, ClusterLab, pod_address

A, B = "a1", "b1"
FAILURES = ("silent cut", "tailscale down", "tailscaled stopped", "tailscaled restarted")
_INTERVAL_S = 0.01
_OUTAGE_S = 4.0
_ALLOWED_S = 0.1


class PodStream(UdpStream):
    def __init__(self, lab: ClusterLab, kind: str, a: str, b: str) -> None:
        super().__init__(lab, a, b, interval_s=_INTERVAL_S)
        self._kind = kind
        self._addresses = pod_address(kind, lab[a]), pod_address(kind, lab[b])

    def _run(self, host: LabHost, *args: object) -> LabProcess:
        argv = ["ip", "netns", "exec", self._kind, sys.executable, "-I", "-S", HERE / "stream.py", *args]
        self._processes.append(host.spawn([str(arg) for arg in argv], name=f"{args[0]}-{self._kind}"))
        return self._processes[-1]


def streams_between(lab: ClusterLab, a: str, b: str) -> list[UdpStream]:
    return [UdpStream(lab, a, b, interval_s=_INTERVAL_S), *(PodStream(lab, kind, a, b) for kind in KINDS)]


def inject_failure(lab: ClusterLab, failure: str) -> None:
    host = lab[A]
    if failure == "silent cut":
        lab.cut_tailscale()
    elif failure == "tailscale down":
        lab.tailscale(host, "down")
    else:
        host.processes["tailscaled"].stop()
    time.sleep(0 if failure == "tailscaled restarted" else _OUTAGE_S)
    if failure == "silent cut":
        lab.restore_tailscale()
    elif failure == "tailscale down":
        lab.tailscale(host, "up")
    else:
        lab.start_tailscaled(host)
    time.sleep(2)
    until(lambda: settled_on(lab, "overlay", [(A, B)]), "the failback", every_s=0.5)
    time.sleep(0.5)


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench/pods", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="rounds per failure (default 3)")
    rounds, rng = parser.parse_args().rounds, random.Random(1)
    gaps: dict[str, list[list[float]]] = {failure: [] for failure in FAILURES}
    with ClusterLab(controller=CONTROLLER) as lab, contextlib.ExitStack() as stack:
        lab.hide_pressure()
        lab.start_cluster()
        lab.install()
        until_healthy(lab)
        streams = streams_between(lab, A, B)
        for stream in (*streams, *streams_between(lab, B, A)):
            stack.enter_context(stream)
        lab.until_pods_are_proven()
        for failure in FAILURES * rounds:
            time.sleep(1 + rng.random())
            started_at = time.monotonic()
            inject_failure(lab, failure)
            ended_at = time.monotonic()
            gaps[failure].append([stream.gap(started_at, ended_at).seconds for stream in streams])
            print(f"  {failure}:", *map(table.milliseconds, gaps[failure][-1]), file=sys.stderr, flush=True)
    pod_excess = {failure: max(max(pods) - hosts for hosts, *pods in samples) for failure, samples in gaps.items()}
    rows = [
        [
            failure,
            *(table.milliseconds(table.spread(column)["median"]) for column in zip(*samples, strict=True)),
            table.milliseconds(pod_excess[failure]),
        ]
        for failure, samples in gaps.items()
    ]
    table.show(f"Silence, median of {rounds}", ["failure", "hosts", *KINDS, "pods beyond hosts, worst"], rows)
    return int(max(pod_excess.values()) > _ALLOWED_S)


if __name__ == "__main__":
    sys.exit(main())
