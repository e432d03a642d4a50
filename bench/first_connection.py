"""The rows of `bench/blackout` for idle pairs: Tailscale is cut, and then the pair makes its first connection.

These rows need nine nodes, because no pair sleeps in a fleet of five. No pair is cut twice.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Collection
from functools import partial
from typing import Final, NamedTuple

import table
from route_watch import watch_routes
from sleeping import FALL_ASLEEP_S, Pair, is_idle_on_tailscale, sleeping_pairs, wait_for_sleep
from vagus_lab.fleet import pair, pairs, until
from vagus_lab.tailscale.reference import ReferenceLab

NODES: Final = 9
ROWS: Final = {"asleep": "an idle pair that was asleep", "awake": "an idle pair that was awake"}
_PORT: Final = 14003
_LONGEST_S: Final = 30.0
_SERVE: Final = f"""
import socket
server = socket.create_server(("", {_PORT}))
while True:
    server.accept()[0].close()
"""
_CONNECT: Final = f"""
import socket, sys, time
started_at = time.monotonic()
try:
    socket.create_connection((sys.argv[2], {_PORT}), {_LONGEST_S}, (sys.argv[1], 0))
    print(time.monotonic() - started_at)
except TimeoutError:
    pass
"""


class FirstConnection(NamedTuple):
    pair: Pair
    # Seconds until the TCP connection was established, or None if it timed out.
    connected_s: float | None


def measure(
    lab: ReferenceLab, rows: Collection[str], cuts: int, rng: random.Random
) -> dict[str, list[FirstConnection]]:
    """Start the fleet, and cut up to `cuts` pairs for each row."""
    for host in lab.hosts.values():
        host.spawn([sys.executable, "-S", "-c", _SERVE], name="server")
    lab.hide_pressure()
    lab.start()
    print("  waiting for idle pairs to fall asleep", file=sys.stderr, flush=True)
    asleep = wait_for_sleep(lab)
    unused = {"asleep": sorted(asleep), "awake": sorted(set(pairs(lab)) - asleep)}
    results: dict[str, list[FirstConnection]] = {row: [] for row in ROWS if row in rows}
    for row, measured in results.items():
        rng.shuffle(unused[row])
        while unused[row] and len(measured) < cuts:
            ends = until(partial(_find_ready, lab, unused[row], row), ROWS[row], FALL_ASLEEP_S, every_s=5)
            unused[row].remove(ends)
            measured.append(result := _cut_and_connect(lab, *ends))
            took = "timed out" if result.connected_s is None else table.milliseconds(result.connected_s)
            print(f"  {ROWS[row]}, {' to '.join(ends)}: {took}", file=sys.stderr, flush=True)
    return results


def _find_ready(lab: ReferenceLab, candidates: list[Pair], row: str) -> Pair | None:
    """Return a pair that is on the overlay and in the row's state. An earlier cut may have woken some of them."""
    asleep, protected = sleeping_pairs(lab), lab.proven("backup")
    for ends in candidates:
        if ends not in protected or pair(lab, *ends)["observed"] != ["overlay"] * 2:
            continue
        if (ends in asleep and is_idle_on_tailscale(lab, *ends)) if row == "asleep" else ends not in asleep:
            return ends
    return None


def _cut_and_connect(lab: ReferenceLab, a: str, b: str) -> FirstConnection:
    lab.cut("overlay", a, b)
    output = lab[a].run([sys.executable, "-S", "-c", _CONNECT, lab[a].service, lab[b].service]).stdout
    lab.restore("overlay", a, b)
    # Let the pair return, so that the next cut is the fleet's only fault.
    with watch_routes(lab, a, b) as routes:
        routes.wait_for("overlay", _LONGEST_S)
    return FirstConnection((a, b), float(output) if output else None)
