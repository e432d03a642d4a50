"""Measure load spike detection: its delay, its false alerts, and whether it names the right cause.

vagus's detector runs on generated reports from eight kinds of machine (`load_traces.py`), and common alternative
detectors run on the same traces. A last table shows the delay when the controller restarts during a spike, or when the
machine has just booted.

`--cost` measures CPU per report and memory per node instead. `--set` overrides a detector constant to show its effect.

The detector was tuned on seeds below 100, so use other seeds for published figures.
"""

from __future__ import annotations

import argparse
import gc
import itertools
import statistics
import tracemalloc
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from time import process_time
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

import load_rivals
import load_traces
import table
from load_traces import MACHINES, REPORT_S, Node, Spike
from vagus_controller.core.detect.load import steal, surge
from vagus_controller.core.detect.load.detector import LoadDetector
from vagus_controller.core.detect.load.text import describe
from vagus_controller.core.detect.verdict import Verdict
from vagus_lab.offline import messages as build
from vagus_lab.offline.incidents import IncidentWorld
from vagus_lab.offline.notifications import NOON, Desk
from vagus_protocol.messages import DiskIo, Link, LinkState, Process, Relay, Report, System, Throttling

# An alert up to this many seconds after a spike's end still counts as detecting that spike.
_AFTER_S: Final = 15.0
_MEMORY: Final = 4 << 30


# The acceptable number of false alerts per node and day, for each kind of machine.
AIMS: Final = dict(zip(MACHINES, (0.02, 0.05, 0.2, 0.2, 0.1, 1.0, 0.2, 1.0), strict=True))
# In the boot scenario, the machine boots `_BOOTED_S` seconds before the spike, and its agent starts reporting
# `_AGENT_S` seconds before the spike.
_BOOTED_S: Final = 60.0
_AGENT_S: Final = 40.0


class Found(NamedTuple):
    """A detector's results for one node.

    `spikes` holds each real spike with its detection delay (None if missed) and the first alert's text. `false` holds
    the times of false alerts. `over` holds how long each alert outlasted its spike. `notified` has the same results for
    the notifications that were sent.
    """

    days: float
    spikes: list[tuple[Spike, float | None, str]]
    false: list[float]
    over: tuple[float, ...] = ()
    notified: Found | None = None


def reports(node: Node, *, counts: bool) -> Iterable[tuple[float, Report]]:
    """Yield (time, report) as the node's agent would send them. Without `counts`, reports have no task counts."""
    edges = sorted(
        (at for each in (*node.spikes, *node.episodes) for at in (each.at, each.at + each.lasts_s)), reverse=True
    )
    parts, again = _parts(node, 0.0), 0.0
    columns = (node.at, node.running, node.blocked, node.mean, *node.loads, node.uptime)
    for seq, (at, running, blocked, mean, load1, load5, load15, uptime) in enumerate(
        zip(*(c.tolist() for c in columns), strict=True)
    ):
        while edges and at >= edges[-1]:
            edges.pop()
            parts = _parts(node, at)
        again += parts.again * REPORT_S
        system = System(
            cores=node.cores, load1=load1, load5=load5, load15=load15, uptime_s=uptime,
            runnable=running if counts else None, blocked=blocked if counts else None,
            active_mean=mean if counts else None,
            tcp_retransmits=int(again), tcp_segments=seq * 4000, memory_bytes=_MEMORY, **parts.system,
        )  # fmt: skip
        yield (
            at,
            Report(
                v=1, node="pi", session="s", seq=seq, boot_id="b", interval_s=REPORT_S, system=system, links=parts.links
            ),
        )


class _Parts(NamedTuple):
    system: dict[str, Any]
    links: tuple[Link, ...]
    again: float


def _parts(node: Node, at: float) -> _Parts:
    spike = next((each for each in node.spikes if each.at <= at < each.at + each.lasts_s), None)
    episode = next((each for each in node.episodes if each.at <= at < each.at + each.lasts_s), None)
    signs = load_traces.figures(spike, episode, node.cores)
    shares = {name: signs[name] for name in ("cpu_user", "cpu_system", "cpu_iowait", "cpu_steal", "cpu_idle")}
    disk = DiskIo(device=signs["device"], busy=signs["disk_busy"], await_s=signs["await_s"])
    relay = Relay.DERP if signs["relayed"] else Relay.DIRECT
    system = {
        **shares,
        "temperature_c": signs["temperature_c"],
        "memory_available_bytes": int(signs["memory_left"] * _MEMORY),
        "disk_io": (disk,),
        "throttling": Throttling(undervoltage=signs["undervoltage"], throttled=signs["throttled"]),
        "processes": tuple(
            Process(name=name, count=1, cpu=cpu, rss_bytes=1 << 26) for name, cpu in signs["processes"].items()
        ),
    }
    return _Parts(
        system, (Link(peer="tokyo-1", path="overlay", state=LinkState.UP, relay=relay),), signs["retransmits"]
    )


