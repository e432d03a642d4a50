"""Measure what a silent failure of Tailscale between two nodes costs their traffic.

It uses five nodes of the reference fleet (docs/contributing/benchmarks.md), with etcd. Node a1 sends to its LAN
neighbour, to the VPS, to another home, and to a home behind carrier-grade NAT. It sends a UDP datagram every 5 ms, and
a TCP chunk every 20 ms, which the peer echoes. a1 is etcd's leader, and the two farthest peers are the other members.

The overlay is cut for one pair at a time, by silently dropping packets. The packets are dropped after tailscaled has
delivered them, so that Tailscale's relay (DERP) cannot bypass the cut. A cut lasts until both ends have moved their
route, and at least 1.8 s. Frozen agents move no route, so their cuts last 3 s.

The rows `request-*` time a request that begins within 0.2 s of the cut, in a fleet without etcd. `request-asleep` uses
nine nodes, which need about four minutes until their idle pairs sleep.

The baseline is FRR (BGP, BFD 100 ms × 3) on the same tunnels. The first run builds Tailscale, which needs Go.

To measure a single cell quickly: bench/blackout --only vagus frr --rtt 160 --cuts 2 --warm-up 0
"""

from __future__ import annotations

import argparse
import json
import os
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from itertools import combinations
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

import frr
import short_requests
import table
from priority import unit_priority
from route_watch import watch_routes
from short_requests import AddedWaits
from vagus_lab.copies import copies_match, copy_reports, count_datagrams, reload_copy_settings
from vagus_lab.fleet import SHARED_KERNEL, fleet, pair, until
from vagus_lab.harness import Lab, LabError, LabHost, TcpStream, UdpStream
from vagus_lab.harness.services import Settings
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_lab.tailscale.reference import HOMES, K3S_TIMERS, ReferenceLab

SENDER: Final = "a1"
# Maps each peer to its round-trip time from the sender, in milliseconds.
PEERS: Final = {"a2": 0, "vps": 40, "b1": 160, "c1": 280}
# Home d is as close as home a, so that more of the nine nodes' pairs have one of these round trips.
_DELAYS_S: Final = {"a": 0.015, "b": 0.065, "c": 0.125, "d": 0.015}
_HOMES: Final = {site: replace(HOMES[site], delay_s=delay_s) for site, delay_s in _DELAYS_S.items()}
_VPS_DELAY_S: Final = 0.005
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
_SHORTEST_CUT_S, _FROZEN_CUT_S, _LONGEST_CUT_S = 1.8, 3.0, 30.0
# Seconds that a cut continues after the move, so that losses caused by the move itself are counted.
_AFTER_MOVE_S: Final = 0.5
# How often a cut is attempted if the pair leaves the overlay just before it.
_ATTEMPTS: Final = 5
# Seconds to wait after startup. While a fleet starts on two cores, probes are lost or delayed. These probes stay in the
# link statistics for a minute.
_WARM_UP_S: Final = 60.0
_UDP_PORT, _TCP_PORT = 14001, 14002
_TCP_INTERVAL_S: Final = 0.02
_ETCD_TIMERS: Final = {"k3s": K3S_TIMERS, "default": ()}
_ALWAYS: Final = {"always_ports": [_UDP_PORT, _TCP_PORT], "always_etcd": True}
_NO_COPIES: Final = {"enabled": False}


class Row(NamedTuple):
    """A contender and the condition under which it is measured. `copies` holds vagus's settings; it is None for FRR."""

    title: str
    copies: Settings | None
    condition: Literal["calm", "load", "broker", "frozen"] = "calm"
    # Whether the loaded sender's agent and backup tunnel get the CPU weight of their units.
    priority: bool = True


# The rows run in this order. FRR must come last, because it replaces vagus for good.
ROWS: Final = {
    "vagus": Row("vagus", {}),
    "broker": Row("vagus, the broker hangs too", {}, "broker"),
    "frozen": Row("vagus, agents frozen", {}, "frozen"),
    "load": Row("vagus, load 25 on the sender", {}, "load"),
    "load-no-priority": Row("vagus without CPU priority, load 25 on the sender", {}, "load", priority=False),
    "always": Row("always copied", _ALWAYS),
    "always-load": Row("always copied, load 25 on the sender", _ALWAYS, "load"),
    "no-copies": Row("copies off", _NO_COPIES),
    "no-copies-load": Row("copies off, load 25 on the sender", _NO_COPIES, "load"),
    "frr": Row("FRR", None),
    "frr-load": Row("FRR, load 25 on the sender", None, "load"),
}


