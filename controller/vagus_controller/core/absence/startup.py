"""Holds back the faults of a home that is still coming up, after the controller's machine has booted.

After a power cut, the machines, the router, Tailscale and k3s return in any order. Until they have had their time, a
fault says nothing about its cause. A node, a link or the quorum that has worked since the boot has no such excuse.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from vagus_controller.core.absence.facts import Gap
from vagus_controller.core.absence.findings import booted_at, kept_running
from vagus_controller.core.assessment.problem import Key, classify_verdict, parse_link
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.models.records import Severity
from vagus_protocol.machine.specs import hardware, memory, redundancy, space

# Seconds that the home gets to come up, from the controller's start.
STARTUP_S: Final = 300.0
# While the home has no internet, the wait lasts until this many seconds after its return, but only up to `MAX_S`.
_AFTER_LINE_S: Final = 180.0
MAX_S: Final = 900.0
# If the controller starts more than this many seconds after its machine has booted, the home has had its time.
_LATE_START_S: Final = 600.0
# These faults wait for nothing else to start. Some of them are brief, and would be lost if they were held back.
_OWN_FAULTS: Final = {spec.code for each in (hardware, memory, redundancy, space) for spec in each.SPECS}


class HomeStartup:
    """`started` is the time at which the controller started. `gap` has the boot IDs from before that."""

    def __init__(self, fleet: Fleet, gap: Gap, started: float) -> None:
        self._started = started
        self._fleet = fleet
        self._gap = gap
        self._never_held: set[Key] = set()
        # Whether the home has had its time, and whether Tailscale still waits for the line beyond that.
        self.is_over, self._awaits_line = False, True

    @property
    def is_needed(self) -> bool:
        return not self.is_over or self._awaits_line

    def update(self, offline_at: float, now: float) -> None:
        """`offline_at` is when the home was last without the internet."""
        booted = booted_at(self._fleet.nodes.get(self._gap.host))
        ends_at = min(max(self._started + STARTUP_S, offline_at + _AFTER_LINE_S), self._started + MAX_S)
        self.is_over |= now >= ends_at or (booted is not None and self._started - booted > _LATE_START_S)
        self._awaits_line = now - self._fleet.offline_at < _AFTER_LINE_S

    def on_restored(self, verdicts: Iterable[Verdict]) -> None:
        """Note the problems that were open before the boot. A machine that had failed by then is not starting up."""
        failures = (each for each in verdicts if each.state != LivenessState.OFFLINE)
        self._never_held.update(each.key for each in failures if each.kind in ("machine", "liveness"))

    def excuses(self, verdict: Verdict) -> bool:
        """Return whether to hold the verdict back. Call this for every verdict, including the good ones."""
        # Until a member has reported, the quorum's state is "none".
        has_worked = verdict.severity is Severity.OK and verdict.state != "none"
        if has_worked and verdict.kind in ("liveness", "link", "quorum"):
            self._never_held.add(verdict.key)
        if verdict.key in self._never_held or verdict.kind == "store" or classify_verdict(verdict) != "bad":
            return False
        if self.is_over:
            # A tailscaled that starts without its coordination server reaches no peer, not even on the LAN.
            return verdict.kind == "link" and self._is_primary(*parse_link(verdict.subject))
        if (verdict.kind, verdict.state) == ("quorum", "lost"):
            return self._is_quorum_booting()
        return verdict.kind != "machine" or verdict.state not in _OWN_FAULTS

    def _is_primary(self, pair: Pair, path: str) -> bool:
        return path in self._fleet.paths_of(pair)[:1]

    def _is_quorum_booting(self) -> bool:
        """Return whether the members that have not rebooted are too few for a quorum."""
        members = {name for name, state in self._fleet.nodes.items() if state.runs_etcd}
        silent = {name for name in members & self._gap.silent if self._fleet.nodes[name].report is None}
        not_booting = members.intersection(kept_running(self._gap, self._fleet)) | silent
        return len(not_booting) <= len(members) // 2
