"""What machines report of themselves that somebody should fix, whatever their load: a disk that takes no writes, too
little voltage, heat, a network that holds packets; and a disk that fills or a processor that is warm, where a threshold
is set.

A network that holds packets shows at both ends of each pair. It is a finding of one node: of the one on Wi-Fi, else of
that which has more such peers.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from vagus_controller.core.detect.thresholds import NO_THRESHOLDS, Thresholds
from vagus_controller.core.detect.verdict import RANK, Verdict, follow
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.durations import seconds
from vagus_controller.records import Severity
from vagus_controller.text.phrases import some
from vagus_protocol.messages import Report, Stalls, System, Unwritten

# Voltage and heat come and go within seconds. Raising it joins more of these moments into one finding, which then ends
# later.
_CALM_S: Final = 60.0
# Of undervoltage, one moment is a disk that starts.
_DIP_S: Final = 10.0
# A long job heats a Pi too: from here on it is its cooling. Less than incidents.py waits after a restart.
_HOT_S: Final = 240.0
# Packets that are held so often in a minute are no chance.
_STALLS: Final = 4
# A disk that was above its threshold is, until it has this much less.
_FREED: Final = 0.02
_WARM_S: Final = 60.0
# cause → in words, and what to do
_DISK: Final = {
    "EROFS": (
        "its file system is read-only",
        "check dmesg there: a failing SD card turns read-only and must be replaced",
    ),
    "ENOSPC": ("its disk is full", "free some space there"),
    "EDQUOT": ("its quota is used up", "free some space there"),
    "EIO": ("its disk reports errors", "check dmesg there, and replace the disk"),
    "EACCES": ("the agent has no permission", "make the agent's user the owner of the directory"),
    "hangs": ("its disk does not answer", "check dmesg there, and the disk's cable or server"),
}

_Finding = tuple[str, Severity, str]
_WELL: Final[_Finding] = ("well", Severity.OK, "no problem reported")


class Machines:
    """`verdicts`: of every node that reported."""

    def __init__(self, thresholds: Thresholds = NO_THRESHOLDS) -> None:
        self._thresholds = thresholds
        self.verdicts: dict[str, Verdict] = {}
        self._news: list[Verdict] = []
        # (node, what) → when it was reported first, and last
        self._spells: dict[tuple[str, str], tuple[float, float]] = {}
        self._on_wifi: set[str] = set()
        # node → peer → packets that were held, of nodes that say so
        self._held: dict[str, dict[str, Stalls]] = {}

    def take_news(self) -> list[Verdict]:
        """The verdicts that changed since it was called last."""
        news, self._news = self._news, []
        return news

    def on_report(self, node: str, report: Report, now: float) -> None:
        system = report.system
        flags = system.throttling if system is not None else None
        calm_s = max(_CALM_S, 2 * report.interval_s)
        found = [_unwritten(report.unwritten)] if report.unwritten is not None else []
        dim_s = self._lasted(node, "undervoltage", flags is not None and flags.undervoltage, calm_s, now)
        if dim_s is not None and dim_s >= _DIP_S:
            words = "too little voltage: replace the power supply or its cable"
            found.append(("undervoltage", Severity.WARNING, words))
        # The firmware lowers the clock for either reason. Its soft limit is where a Pi 3B+ works all summer.
        slowed = flags is not None and (flags.throttled or flags.frequency_capped) and dim_s is None
        hot_s = self._lasted(node, "heat", slowed, calm_s, now)
        if hot_s is not None:
            heat = f" ({system.temperature_c:.0f} °C)" if system is not None and system.temperature_c else ""
            severity = Severity.WARNING if hot_s >= _HOT_S else Severity.INFO
            found.append(("thermal-throttling", severity, f"heat slows down its CPU{heat}: improve its cooling"))
        if system is not None and system.wifi:
            self._on_wifi.add(node)
        else:
            self._on_wifi.discard(node)
        stalls = self._stalls(node, report)
        unsteady_s = self._lasted(node, "stalls", bool(stalls), calm_s, now)
        # Where nothing tells the two ends apart yet, other peers may in a moment.
        tied = all(self._rank(node)[:2] == self._rank(peer)[:2] for peer in stalls)
        if stalls and unsteady_s is not None and (not tied or unsteady_s >= _CALM_S):
            severity = Severity.WARNING if unsteady_s >= _HOT_S else Severity.INFO
            found.append(("network-stalls", severity, _stalled(stalls, system.wifi if system is not None else "")))
        if system is not None:
            found += self._beyond(node, system, calm_s, now, hot=hot_s is not None)
        self._judge(node, found, now)

    def _beyond(self, node: str, system: System, calm_s: float, now: float, *, hot: bool) -> Iterator[_Finding]:
        """What is above the operators' thresholds. `hot`: its heat is a finding already."""
        limits = self._thresholds.of(node)
        for disk in system.disks if limits.disk_used is not None else ():
            limit = limits.disk_used or 0.0
            freed = _FREED if (node, disk.mount) in self._spells else 0.0
            if self._lasted(node, disk.mount, disk.used >= limit - freed, 0.0, now) is not None:
                words = f"{disk.mount} is {disk.used:.0%} full (threshold {limit:.0%}): free some space there"
                yield "full-disk", Severity.WARNING, words
        celsius, most = system.temperature_c, limits.temperature_c
        if celsius is None or most is None:
            return
        warm_s = self._lasted(node, "temperature", celsius >= most, calm_s, now)
        if warm_s is not None and warm_s >= _WARM_S and not hot:
            words = f"{celsius:.0f} °C (threshold {most:.0f} °C): improve its cooling"
            yield "high-temperature", Severity.WARNING, words

    def _stalls(self, node: str, report: Report) -> dict[str, Stalls]:
        """By peer, those that are this node's, and not the other end's."""
        if not report.stalls and not self._held:
            return {}
        held = {each.peer: each for each in report.stalls if each.count >= _STALLS}
        if held:
            self._held[node] = held
        else:
            self._held.pop(node, None)
        return {peer: stalls for peer, stalls in self._around(node).items() if self._rank(node) > self._rank(peer)}

    def _around(self, node: str) -> dict[str, Stalls]:
        """By peer, what either end tells."""
        return {peer: held[node] for peer, held in self._held.items() if node in held} | self._held.get(node, {})

    def _rank(self, node: str) -> tuple[bool, int, str]:
        return node in self._on_wifi, len(self._around(node)), node

    def on_presence(self, state: NodeState | None, now: float) -> None:
        """An agent that said goodbye stopped, perhaps for good: what it reported would last for ever."""
        if state is not None and state.said_goodbye and state.name in self.verdicts:
            self._held.pop(state.name, None)
            self._judge(state.name, [], now)

    def _lasted(self, node: str, what: str, shown: bool, calm_s: float, now: float) -> float | None:
        """For how long it has come and gone; None: it does not."""
        spell = self._spells.pop((node, what), None)
        if spell is not None and now - spell[1] > calm_s:
            spell = None
        if shown:
            spell = (now if spell is None else spell[0], now)
        if spell is None:
            return None
        self._spells[node, what] = spell
        return spell[1] - spell[0]

    def _judge(self, node: str, found: list[_Finding], now: float) -> None:
        """The first that is found names the state."""
        state, severity, reason = found[0] if found else _WELL
        if len(found) > 1:
            severity = max((each[1] for each in found), key=RANK.index)
            reason = "; ".join(each[2] for each in found)
        before = self.verdicts.get(node)
        verdict = self.verdicts[node] = follow(before, "machine", node, state, severity, reason, (), now)
        if verdict is not before:
            self._news.append(verdict)


def _unwritten(told: Unwritten) -> _Finding:
    cause, remedy = _DISK.get(told.cause, (told.cause, "see the agent's log"))
    return "unwritable-disk", Severity.WARNING, f"{told.what} cannot be written: {cause}; {remedy}"


def _stalled(stalls: dict[str, Stalls], wifi: str) -> str:
    longest_s = max(each.longest_s for each in stalls.values())
    peers = ", ".join(some(sorted(stalls), 3))
    words = f"packets to {peers} are held for up to {seconds(longest_s)} on all paths, and not lost: "
    if wifi:
        return f"{words}its Wi-Fi; use a cable, or try iw dev {wifi} set power_save off"
    return f"{words}look for Wi-Fi, or an upload that fills the line, at either end"


def own_disk(before: Verdict | None, controller: str, problems: Sequence[str], now: float) -> Verdict:
    """Of the controller itself. `problems`: why its data are not on disk, with the remedy."""
    saved: _Finding = ("saved", Severity.OK, "history is on disk")
    state, severity, reason = ("unsaved", Severity.WARNING, problems[0]) if problems else saved
    return follow(before, "store", controller, state, severity, reason, tuple(problems[1:]), now)