class Channel:
    """Runs vagus's incident and notification logic with one default channel, and with healthy links and etcd.

    `sent` records the time and title of each notification, except recoveries.
    """

    def __init__(self) -> None:
        self._desk = Desk(world=IncidentWorld({"home": ("pi",)}))
        self._spike_at = self._ticked_at = 0.0
        self.sent: list[tuple[float, str]] = []

    def take(self, verdict: Verdict, at: float) -> None:
        if verdict.state == "spike":
            self._spike_at = at
        elif at - self._spike_at > 120.0 and at - self._ticked_at < 60.0:
            # Long after a spike, one tick per minute is enough and keeps the benchmark fast.
            return
        self._ticked_at = at
        world = self._desk.world
        now = world.now + at
        world.incidents.verdicts([replace(verdict, since=world.now + verdict.since)])
        notices = self._desk.notices.tick(world.incidents.tick(now, NOON + at), now, NOON + at, leads=True)
        self.sent += [(at, each.title) for each in notices if each.what != "over"]


def lasting(node: Node, *, counts: bool, channel: Channel | None = None) -> list[tuple[float, str, float]]:
    """Run the detector on a node's trace, and return (start, description, end) for each alert."""
    detector = LoadDetector(build.config())
    alerts: list[tuple[float, str, float]] = []
    began, words = None, ""
    at = 0.0
    for at, report in reports(node, counts=counts):
        verdict = detector.on_report("pi", report, at)
        spike = verdict.state == "spike"
        if channel is not None:
            channel.take(verdict, at)
        if spike and began is None:
            first = detector.found["pi"][0]
            began, words = at, f"{first.kind}: {describe(first)}"
        elif began is not None and not spike:
            alerts.append((began, words, at))
            began = None
    return alerts if began is None else [*alerts, (began, words, at)]


def ends(node: Node, alerts: Sequence[tuple[float, str, float]]) -> tuple[float, ...]:
    """Return the seconds by which each alert outlasted the end of its spike."""
    over = [spike.at + spike.lasts_s for spike in node.spikes]
    return tuple(until - end for end in over for began, _, until in alerts if began <= end < until)


def judge(node: Node, alerts: Sequence[tuple[float, str]], days: float) -> Found:
    """Match alerts to real spikes. The first alert during a spike detects it; an alert outside any spike is false."""
    spikes: list[tuple[Spike, float | None, str]] = []
    left = list(alerts)
    for spike in node.spikes:
        own = [alert for alert in left if spike.at <= alert[0] <= spike.at + spike.lasts_s + _AFTER_S]
        spikes.append((spike, own[0][0] - spike.at if own else None, own[0][1] if own else ""))
        left = [alert for alert in left if alert not in own]
    return Found(days, spikes, [at for at, _ in left])


def moments(node: Node) -> dict[str, list[float | None]]:
    """Measure detection delays when the controller restarts during a spike, or the machine has just booted.

    Return the delays in seconds for each scenario, with None for a missed spike.
    """
    found: dict[str, list[float | None]] = {name: [] for name in MOMENTS}
    # The scenarios in progress, as (name, detector, time from which the delay counts, end of the spike).
    tried: list[tuple[str, LoadDetector, float, float]] = []
    main, spikes = LoadDetector(build.config()), iter(node.spikes)
    spike = next(spikes, None)
    begun = False
    for at, report in reports(node, counts=True):
        main.on_report("pi", report, at)
        if spike is not None and not begun and at >= spike.at - _AGENT_S:
            begun = True
            tried.append((BOOTED, _again(main, at), spike.at, spike.at + spike.lasts_s))
        if spike is not None and at >= spike.at + spike.lasts_s / 2:
            end = spike.at + spike.lasts_s
            tried += [(RESTARTED, _again(main, at), at, end), (NEW, LoadDetector(build.config()), at, end)]
            spike, begun = next(spikes, None), False
        for each in tuple(tried):
            name, detector, since, end = each
            told = report
            if name == BOOTED and report.system is not None:
                told = replace(report, system=replace(report.system, uptime_s=at - since + _BOOTED_S))
            state = detector.on_report("pi", told, at).state
            if state == "spike" or at > end:
                found[name].append(max(0.0, at - since) if state == "spike" else None)
                tried.remove(each)
    return found


def _again(before: LoadDetector, now: float) -> LoadDetector:
    detector = LoadDetector(build.config())
    detector.restore(before.saved(now), now)
    return detector


