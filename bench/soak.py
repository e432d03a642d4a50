"""Inject overlapping faults into a fleet on real Tailscale, and check its notifications, its traffic and its memory.

After a single blip, storms of up to three faults at once alternate with calm periods. Test datagrams show which paths
worked for each pair at each moment. Each notification is compared with that true state.

A gap (an interruption of a pair's traffic) counts only while some path had worked long enough for both ends to prove
it. There are three kinds of gap:

  led        the controller, the broker and both agents were running
  alone      the controller or the broker was down, so the agents had to move the traffic by themselves
  headless   one of the pair's agents was dead or frozen; nothing can help, so these are shown but not judged
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec

import table
from vagus_lab.harness import Lab
from vagus_lab.soak import memory, schedule
from vagus_lab.soak.fleet import LAYOUTS, THREE_HOMES, VPS, SoakLab, fault_choices
from vagus_lab.soak.judge import CHECKS, PATHS, FailedCheck, Pair, judge
from vagus_lab.soak.recording import PAIRS, SHORTEST_GAP_S, SoakRecording, Span
from vagus_lab.soak.traffic import ROUTED

# Once a path has worked for this many seconds, we expect both ends to have tested it and reported it as usable.
_PROVEN_AFTER_S = 8.0
# A daemon still counts as down for this many seconds after its restart, because it needs time to catch up.
_AFTERMATH_S = 10.0
_HISTORY_S = 30


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="scripts/soak", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--minutes", type=float, default=60.0, help="for how long new faults start (default 60)")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**6))
    parser.add_argument(
        "--layout", choices=LAYOUTS, default=THREE_HOMES, help=f"where the three Pis are (default {THREE_HOMES})"
    )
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
    parser.add_argument("--faults", default="", help="inject these faults instead: 'KIND:NODES:START:SECONDS …'")
    parser.add_argument("--out", type=Path, metavar="FOLDER", help="where to save the record (default: a new folder)")
    options = parser.parse_args()
    if not 0 < options.minutes < float("inf"):
        parser.error("--minutes must be a number above 0")
    choices = fault_choices(options.minutes * 60, options.layout)
    try:
        faults = schedule.parse(options.faults, choices) or schedule.draw(options.seed, options.minutes * 60, choices)
        out = options.out or Path(tempfile.mkdtemp(prefix="vagus-soak-"))
        out.mkdir(parents=True, exist_ok=True)
    except ValueError as error:
        parser.error(f"--faults {error}")
    except OSError as error:
        parser.error(f"--out {error.filename}: {error.strerror}; choose another folder")
    print(f"seed {options.seed}, record in {out}", file=sys.stderr, flush=True)
    # As in the lab's tests. Otherwise the whole fleet gets the CPU share of a single process.
    os.environ.setdefault("VAGUS_LAB_WEIGHT", "12")
    with SoakLab(options.layout) as lab:
        try:
            lab.start()
            failures = _run(lab, faults, options, out)
        finally:
            for log in lab.dir.glob("*/*.log"):
                shutil.copy(log, out / f"{log.parent.name}-{log.name}")
    if failures:
        same = f"--layout {options.layout} --minutes {options.minutes:g}"
        replay = f"scripts/soak {same} --faults '{schedule.to_text(faults)}'"
        raise SystemExit("\n".join(("", *failures, f"The record is in {out}. To replay the faults:", replay)))


def _run(lab: SoakLab, faults: Sequence[schedule.TimedFault], options: argparse.Namespace, out: Path) -> list[str]:
    """Play the faults, save the record, print the figures, and return the failures."""
    recording = SoakRecording(lab)
    try:
        recording.play(faults, schedule.CALM_S)
    finally:
        record = recording.record()
        (out / "record.json").write_bytes(msgspec.json.encode(record))
        (out / "timeline.txt").write_text(f"0 s is the Unix time {recording.wall:.1f}\n{record.timeline()}\n")
    with (out / "controller.txt").open("w") as file:
        for start in range(-_HISTORY_S, len(record.states), _HISTORY_S):
            file.writelines(f"{line}\n" for line in _controller_history(lab, recording.wall, start))
    pairs = lab.api("/api/v1/fleet")["pairs"]
    settled = all(item["observed"][0] == item["observed"][1] == item["assigned"] for item in pairs)
    gaps = [(kind, seconds, pair, at) for pair in PAIRS for kind, seconds, at in _find_gaps(pair, recording)]
    bounds = {"led": options.led, "alone": options.alone}
    history = {
        f"{'--'.join(pair)} at {at:.0f} s": _controller_history(lab, recording.wall + at, -_HISTORY_S / 2)
        for kind, seconds, pair, at in gaps
        if seconds > bounds.get(kind, float("inf"))
    }
    return _report(options, recording, judge(record), gaps, settled, history)


def _controller_history(lab: Lab, at: float, start: float) -> list[str]:
    """Return the controller's events and decisions for `_HISTORY_S`, from `start` seconds after the Unix time `at`."""
    lines = []
    for resource in ("events", "ledger"):
        query = f"since={at + start:.3f}&until={at + start + _HISTORY_S:.3f}&limit=1000"
        for entry in lab.api(f"/api/v1/{resource}?{query}"):
            text = (
                entry["text"] if resource == "events" else f"{entry['action']}: {entry['reason']} → {entry['outcome']}"
            )
            lines.append(f"{entry['at'] - at:+7.2f} s {entry['subject']}: {text}")
    return sorted(lines, key=lambda line: float(line.split()[0]))


