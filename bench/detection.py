"""Measure load spike detection: its delay, its false alerts, and whether it names the right cause.

vagus's detector runs on generated reports from nine kinds of machine (`load_traces.py`), and common alternative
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

import health_detection
import load_rivals
import load_traces
import table
from load_traces import MACHINES, REPORT_S, NodeTrace, Spike
from vagus_agent.uplink.batching import ReportBatcher
from vagus_controller.core.detect.load import steal, surge
from vagus_controller.core.detect.load.detector import LoadDetector
from vagus_controller.core.detect.load.text import describe
from vagus_controller.core.detect.verdict import Verdict
from vagus_lab.offline import messages as build
from vagus_lab.offline.incidents import IncidentHarness
from vagus_lab.offline.notifications import NOON, NotificationHarness
from vagus_protocol.messages import DiskIo, Link, LinkState, Process, Relay, Report, System, Throttling

# An alert up to this many seconds after a spike's end still counts as detecting that spike.
_GRACE_S: Final = 15.0
_MEMORY: Final = 4 << 30


# The acceptable number of false alerts per node and day, for each kind of machine.
FALSE_ALERT_TARGETS: Final = dict(zip(MACHINES, (0.02, 0.05, 0.2, 0.2, 0.1, 1.0, 0.2, 1.0, 1.0), strict=True))
# In the boot scenario, the machine boots `_BOOTED_S` seconds before the spike, and its agent starts reporting
# `_AGENT_S` seconds before the spike.
_BOOTED_S: Final = 60.0
_AGENT_S: Final = 40.0


class DetectionResult(NamedTuple):
    """A detector's results for one node.

    `spikes` holds each real spike with its detection delay (None if missed) and the first alert's text. `false_alerts`
    holds the times of false alerts. `overruns` holds how long each alert outlasted its spike. `notified` has the same
    results for the notifications that were sent.
    """

    days: float
    spikes: list[tuple[Spike, float | None, str]]
    false_alerts: list[float]
    overruns: tuple[float, ...] = ()
    notified: DetectionResult | None = None


def generate_reports(node: NodeTrace, *, counts: bool) -> Iterable[tuple[float, Report]]:
    """Yield (time, report) for every report interval.

    If `counts` is false, the reports omit the numbers of runnable and blocked tasks.
    """
    edges = sorted(
        (at for period in (*node.spikes, *node.episodes) for at in (period.at, period.at + period.lasts_s)),
        reverse=True,
    )
    parts, retransmits = _report_parts(node, 0.0), 0.0
    columns = (node.at, node.running, node.blocked, node.mean, *node.loads, node.uptime)
    for seq, (at, running, blocked, mean, load1, load5, load15, uptime) in enumerate(
        zip(*(c.tolist() for c in columns), strict=True)
    ):
        while edges and at >= edges[-1]:
            edges.pop()
            parts = _report_parts(node, at)
        retransmits += parts.retransmits_per_s * REPORT_S
        system = System(
            cores=node.cores, load1=load1, load5=load5, load15=load15, uptime_s=uptime,
            runnable=running if counts else None, blocked=blocked if counts else None,
            active_mean=mean if counts else None,
            tcp_retransmits=int(retransmits), tcp_segments=seq * 4000, memory_bytes=_MEMORY, **parts.system,
        )  # fmt: skip
        yield (
            at,
            Report(
                v=1, node="pi", session="s", seq=seq, boot_id="b", interval_s=REPORT_S, system=system, links=parts.links
            ),
        )


def batched(reports: Iterable[tuple[float, Report]], calm_load: float) -> Iterable[tuple[float, Report]]:
    """Yield only the reports that the agent would send, each with the samples that it has held back."""
    batcher = ReportBatcher()
    for at, report in reports:
        system = report.system
        assert system is not None
        batcher.observe(calm_load, (), None, report.links, at)
        is_held = batcher.is_holding(at) and batcher.hold(system, at)
        if not is_held and (timing := batcher.plan(REPORT_S, system, None, at, fixed=system.active_mean is None)):
            yield at, replace(report, **timing._asdict())


class _ReportParts(NamedTuple):
    system: dict[str, Any]
    links: tuple[Link, ...]
    retransmits_per_s: float


def _report_parts(node: NodeTrace, at: float) -> _ReportParts:
    spike = next((period for period in node.spikes if period.at <= at < period.at + period.lasts_s), None)
    episode = next((period for period in node.episodes if period.at <= at < period.at + period.lasts_s), None)
    metrics = load_traces.other_metrics(spike, episode, node.cores)
    shares = {name: metrics[name] for name in ("cpu_user", "cpu_system", "cpu_iowait", "cpu_steal", "cpu_idle")}
    disk = DiskIo(
        device=metrics["device"], busy=metrics["disk_busy"], await_s=metrics["await_s"], write_bps=metrics["write_bps"]
    )
    relay = Relay.DERP if metrics["relayed"] else Relay.DIRECT
    system = {
        **shares,
        "temperature_c": metrics["temperature_c"],
        "memory_available_bytes": int(metrics["memory_left"] * _MEMORY),
        "disk_io": (disk,),
        "throttling": Throttling(undervoltage=metrics["undervoltage"], throttled=metrics["throttled"]),
        "processes": tuple(
            Process(name=name, count=1, cpu=cpu, rss_bytes=1 << 26) for name, cpu in metrics["processes"].items()
        ),
    }
    return _ReportParts(
        system, (Link(peer="tokyo-1", path="overlay", state=LinkState.UP, relay=relay),), metrics["retransmits"]
    )


class NotificationPipeline:
    """Runs vagus's incident and notification logic with one default channel, and with healthy links and etcd.

    `sent` records the time and title of each notification, except recoveries.
    """

    def __init__(self) -> None:
        self._harness = NotificationHarness(incident_harness=IncidentHarness({"home": ("pi",)}))
        self._spike_at = self._ticked_at = 0.0
        self.sent: list[tuple[float, str]] = []

    def on_verdict(self, verdict: Verdict, at: float) -> None:
        if verdict.state == "spike":
            self._spike_at = at
        elif at - self._spike_at > 120.0 and at - self._ticked_at < 60.0:
            # If there has been no spike for two minutes, run the incident logic only once a minute. This keeps the
            # benchmark fast.
            return
        self._ticked_at = at
        world = self._harness.incident_harness
        now = world.now + at
        world.feed(replace(verdict, since=world.now + verdict.since))
        notifications = self._harness.notifier.tick(world.incidents.tick(now, NOON + at), now, NOON + at, leads=True)
        self.sent += [(at, notification.title) for notification in notifications if notification.what != "over"]


def run_detector(
    node: NodeTrace, *, counts: bool, channel: NotificationPipeline | None = None
) -> list[tuple[float, str, float]]:
    """Run the detector on a node's trace, and return (start, description, end) for each alert."""
    detector = LoadDetector(build.config())
    alerts: list[tuple[float, str, float]] = []
    started_at, text = None, ""
    at = 0.0
    for at, report in batched(generate_reports(node, counts=counts), detector.calm_load):
        verdict = detector.on_report("pi", report, at)
        spike = verdict.state == "spike"
        if channel is not None:
            channel.on_verdict(verdict, at)
        if spike and started_at is None:
            first = detector.causes["pi"][0]
            started_at, text = at, f"{first.kind}: {describe(first)}"
        elif started_at is not None and not spike:
            alerts.append((started_at, text, at))
            started_at = None
    return alerts if started_at is None else [*alerts, (started_at, text, at)]