RIVALS: Final[dict[str, Callable[[Node], list[float]]]] = {
    **{name: partial(load_rivals.static, threshold=a, dwell_s=b) for name, (a, b) in load_rivals.RULES.items()},
    "EWMA, 3 sigma": load_rivals.ewma,
    "median + MAD": load_rivals.median_mad,
}
OURS: Final = {"vagus": True, "vagus, by load1 alone": False}
RESTARTED: Final = "the controller restarts in the middle of it"
NEW: Final = "the same, and it has lost its database"
BOOTED: Final = f"the machine booted {_BOOTED_S:.0f} s before it"
MOMENTS: Final = (RESTARTED, NEW, BOOTED)


def run_node(place: tuple[str, int], seed: int, days: float, only: str = "") -> dict[str, Found]:
    node = load_traces.node(place[0], seed, place[1], days)
    found = {}
    for name, counts in OURS.items():
        # Only containers lack task counts, so one kind of machine is enough to show the effect of using load1 alone.
        if only in ("", name) and (counts or place[0] == next(iter(MACHINES))):
            channel = Channel()
            alerts = lasting(node, counts=counts, channel=channel)
            judged = judge(node, [(at, words) for at, words, _ in alerts], days)
            found[name] = judged._replace(over=ends(node, alerts), notified=judge(node, channel.sent, days))
    for name, rival in RIVALS.items():
        if only in ("", name):
            found[name] = judge(node, [(at, "") for at in rival(node)], days)
    return found


def run_moments(place: tuple[str, int], seed: int, days: float) -> dict[str, list[float | None]]:
    return moments(load_traces.node(place[0], seed, place[1], days))


def _right(spike: Spike, told: str) -> bool:
    kind, _, words = told.partition(": ")
    return kind == spike.kind and (kind != "process" or spike.process in words)


def _percentile(values: list[float], share: float) -> float:
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))] if ordered else float("nan")


def summary(found: list[Found]) -> dict[str, float]:
    spikes = [each for node in found for each in node.spikes]
    delays = {spike: delay for spike, delay, _ in spikes if delay is not None}
    steps = [delay for spike, delay in delays.items() if not spike.rise_s]
    ramps = [delay for spike, delay in delays.items() if spike.rise_s]
    kinds = [_right(spike, told) for spike, delay, told in spikes if delay is not None]
    over = [after for node in found for after in node.over]
    days = sum(node.days for node in found)
    notified = [node.notified for node in found if node.notified is not None]
    return {
        **{f"notified_{key}": summary(notified)[key] for key in ("recall", "false_per_node_day") if notified},
        "node_days": days,
        "spikes": len(spikes),
        "recall": len(delays) / max(1, len(spikes)),
        "steps_median_s": statistics.median(steps or [float("nan")]),
        "steps_p95_s": _percentile(steps, 0.95),
        "ramps_median_s": statistics.median(ramps or [float("nan")]),
        "ramps_p95_s": _percentile(ramps, 0.95),
        "false_per_node_day": sum(len(node.false) for node in found) / max(1e-9, days),
        "right_kind": sum(kinds) / max(1, len(kinds)),
        "over_median_s": statistics.median(over or [float("nan")]),
        "over_p95_s": _percentile(over, 0.95),
    }


def loads(nodes: int, seed: int, days: float, jobs: int, only: str = "") -> dict[str, dict[str, dict[str, float]]]:
    """Run all detectors, and return their summary figures by kind of machine and by detector."""
    places = [(machine, number) for machine in MACHINES for number in range(nodes)]
    with ProcessPoolExecutor(jobs) as pool:
        results = list(pool.map(partial(run_node, seed=seed, days=days, only=only), places))
    figures = {}
    for first, machine in enumerate(MACHINES):
        own = results[first * nodes : (first + 1) * nodes]
        figures[machine] = {name: summary([result[name] for result in own]) for name in own[0]}
    return figures


def any_moment(nodes: int, seed: int, days: float, jobs: int) -> dict[str, dict[str, float]]:
    places = [(machine, number) for machine in MACHINES for number in range(nodes)]
    with ProcessPoolExecutor(jobs) as pool:
        results = list(pool.map(partial(run_moments, seed=seed, days=days), places))
    figures = {}
    for name in MOMENTS:
        tried = [delay for result in results for delay in result[name]]
        told = [delay for delay in tried if delay is not None]
        figures[name] = {
            "spikes": len(tried),
            "recall": len(told) / max(1, len(tried)),
            "median_s": statistics.median(told or [float("nan")]),
            "p95_s": _percentile(told, 0.95),
        }
    return figures


def _seconds(value: float) -> str:
    return "" if value != value else f"{value:.1f} s"