class CutResult(NamedTuple):
    """The effects of one cut."""

    silence_s: float
    lost: int
    duplicated: int
    tcp_stall_s: float
    # Seconds until both ends routed over the backup, or None if they did not.
    moved_s: float | None
    # None if the peer is not an etcd member.
    elections: int | None


# Maps each peer to the results of its cuts.
RowResults = dict[str, list[CutResult]]


class BlackoutLab(ReferenceLab):
    def __init__(self, etcd_timers: Sequence[str], **options: Any) -> None:
        super().__init__(homes=_HOMES, controller=_CONTROLLER, **options)
        self._etcd_timers = etcd_timers

    def start_etcd(self, *_flags: str, wait_s: float = DEFAULT_TIMEOUT_S) -> float:
        return super().start_etcd(*self._etcd_timers, wait_s=wait_s)

    @staticmethod
    def _nft(scripts: Mapping[LabHost, str]) -> float:
        """Run nft outside the hosts' CPU shares. Otherwise a loaded host would get its half of a cut late."""
        processes = {
            host: subprocess.Popen(
                ["nsenter", f"--net=/proc/{host.pid}/ns/net", "nft", "-f", "-"], stdin=subprocess.PIPE, text=True
            )
            for host in scripts
        }
        # Let the processes start, so that their startup does not count as part of the cut.
        time.sleep(0.1)
        applied_at = time.monotonic()
        for host, nft in processes.items():
            assert nft.stdin is not None
            with nft.stdin:
                nft.stdin.write(scripts[host])
        for host, nft in processes.items():
            if nft.wait(DEFAULT_TIMEOUT_S):
                raise LabError(f"{host.name}: nft refused:\n{scripts[host]}")
        return applied_at


# --- Measuring -------------------------------------------------------------------------------------------------------


def measure_busy_pairs(
    rows: Mapping[str, Row], options: argparse.Namespace, rng: random.Random
) -> dict[str, RowResults]:
    peers = [peer for peer, rtt_ms in PEERS.items() if rtt_ms in (options.rtt or PEERS.values())]
    measured: dict[str, RowResults] = {}
    with BlackoutLab(_ETCD_TIMERS[options.etcd_timers]) as lab:
        lab.hide_pressure()
        lab.start()
        wait_until_protected(lab)
        time.sleep(options.warm_up)
        copies: Settings | None = {}
        for name, row in rows.items():
            if row.copies != copies:
                copies = row.copies
                switch_contender(lab, copies)
            cuts = options.cuts if row.condition == "calm" else (options.cuts + 1) // 2
            measured[name] = measure_row(lab, row, peers, cuts, rng)
    return measured


def measure_requests(names: Sequence[str], options: argparse.Namespace, rng: random.Random) -> dict[str, AddedWaits]:
    round_trips, measured = options.rtt or PEERS.values(), {}
    if awake := {name: short_requests.ROWS[name] for name in names if name != short_requests.ASLEEP}:
        pairs = {(SENDER, peer): rtt_ms for peer, rtt_ms in PEERS.items() if rtt_ms in round_trips}
        with request_fleet(5, options.warm_up) as lab:
            contender = ROWS["vagus"]
            for name, row in awake.items():
                if row.is_frr and contender is not ROWS["frr"]:
                    contender = ROWS["frr"]
                    switch_contender(lab, None)
                wait = partial(wait_until_ready, lab, contender)
                measured[name] = short_requests.measure_awake(lab, row, pairs, options.cuts, rng, wait)
    if short_requests.ASLEEP in names:
        with request_fleet(short_requests.SLEEPING_NODES, 0.0) as lab:
            pairs = {ends: ms for ends in combinations(sorted(lab.hosts), 2) if (ms := _rtt_ms(*ends)) in round_trips}
            measured[short_requests.ASLEEP] = short_requests.measure_asleep(lab, pairs, options.cuts, rng)
    return measured