def alert_overruns(node: NodeTrace, alerts: Sequence[tuple[float, str, float]]) -> tuple[float, ...]:
    """Return the seconds by which each alert outlasted the end of its spike."""
    spike_ends = [spike.at + spike.lasts_s for spike in node.spikes]
    return tuple(until - end for end in spike_ends for started_at, _, until in alerts if started_at <= end < until)


def score_alerts(node: NodeTrace, alerts: Sequence[tuple[float, str]], days: float) -> DetectionResult:
    """Match alerts to real spikes. The first alert during a spike detects it; an alert outside any spike is false."""
    spikes: list[tuple[Spike, float | None, str]] = []
    unmatched = list(alerts)
    for spike in node.spikes:
        matching = [alert for alert in unmatched if spike.at <= alert[0] <= spike.at + spike.lasts_s + _GRACE_S]
        spikes.append((spike, matching[0][0] - spike.at if matching else None, matching[0][1] if matching else ""))
        unmatched = [alert for alert in unmatched if alert not in matching]
    return DetectionResult(days, spikes, [at for at, _ in unmatched])


def measure_scenarios(node: NodeTrace) -> dict[str, list[float | None]]:
    """Measure detection delays when the controller restarts during a spike, or the machine has just booted.

    Return the delays in seconds for each scenario, with None for a missed spike.
    """
    delays: dict[str, list[float | None]] = {name: [] for name in SCENARIOS}
    # The scenarios in progress, as (name, detector, time from which the delay counts, end of the spike).
    running: list[tuple[str, LoadDetector, float, float]] = []
    main, spikes = LoadDetector(build.config()), iter(node.spikes)
    spike = next(spikes, None)
    booted = False
    for at, report in generate_reports(node, counts=True):
        main.on_report("pi", report, at)
        if spike is not None and not booted and at >= spike.at - _AGENT_S:
            booted = True
            running.append((BOOTED, _restored_detector(main, at), spike.at, spike.at + spike.lasts_s))
        if spike is not None and at >= spike.at + spike.lasts_s / 2:
            end = spike.at + spike.lasts_s
            running += [
                (RESTARTED, _restored_detector(main, at), at, end),
                (NO_DATABASE, LoadDetector(build.config()), at, end),
            ]
            spike, booted = next(spikes, None), False
        for scenario in tuple(running):
            name, detector, since, end = scenario
            adjusted = report
            if name == BOOTED and report.system is not None:
                adjusted = replace(report, system=replace(report.system, uptime_s=at - since + _BOOTED_S))
            state = detector.on_report("pi", adjusted, at).state
            if state == "spike" or at > end:
                delays[name].append(max(0.0, at - since) if state == "spike" else None)
                running.remove(scenario)
    return delays