def show_loads(figures: dict[str, dict[str, dict[str, float]]]) -> None:
    columns = ["", "found", "steps", "95 %", "ramps", "95 %", "false a node-day", "aim"]
    columns += ["right kind", "over after", "95 %", "notified", "false notifications a node-day"]
    for machine, detectors in figures.items():
        first = next(iter(detectors.values()))
        rows = []
        for name, each in detectors.items():
            keys = ("steps_median_s", "steps_p95_s", "ramps_median_s", "ramps_p95_s")
            row = [name, f"{each['recall']:.3f}", *(_seconds(each[key]) for key in keys)]
            row += [f"{each['false_per_node_day']:.3f}", f"{AIMS[machine]}" if name in OURS else ""]
            row += [f"{each['right_kind']:.3f}"] if name in OURS else [""]
            row += [_seconds(each[key]) if name in OURS else "" for key in ("over_median_s", "over_p95_s")]
            row += [
                f"{each[key]:.3f}" if key in each else "" for key in ("notified_recall", "notified_false_per_node_day")
            ]
            rows.append(row)
        table.show(f"{machine}: {first['spikes']:.0f} spikes in {first['node_days']:.0f} node-days", columns, rows)


def show_moments(figures: dict[str, dict[str, float]]) -> None:
    rows = [
        [name, f"{each['spikes']:.0f}", f"{each['recall']:.3f}", _seconds(each["median_s"]), _seconds(each["p95_s"])]
        for name, each in figures.items()
    ]
    table.show("Spikes at any moment", ["", "spikes", "reported", "after", "95 %"], rows)


# --- CPU and memory cost ---------------------------------------------------------------------------------------------


def cost() -> dict[str, float]:
    """Measure the detector's CPU time per report in microseconds, and its memory per node in bytes."""
    node = load_traces.node("Pi, 4 cores", 1, 0, 0.5)
    told = [(report, at) for at, report in reports(node, counts=True)]
    detector = LoadDetector(build.config())
    figures = {"report_us": min(_us(told, partial(detector.on_report, "pi")) for _ in range(3))}
    detector = LoadDetector(build.config())
    numbers = itertools.count()
    figures["node_bytes"] = _bytes(lambda: _heard(detector, f"pi-{next(numbers)}", told[:2000]), 20)
    figures["fleet_core_share"] = 10_000 / REPORT_S * figures["report_us"] * 1e-6
    return figures


def _us(samples: Sequence[tuple[Any, float]], take: Callable[[Any, float], object]) -> float:
    gc.collect()
    began = process_time()
    for value, at in samples:
        take(value, at)
    return (process_time() - began) / len(samples) * 1e6


def _heard(detector: LoadDetector, node: str, told: Sequence[tuple[Report, float]]) -> None:
    for report, at in told:
        detector.on_report(node, report, at)
    detector.take_news()


def _bytes(make: Callable[[], object], count: int) -> float:
    """Return the average number of bytes that each further call of `make` keeps allocated."""
    gc.collect()
    tracemalloc.start()
    kept = [make()]
    before = tracemalloc.get_traced_memory()[0]
    kept += [make() for _ in range(count)]
    after = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    return (after - before) / count


def show_cost(figures: dict[str, float]) -> None:
    rows = [["a node's report", f"{figures['report_us']:.2f} µs", f"{figures['node_bytes']:.0f} bytes a node"]]
    table.show("What detection costs", ["", "CPU", "memory"], rows)
    print(f"  10,000 nodes at 2 s: {figures['fleet_core_share']:.1%} of a core")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=10, help="of each machine")
    parser.add_argument("--days", type=float, default=4.0)
    parser.add_argument("--seed", type=int, default=3003)
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--only", default="", help='one detector, as "vagus"')
    parser.add_argument("--cost", action="store_true")
    parser.add_argument("--set", action="append", default=[], metavar="NAME=VALUE", help="of surge.py or steal.py")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    for name, _, value in (each.partition("=") for each in options.set):
        module = steal if hasattr(steal, name) else surge
        if not isinstance(getattr(module, name, None), float):
            parser.error(f"--set {name}: surge.py and steal.py have no such number")
        setattr(module, name, float(value))
    figures: dict[str, Any] = {}
    if options.cost:
        figures["cost"] = cost()
        show_cost(figures["cost"])
    else:
        figures["load"] = loads(options.nodes, options.seed, options.days, options.jobs, options.only)
        show_loads(figures["load"])
        if options.only in ("", "vagus"):
            figures["moments"] = any_moment(max(1, options.nodes // 5), options.seed, options.days, options.jobs)
            show_moments(figures["moments"])
    table.write(options.json, figures)


if __name__ == "__main__":
    main()
