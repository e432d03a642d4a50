"""Inject random faults for an hour, and check for avoidable traffic gaps and for memory growth in the daemons.

A fault starts every 5 to 30 s and is repaired automatically. The lab knows what it broke, so it knows which paths
worked for each pair at each moment. A gap (an interruption of a pair's traffic) counts only while some path had worked
long enough for both ends to prove it. There are three kinds of gap:

  led        the controller, the broker and both agents were running
  alone      the controller or the broker was down, so the agents had to move the traffic by themselves
  headless   one of the pair's agents was dead or frozen; nothing can help, so these are shown but not judged

Agents and the controller are killed only in the first quarter of the run, because frequent restarts would hide memory
growth.
"""

from __future__ import annotations

import argparse
import dataclasses
import heapq
import itertools
import random
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import table
from vagus_lab.harness import HostSpec, Lab
from vagus_lab.harness.measure import UdpStream

_PIS = ("pi-a", "pi-b", "pi-c")
_NODES = ("vps", *_PIS)
_HOSTS = (HostSpec("vps", "cloud", frozenset({"broker", "controller"})), *(HostSpec(name, name) for name in _PIS))
_PAIRS = tuple(itertools.combinations(sorted(_NODES), 2))
_STREAM_S = 0.02
# Once a path has worked for this many seconds, we expect both ends to have tested it and reported it as usable.
_PROVEN_AFTER_S = 8.0
# A daemon still counts as down for this many seconds after its restart, because it needs time to catch up.
_AFTERMATH_S = 10.0
_SETTLE_S = 30.0
_WARM_UP_S = 600.0
_KILL_PHASE_SHARE = 0.25

Span = tuple[float, float]


@dataclasses.dataclass
class SoakFault:
    """A fault that the soak test injects.

    `broken_paths` lists each (pair, path) that it breaks. `leaderless` is true if it stops the controller or the
    broker. `headless` lists the nodes whose agents it stops.
    """

    description: str
    do: Callable[[], object]
    undo: Callable[[], object]
    broken_paths: frozenset[tuple[tuple[str, str], str]] = frozenset()
    leaderless: bool = False
    headless: frozenset[str] = frozenset()
    start: float = 0.0
    end: float = float("inf")


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="scripts/soak", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**6))
    parser.add_argument(
        "--led", type=float, default=1.0, metavar="S", help="longest outage allowed with a controller (default 1.0)"
    )
    parser.add_argument(
        "--alone",
        type=float,
        default=12.0,
        metavar="S",
        help="longest outage allowed without a controller (default 12)",
    )
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    print(f"seed {options.seed}", file=sys.stderr, flush=True)
    # Return to the overlay quickly after a repair. Otherwise the next cut would find the pair still on the backup.
    damping = {"half_life_s": 30.0, "longest_hold_s": 10.0}
    settings = {"failover": {"failback_hold_s": 10.0, "max_moves": 100_000, "damping": damping}}
    with Lab(_HOSTS, controller=settings) as lab, ExitStack() as stack:
        lab.start_broker()
        lab.start_agents()
        lab.start_controller()
        lab.wait_routed()
        time.sleep(_PROVEN_AFTER_S)
        streams = {pair: stack.enter_context(UdpStream(lab, *pair, interval_s=_STREAM_S)) for pair in _PAIRS}
        started_at, wall = time.monotonic(), time.time()
        sizes: dict[str, list[tuple[float, int]]] = {}
        faults = _inject_faults(lab, random.Random(options.seed), started_at, options.minutes * 60, sizes)
        time.sleep(_SETTLE_S)
        ended_at = time.monotonic()
        settled = all(
            item["observed"][0] == item["observed"][1] == item["assigned"] for item in lab.api("/api/v1/fleet")["pairs"]
        )
        gaps = [
            (kind, seconds, pair, at - started_at)
            for pair, stream in streams.items()
            for kind, seconds, at in _find_gaps(pair, stream, faults, started_at, ended_at)
        ]
        bounds = {"led": options.led, "alone": options.alone}
        too_long = [item for item in gaps if item[1] > bounds.get(item[0], float("inf"))]
        history = {
            f"{'--'.join(pair)} at {at:.0f} s": _controller_history(lab, wall + at) for _, _, pair, at in too_long
        }
    _report(options, faults, gaps, sizes, started_at, settled, history)


def _controller_history(lab: Lab, at: float) -> list[str]:
    """Return the controller's events and decisions within 15 s of the Unix time `at`, to explain a long gap."""
    lines = []
    for resource in ("events", "ledger"):
        query = f"since={at - 15:.3f}&until={at + 15:.3f}&limit=200"
        for entry in lab.api(f"/api/v1/{resource}?{query}"):
            text = (
                entry["text"] if resource == "events" else f"{entry['action']}: {entry['reason']} → {entry['outcome']}"
            )
            lines.append(f"{entry['at'] - at:+7.2f} s {entry['subject']}: {text}")
    return sorted(lines, key=lambda line: float(line.split()[0]))


