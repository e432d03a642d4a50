"""Plays a schedule on the soak's fleet, and records the faults, the traffic, the notifications and the memory use."""

from __future__ import annotations

import json
import re
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import combinations, pairwise, permutations
from math import inf
from typing import Final

from vagus_lab.soak.fleet import NODES, VPS, SoakLab
from vagus_lab.soak.judge import PATHS, Pair, RunRecord, SentNotification, TrueState
from vagus_lab.soak.memory import MemoryReading, read_memory
from vagus_lab.soak.schedule import NO_AGENT, OFFLINE, TimedFault, culprits, nodes_with, unreachable
from vagus_lab.soak.traffic import ROUTED

PAIRS: Final = tuple(combinations(sorted(NODES), 2))
SHORTEST_GAP_S: Final = 0.25
# A path or a pair's traffic counts as dead during a silence of at least this length.
DEAD_S: Final = 1.0
_LEAD_IN_S: Final = 10.0
_MEMORY_EVERY_S: Final = 10.0

Span = tuple[float, float]


class SoakRecording:
    """All times are seconds since the start of the schedule, which is at the Unix time `wall`."""

    def __init__(self, lab: SoakLab) -> None:
        self._lab = lab
        self._zero, self.wall = time.monotonic() + _LEAD_IN_S, time.time() + _LEAD_IN_S
        self._end = 0.0
        # A fault lasts from just before its injection until its repair is complete.
        self.faults: dict[TimedFault, Span] = {}
        self.notifications: list[SentNotification] = []
        # The memory readings of every daemon, keyed by program, host and process ID.
        self.sizes: dict[str, list[MemoryReading]] = {}
        # Maps (sender, receiver, route) to the times in which nothing arrived.
        self._silences: dict[tuple[str, str, str], list[Span]] = {}

    @property
    def _now(self) -> float:
        return time.monotonic() - self._zero

    def play(self, faults: Sequence[TimedFault], settle_s: float) -> None:
        steps = sorted((at, fault) for fault in faults for at in (fault.start, fault.end))
        done = threading.Event()
        # Watch in a thread, because a repair can take seconds.
        with ThreadPoolExecutor() as pool:
            watcher = pool.submit(self._watch, done)
            try:
                for at, fault in steps:
                    time.sleep(max(at - self._now, 0.0))
                    self._toggle(fault)
                time.sleep(settle_s)
            finally:
                done.set()
                self._end = self._now
                self._read_silences()
        watcher.result()

    def _toggle(self, fault: TimedFault) -> None:
        if fault in self.faults:
            self._lab.repair(fault)
            self.faults[fault] = self.faults[fault][0], self._now
        else:
            self._log(str(fault))
            self.faults[fault] = self._now, inf
            self._lab.inject(fault)

    def _log(self, text: str) -> None:
        print(f"  {self._now:6.0f} s: {text}", file=sys.stderr, flush=True)

    def _watch(self, done: threading.Event) -> None:
        memory_due = 0.0
        while not done.wait(0.5):
            for line in self._lab.webhook_log.read_bytes().split(b"\n")[len(self.notifications) : -1]:
                body = json.loads(line)
                link = re.search(r"/incidents/(\d+)", body["message"])
                incident, critical = int(link[1]) if link else 0, body["type"] == "failure"
                self.notifications.append(
                    SentNotification(self._now, incident, critical, body["title"], body["message"])
                )
                self._log(f"    {body['title']}")
            if self._now >= memory_due:
                memory_due = self._now + _MEMORY_EVERY_S
                self._sample_memory()

    def _sample_memory(self) -> None:
        for node, name in ((VPS, "controller"), *((node, "agent") for node in NODES)):
            # A fault may end the daemon at any moment.
            with suppress(KeyError, OSError):
                pid = self._lab[node].processes[name].pid
                if reading := read_memory(pid, self._now):
                    self.sizes.setdefault(f"{name} {node} {pid}", []).append(reading)

    def _read_silences(self) -> None:
        arrivals = {(*ends, route): [0.0] for ends in permutations(NODES, 2) for route in (ROUTED, *PATHS)}
        for node, host in self._lab.hosts.items():
            for line in (host.directory / "arrivals").read_text().split("\n")[:-1]:
                at, sender, route = line.split()
                if 0 < float(at) - self._zero < self._end:
                    arrivals[sender, node, route].append(float(at) - self._zero)
        for key, times in arrivals.items():
            shortest_s = SHORTEST_GAP_S if key[2] == ROUTED else DEAD_S
            self._silences[key] = [(a, b) for a, b in pairwise((*times, self._end)) if b - a >= shortest_s]

    def silences(self, pair: Pair, route: str) -> list[Span]:
        """Return the silences of both directions. `route` is a path, or `ROUTED` for the pair's ordinary traffic."""
        a, b = pair
        return self._silences[a, b, route] + self._silences[b, a, route]

    def record(self) -> RunRecord:
        states = [self._state(second + 0.5) for second in range(int(self._end))]
        return RunRecord(self._lab.site_by_node, states, self.notifications, broker_host=VPS)

    def _dead_pairs(self, route: str, at: float) -> Iterator[Pair]:
        for pair in PAIRS:
            if any(start < at <= end and end - start >= DEAD_S for start, end in self.silences(pair, route)):
                yield pair

    def _state(self, at: float) -> TrueState:
        active = [fault for fault, (start, end) in self.faults.items() if start <= at <= end]
        away = unreachable(active, VPS)
        silent = nodes_with(active, NO_AGENT) | (frozenset(NODES) - {VPS} if VPS in away else away)
        return TrueState(
            at=at,
            faults=tuple(map(str, active)),
            culprits=culprits(active),
            unreachable=away,
            silent=silent,
            dead_links=frozenset((pair, path) for path in PATHS for pair in self._dead_pairs(path, at)),
            interrupted=frozenset(self._dead_pairs(ROUTED, at)),
            controller_down=VPS in nodes_with(active, "controller-"),
            controller_offline=VPS in nodes_with(active, OFFLINE),
            broker_down=VPS in nodes_with(active, "broker-"),
        )