@contextmanager
def request_fleet(size: int, warm_up_s: float) -> Iterator[BlackoutLab]:
    with BlackoutLab((), size=size, etcd=False) as lab:
        short_requests.start_servers(lab)
        lab.hide_pressure()
        lab.start()
        time.sleep(warm_up_s)
        yield lab


def _rtt_ms(a: str, b: str) -> int:
    """Return the round trip between two nodes. A Pi's name begins with that of its home."""
    return 0 if a[0] == b[0] else round(2000 * sum(_DELAYS_S.get(name[0], _VPS_DELAY_S) for name in (a, b)))


def switch_contender(lab: Lab, copies: Settings | None) -> None:
    """Apply vagus's `[copies]` settings, or replace vagus with FRR if they are None."""
    wait_until_protected(lab)
    if copies is None:
        frr.replace_vagus(lab, SENDER)
        until(partial(frr.is_ready, lab, SENDER), "FRR's sessions", _SETTLE_S, every_s=0.4)
    else:
        reload_copy_settings(lab, copies)


def measure_row(lab: Lab, row: Row, peers: Sequence[str], cuts: int, rng: random.Random) -> RowResults:
    """Cut the overlay to each peer `cuts` times.

    A slow background stream keeps every pair in use. Fast streams measure the interruption, for one peer at a time.
    Fast streams to all four peers would overload the two cores that all hosts share.
    """
    results: RowResults = {peer: [] for peer in peers}
    with ExitStack() as stack:
        if row.condition == "load":
            stack.callback(lab[SENDER].hog(25, 3600.0).kill)
            if row.priority and row.copies is not None:
                stack.enter_context(unit_priority(lab, SENDER))
        for peer in peers:
            stack.enter_context(UdpStream(lab, SENDER, peer, interval_s=0.1))
        time.sleep(8.0)
        for number in range(cuts):
            for peer in peers:
                results[peer].append(measure_cut(lab, row, peer, rng))
            latest = (results[peer][-1] for peer in peers)
            summary = ", ".join(f"{table.milliseconds(result.silence_s)} ({result.lost} lost)" for result in latest)
            progress = f"  {row.title}, cut {number + 1}/{cuts}: {summary}; load {os.getloadavg()[0]:.1f}"
            print(progress, file=sys.stderr, flush=True)
    return results


def measure_cut(lab: Lab, row: Row, peer: str, rng: random.Random) -> CutResult:
    for _ in range(_ATTEMPTS):
        wait_until_ready(lab, row, peer)
        if (result := _try_cut(lab, row, peer, rng)) is not None:
            return result
    raise LabError(f"{SENDER} and {peer} keep leaving the overlay before it is cut; is this machine overloaded?")


def _try_cut(lab: Lab, row: Row, peer: str, rng: random.Random) -> CutResult | None:
    """Cut the overlay once. Return None without cutting it if the pair has just left the overlay by itself."""
    term = make_sender_lead(lab, peer) if "etcd" in lab[peer].roles else None
    with (
        watch_routes(lab, SENDER, peer) as routes,
        TcpStream(lab, SENDER, peer, interval_s=_TCP_INTERVAL_S, port=_TCP_PORT) as tcp,
        UdpStream(lab, SENDER, peer, port=_UDP_PORT) as udp,
    ):
        # Count losses from here on, because the cut also drops the datagrams that are already on their way.
        started_at = time.monotonic()
        time.sleep(0.5 + 0.25 * rng.random())
        with second_fault(lab, row):
            if not routes.both_use("overlay"):
                return None
            cut = lab.cut("overlay", SENDER, peer)
            # Copies keep the traffic flowing before the route has moved, so the traffic cannot tell when to restore.
            moved = routes.wait_for("backup", _FROZEN_CUT_S if row.condition == "frozen" else _LONGEST_CUT_S)
            time.sleep(max(cut + _SHORTEST_CUT_S - time.monotonic(), _AFTER_MOVE_S if moved else 0.0))
            end = time.monotonic()
            lab.restore("overlay", SENDER, peer)
            datagrams = count_datagrams(udp, started_at, end)
            until(lambda: tcp.receipts()[-1].sent > end, lambda: f"the TCP stream to resume {tcp.ended()}")
    return CutResult(
        silence_s=udp.gap(cut, end).seconds,
        lost=datagrams.lost,
        duplicated=datagrams.duplicated,
        tcp_stall_s=tcp.stall(cut, end).seconds,
        moved_s=None if moved is None else moved - cut,
        elections=None if term is None else etcd_status(lab[peer])["raftTerm"] - term,
    )


