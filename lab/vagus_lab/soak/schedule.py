"""Draws schedules of overlapping faults that last for seconds or minutes."""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence
from itertools import permutations
from math import inf
from typing import Final, NamedTuple

MAX_AT_ONCE: Final = 3
# A calm period is long enough for most incidents to close.
CALM_S: Final = 180
BLIP_S: Final = 10
# The silence after the opening blip outlasts the minute for which a notification waits.
_AFTER_BLIP_S: Final = 80
LONG: Final = (10, 45, 90, 150, 240)
SHORT: Final = (2, 2, 20, 60, 180)
# Prefixes of the kinds of fault that stop a machine, that take it off the network, and that stop its agent.
POWERED_OFF: Final = ("power-",)
OFFLINE: Final = (*POWERED_OFF, "uplink-")
NO_AGENT: Final = (*POWERED_OFF, "agent-")
# A whole home loses its line to the internet. Its nodes still reach each other on their LAN.
LINE_DOWN: Final = "line-down"


class TimedFault(NamedTuple):
    kind: str
    nodes: tuple[str, ...]
    start: int
    seconds: int

    @property
    def end(self) -> int:
        return self.start + self.seconds

    def __str__(self) -> str:
        return f"{self.kind}:{','.join(self.nodes)}:{self.start}:{self.seconds}"

    def drops(self, sender: str, receiver: str, path: str) -> bool:
        """Return whether this fault is a cut of `path` that drops the packets from `sender` to `receiver`."""
        if self.kind == f"{path}-cut":
            return sender in self.nodes or receiver in self.nodes
        if self.kind == f"{path}-pair":
            return {sender, receiver} == set(self.nodes)
        return self.kind == f"{path}-one-way" and (sender, receiver) == self.nodes


class FaultChoice(NamedTuple):
    """A kind of fault that a schedule may contain. It never starts after `latest_start`."""

    kind: str
    weight: int
    targets: Sequence[tuple[str, ...]]
    durations: Sequence[int] = LONG
    latest_start: float = inf


def network_faults(nodes: Sequence[str]) -> list[FaultChoice]:
    singles, pairs = [(node,) for node in nodes], list(permutations(nodes, 2))
    return [
        FaultChoice("overlay-cut", 4, singles),
        FaultChoice("overlay-cut", 2, [tuple(nodes)]),
        FaultChoice("overlay-pair", 1, pairs),
        FaultChoice("overlay-one-way", 1, pairs),
        FaultChoice("backup-cut", 3, singles),
        FaultChoice("backup-pair", 1, pairs),
        FaultChoice("backup-one-way", 1, pairs),
        FaultChoice("uplink-down", 3, singles),
    ]


def nodes_with(faults: Iterable[TimedFault], kinds: str | tuple[str, ...]) -> frozenset[str]:
    """Return the nodes with a fault whose kind starts with one of `kinds`."""
    return frozenset(node for fault in faults if fault.kind.startswith(kinds) for node in fault.nodes)


def unreachable(faults: Sequence[TimedFault], host: str) -> frozenset[str]:
    """Return the nodes without power or a network, and those of a home without a line, unless `host` is there."""
    elsewhere = (fault for fault in faults if host not in fault.nodes)
    return nodes_with(faults, OFFLINE) | nodes_with(elsewhere, LINE_DOWN)


def culprits(faults: Sequence[TimedFault]) -> frozenset[tuple[str, str]]:
    """Return each (node, path) for which a fault of that node alone, or of its line, breaks the path."""
    paths = {"overlay": "overlay", "tailscaled": "overlay", "backup": "backup"}
    parts = ((fault.nodes[0], fault.kind.partition("-")[0]) for fault in faults if len(fault.nodes) == 1)
    lines = {(node, path) for node in nodes_with(faults, LINE_DOWN) for path in paths.values()}
    return frozenset(lines | {(node, paths[part]) for node, part in parts if part in paths})


def draw(seed: int, seconds: float, choices: Sequence[FaultChoice]) -> list[TimedFault]:
    """Return a single blip, followed by storms with calm periods between them. No fault starts after `seconds`."""
    rng = random.Random(seed)
    blip = rng.choice([choice for choice in choices if choice.kind.startswith(("uplink-", "overlay-cut", LINE_DOWN))])
    faults = [TimedFault(blip.kind, rng.choice(blip.targets), 0, BLIP_S)]
    now = BLIP_S + _AFTER_BLIP_S
    while now < seconds:
        storm_end = min(now + rng.randint(240, 360), seconds)
        while now < storm_end:
            [choice] = rng.choices(choices, [choice.weight * (now <= choice.latest_start) for choice in choices])
            active = [fault for fault in faults if fault.end >= now]
            # Prefer nodes that already have a fault, because one fault then hides the other.
            related = [target for target in choice.targets if nodes_with(active, "").intersection(target)]
            fault = TimedFault(choice.kind, rng.choice([*choice.targets, *related]), now, rng.choice(choice.durations))
            if len(active) < MAX_AT_ONCE and not any(_conflict(fault, other) for other in active):
                faults.append(fault)
            now += rng.choice((1, 3, 10, 20, 40))
        now = max(now, *(fault.end for fault in faults)) + CALM_S
    return faults


def parse(text: str, choices: Sequence[FaultChoice]) -> list[TimedFault]:
    """Read a schedule in the form that `to_text` writes. Raises `ValueError`."""
    faults: list[TimedFault] = []
    for word in text.split():
        fields = word.split(":")
        if len(fields) != 4 or not all(map(str.isdecimal, fields[2:])):
            raise ValueError(f"{word}: expected KIND:NODES:START:SECONDS, with whole seconds")
        fault = TimedFault(fields[0], tuple(filter(None, fields[1].split(","))), int(fields[2]), int(fields[3]))
        targets = [target for choice in choices if choice.kind == fault.kind for target in choice.targets]
        if not targets:
            raise ValueError(f"{word}: the kinds are {', '.join(sorted({choice.kind for choice in choices}))}")
        if fault.nodes not in targets:
            raise ValueError(f"{word}: NODES must be one of {[','.join(target) for target in targets]}")
        if other := next((other for other in faults if other == fault or _conflict(fault, other)), None):
            raise ValueError(f"{word}: cannot overlap with {other}; change its start")
        faults.append(fault)
    return faults


def to_text(faults: Iterable[TimedFault]) -> str:
    return " ".join(map(str, faults))


def _conflict(a: TimedFault, b: TimedFault) -> bool:
    """Return whether the faults need the same part of a node at the same time, so that one repair would end both."""
    parts = {fault.kind.partition("-")[0] for fault in (a, b)}
    same_part = (len(parts) == 1 or "power" in parts) and parts.isdisjoint(("overlay", "backup"))
    same_node = a.nodes == b.nodes or not set(a.nodes).isdisjoint(b.nodes)
    return same_part and same_node and a.start <= b.end and b.start <= a.end
