"""Runs the batches of monitored nodes for `vagusctl upgrade`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from vagus_controller.ctl.client import EXIT_UNREACHABLE, CtlError
from vagus_controller.ctl.upgrade_api import UpgradeApi, listed_nodes, new_order
from vagus_controller.upgrade import batches, health_gate
from vagus_controller.upgrade.trial import NodeTrial, TrialLimits, TrialResult
from vagus_protocol.upgrades import TRIAL_S, State

# The snapshot of a large fleet is expensive, so this is longer than the interval for a single node.
_POLL_INTERVAL_S: Final = 4.0


class BatchRunner:
    """Upgrades nodes to `version`, or rolls them back if that is "".

    Afterwards, `failed` lists the nodes that did not succeed, and `missed` those that were off or went off.
    """

    def __init__(self, api: UpgradeApi, echo: Callable[[str], None], limits: TrialLimits, version: str) -> None:
        self.failed: list[str] = []
        self.missed: list[str] = []
        self._api, self._echo, self._limits, self._version = api, echo, limits, version
        self._results: Counter[TrialResult] = Counter()

    def run(self, names: Sequence[str], done: int, total: int) -> None:
        """`done` of the rollout's `total` nodes came before these. Raises `CtlError` if the release is bad."""
        queue = list(names)
        running: list[NodeTrial] = []
        is_stopped = False
        while running or (queue and not is_stopped):
            states, snapshot = self._observe()
            now = self._api.clock()
            for trial in running:
                trial.step(states.get(trial.name), snapshot, now)
                self._record(trial)
            running = [trial for trial in running if trial.result is None]
            is_stopped = is_stopped or (bool(self._version) and batches.must_stop(self._results))
            if queue and not is_stopped and (size := batches.batch_size(self._results, running, now)):
                batch, queue = queue[:size], queue[size:]
                self._echo(f"[{done + len(names) - len(queue)}/{total}] {listed_nodes(batch)}")
                self.missed += [name for name in batch if name not in states]
                running += [self._start(name, states[name], snapshot, now) for name in batch if name in states]
            for trial in running:
                self._api.send_order(trial.name, trial.order)
            self._api.sleep(_POLL_INTERVAL_S)
        if is_stopped:
            raise CtlError(
                f"the rollout has stopped, because {self._version} failed on "
                f"{listed_nodes(self.failed + self.missed)}. Only the nodes that were healthy on it keep it"
            )

    def _start(self, name: str, state: State, snapshot: health_gate.ApiSnapshot, now: float) -> NodeTrial:
        order = new_order("upgrade" if self._version else "rollback")
        return NodeTrial(name, self._version or state.previous, order, self._limits, snapshot, now)

    def _record(self, trial: NodeTrial) -> None:
        if trial.result is None:
            return
        self._results[trial.result] += 1
        if trial.result is TrialResult.VANISHED:
            self.missed.append(trial.name)
            self._echo(f"  {trial.name} has stopped answering")
        elif trial.result is not TrialResult.HEALTHY:
            self.failed.append(trial.name)
            self._echo(f"  Failed on {trial.name}: {'; '.join(trial.problems)}")

    def _observe(self) -> tuple[dict[str, State], health_gate.ApiSnapshot]:
        """Fetch the nodes' states and the fleet. Wait for a controller that restarts, as long as the nodes do."""
        deadline = self._api.clock() + TRIAL_S
        while True:
            try:
                view = self._api.complete_view()
                return {node.name: node.state for node in view.nodes}, self._api.snapshot()
            except CtlError as error:
                if error.code != EXIT_UNREACHABLE or self._api.clock() >= deadline:
                    raise
            self._api.sleep(_POLL_INTERVAL_S)