def _restored_detector(previous: LoadDetector, now: float) -> LoadDetector:
    detector = LoadDetector(build.config())
    detector.restore(previous.dump_state(now), now)
    return detector


BASELINES: Final[dict[str, Callable[[NodeTrace], list[float]]]] = {
    **{name: partial(load_rivals.static, threshold=a, dwell_s=b) for name, (a, b) in load_rivals.RULES.items()},
    "EWMA, 3 sigma": load_rivals.ewma,
    "median + MAD": load_rivals.median_mad,
}
VAGUS_VARIANTS: Final = {"vagus": True, "vagus, by load1 alone": False}
RESTARTED: Final = "the controller restarts in the middle of it"
NO_DATABASE: Final = "the same, and it has lost its database"
BOOTED: Final = f"the machine booted {_BOOTED_S:.0f} s before it"
SCENARIOS: Final = (RESTARTED, NO_DATABASE, BOOTED)


def run_node(job: tuple[str, int], seed: int, days: float, only: str = "") -> dict[str, DetectionResult]:
    node = load_traces.generate_trace(job[0], seed, job[1], days)
    results = {}
    for name, counts in VAGUS_VARIANTS.items():
        # Without task counts, the detector uses only the one-minute load average. Task counts are missing only when an
        # agent runs in a container. That is rare, so test this variant on just one kind of machine.
        if only in ("", name) and (counts or job[0] == next(iter(MACHINES))):
            channel = NotificationPipeline()
            alerts = run_detector(node, counts=counts, channel=channel)
            result = score_alerts(node, [(at, text) for at, text, _ in alerts], days)
            results[name] = result._replace(
                overruns=alert_overruns(node, alerts), notified=score_alerts(node, channel.sent, days)
            )
    for name, baseline in BASELINES.items():
        if only in ("", name):
            results[name] = score_alerts(node, [(at, "") for at in baseline(node)], days)
    return results