def second_fault(lab: Lab, row: Row) -> AbstractContextManager[object]:
    if row.condition == "broker":
        return frozen(lab, "mosquitto", ["vps"])
    if row.condition == "frozen":
        return frozen(lab, "agent", list(lab.hosts))
    return nullcontext()


@contextmanager
def frozen(lab: Lab, program: str, hosts: Sequence[str]) -> Iterator[None]:
    with ExitStack() as stack:
        for host in hosts:
            process = lab.process(host, program)
            process.freeze()
            stack.callback(process.thaw)
        yield


def is_protected(view: Any) -> bool:
    """Return whether a pair is settled on the overlay, with both paths proven."""
    settled = view["observed"] == ["overlay"] * 2 and view["status"] == "settled"
    return settled and all(path["proven"] for path in view["paths"])


def wait_until_protected(lab: Lab) -> None:
    def all_protected() -> bool:
        pairs = fleet(lab)["pairs"]
        return len(pairs) == 10 and all(map(is_protected, pairs))

    until(all_protected, "every pair to be on the overlay, with both paths proven", _SETTLE_S, every_s=0.4)


def wait_until_ready(lab: Lab, row: Row, peer: str) -> None:
    until(partial(is_ready, lab, row, peer), partial(describe_unready, lab, row, peer), _SETTLE_S, every_s=0.3)


def is_ready(lab: Lab, row: Row, peer: str) -> bool:
    if row.copies is None:
        return frr.is_ready(lab, SENDER, peer)
    with watch_routes(lab, SENDER, peer) as routes:
        # Ask the kernels too, because the controller's view is out of date after the broker or the agents were frozen.
        on_overlay = routes.both_use("overlay")
    return (
        on_overlay
        and is_protected(pair(lab, SENDER, peer))
        and copies_match(copy_reports(lab), SENDER, peer, row.copies)
    )


def describe_unready(lab: Lab, row: Row, peer: str) -> str:
    if row.copies is None:
        return f"FRR's sessions between {SENDER} and {peer}"
    view, reports = pair(lab, SENDER, peer), copy_reports(lab)
    copies = {name: reports.get(name) for name in (SENDER, peer)}
    return f"{view['name']} to be ready for a cut. It is {view['status']} on {view['observed']}, with copies {copies}"


def etcd_status(host: LabHost) -> Any:
    return json.loads(host.run(["etcdctl", "endpoint", "status", "--write-out=json"]).stdout)[0]["Status"]


def make_sender_lead(lab: Lab, peer: str) -> int:
    """Make the sender etcd's leader, and return the term. Only a member that loses its leader starts an election."""
    endpoints = ",".join(f"{member.service}:2379" for member in lab.with_role("etcd"))

    def sender_term() -> int:
        members = json.loads(lab[peer].run(["etcdctl", "member", "list", "--write-out=json"]).stdout)["members"]
        sender_id = next(member["ID"] for member in members if member["name"] == SENDER)
        status = etcd_status(lab[peer])
        if status.get("leader") == sender_id:
            return int(status["raftTerm"])
        lab[peer].run(["etcdctl", "--endpoints", endpoints, "move-leader", f"{sender_id:x}"], check=False)
        return 0

    return until(sender_term, f"{SENDER} to become etcd's leader")


# --- Output ----------------------------------------------------------------------------------------------------------


