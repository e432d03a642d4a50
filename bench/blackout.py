"""Measure how long a UDP stream (one datagram every 5 ms) is interrupted when Tailscale fails between two nodes.

The benchmark uses five nodes of the reference fleet (see docs/benchmarks.md), with etcd. Node a1 sends to its LAN
neighbour, to the VPS, to another home, and to a home behind carrier-grade NAT.

The overlay is cut for one pair at a time, by silently dropping packets. The packets are dropped after tailscaled has
delivered them, so that Tailscale's relay (DERP) cannot bypass the cut.

The baseline is FRR (BGP, BFD 100 ms × 3) on the same tunnels. The first run builds Tailscale, which needs Go.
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
# Shorten the wait before traffic returns to the overlay, and disable flap damping, so that a run takes only minutes.
# Other timers keep their defaults.
_HOLD_S: Final = 2.0
_DAMPING: Final = {"half_life_s": 1.0, "longest_hold_s": _HOLD_S}
_CONTROLLER: Final = {
    **SHARED_KERNEL,
    "failover": {"failback_hold_s": _HOLD_S, "max_moves": 10**5, "damping": _DAMPING},
}
# Seconds to wait for the fleet to settle. BGP's connect back-off alone can take two minutes.
_SETTLE_S: Final = 200.0
_ALL_ON_PRIMARY: Final = "every pair is on the overlay"
_CUT_S: Final = 1.8
# Seconds to wait after startup. While a fleet starts on two cores, probes are lost or delayed. These probes stay in the
# link statistics for a minute.
_WARM_UP_S: Final = 60.0
ROWS: Final = ("vagus", "broker", "load", "frr", "frr-load")
_TITLES: Final = {
    "vagus": "vagus",
    "broker": "vagus, the broker hangs too",
    "load": "vagus, load 25 on the sender",
    "frr": "FRR",
    "frr-load": "FRR, load 25 on the sender",
}

# Maps each peer to the length of the interruption after each cut, in seconds.
Gaps = dict[str, list[float]]
ExtraFault = Callable[[], AbstractContextManager[object]]


def measure(
    lab: Lab, cuts: int, rng: random.Random, on_primary: Callable[[], bool], extra_fault: ExtraFault = nullcontext
) -> Gaps:
    """Cut the overlay to each peer `cuts` times, and return the length of each interruption.

    A slow background stream keeps every pair in use. A fast stream measures the interruption, for one peer at a time.
    Fast streams to all four peers would overload the two cores that all hosts share.
    """
    gaps_by_peer: Gaps = {peer: [] for peer in PEERS}
    with ExitStack() as background_streams:
        for peer in PEERS:
            background_streams.enter_context(UdpStream(lab, SENDER, peer, interval_s=0.1))
        time.sleep(8.0)
        for number in range(cuts):
            until(on_primary, _ALL_ON_PRIMARY, _SETTLE_S)
            for peer, gaps in gaps_by_peer.items():
                with UdpStream(lab, SENDER, peer) as stream:
                    time.sleep(0.3 + 0.25 * rng.random())
                    with extra_fault():
                        cut = lab.cut("overlay", SENDER, peer)
                        time.sleep(_CUT_S)
                        gaps.append(stream.gap(cut).seconds)
                lab.restore("overlay", SENDER, peer)
            summary = ", ".join(table.milliseconds(peer_gaps[-1]) for peer_gaps in gaps_by_peer.values())
            print(f"  cut {number + 1}/{cuts}: {summary} (load {os.getloadavg()[0]:.1f})", file=sys.stderr, flush=True)
        until(on_primary, _ALL_ON_PRIMARY, _SETTLE_S)
    return gaps_by_peer


@contextmanager
def frozen_broker(lab: Lab) -> Iterator[None]:
    broker = lab.process("vps", "mosquitto")
    broker.freeze()
    try:
        yield
    finally:
        broker.thaw()


@contextmanager
def cpu_load(lab: Lab) -> Iterator[None]:
    hog = lab[SENDER].hog(25, 600.0)
    try:
        yield
    finally:
        hog.kill()


def is_settled(lab: Lab) -> bool:
    time.sleep(0.3)
    pairs = lab.api("/api/v1/fleet")["pairs"]
    return len(pairs) == 10 and all(
        pair["observed"] == ["overlay"] * 2
        and pair["status"] == "settled"
        and all(path["proven"] for path in pair["paths"])
        for pair in pairs
    )


def show(measured: dict[str, Gaps]) -> None:
    columns = ["", *(f"{rtt_ms} ms" for rtt_ms in PEERS.values())]
    rows = [[_TITLES[row], *map(_format_cell, gaps_by_peer.values())] for row, gaps_by_peer in measured.items()]
    table.show("silence after a cut, by round trip: median (worst)", columns, rows)


def _format_cell(gaps: list[float]) -> str:
    spread = table.spread(gaps)
    return f"{table.milliseconds(spread['median'])} ({table.milliseconds(spread['max'])})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cuts", type=int, default=10, help="cuts per pair; half as many with a second fault")
    parser.add_argument("--seed", type=int, default=None, help="seed for the timing of the cuts; random by default")
    parser.add_argument("--only", choices=ROWS, action="append")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    rng, chosen, half_cuts = random.Random(options.seed), options.only or ROWS, (options.cuts + 1) // 2
    measured: dict[str, Gaps] = {}
    with ReferenceLab(homes=_HOMES, controller=_CONTROLLER) as lab:
        lab.hide_pressure()
        lab.start()
        on_primary = partial(is_settled, lab)
        until(on_primary, _ALL_ON_PRIMARY, _SETTLE_S)
        time.sleep(_WARM_UP_S)
        if "vagus" in chosen:
            measured["vagus"] = measure(lab, options.cuts, rng, on_primary)
        if "broker" in chosen:
            measured["broker"] = measure(lab, half_cuts, rng, on_primary, partial(frozen_broker, lab))
        if "load" in chosen:
            with cpu_load(lab):
                measured["load"] = measure(lab, half_cuts, rng, on_primary)
        if "frr" in chosen or "frr-load" in chosen:
            frr.replace_vagus(lab, SENDER)
            on_primary = partial(frr.is_ready, lab, SENDER)
        if "frr" in chosen:
            measured["frr"] = measure(lab, options.cuts, rng, on_primary)
        if "frr-load" in chosen:
            with cpu_load(lab):
                measured["frr-load"] = measure(lab, half_cuts, rng, on_primary)
    show(measured)
    table.write(options.json, dict(measured))


if __name__ == "__main__":
    main()
