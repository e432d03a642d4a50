"""Runs the batches of monitored nodes for `vagusctl upgrade`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from vagus_controller.ctl.client import EXIT_UNREACHABLE, CtlError
from vagus_controller.ctl.upgrade_api import UpgradeApi, listed_nodes, new_order
from vagus_controller.upgrade import batches, health_gate, scope
from vagus_controller.upgrade.trial import NodeTrial, TrialLimits, TrialResult
from vagus_protocol.upgrades import TRIAL_S, State

# The snapshot of a large fleet is expensive, so this is longer than the interval for a single node.
_POLL_INTERVAL_S: Final = 4.0


class BatchRunner:
    """Upgrades nodes to `version`, or rolls them back if that is "". `proven` nodes are healthy on it already.

    Afterwards, `failed` lists the nodes that did not succeed, and `missed` those that were off or went off.
    """

    def __init__(
        self, api: UpgradeApi, echo: Callable[[str], None], limits: TrialLimits, version: str, proven: int = 0
    ) -> None:
        self.failed: list[str] = []
        self.missed: list[str] = []
        self._api, self._echo, self._limits, self._version = api, echo, limits, version
        self._proven = proven
        self._running: list[NodeTrial] = []
        self._kept: list[NodeTrial] = []
        # The results that count for or against the release, oldest first.
        self._results: dict[str, TrialResult] = {}

    def run(self, names: Sequence[str], done: int, total: int) -> None:
        """`done` of the rollout's `total` nodes came before these. Raises `CtlError` if the release is bad."""
        queue = list(names)
        is_stopped = False
        while self._running or (queue and not is_stopped):
            states, snapshot = self._observe()
            now = self._api.clock()
            self._follow(queue, states, snapshot, now)
            is_stopped = is_stopped or self._must_stop(has_more=bool(queue))
            size = 0 if is_stopped else batches.batch_size(Counter(self._results.values()), self._running, now)
            batch: list[str] = []
            while queue and len(batch) < size:
                name = queue.pop(0)
                (batch if name in states else self.missed).append(name)
            if batch:
                self._echo(f"[{done + len(names) - len(queue)}/{total}] {listed_nodes(batch)}")
                self._running += [self._start(name, states[name], snapshot, now) for name in batch]
            for trial in self._running:
                self._api.send_order(trial.name, trial.order)
            self._api.sleep(_POLL_INTERVAL_S)
        if is_stopped:
            failed = [name for name, result in self._results.items() if result is not TrialResult.HEALTHY]
            raise CtlError(
                f"the rollout has stopped, because {self._version} failed on {listed_nodes(failed)}. Only the nodes "
                "that were healthy on it keep it"
            )

    def _follow(
        self, queue: list[str], states: dict[str, State], snapshot: health_gate.ApiSnapshot, now: float
    ) -> None:
        without_agent = scope.absent_nodes(snapshot) & states.keys()
        for trial in self._kept:
            trial.recheck(now, has_lost_agent=trial.name in without_agent)
        self._running += [trial for trial in self._kept if trial.result is None]
        self._kept = [trial for trial in self._kept if trial.result is not None]
        for trial in self._running:
            trial.step(states.get(trial.name), snapshot, now)
            if trial.result is None:
                continue
            self._record(trial)
            self._results.pop(trial.name, None)
            if batches.is_evidence(trial, queue, scope.reporting_nodes(snapshot)):
                self._results[trial.name] = trial.result
        self._running = [trial for trial in self._running if trial.result is None]

    def _must_stop(self, *, has_more: bool) -> bool:
        results = [TrialResult.HEALTHY] * self._proven + list(self._results.values())
        is_bad = batches.must_stop(Counter(results)) or (has_more and batches.has_turned_bad(results))
        return bool(self._version) and is_bad

    def _start(self, name: str, state: State, snapshot: health_gate.ApiSnapshot, now: float) -> NodeTrial:
        order = new_order("upgrade" if self._version else "rollback")
        return NodeTrial(name, self._version or state.previous, order, self._limits, snapshot, now)

    def _record(self, trial: NodeTrial) -> None:
        if trial.result is TrialResult.VANISHED:
            self.missed.append(trial.name)
            self._echo(f"  {trial.name} has stopped answering")
        elif trial.result is not TrialResult.HEALTHY:
            self.failed.append(trial.name)
            self._echo(f"  Failed on {trial.name}: {'; '.join(trial.problems)}")
        elif self._version:
            self._kept.append(trial)

    def _observe(self) -> tuple[dict[str, State], health_gate.ApiSnapshot]:
        """Fetch the nodes' states and the fleet. Wait for a controller that restarts, as long as the nodes do."""
        deadline, was_away = self._api.clock() + TRIAL_S, False
        while True:
            try:
                view = self._api.complete_view()
                for trial in self._running if was_away else ():
                    trial.restart_clocks(self._api.clock())
                return {node.name: node.state for node in view.nodes}, self._api.snapshot()
            except CtlError as error:
                if error.code != EXIT_UNREACHABLE or self._api.clock() >= deadline:
                    raise
                was_away = True
            self._api.sleep(_POLL_INTERVAL_S)
