"""The rows of `bench/blackout` for a request: it connects, sends and gets its answer, starting just after a cut."""

from __future__ import annotations

import random
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from typing import Final, NamedTuple

import table
from route_watch import watch_routes
from sleeping import Pair, is_idle_on_tailscale, sleeping_pairs, wait_for_sleep
from vagus_lab.fleet import pair
from vagus_lab.harness import Lab, TcpStream
from vagus_lab.tailscale.reference import ReferenceLab


class RequestRow(NamedTuple):
    title: str
    is_busy: bool = False
    is_frr: bool = False


# The rows run in this order. FRR follows vagus, because it replaces vagus for good. It probes every pair all the time,
# so it has no row for a sleeping pair.
ROWS: Final = {
    "request-idle": RequestRow("vagus, idle pair"),
    "request-busy": RequestRow("vagus, busy pair", is_busy=True),
    "request-frr": RequestRow("FRR, idle pair", is_frr=True),
    "request-frr-busy": RequestRow("FRR, busy pair", is_busy=True, is_frr=True),
    "request-asleep": RequestRow("vagus, sleeping pair"),
}
ASLEEP: Final = "request-asleep"
# No pair sleeps in a fleet of five.
SLEEPING_NODES: Final = 9
_PORT: Final = 14003
_BEGINS_WITHIN_S, _LONGEST_S = 0.2, 30.0
# Seconds after a failback until the pair is probed as rarely as before, and until a stream counts as traffic.
_IDLE_AFTER_S, _BUSY_AFTER_S = 25.0, 3.0
_SERVE: Final = f"""
import socket
server = socket.create_server(("", {_PORT}))
while True:
    with server.accept()[0] as client:
        client.sendall(client.recv(100) * 100)
"""
_ASK: Final = f"""
import socket, sys, time
print(flush=True)
time.sleep(max(float(input()) - time.monotonic(), 0))
started_at = time.monotonic()
try:
    with socket.create_connection((sys.argv[2], {_PORT}), {_LONGEST_S}, (sys.argv[1], 0)) as server:
        server.sendall(b"GET /")
        server.recv(1)
except TimeoutError:
    pass
print(time.monotonic() - started_at)
"""

# Maps each round trip in milliseconds to the seconds that each cut has added. A timeout counts as `_LONGEST_S`.
AddedWaits = dict[int, list[float]]


def start_servers(lab: Lab) -> None:
    for host in lab.hosts.values():
        host.spawn([sys.executable, "-S", "-c", _SERVE], name="server")


def measure_awake(
    lab: Lab, row: RequestRow, pairs: Mapping[Pair, int], cuts: int, rng: random.Random, wait: Callable[[str], object]
) -> AddedWaits:
    """Cut each pair `cuts` times. `pairs` has their round trips, and `wait(peer)` returns when a pair is ready."""
    results: AddedWaits = {rtt_ms: [] for rtt_ms in pairs.values()}
    idle_from = dict.fromkeys(pairs, 0.0)
    for _ in range(cuts):
        for ends, rtt_ms in pairs.items():
            wait(ends[1])
            with TcpStream(lab, *ends, interval_s=0.02) if row.is_busy else nullcontext():
                time.sleep(_BUSY_AFTER_S if row.is_busy else max(idle_from[ends] - time.monotonic(), 0.0))
                wait(ends[1])
                results[rtt_ms].append(_cut_and_ask(lab, row, ends, rtt_ms, rng))
            idle_from[ends] = 0.0 if row.is_frr else time.monotonic() + _IDLE_AFTER_S
    return results


def measure_asleep(lab: ReferenceLab, pairs: Mapping[Pair, int], cuts: int, rng: random.Random) -> AddedWaits:
    """Cut up to `cuts` sleeping pairs of each round trip. No pair is cut twice, because it would then stay awake."""
    print("  waiting for idle pairs to fall asleep", file=sys.stderr, flush=True)
    wait_for_sleep(lab)
    results: AddedWaits = {rtt_ms: [] for rtt_ms in sorted(pairs.values())}
    for ends, rtt_ms in rng.sample(sorted(pairs.items()), len(pairs)):
        # An earlier cut may have woken the pair.
        is_asleep = ends in sleeping_pairs(lab) and is_idle_on_tailscale(lab, *ends)
        is_protected = ends in lab.proven("backup") and pair(lab, *ends)["observed"] == ["overlay"] * 2
        if len(results[rtt_ms]) < cuts and is_asleep and is_protected:
            results[rtt_ms].append(_cut_and_ask(lab, ROWS[ASLEEP], ends, rtt_ms, rng))
    return results


def _cut_and_ask(lab: Lab, row: RequestRow, ends: Pair, rtt_ms: int, rng: random.Random) -> float:
    command = [sys.executable, "-S", "-c", _ASK, *(lab[name].service for name in ends)]
    with (
        watch_routes(lab, *ends) as routes,
        lab[ends[0]].popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client,
    ):
        assert client.stdout is not None
        client.stdout.readline()
        begins_at = lab.cut("overlay", *ends) + rng.uniform(0.0, _BEGINS_WITHIN_S)
        added_s = float(client.communicate(f"{begins_at}\n")[0]) - 2 * rtt_ms / 1000
        lab.restore("overlay", *ends)
        # Let the pair return, so that the next cut is the fleet's only fault.
        routes.wait_for("overlay", _LONGEST_S)
    print(f"  {row.title}, {' to '.join(ends)}: {table.milliseconds(added_s)}", file=sys.stderr, flush=True)
    return added_s


def show(measured: Mapping[str, AddedWaits]) -> None:
    def cell(seconds: list[float]) -> str:
        if not seconds:
            return "-"
        return f"{table.milliseconds(statistics.median(seconds))} ({table.milliseconds(max(seconds))}), {len(seconds)}"

    round_trips = sorted({rtt_ms for waits in measured.values() for rtt_ms in waits})
    rows = [
        [ROWS[name].title, *(cell(waits.get(each, [])) for each in round_trips)] for name, waits in measured.items()
    ]
    columns = ["", *(f"{rtt_ms} ms" for rtt_ms in round_trips)]
    table.show("wait that a cut adds to a request, by round trip: median (worst), cuts", columns, rows)
