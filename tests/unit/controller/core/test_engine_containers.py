"""Follows the faults of containers and user services from the agent's probe to the notifications."""

from __future__ import annotations

import pytest

from unit.agent.workloads.workload_machine import WorkloadMachine, workload_machine
from unit.controller.core.health_harness import HealthHarness, on_a
from vagus_agent.workloads.probe import WorkloadProbe
from vagus_controller.config import HealthRule
from vagus_controller.settings.loader import validation_errors
from vagus_lab.offline import messages as build


class Kiosk:
    def __init__(self, machine: WorkloadMachine) -> None:
        self.machine, self.fleet, self.polls = machine, HealthHarness(step_s=30.0), 0
        self.fleet.live(420)

    def live(self, minutes, before_poll=lambda: None):
        """Return the titles of the new notifications, one to a line."""
        sent = []
        for _ in range(2 * minutes):
            self.polls += 1
            before_poll()
            self.machine.poll(self.fleet.now)
            sent += self.fleet.live(30, on_a(workloads=self.machine.probe.for_report(None, self.fleet.now)))
        return "\n".join(each.title for each in sent)

    def crash(self):
        self.machine.set_viewer("waiting", self.polls)

    def require(self, name):
        rule = HealthRule(scope="node", target="a", name=name, action="require")
        assert not validation_errors(rule)
        self.fleet.set_rules(rule)


@pytest.fixture
def kiosk():
    with workload_machine() as machine:
        machine.start_docker()
        yield Kiosk(machine)


def test_loop_outlasts_a_hang_and_a_new_agent_and_ends_when_the_owner_stops_it(kiosk):
    assert "container viewer keeps restarting on a" in kiosk.live(5, kiosk.crash)
    kiosk.machine.answers["docker 0"] = {"cause": "hangs"}
    [title] = kiosk.live(5).splitlines()
    assert "Docker is not responding" in title
    kiosk.machine.probe = WorkloadProbe(str(kiosk.machine.root))
    [title] = kiosk.live(6, kiosk.crash).splitlines()
    assert "responds again" in title
    kiosk.machine.set_viewer("stopped", kiosk.polls)
    assert "container viewer on a has ended" in kiosk.live(6)


def test_update_and_stop_are_silent_unless_the_container_is_required(kiosk):
    for state, restarts in (("running", 9), ("starting", 0), ("running", 2), ("stopped", 2)):
        kiosk.machine.set_viewer(state, restarts)
        assert kiosk.live(4) == ""
    kiosk.require("container:viewer")
    assert "container viewer is not running" in kiosk.live(4)


def test_unhealthy_container_has_not_recovered_while_it_starts(kiosk):
    kiosk.machine.set_viewer()
    kiosk.live(1)
    for state, expected in (("unhealthy", "is unhealthy"), ("starting", ""), ("running", "has ended")):
        kiosk.machine.set_viewer(state)
        titles = kiosk.live(6)
        assert expected in titles if expected else not titles


def test_docker_without_the_helper_is_a_blind_spot_once_it_has_containers(kiosk):
    kiosk.machine.has_helper = False
    assert kiosk.live(4) == ""
    kiosk.machine.set_viewer()
    kiosk.require("container:viewer")
    [title] = kiosk.live(4).splitlines()
    assert "cannot watch the container runtime Docker" in title
    kiosk.machine.has_helper = True
    assert "can watch" in kiosk.live(5)


def test_required_container_is_unknown_with_an_older_agent(kiosk):
    kiosk.fleet.receive("a", "presence", build.presence("a", "b", "c", version="0.7.0"))
    kiosk.require("container:viewer")
    [sent] = kiosk.fleet.live(1200)
    assert sent.cause.state == "unknown-service-state"


def test_user_service_that_starts_often_is_suspected_without_the_helper_and_judged_with_it(kiosk):
    machine = kiosk.machine
    machine.has_helper = False
    (machine.cgroups / "pipewire.service").mkdir(parents=True)
    machine.write("usr/lib/systemd/user/indexer.service", "[Service]\nBusName=org.indexer\nRestart=on-failure\n")
    machine.write("etc/systemd/user/sync.service", "[Service]\nType=oneshot\n")
    kiosk.require("user:root/pipewire.service")

    def session():
        for name in ("indexer", "sync", "run-u7", "browser"):
            machine.run_service(f"{name}.service")
        machine.answers["systemd 0"] = {
            "workloads": [
                {"name": "pipewire.service", "state": "running"},
                {"name": "browser.service", "state": "waiting", "restarts": kiosk.polls},
                {"name": "poll.service", "state": "waiting", "restarts": kiosk.polls, "is_job": True},
            ]
        }

    assert "user service browser.service of root may be crashing" in kiosk.live(5, session)
    assert len(kiosk.fleet.view.nodes[0].health) == 1
    machine.has_helper = True
    assert "user service browser.service of root keeps restarting" in kiosk.live(5, session)
    assert len(kiosk.fleet.view.nodes[0].health) == 1


def test_user_service_that_systemd_gives_up_on_is_suspected_without_the_helper(kiosk):
    kiosk.machine.has_helper = False
    kiosk.machine.cgroups.mkdir(parents=True)
    kiosk.live(1)
    for _ in range(5):
        kiosk.machine.run_service("player.service")
    assert "player.service of root may be crashing" in kiosk.live(3)