# --- fault injection -------------------------------------------------------------------------------------------------


def _inject_faults(
    lab: Lab, rng: random.Random, started_at: float, seconds: float, sizes: dict[str, list[tuple[float, int]]]
) -> list[SoakFault]:
    """Inject and repair random faults for `seconds`, and return them. All faults are repaired by the end."""
    faults: list[SoakFault] = []
    repairs: list[tuple[float, int, SoakFault]] = []
    due, sample, end = started_at + rng.uniform(5, 15), started_at, started_at + seconds
    while repairs or time.monotonic() < end:
        now = time.monotonic()
        if repairs and now >= repairs[0][0]:
            fault = heapq.heappop(repairs)[2]
            fault.undo()
            fault.end = time.monotonic()
        elif now >= due and now < end:
            due = now + rng.uniform(5, 30)
            active = {fault.description for _, _, fault in repairs}
            fault = _random_fault(lab, rng, allow_kills=now - started_at < seconds * _KILL_PHASE_SHARE)
            # Allow only one active fault of each kind, because repairing one could also repair the other.
            if not any(fault.description.split()[0] == other.split()[0] for other in active):
                fault.start = time.monotonic()
                fault.do()
                print(f"  {now - started_at:6.0f} s: {fault.description}", file=sys.stderr, flush=True)
                faults.append(fault)
                heapq.heappush(repairs, (now + rng.uniform(3, 25), len(faults), fault))
        elif now >= sample:
            sample = now + 10
            _sample_memory(lab, sizes, now)
        else:
            time.sleep(0.1)
    return faults


def _random_fault(lab: Lab, rng: random.Random, *, allow_kills: bool) -> SoakFault:
    host, path, pair = rng.choice(_NODES), rng.choice(("overlay", "overlay", "backup")), rng.choice(_PAIRS)
    nodes = rng.choice(((), (host,), pair, pair))
    cut = _affected_pairs(nodes)
    broken_paths = frozenset((affected, path) for affected in cut)

    def kill_agent() -> object:
        return lab.process(host, "agent").kill()

    makers: tuple[Callable[[], SoakFault], ...] = (
        lambda: SoakFault(
            f"{path}-cut {' '.join(nodes) or 'everywhere'}",
            lambda: lab.cut(path, *nodes),  # type: ignore[arg-type]
            lambda: lab.restore(path, *nodes),  # type: ignore[arg-type]
            broken_paths,
        ),
        lambda: SoakFault(
            f"{path}-cut one way {' '.join(pair)}",
            lambda: lab.cut(path, *pair, one_way=True),  # type: ignore[arg-type]
            lambda: lab.restore(path, *pair),  # type: ignore[arg-type]
            frozenset({(pair, path)}),
        ),
        lambda: SoakFault(
            f"degrade {' '.join(pair)}",
            lambda: lab.degrade(*pair, delay_s=0.05),
            lambda: lab.restore("overlay", *pair),
            frozenset({(pair, "overlay")}),
        ),
        lambda: SoakFault(f"agent-kill {host}", kill_agent, lambda: lab.start_agents(host), headless=frozenset({host})),
        lambda: SoakFault(
            f"agent-freeze {host}",
            lambda: lab.process(host, "agent").freeze(),
            lambda: lab.process(host, "agent").thaw(),
            headless=frozenset({host}),
        ),
        lambda: SoakFault("controller-kill", lab.kill_controller, lab.start_controller, leaderless=True),
        lambda: SoakFault("broker-kill", lab.kill_broker, lab.start_broker, leaderless=True),
    )
    # Path cuts are the main subject of this test, so they make up about half of all faults.
    return rng.choices(makers, weights=(5, 1, 1, allow_kills, 1, allow_kills, 1))[0]()


def _affected_pairs(nodes: Sequence[str]) -> list[tuple[str, str]]:
    if len(nodes) == 2:
        return [(nodes[0], nodes[1])]
    return [pair for pair in _PAIRS if not nodes or nodes[0] in pair]


def _sample_memory(lab: Lab, sizes: dict[str, list[tuple[float, int]]], now: float) -> None:
    """Record the resident memory in KiB of every running daemon, keyed by program, host and process ID."""
    for host in lab.hosts.values():
        for name in ("agent", "controller"):
            process = host.processes.get(name)
            if process is None or not process.alive:
                continue
            for line in Path(f"/proc/{process.pid}/status").read_text().splitlines():
                if line.startswith("VmRSS:"):
                    sizes.setdefault(f"{name} {host.name} {process.pid}", []).append((now, int(line.split()[1])))


# --- results ---------------------------------------------------------------------------------------------------------