def run_scenarios(job: tuple[str, int], seed: int, days: float) -> dict[str, list[float | None]]:
    return measure_scenarios(load_traces.generate_trace(job[0], seed, job[1], days))


def _names_right_cause(spike: Spike, description: str) -> bool:
    kind, _, text = description.partition(": ")
    return kind == spike.kind and (kind != "process" or spike.process in text)


def _percentile(values: list[float], share: float) -> float:
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))] if ordered else float("nan")


def summarize(results: list[DetectionResult]) -> dict[str, float]:
    spikes = [entry for node in results for entry in node.spikes]
    delays = {spike: delay for spike, delay, _ in spikes if delay is not None}
    steps = [delay for spike, delay in delays.items() if not spike.rise_s]
    ramps = [delay for spike, delay in delays.items() if spike.rise_s]
    kinds = [_names_right_cause(spike, description) for spike, delay, description in spikes if delay is not None]
    overruns = [overrun for node in results for overrun in node.overruns]
    days = sum(node.days for node in results)
    notified = [node.notified for node in results if node.notified is not None]
    return {
        **{f"notified_{key}": summarize(notified)[key] for key in ("recall", "false_per_node_day") if notified},
        "node_days": days,
        "spikes": len(spikes),
        "recall": len(delays) / max(1, len(spikes)),
        "steps_median_s": statistics.median(steps or [float("nan")]),
        "steps_p95_s": _percentile(steps, 0.95),
        "ramps_median_s": statistics.median(ramps or [float("nan")]),
        "ramps_p95_s": _percentile(ramps, 0.95),
        "false_per_node_day": sum(len(node.false_alerts) for node in results) / max(1e-9, days),
        "right_kind": sum(kinds) / max(1, len(kinds)),
        "over_median_s": statistics.median(overruns or [float("nan")]),
        "over_p95_s": _percentile(overruns, 0.95),
    }


def run_detectors(
    nodes: int, seed: int, days: float, jobs: int, only: str = ""
) -> dict[str, dict[str, dict[str, float]]]:
    """Run all detectors, and return their summary figures by kind of machine and by detector."""
    cases = [(machine, number) for machine in MACHINES for number in range(nodes)]
    with ProcessPoolExecutor(jobs) as pool:
        results = list(pool.map(partial(run_node, seed=seed, days=days, only=only), cases))
    figures = {}
    for index, machine in enumerate(MACHINES):
        machine_results = results[index * nodes : (index + 1) * nodes]
        figures[machine] = {
            name: summarize([result[name] for result in machine_results]) for name in machine_results[0]
        }
    return figures


def summarize_scenarios(nodes: int, seed: int, days: float, jobs: int) -> dict[str, dict[str, float]]:
    cases = [(machine, number) for machine in MACHINES for number in range(nodes)]
    with ProcessPoolExecutor(jobs) as pool:
        results = list(pool.map(partial(run_scenarios, seed=seed, days=days), cases))
    figures = {}
    for name in SCENARIOS:
        delays = [delay for result in results for delay in result[name]]
        detected = [delay for delay in delays if delay is not None]
        figures[name] = {
            "spikes": len(delays),
            "recall": len(detected) / max(1, len(delays)),
            "median_s": statistics.median(detected or [float("nan")]),
            "p95_s": _percentile(detected, 0.95),
        }
    return figures


def _format_seconds(value: float) -> str:
    return "" if value != value else f"{value:.1f} s"


