"""Draws the scenarios from a seed. The rates of their faults are assumptions, not measurements of a real fleet."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

from vagus_lab.offline.days.schedule import ACKNOWLEDGE, DAY, HOUR, IGNORE, MINUTE, Scenario
from vagus_lab.offline.modelled_fleet import HUB
from vagus_lab.soak.schedule import TimedFault

# The shortest and the longest duration in seconds of the events that come and go.
_SECONDS: Final = {
    "voltage-dip": (15, 60),
    "drop-out": (10, 180),
    "watchdog": (15, 70),
    "reboot": (40, 95),
    "reconnect": (20, 50),
    "player-fails": (6 * MINUTE, 20 * MINUTE),
    "sync-fails": (HOUR, HOUR),
    "backup-job": (8 * MINUTE, 15 * MINUTE),
}


class _Events(list[TimedFault]):
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def once(self, kind: str, nodes: Sequence[str], start: float, seconds: float | None = None) -> None:
        seconds = self.random.randint(*_SECONDS[kind]) if seconds is None else seconds
        self.append(TimedFault(kind, tuple(nodes), round(start), round(seconds)))

    def daily(self, kind: str, nodes: Sequence[str], hour: float, days: int) -> None:
        for day in range(days):
            self.once(kind, nodes, day * DAY + hour * HOUR + self.random.uniform(0, 4))

    def recurring(self, kind: str, node: str, per_day: float, start: float, end: float) -> None:
        """Add occurrences at random times, at least two minutes apart."""
        while (start := start + self.random.expovariate(per_day / DAY)) < end:
            self.once(kind, [node], start)
            start = self[-1].end + 2 * MINUTE


def shops(number: int) -> dict[str, list[str]]:
    return {f"shop-{shop:02}": [f"s{shop:02}-{letter}" for letter in "abc"] for shop in range(1, number + 1)}


def home(seed: int) -> Scenario:
    """A month of a server and four Pis in three homes. All fail over, and three run etcd."""
    sites = {"austin": ["austin-1", "austin-2"], "berlin": ["berlin-1"], "tokyo": ["tokyo-1"]}
    members, events = (HUB, "austin-1", "berlin-1"), _Events(seed)
    events.daily("reconnect", ["berlin-1"], 3.5, 30)
    events.daily("reboot", ["austin-2"], 4, 30)
    events.daily("backup-job", ["austin-1"], 2, 30)
    for number, member in enumerate(members):
        events.once("etcd-upgrade", [member], 6 * DAY + 11 * HOUR + number * 2 * MINUTE, 20)
    for day in (6, 13, 20, 27):
        events.once("controller-crash" if day == 13 else "controller-stop", [], day * DAY + 10 * HOUR, 30)
    for day in range(30):
        events.once(ACKNOWLEDGE, [], day * DAY + 19 * HOUR, 0)

    events.recurring("drop-out", "tokyo-1", 3, 0, 24 * DAY)
    events.once("power-cut", ["tokyo-1"], 24 * DAY + HOUR, 9 * HOUR)
    events.recurring("voltage-dip", "austin-2", 6, 2 * DAY, 16 * DAY)
    events.recurring("watchdog", "austin-2", 8, 13 * DAY, 16 * DAY)
    events.recurring("sync-fails", HUB, 1, 8 * DAY, 18 * DAY)
    events.once("disk-low", ["austin-1"], 4 * DAY + 9 * HOUR, 17 * DAY + 3 * HOUR)
    events.once(IGNORE, ["austin-1"], 4 * DAY + 18 * HOUR, 0)
    events.once("disk-full", ["austin-1"], 21 * DAY + 9 * HOUR, 3 * HOUR)
    events.once("workload", ["berlin-1"], 11 * DAY + 15 * HOUR, 19 * DAY)
    events.once("overload", ["berlin-1"], 17 * DAY + 21 * HOUR, 45 * MINUTE)
    for start in range(0, 5 * HOUR, 3 * MINUTE):
        events.once("election", [], 22 * DAY + 12 * HOUR + start, 0)
    events.once("quorum-loss", members[1:], 22 * DAY + 20 * HOUR, 10 * MINUTE)
    events.once("tailscale-down", ["berlin-1"], 9 * DAY + 14 * HOUR, 25 * MINUTE)
    events.once("power-cut", sites["austin"], 26 * DAY + 16 * HOUR, 30 * MINUTE)
    return Scenario(sites, events, 30 * DAY, fails_over=True, etcd=members)


def kiosks(seed: int) -> Scenario:
    """A day of 120 monitored kiosks in 40 shops, whose owner acknowledges nothing."""
    sites, events = shops(40), _Events(seed)
    closing, (cut_off, *others) = list(sites)[:10], list(sites.values())[10:]
    for number, shop in enumerate(closing):
        events.once("closed", sites[shop], 10 * number, events.random.uniform(7.5, 8.2) * HOUR)
        events.once("closed", sites[shop], events.random.uniform(20, 20.7) * HOUR, 12 * HOUR)
    nodes = [node for shop in others for node in shop]
    for node in (*cut_off, *nodes):
        events.daily("reboot", [node], 4, 1)
    events.random.shuffle(nodes)
    for _ in range(12):
        events.once("reconnect", [nodes.pop()], events.random.uniform(0, DAY), events.random.uniform(20, 120))

    for kind in ("drop-out",) * 4 + ("voltage-dip",) * 2 + ("watchdog",):
        events.recurring(kind, nodes.pop(), 8, 0, DAY)
    events.once("power-cut", [nodes.pop()], 10.2 * HOUR, DAY)
    events.once("player-fails", [nodes.pop()], 11 * HOUR, 90 * MINUTE)
    events.once("drop-out", cut_off, 13 * HOUR, 40 * MINUTE)
    events.once("oom-kill", [nodes.pop()], 16 * HOUR, MINUTE)
    events.once("power-cut", [nodes.pop()], 18 * HOUR, 18 * MINUTE)
    return Scenario(sites, events, DAY, windows=dict.fromkeys(closing, "* 19:30-08:30"))


def mixed(seed: int) -> Scenario:
    """Three days of 24 to 30 kiosks. Faults recur or last for about two days, and then get worse."""
    events = _Events(seed)
    between, sites = events.random.uniform, shops(events.random.randint(8, 10))
    nodes = [node for shop in sites.values() for node in shop]
    # Few nodes have all the faults, so that the faults meet each other and the planned events.
    troubled = events.random.sample(nodes, 6)
    wifi, locks_up = troubled[:2]
    power, unit, disk, load = events.random.choices(troubled, k=4)
    for node in (*events.random.sample(troubled, 2), events.random.choice(nodes)):
        events.daily("reboot", [node], 4, 3)
    events.daily("reconnect", events.random.choice(list(sites.values())), between(0, 24), 3)
    hours = events.random.sample(range(1, 60), 5)
    for kind in ("controller-stop", "controller-crash"):
        events.once(kind, [], hours.pop() * HOUR, between(5, 300))
    for hour in hours[: events.random.randint(0, 3)]:
        events.once(ACKNOWLEDGE, [], hour * HOUR, 0)

    for kind, node, worse in (
        ("drop-out", wifi, "drop-out"),
        ("watchdog", locks_up, "power-cut"),
        ("voltage-dip", power, "oom-kill"),
        ("player-fails", unit, "sync-fails"),
    ):
        end = between(40, 60) * HOUR
        events.recurring(kind, node, between(4, 14), between(0, 12) * HOUR, end)
        events.once(worse, [node], end + 30 * MINUTE, MINUTE if worse == "oom-kill" else between(0.5, 6) * HOUR)
    events.once("disk-low", [disk], between(1, 12) * HOUR, 3 * DAY)
    if events.random.random() < 0.7:
        events.once(IGNORE, [disk], between(13, 40) * HOUR, 0)
    events.once(events.random.choice(("disk-full", "read-only")), [disk], between(41, 65) * HOUR, 2 * HOUR)
    events.once("workload", [load], between(1, 24) * HOUR, 3 * DAY)
    events.once("overload", [load], between(26, 65) * HOUR, 45 * MINUTE)
    return Scenario(sites, events, 3 * DAY)


SCENARIOS: Final = {"home": home, "kiosks": kiosks, "mixed": mixed}