def _find_gaps(
    pair: tuple[str, str], stream: UdpStream, faults: Sequence[SoakFault], started_at: float, ended_at: float
) -> Iterator[tuple[str, float, float]]:
    """Yield (kind, seconds, start) for each interruption of a pair's stream that lasted at least 0.25 s.

    Time counts only if a failover could have helped, so one path must have worked for at least `_PROVEN_AFTER_S`.
    """
    bad = {
        path: [(fault.start, fault.end + _PROVEN_AFTER_S) for fault in faults if (pair, path) in fault.broken_paths]
        for path in _PATHS
    }
    leaderless = [(fault.start, fault.end + _AFTERMATH_S) for fault in faults if fault.leaderless]
    headless = [(fault.start, fault.end + _AFTERMATH_S) for fault in faults if fault.headless & set(pair)]
    arrivals = [
        started_at,
        *(earlier.arrived for earlier in stream.arrivals() if started_at <= earlier.arrived <= ended_at),
        ended_at,
    ]
    for earlier, later in itertools.pairwise(arrivals):
        if later - earlier < 0.25:
            continue
        # Subtract the periods in which both paths were broken or only just repaired. No failover could have helped
        # then.
        for start, end in _subtract((earlier, later), _intersect(bad["overlay"], bad["backup"])):
            if end - start < 0.25:
                continue
            kind = "led"
            if any(low < end and start < high for low, high in headless):
                kind = "headless"
            elif any(low < end and start < high for low, high in leaderless):
                kind = "alone"
            yield kind, end - start, start


_PATHS = ("overlay", "backup")


def _intersect(spans: Sequence[Span], other_spans: Sequence[Span]) -> list[Span]:
    """Return the intersections of the spans in `spans` with the spans in `other_spans`."""
    return [(max(a, c), min(b, d)) for a, b in spans for c, d in other_spans if max(a, c) < min(b, d)]


def _subtract(span: Span, holes: Sequence[Span]) -> list[Span]:
    rest = [span]
    for low, high in holes:
        rest = [
            piece
            for start, end in rest
            for piece in ((start, min(end, low)), (max(start, high), end))
            if piece[1] > piece[0]
        ]
    return rest


def _report(
    options: Any,
    faults: Sequence[SoakFault],
    gaps: Sequence[tuple[str, float, tuple[str, str], float]],
    sizes: dict[str, list[tuple[float, int]]],
    started_at: float,
    settled: bool,
    history: dict[str, list[str]],
) -> None:
    rows = []
    for kind, bound in (("led", options.led), ("alone", options.alone), ("headless", None)):
        durations = sorted(seconds for gap_kind, seconds, _, _ in gaps if gap_kind == kind)
        worst = f"{durations[-1]:.2f} s" if durations else "none"
        rows.append([kind, len(durations), worst, f"{bound:.1f} s" if bound is not None else "not judged"])
    table.show(f"silence above 0.25 s, {len(faults)} faults", ["while", "silences", "worst", "bound"], rows)
    growth = {}
    for daemon, readings in sizes.items():
        later = [(at, size) for at, size in readings if at - readings[0][0] >= min(_WARM_UP_S, options.minutes * 6)]
        if len(later) >= 12:
            tenth = max(len(later) // 10, 3)
            first, last = (sorted(size for _, size in part)[tenth // 2] for part in (later[:tenth], later[-tenth:]))
            growth[daemon] = (last - first) / first
    table.show("resident memory after warming up", ["daemon", "growth"], [[k, f"{v:+.1%}"] for k, v in growth.items()])
    table.write(
        options.json,
        {
            "seed": options.seed,
            "faults": [f"{fault.start - started_at:.0f} s: {fault.description}" for fault in faults],
            "silences": [
                {"while": kind, "seconds": seconds, "pair": "--".join(pair), "at": at}
                for kind, seconds, pair, at in gaps
            ],
            "growth": growth,
            "resident_kib": {
                daemon: [(round(at - started_at), size) for at, size in samples] for daemon, samples in sizes.items()
            },
            "told": history,
            "settled": settled,
        },
    )
    failures = [
        f"{'--'.join(pair)} was silent for {seconds:.2f} s at {at:.0f} s ({kind})"
        for kind, seconds, pair, at in gaps
        if seconds > {"led": options.led, "alone": options.alone}.get(kind, float("inf"))
    ]
    failures += [f"{daemon} grew by {share:.1%}" for daemon, share in growth.items() if share > 0.02]
    if not settled:
        failures.append("the two ends of a pair did not end on their assigned path")
    for label, lines in history.items():
        print(f"\n{label}, as the controller has it:", *lines, sep="\n  ", file=sys.stderr)
    if failures:
        raise SystemExit("\n".join(failures))


if __name__ == "__main__":
    main()
