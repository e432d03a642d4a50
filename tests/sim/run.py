"""Run many schedules in parallel, and shrink and show those that fail.

scripts/test sim -- [--schedules N] [--seed S] [--jobs J] [--coarse] [--only 1,4] [--show-trace]
PYTHONPATH=tests .venv/bin/python -m sim …      the same, sorted by invariant
"""

from __future__ import annotations

import argparse
import multiprocessing
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, fields

from sim import schedule as schedules
from sim.invariants import DESCRIPTIONS, Violation
from sim.world import World

_CHUNK = 10
_SCHEDULE_FIELDS = {each.name: each for each in fields(schedules.FaultSchedule)}
_OPTIONAL_FIELDS = ("etcd", "mode", "opted_out", "paths", "without", "twins", "fencing", "adopts", "calm")


@dataclass(frozen=True)
class SeedFailure:
    seed: int
    invariant: str
    text: str

    def __str__(self) -> str:
        return f"seed {self.seed}: {self.text}"


@dataclass(frozen=True)
class BatchResult:
    schedules: int
    events: int
    failures: tuple[SeedFailure, ...]


def run_seed(seed: int, probed: bool = True) -> tuple[Violation | None, int]:
    """Run the schedule of `seed`, and return its violation (or None) and its number of events."""
    world = World(schedules.draw(seed, probed=probed))
    return world.run(), world.scheduler.events


def _run_chunk(job: tuple[Sequence[int], bool]) -> BatchResult:
    seeds, probed = job
    events, failures = 0, []
    for seed in seeds:
        violation, event_count = run_seed(seed, probed)
        events += event_count
        if violation is not None:
            failures.append(SeedFailure(seed, violation.name, str(violation)))
    return BatchResult(len(seeds), events, tuple(failures))


def run_seeds(seeds: Sequence[int], jobs: int, probed: bool = True, chunk: int = _CHUNK) -> Iterator[BatchResult]:
    """Run the seeds in `jobs` processes, in batches of `chunk` seeds. Yield each batch's result as it finishes."""
    work = [(seeds[first : first + chunk], probed) for first in range(0, len(seeds), chunk)]
    if jobs == 1:
        yield from map(_run_chunk, work)
        return
    with multiprocessing.get_context("fork").Pool(jobs) as pool:
        yield from pool.imap_unordered(_run_chunk, work)


def shrink(seed: int, invariant: str, probed: bool = True) -> tuple[int, ...]:
    """Remove as many faults as possible from a failing schedule, so that it still violates `invariant`.

    Return the numbers of the remaining faults.
    """
    fault_numbers = list(schedules.draw(seed, probed=probed).fault_numbers)
    step = max(len(fault_numbers) // 2, 1)
    while True:
        start = 0
        while start < len(fault_numbers):
            fewer = fault_numbers[:start] + fault_numbers[start + step :]
            violation = World(schedules.draw(seed, probed=probed, only=tuple(fewer))).run()
            if violation is not None and violation.name == invariant:
                fault_numbers = fewer
            else:
                start += step
        if step == 1:
            return tuple(fault_numbers)
        step //= 2


def replay_command(seed: int, fault_numbers: Iterable[int], probed: bool = True) -> str:
    """Return the shell command that replays a schedule with its trace."""
    only = ",".join(map(str, fault_numbers)) or "none"
    return f"scripts/test sim -- --seed {seed} --only {only} --show-trace{'' if probed else ' --coarse'}"


def trace(seed: int, only: tuple[int, ...] | None, probed: bool = True) -> tuple[str, Violation | None]:
    """Run a schedule, and return its trace (one line per event) and its violation, if any."""
    plan = schedules.draw(seed, probed=probed, only=only)
    unusual = [
        f"{name} {value}"
        for name in _OPTIONAL_FIELDS
        if (value := getattr(plan, name)) != _SCHEDULE_FIELDS[name].default
    ]
    lines = [
        f"seed {seed}: nodes {', '.join(plan.nodes)}; controllers {', '.join(plan.controllers)}; reflex {plan.reflex}; "
        f"{''.join(f'{setting}; ' for setting in unusual)}final state {plan.end_state}"
        f"{'' if plan.probed else '; modelled links'}"
    ]
    lines += [
        f"  fault {number:2}  {fault.at:7.3f}  {fault}"
        for number, fault in zip(plan.fault_numbers, plan.faults, strict=True)
    ]
    violation = World(plan, lambda at, source, text: lines.append(f"{at:9.3f}  {source:<7} {text}")).run()
    lines.append(str(violation) if violation is not None else "no invariant was violated")
    return "\n".join(lines), violation


def explain(failure: SeedFailure, probed: bool = True) -> str:
    """Return the failure's text, and a command that reproduces the failure with as few faults as possible."""
    fault_numbers = shrink(failure.seed, failure.invariant, probed)
    return f"{failure}\n    {replay_command(failure.seed, fault_numbers, probed)}"


def build_parser() -> argparse.ArgumentParser:
    arg_parser = argparse.ArgumentParser(prog="sim", description=__doc__)
    arg_parser.add_argument("--schedules", type=int, default=1000, help="the number of schedules")
    arg_parser.add_argument("--seed", type=int, default=1, help="the seed of the first schedule")
    arg_parser.add_argument("--jobs", type=int, default=2, help="the number of processes")
    arg_parser.add_argument("--coarse", dest="probed", action="store_false", help="model the links instead of probing")
    arg_parser.add_argument("--only", default="", help="run one seed with only these faults (their numbers, or none)")
    arg_parser.add_argument("--show-trace", action="store_true", help="run one seed and print every event")
    return arg_parser


def parse_fault_numbers(text: str) -> tuple[int, ...] | None:
    if not text:
        return None
    return () if text == "none" else tuple(int(number) for number in text.split(","))


def main(arguments: list[str] | None = None) -> int:
    options = build_parser().parse_args(arguments)
    if options.show_trace or options.only:
        text, violation = trace(options.seed, parse_fault_numbers(options.only), options.probed)
        print(text)
        return int(violation is not None)
    started_at = time.monotonic()
    done = events = 0
    failures: list[SeedFailure] = []
    seeds = range(options.seed, options.seed + options.schedules)
    for batch in run_seeds(seeds, options.jobs, options.probed):
        done += batch.schedules
        events += batch.events
        failures += batch.failures
        if sys.stderr.isatty():
            print(f"\r{done} of {options.schedules}, {len(failures)} failed", end="", file=sys.stderr)
    elapsed_s = time.monotonic() - started_at
    by_name = {name: [item for item in failures if item.invariant == name] for name in DESCRIPTIONS}
    for name, matching in by_name.items():
        if matching:
            print(f"\n{name}: {len(matching)} of {done} schedules. {DESCRIPTIONS[name]}")
            for failure in sorted(matching, key=lambda item: item.seed)[:3]:
                print(f"  {explain(failure, options.probed)}")
    print(f"{done} schedules, {events} events, {elapsed_s:.1f} s, {len(failures)} failed")
    return int(bool(failures))