def _find_gaps(pair: Pair, recording: SoakRecording) -> Iterator[tuple[str, float, float]]:
    """Yield (kind, seconds, start) for each interruption of a pair's stream that lasted at least 0.25 s.

    Time counts only if a failover could have helped, so one path must have worked for at least `_PROVEN_AFTER_S`.
    """
    bad = {path: [(start, end + _PROVEN_AFTER_S) for start, end in recording.silences(pair, path)] for path in PATHS}
    leaderless, headless = [], []
    for fault, (start, end) in recording.faults.items():
        if VPS in schedule.nodes_with([fault], ("controller-", "broker-", *schedule.OFFLINE)):
            leaderless.append((start, end + _AFTERMATH_S))
        if schedule.nodes_with([fault], schedule.LINE_DOWN).intersection(pair):
            leaderless.append((start, end + _AFTERMATH_S))
        if schedule.nodes_with([fault], schedule.NO_AGENT).intersection(pair):
            headless.append((start, end + _AFTERMATH_S))
    for earlier, later in recording.silences(pair, ROUTED):
        # Subtract the periods in which both paths were broken or only just repaired. No failover could have helped
        # then.
        for start, end in _subtract((earlier, later), _intersect(bad["overlay"], bad["backup"])):
            if end - start < SHORTEST_GAP_S:
                continue
            kind = "led"
            if any(low < end and start < high for low, high in headless):
                kind = "headless"
            elif any(low < end and start < high for low, high in leaderless):
                kind = "alone"
            yield kind, end - start, start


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
    recording: SoakRecording,
    failed_checks: Sequence[FailedCheck],
    gaps: Sequence[tuple[str, float, tuple[str, str], float]],
    settled: bool,
    history: dict[str, list[str]],
) -> list[str]:
    faults, sizes, sent = recording.faults, recording.sizes, recording.notifications
    critical, per_fault = sum(item.critical for item in sent), len(sent) / len(faults)
    table.show(
        f"{len(sent)} notifications ({critical} critical) for {len(faults)} faults: {per_fault:.2f} per fault",
        ["check", "failures"],
        [[check, sum(failed.check == check for failed in failed_checks)] for check in CHECKS],
    )
    rows = []
    for kind, bound in (("led", options.led), ("alone", options.alone), ("headless", None)):
        durations = sorted(seconds for gap_kind, seconds, _, _ in gaps if gap_kind == kind)
        worst = f"{durations[-1]:.2f} s" if durations else "none"
        rows.append([kind, len(durations), worst, f"{bound:.1f} s" if bound is not None else "not judged"])
    table.show(f"silence above 0.25 s, {len(faults)} faults", ["while", "silences", "worst", "bound"], rows)
    growth = {daemon: each for daemon, readings in sizes.items() if (each := memory.growth(readings))}
    rows = [[daemon, f"{each.allocated:+.1%}", f"{each.resident:+.1%}"] for daemon, each in growth.items()]
    table.show("growth of resident memory after warming up", ["daemon", "allocated", "with mapped files"], rows)
    table.write(
        options.json,
        {
            "seed": options.seed,
            "faults": [f"{start:.0f} s: {fault}" for fault, (start, _) in faults.items()],
            "notifications": [item._asdict() for item in sent],
            "notifications_per_fault": per_fault,
            "failed_checks": [str(failed) for failed in failed_checks],
            "silences": [
                {"while": kind, "seconds": seconds, "pair": "--".join(pair), "at": at}
                for kind, seconds, pair, at in gaps
            ],
            "growth": {daemon: each.allocated for daemon, each in growth.items()},
            "resident_kib": {daemon: [(round(at), kib) for at, kib, _ in each] for daemon, each in sizes.items()},
            "allocated_kib": {daemon: [(round(at), kib) for at, _, kib in each] for daemon, each in sizes.items()},
            "told": history,
            "settled": settled,
        },
    )
    failures = [
        f"{'--'.join(pair)} was silent for {seconds:.2f} s at {at:.0f} s ({kind})"
        for kind, seconds, pair, at in gaps
        if seconds > {"led": options.led, "alone": options.alone}.get(kind, float("inf"))
    ]
    failures += [f"{daemon} grew by {each.allocated:.1%}" for daemon, each in growth.items() if each.allocated > 0.02]
    if not settled:
        failures.append("the two ends of a pair did not end on their assigned path")
    for label, lines in history.items():
        print(f"\n{label}, as the controller has it:", *lines, sep="\n  ", file=sys.stderr)
    return [*map(str, failed_checks), *failures]


if __name__ == "__main__":
    main()
