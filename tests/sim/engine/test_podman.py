"""Follows Podman's restart loops from the agent's probe to the notifications.

Unlike Docker, Podman shows a container as stopped between two attempts. Only its restart counter reveals the loop.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import cycle, islice

import pytest

from sim.engine.health_harness import HealthHarness, on_a
from unit.agent.workloads.workload_machine import ID, WorkloadMachine, workload_machine

POLL_S = 30


class PodmanNode:
    def __init__(self, machine: WorkloadMachine) -> None:
        self._machine, self._fleet = machine, HealthHarness(step_s=POLL_S)
        machine.write("usr/bin/podman", "")
        self._fleet.live(420)

    def play(self, readings: Iterable[tuple[str, int]]) -> list[str]:
        """Show one state and restart count at each poll, and return the titles of the new notifications."""
        machine, fleet, titles = self._machine, self._fleet, []
        for state, restarts in readings:
            # Each attempt has a new conmon.
            machine.process(100 + restarts, "conmon", "-c", ID, "--exit-command", "/usr/bin/podman")
            container = {"name": "viewer", "id": ID, "state": state, "restarts": restarts}
            machine.answers["podman 0"] = {"workloads": [container]}
            machine.poll(fleet.now)
            sent = fleet.live(POLL_S, on_a(workloads=machine.probe.for_report(None, fleet.now)))
            titles += [each.title for each in sent]
        return titles


@pytest.fixture
def node() -> Iterator[PodmanNode]:
    with workload_machine() as machine:
        yield PodmanNode(machine)


@pytest.mark.parametrize("states", ["stopped", "running stopped", "dead"])
def test_loop_is_reported_once_and_ends_when_the_owner_stops_the_container(node: PodmanNode, states: str) -> None:
    assert node.play([("running", 0)] * 2) == []
    attempts = [(state, count) for count, state in enumerate(islice(cycle(states.split()), 16), 1)]
    [alert] = node.play(attempts)
    assert "container viewer keeps restarting on a" in alert
    [recovery] = node.play([("stopped", len(attempts))] * 14)
    assert "container viewer on a has ended" in recovery


def test_container_that_was_stopped_after_many_restarts_is_no_loop(node: PodmanNode) -> None:
    assert node.play([("stopped", 40)] * 12) == []
