"""Measure how long a UDP stream (one datagram every 5 ms) is interrupted when Tailscale fails between two nodes.

The benchmark uses five nodes of the reference fleet, with etcd. Node a1 sends to its LAN neighbour, to the VPS, to
another home, and to a home behind carrier-grade NAT. Each pair is cut separately and silently, behind tailscaled, so
that DERP cannot bypass the cut. The baseline is FRR (BGP, BFD 100 ms × 3) on the same tunnels. The first run builds
Tailscale, which needs Go.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import frr
import table
from until import until
from vagus_lab.fleet import SHARED_KERNEL
from vagus_lab.harness import Lab
from vagus_lab.harness.measure import UdpStream
from vagus_lab.tailscale.reference import HOMES, ReferenceLab

SENDER: Final = "a1"
# Maps each peer to its round-trip time from the sender, in milliseconds.
PEERS: Final = {"a2": 0, "vps": 40, "b1": 160, "c1": 280}
_HOMES: Final = {**HOMES, "b": replace(HOMES["b"], delay_s=0.065), "c": replace(HOMES["c"], delay_s=0.125)}
# Shorten the failback hold and disable flap damping, so that a run takes minutes. Other timers keep their defaults.
_HOLD_S: Final = 2.0
_DAMPING: Final = {"half_life_s": 1.0, "longest_hold_s": _HOLD_S}
_CONTROLLER: Final = {
    **SHARED_KERNEL,
    "failover": {"failback_hold_s": _HOLD_S, "max_moves": 10**5, "damping": _DAMPING},
}
# Seconds to wait for the fleet to settle. BGP's connect back-off alone can take two minutes.
_SETTLE_S: Final = 200.0
_HOME: Final = "every pair is on the overlay"
_CUT_S: Final = 1.8
# Seconds to wait after startup. Starting a fleet on two cores drops and delays probes, and link statistics remember
# that for a minute.
_FLAWLESS_S: Final = 60.0
ROWS: Final = ("vagus", "broker", "load", "frr", "frr-load")
_TITLES: Final = {
    "vagus": "vagus",
    "broker": "vagus, the broker hangs too",
    "load": "vagus, load 25 on the sender",
    "frr": "FRR",
    "frr-load": "FRR, load 25 on the sender",
}

# Maps each peer to the length of the interruption after each cut, in seconds.
Silences = dict[str, list[float]]
During = Callable[[], AbstractContextManager[object]]


def measure(
    lab: Lab, cuts: int, rng: random.Random, home: Callable[[], bool], during: During = nullcontext
) -> Silences:
    """Cut the overlay to each peer `cuts` times, and return the length of each interruption.

    A slow background stream keeps every pair in use. Only one fast stream runs at a time, because four would starve the
    two cores that all hosts share.
    """
    found: Silences = {peer: [] for peer in PEERS}
    with ExitStack() as trickles:
        for peer in PEERS:
            trickles.enter_context(UdpStream(lab, SENDER, peer, interval_s=0.1))
        time.sleep(8.0)
        for number in range(cuts):
            until(home, _HOME, _SETTLE_S)
            for peer, silences in found.items():
                with UdpStream(lab, SENDER, peer) as stream:
                    time.sleep(0.3 + 0.25 * rng.random())
                    with during():
                        cut = lab.cut("overlay", SENDER, peer)
                        time.sleep(_CUT_S)
                        silences.append(stream.gap(cut).seconds)
                lab.mend("overlay", SENDER, peer)
            shown = ", ".join(table.milliseconds(each[-1]) for each in found.values())
            print(f"  cut {number + 1}/{cuts}: {shown} (load {os.getloadavg()[0]:.1f})", file=sys.stderr, flush=True)
        until(home, _HOME, _SETTLE_S)
    return found


@contextmanager
def broker_hangs(lab: Lab) -> Iterator[None]:
    broker = lab.process("vps", "mosquitto")
    broker.freeze()
    try:
        yield
    finally:
        broker.thaw()


@contextmanager
def loaded(lab: Lab) -> Iterator[None]:
    hog = lab[SENDER].hog(25, 600.0)
    try:
        yield
    finally:
        hog.kill()


def settled(lab: Lab) -> bool:
    time.sleep(0.3)
    pairs = lab.api("/api/v1/fleet")["pairs"]
    return len(pairs) == 10 and all(
        pair["observed"] == ["overlay"] * 2
        and pair["status"] == "settled"
        and all(one["proven"] for one in pair["paths"])
        for pair in pairs
    )


def show(measured: dict[str, Silences]) -> None:
    columns = ["", *(f"{trip} ms" for trip in PEERS.values())]
    rows = [[_TITLES[row], *map(_cell, found.values())] for row, found in measured.items()]
    table.show("silence after a cut, by round trip: median (worst)", columns, rows)


def _cell(silences: list[float]) -> str:
    spread = table.spread(silences)
    return f"{table.milliseconds(spread['median'])} ({table.milliseconds(spread['max'])})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cuts", type=int, default=10, help="of each pair; half as many with a second fault")
    parser.add_argument("--seed", type=int, default=None, help="for the moments of the cuts; random by default")
    parser.add_argument("--only", choices=ROWS, action="append")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    rng, chosen, few = random.Random(options.seed), options.only or ROWS, (options.cuts + 1) // 2
    measured: dict[str, Silences] = {}
    with ReferenceLab(homes=_HOMES, controller=_CONTROLLER) as lab:
        lab.hide_pressure()
        lab.start()
        home = partial(settled, lab)
        until(home, _HOME, _SETTLE_S)
        time.sleep(_FLAWLESS_S)
        if "vagus" in chosen:
            measured["vagus"] = measure(lab, options.cuts, rng, home)
        if "broker" in chosen:
            measured["broker"] = measure(lab, few, rng, home, partial(broker_hangs, lab))
        if "load" in chosen:
            with loaded(lab):
                measured["load"] = measure(lab, few, rng, home)
        if "frr" in chosen or "frr-load" in chosen:
            frr.replace_vagus(lab, SENDER)
            home = partial(frr.is_ready, lab, SENDER)
        if "frr" in chosen:
            measured["frr"] = measure(lab, options.cuts, rng, home)
        if "frr-load" in chosen:
            with loaded(lab):
                measured["frr-load"] = measure(lab, few, rng, home)
    show(measured)
    table.write(options.json, dict(measured))


if __name__ == "__main__":
    main()
