"""The events that a schedule can contain. Times are seconds since the first midnight."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from math import inf
from typing import Final, NamedTuple

from vagus_lab.offline.modelled_fleet import HUB
from vagus_lab.soak.schedule import TimedFault

MINUTE, HOUR, DAY = 60, 3600, 86_400
# The topics that are not the subject of a machine's fault.
REACH, LOAD, ETCD = "reach", "load", "etcd"


class FaultKind(NamedTuple):
    """What the owner expects to hear of a fault.

    The faults of one node with the same `topic` are one cause. A fault must be reported once it has lasted `within_s`,
    or has happened `adds_up_at` times in a day. A fault that `is_news` is worse than the others of its topic.
    """

    topic: str
    within_s: float = inf
    adds_up_at: float = inf
    is_news: bool = False
    is_critical: bool = False


FAULTS: Final = {
    "drop-out": FaultKind(REACH, 2 * MINUTE, adds_up_at=6, is_critical=True),
    "power-cut": FaultKind(REACH, 2 * MINUTE, adds_up_at=6, is_critical=True),
    "watchdog": FaultKind(REACH, adds_up_at=6),
    "tailscale-down": FaultKind(REACH, 3 * MINUTE),
    "relayed": FaultKind(REACH),
    "voltage-dip": FaultKind("power", 15),
    "oom-kill": FaultKind("oom", 15),
    "player-fails": FaultKind("player.service", 5 * MINUTE),
    "sync-fails": FaultKind("sync.service", 5 * MINUTE),
    "disk-low": FaultKind("/", 5 * MINUTE),
    "disk-full": FaultKind("/", MINUTE, is_news=True, is_critical=True),
    "read-only": FaultKind("/", 2 * MINUTE, is_news=True),
    "card-stall": FaultKind("/dev/mmcblk0", 3 * MINUTE),
    "backup-job": FaultKind(LOAD),
    "workload": FaultKind(LOAD, 10 * MINUTE),
    "overload": FaultKind(LOAD, 10 * MINUTE, is_news=True),
    "election": FaultKind(ETCD, adds_up_at=20),
    "quorum-loss": FaultKind(ETCD, 30, is_news=True, is_critical=True),
}
# Events of which the owner wants to hear nothing. A shop is "closed" only during its maintenance window.
PLANNED: Final = frozenset({"reboot", "reconnect", "closed", "etcd-upgrade"})
CONTROLLER_DOWN: Final = frozenset({"controller-stop", "controller-crash"})
# The owner acknowledges every open incident, or taps Ignore on a node's nearly full disk.
ACKNOWLEDGE, IGNORE = "acknowledge", "ignore"

NO_POWER: Final = frozenset({"power-cut", "watchdog", "reboot", "closed"})
NO_LINE: Final = frozenset({"drop-out", "reconnect"})
NO_ETCD: Final = frozenset({"quorum-loss", "etcd-upgrade"})


class Scenario(NamedTuple):
    """A fleet and what happens to it. `sites` lists all nodes but `HUB`, and `windows` has hours by site."""

    sites: Mapping[str, Sequence[str]]
    events: Sequence[TimedFault]
    seconds: int
    fails_over: bool = False
    etcd: Sequence[str] = ()
    windows: Mapping[str, str] = {}

    @property
    def nodes(self) -> list[str]:
        return [HUB, *(node for nodes in self.sites.values() for node in nodes)]


def parse(text: str, nodes: Collection[str]) -> list[TimedFault]:
    """Read events in the form KIND:NODES:START:SECONDS. Raises `ValueError`."""
    kinds = {*FAULTS, *PLANNED, *CONTROLLER_DOWN, ACKNOWLEDGE, IGNORE}
    events = []
    for word in text.split():
        fields = word.split(":")
        if len(fields) != 4 or not all(field.isdecimal() for field in fields[2:]):
            raise ValueError(f"{word}: expected KIND:NODES:START:SECONDS")
        event = TimedFault(fields[0], tuple(filter(None, fields[1].split(","))), int(fields[2]), int(fields[3]))
        if event.kind not in kinds:
            raise ValueError(f"{word}: the kinds are {', '.join(sorted(kinds))}")
        if not set(event.nodes) <= set(nodes):
            raise ValueError(f"{word}: the nodes are {', '.join(nodes)}")
        events.append(event)
    return events


def clock(at: float) -> str:
    return f"day {at // DAY + 1:.0f} {at % DAY // HOUR:02.0f}:{at % HOUR // MINUTE:02.0f}:{at % MINUTE // 1:02.0f}"