def show(measured: Mapping[str, RowResults], etcd_timers: str) -> None:
    def show_table(title: str, cell: Callable[[list[CutResult]], str]) -> None:
        rows = [[ROWS[name].title, *map(cell, results.values())] for name, results in measured.items()]
        table.show(title, columns, rows)

    columns = ["", *(f"{PEERS[peer]} ms" for peer in next(iter(measured.values())))]
    show_table("silence after a cut, by round trip: median (worst)", lambda cuts: _times([c.silence_s for c in cuts]))
    if ratios := _ratios_to_frr(measured):
        table.show("median silence, divided by FRR's at the same load", columns, ratios)
    show_table("datagrams lost in a cut, of 200 a second: median (worst)", _lost)
    show_table("stall of the TCP stream: median (worst)", lambda cuts: _times([c.tcp_stall_s for c in cuts]))
    show_table("time until both ends have moved their route: median (worst)", _moves)
    show_table(f"etcd elections in all cuts, with {etcd_timers} timers", _elections)


def _times(seconds: Sequence[float]) -> str:
    return f"{table.milliseconds(statistics.median(seconds))} ({table.milliseconds(max(seconds))})"


def _lost(cuts: Sequence[CutResult]) -> str:
    lost, duplicated = [cut.lost for cut in cuts], sum(cut.duplicated for cut in cuts)
    return f"{statistics.median(lost):g} ({max(lost)})" + (f", {duplicated} arrived twice" if duplicated else "")


def _moves(cuts: Sequence[CutResult]) -> str:
    seconds = [cut.moved_s for cut in cuts if cut.moved_s is not None]
    if not seconds:
        return "not moved"
    return _times(seconds) + (f", {len(cuts) - len(seconds)} not moved" if len(seconds) < len(cuts) else "")


def _elections(cuts: Sequence[CutResult]) -> str:
    counts = [cut.elections for cut in cuts if cut.elections is not None]
    return str(sum(counts)) if counts else "-"


def _ratios_to_frr(measured: Mapping[str, RowResults]) -> list[list[str]]:
    def silence(cuts: Sequence[CutResult]) -> float:
        return statistics.median(cut.silence_s for cut in cuts)

    rows = []
    for name, results in measured.items():
        row = ROWS[name]
        baseline = measured.get("frr-load" if row.condition == "load" else "frr")
        if row.copies is not None and baseline is not None:
            rows.append([row.title, *(f"{silence(results[peer]) / silence(baseline[peer]):.2f}" for peer in results)])
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="bench/blackout", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    names = [*ROWS, *short_requests.ROWS]
    parser.add_argument("--cuts", type=int, default=10, help="cuts per pair; half as many with a second fault")
    parser.add_argument("--seed", type=int, default=None, help="seed for the timing of the cuts; random by default")
    parser.add_argument(
        "--only", choices=names, action="extend", nargs="+", metavar="ROW", help=f"measure only: {', '.join(names)}"
    )
    parser.add_argument(
        "--rtt", type=int, choices=PEERS.values(), action="extend", nargs="+", help="measure only these round trips"
    )
    parser.add_argument(
        "--warm-up",
        type=float,
        default=_WARM_UP_S,
        metavar="SECONDS",
        help="wait after startup; with less than the default of 60, routes may move later",
    )
    parser.add_argument(
        "--etcd-timers",
        choices=_ETCD_TIMERS,
        default="k3s",
        help="k3s elects after 5 s without a leader, and etcd by default after 1 s",
    )
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    if options.cuts < 1:
        parser.error(f"--cuts {options.cuts}: at least one cut is needed")
    if options.warm_up < 0:
        parser.error(f"--warm-up {options.warm_up:g}: the time cannot be negative")
    chosen = options.only or names
    rng = random.Random(options.seed)
    figures: dict[str, Any] = {}
    if rows := {name: row for name, row in ROWS.items() if name in chosen}:
        measured = measure_busy_pairs(rows, options, rng)
        show(measured, options.etcd_timers)
        for name, results in measured.items():
            figures[name] = {peer: [cut._asdict() for cut in cuts] for peer, cuts in results.items()}
        table.write(options.json, figures)
    if request_rows := [name for name in short_requests.ROWS if name in chosen]:
        waits = measure_requests(request_rows, options, rng)
        short_requests.show(waits)
        figures |= waits
        table.write(options.json, figures)


if __name__ == "__main__":
    main()
