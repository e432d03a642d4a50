"""Tells the `SleepPlan` which nodes are in doubt and which pairs are healthy, from the detectors' verdicts."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.liveness.detector import LivenessDetector
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.fleet import sleep
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.models.records import Severity

# A pair that fails again within this many seconds is flapping, which is no news about its nodes.
_FLAPS_WITHIN_S: Final = 1800.0


class Wakefulness:
    def __init__(self, fleet: Fleet, liveness: LivenessDetector, links: LinkDetector) -> None:
        self._fleet, self._liveness, self._links = fleet, liveness, links
        self.plan = sleep.SleepPlan(fleet)
        # The pairs whose primary link has a fault. Only the start of a fault puts their nodes in doubt.
        self._failing: set[Pair] = set()
        self._failed_at: dict[Pair, float] = {}

    def tick(self, drilled: Collection[Pair], now: float) -> list[str]:
        """Call this after the detectors. Return the nodes that need new assignments."""
        plan = self.plan
        for verdict in self._liveness.updates:
            if verdict.state != LivenessState.FRESH:
                plan.doubt(verdict.subject, now)
        for pair in (*self._links.checked, *self._links.sampled):
            self._note_link(pair, now)
        plan.wake(drilled)
        if plan.is_review_due(now):
            for node in self._fleet.nodes:
                if not self._is_fresh(node):
                    plan.doubt(node, now)
            self._failing = {pair for pair in self._failing if self._fleet.has(pair)}
            self._failed_at = {pair: at for pair, at in self._failed_at.items() if now - at < _FLAPS_WITHIN_S}
            plan.review(self._healthy_pairs(), self._links.members, drilled, now)
            self._links.witnesses = plan.witnesses
        return plan.pop_changed()

    def _note_link(self, pair: Pair, now: float) -> None:
        if pair in self.plan.sleeping and not self._is_healthy(pair):
            # One old measurement must not pass for a lasting fault.
            self.plan.wake([pair])
        if self._severity(pair) not in (Severity.WARNING, Severity.CRITICAL):
            self._failing.discard(pair)
        elif pair not in self._failing:
            self._failing.add(pair)
            for node in self._suspects(pair):
                self.plan.doubt(node, now)
            self._failed_at[pair] = now

    def _suspects(self, pair: Pair) -> Collection[str]:
        """Return the nodes whose other pairs may share the new fault of `pair`."""
        if silent := [node for node in pair if not self._is_fresh(node)]:
            return silent
        affected = [node for node in pair if any(node in other for other in self._failing if other != pair)]
        return affected or (() if pair in self._failed_at else pair)

    def _healthy_pairs(self) -> list[Pair]:
        fleet = self._fleet
        is_large = len({node for pair in fleet.pairs() for node in pair}) >= sleep.MIN_NODES
        if fleet.config.failover.keep_awake or not is_large or not fleet.overlay_is_tailscale():
            return []
        fit = (pair for pair in fleet.pairs() if self._is_healthy(pair) or self._stays_witness(pair))
        return [pair for pair in fit if all(map(self._is_fresh, pair))]

    def _stays_witness(self, pair: Pair) -> bool:
        """Return whether the pair is a witness without a fault. Replacing it for jitter would only wake other pairs."""
        return pair in self.plan.witnesses and self._severity(pair) in (Severity.OK, Severity.INFO)

    def _is_healthy(self, pair: Pair) -> bool:
        is_up = self._severity(pair) is Severity.OK
        return is_up and not self._links.has_poor_reading(pair, self._fleet.paths_of(pair)[0])

    def _severity(self, pair: Pair) -> Severity | None:
        paths = self._fleet.paths_of(pair)
        verdict = self._links.verdicts.get((pair, paths[0])) if paths else None
        return None if verdict is None else verdict.severity

    def _is_fresh(self, node: str) -> bool:
        verdict = self._liveness.verdicts.get(node)
        return verdict is not None and verdict.state == LivenessState.FRESH
