"""Holds back the faults of a home that is still coming up, after the controller's machine has booted.

After a power cut, the machines, the router, Tailscale and k3s return in any order. Until they have had their time, a
fault says nothing about its cause. The boot excuses only what it can explain:

- Whatever has worked since the boot, and fails again, has no excuse.
- A node in another home, or one that kept running, only needs to reconnect once the controller's network is up.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from vagus_controller.core.absence.facts import Gap
from vagus_controller.core.absence.findings import booted_at, has_kept_running, may_share_power
from vagus_controller.core.assessment.kinds import row_of
from vagus_controller.core.assessment.problem import Key, classify_verdict
from vagus_controller.core.assessment.reboots import SHARED_FAULTS
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.subject import LinkId
from vagus_controller.core.detect.verdict import LinkFacts, Verdict
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.models.records import Severity
from vagus_faults.specs import hardware, memory, redundancy, space

# Seconds that the home gets to come up, from the controller's start.
STARTUP_S: Final = 300.0
# While the home has no internet, the wait lasts until this many seconds after its return, but only up to `MAX_S`.
_AFTER_LINE_S: Final = 180.0
MAX_S: Final = 900.0
# If the controller starts more than this many seconds after its machine has booted, the home has had its time.
_LATE_START_S: Final = 600.0
# Seconds that agents and tunnels get to reconnect once their network is up.
_RECONNECT_S: Final = 60.0
# Seconds that a broker on the controller's own machine gets to start. It needs nothing else of the home.
_OWN_BROKER_S: Final = 90.0
_OWN_MACHINE: Final = ("localhost", "127.0.0.1", "::1")
# A machine that kept running can have these faults because of one that is starting.
_NEED_OTHERS: Final = (*SHARED_FAULTS, "failed-service", "failed-workload", "missing-mount", "unresponsive-device")
# These faults wait for nothing else to start. Some of them are brief, and would be lost if they were held back.
_OWN_FAULTS: Final = {spec.code for each in (hardware, memory, redundancy, space) for spec in each.SPECS}


class HomeStartup:
    """`started` is the time at which the controller started. `gap` has the boot IDs from before that."""

    def __init__(self, fleet: Fleet, gap: Gap, started: float) -> None:
        self._started = started
        self._fleet = fleet
        self._gap = gap
        self._never_held: set[Key] = set()
        # When each node's first link over each path came up, and when the broker or the internet was last missing.
        self._up_at: dict[tuple[str, str], float] = {}
        self._now = self._unready_at = started
        # Whether the home has had its time, and whether Tailscale still waits for the line beyond that.
        self.is_over, self._awaits_line = False, True

    @property
    def is_needed(self) -> bool:
        return not self.is_over or self._awaits_line

    def update(self, offline_at: float, now: float) -> None:
        """`offline_at` is when the home was last without the internet."""
        self._now = now
        if self._fleet.line.failing or not self._fleet.connected:
            self._unready_at = now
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
        if has_worked and verdict.kind == "link":
            pair, path = verdict.link
            for node in pair:
                self._up_at.setdefault((node, path), self._now)
        if verdict.key in self._never_held or row_of(verdict.kind).is_local or classify_verdict(verdict) != "bad":
            return False
        if self.is_over:
            # A tailscaled that starts without its coordination server reaches no peer, not even on the LAN.
            return verdict.kind == "link" and self._is_primary(*verdict.link)
        return self._explains(verdict)

    def _explains(self, verdict: Verdict) -> bool:
        match verdict.kind:
            case "controller":
                return self._explains_lost_contact()
            case "liveness":
                return self._is_reconnecting or self._may_have_booted(verdict.subject)
            case "link":
                relays = verdict.facts.relays if isinstance(verdict.facts, LinkFacts) else ()
                return self._is_coming_up(*verdict.link, relays)
            case "stuck":
                pair = verdict.link.pair
                return any(self._is_coming_up(pair, path) for path in self._fleet.paths_of(pair))
            case "quorum" if verdict.state == "lost":
                return self._is_quorum_booting()
            case "machine" if verdict.state in _OWN_FAULTS:
                return False
            case "machine" if verdict.state not in _NEED_OTHERS:
                return self._is_reconnecting or self._may_have_booted(verdict.subject)
        return True

    @property
    def _is_reconnecting(self) -> bool:
        return self._now - self._unready_at < _RECONNECT_S

    def _may_have_booted(self, node: str) -> bool:
        if (state := self._fleet.nodes.get(node)) is None:
            return True
        return may_share_power(self._fleet, self._gap.host, node) and not has_kept_running(self._gap, state)

    def _is_awaited(self, node: str) -> bool:
        return ("liveness", node) not in self._never_held and self._may_have_booted(node)

    def _is_coming_up(self, pair: Pair, path: str, relays: Iterable[str] = ()) -> bool:
        if ("link", LinkId(pair, path)) in self._never_held:
            return False
        booted = filter(self._may_have_booted, (*pair, *relays))
        up_at = (self._up_at.get((node, path), self._now) for node in booted)
        return self._is_reconnecting or any(self._now - at < _RECONNECT_S for at in up_at)

    def _explains_lost_contact(self) -> bool:
        fleet = self._fleet
        if not fleet.connected:
            is_own = any(broker.host in _OWN_MACHINE for broker in fleet.config.mqtt.brokers)
            return fleet.session_at is None and not (is_own and self._now - self._started >= _OWN_BROKER_S)
        if fleet.line.failing:
            return not fleet.homes.hears_outside(self._started)
        return self._is_reconnecting or any(map(self._is_awaited, fleet.nodes))

    def _is_primary(self, pair: Pair, path: str) -> bool:
        return path in self._fleet.paths_of(pair)[:1]

    def _is_quorum_booting(self) -> bool:
        """Return whether the members that have not rebooted are too few for a quorum."""
        members = [state for state in self._fleet.nodes.values() if state.runs_etcd]
        return sum(not self._is_member_starting(each) for each in members) <= len(members) // 2

    def _is_member_starting(self, state: NodeState) -> bool:
        if has_kept_running(self._gap, state) or (state.report is None and state.name in self._gap.silent):
            return False
        return self._is_reconnecting or self._may_have_booted(state.name)