def show_loads(figures: dict[str, dict[str, dict[str, float]]]) -> None:
    columns = ["", "found", "steps", "95 %", "ramps", "95 %", "false a node-day", "aim"]
    columns += ["right kind", "over after", "95 %", "notified", "false notifications a node-day"]
    for machine, detectors in figures.items():
        first = next(iter(detectors.values()))
        rows = []
        for name, stats in detectors.items():
            keys = ("steps_median_s", "steps_p95_s", "ramps_median_s", "ramps_p95_s")
            row = [name, f"{stats['recall']:.3f}", *(_format_seconds(stats[key]) for key in keys)]
            row += [
                f"{stats['false_per_node_day']:.3f}",
                f"{FALSE_ALERT_TARGETS[machine]}" if name in VAGUS_VARIANTS else "",
            ]
            row += [f"{stats['right_kind']:.3f}"] if name in VAGUS_VARIANTS else [""]
            row += [
                _format_seconds(stats[key]) if name in VAGUS_VARIANTS else "" for key in ("over_median_s", "over_p95_s")
            ]
            row += [
                f"{stats[key]:.3f}" if key in stats else ""
                for key in ("notified_recall", "notified_false_per_node_day")
            ]
            rows.append(row)
        table.show(f"{machine}: {first['spikes']:.0f} spikes in {first['node_days']:.0f} node-days", columns, rows)


def show_scenarios(figures: dict[str, dict[str, float]]) -> None:
    rows = [
        [
            name,
            f"{stats['spikes']:.0f}",
            f"{stats['recall']:.3f}",
            _format_seconds(stats["median_s"]),
            _format_seconds(stats["p95_s"]),
        ]
        for name, stats in figures.items()
    ]
    table.show("Spikes at any moment", ["", "spikes", "reported", "after", "95 %"], rows)


# --- CPU and memory cost ---------------------------------------------------------------------------------------------


def measure_cost() -> dict[str, float]:
    """Measure the detector's CPU time per report in microseconds, and its memory per node in bytes."""
    node = load_traces.generate_trace("Pi, 4 cores", 1, 0, 0.5)
    samples = [(report, at) for at, report in generate_reports(node, counts=True)]
    detector = LoadDetector(build.config())
    figures = {"report_us": min(_cpu_us_per_call(samples, partial(detector.on_report, "pi")) for _ in range(3))}
    detector = LoadDetector(build.config())
    numbers = itertools.count()
    figures["node_bytes"] = _bytes_per_call(lambda: _feed_reports(detector, f"pi-{next(numbers)}", samples[:2000]), 20)
    figures["fleet_core_share"] = 10_000 / REPORT_S * figures["report_us"] * 1e-6
    return figures


def _cpu_us_per_call(samples: Sequence[tuple[Any, float]], handle: Callable[[Any, float], object]) -> float:
    gc.collect()
    started_at = process_time()
    for value, at in samples:
        handle(value, at)
    return (process_time() - started_at) / len(samples) * 1e6


def _feed_reports(detector: LoadDetector, node: str, samples: Sequence[tuple[Report, float]]) -> None:
    for report, at in samples:
        detector.on_report(node, report, at)
    detector.pop_updates()


def _bytes_per_call(make: Callable[[], object], count: int) -> float:
    """Return the average size in bytes of the objects that `make` creates, after one warm-up call."""
    gc.collect()
    tracemalloc.start()
    retained = [make()]
    before = tracemalloc.get_traced_memory()[0]
    retained += [make() for _ in range(count)]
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
    parser.add_argument("--health", action="store_true", help="measure the disk and CPU rules instead of load spikes")
    parser.add_argument("--cost", action="store_true")
    parser.add_argument("--set", action="append", default=[], metavar="NAME=VALUE", help="of surge.py or steal.py")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    for name, _, value in (assignment.partition("=") for assignment in options.set):
        module = steal if hasattr(steal, name) else surge
        if not isinstance(getattr(module, name, None), float):
            parser.error(f"--set {name}: surge.py and steal.py have no such number")
        setattr(module, name, float(value))
    figures: dict[str, Any] = {}
    if options.cost:
        figures["cost"] = measure_cost()
        show_cost(figures["cost"])
    elif options.health:
        figures["health"] = health_detection.measure(options.nodes, options.seed)
        health_detection.show(figures["health"])
    else:
        figures["load"] = run_detectors(options.nodes, options.seed, options.days, options.jobs, options.only)
        show_loads(figures["load"])
        if options.only in ("", "vagus"):
            figures["moments"] = summarize_scenarios(
                max(1, options.nodes // 5), options.seed, options.days, options.jobs
            )
            show_scenarios(figures["moments"])
    table.write(options.json, figures)


if __name__ == "__main__":
    main()
