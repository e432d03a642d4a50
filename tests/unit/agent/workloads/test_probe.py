"""Tests what the probe finds without privileges, and how often it asks the helper."""

from __future__ import annotations

import asyncio
import shutil

import msgspec
import pytest

from unit.agent.workloads.workload_machine import ID, workload_machine
from vagus_agent.collectors.system import SystemProbe
from vagus_agent.config import ReportConfig
from vagus_agent.workloads import query
from vagus_protocol.messages import RuntimeProblem


@pytest.fixture
def machine():
    with workload_machine() as machine:
        yield machine


def test_machine_without_containers_reports_nothing_and_rarely_asks(machine):
    machine.poll(0)
    assert (machine.probe.latest, machine.asked) == (None, [])
    machine.start_docker()
    machine.process(11, "containerd-shim", "-namespace", "k8s.io", "-id", ID)
    for now in (30, 60, 1700):
        machine.poll(now)
    assert (machine.probe.latest, machine.asked) == (None, ["docker 0"])
    machine.answers["docker 0"] = {"workloads": [{"name": "web", "state": "dead"}]}
    machine.poll(1830)
    assert [each.name for each in machine.probe.latest.broken] == ["container:web"]


def test_calm_runtime_is_rarely_asked_and_its_processes_are_known(machine):
    machine.start_docker()
    machine.set_viewer()
    machine.process(200, "sh", parent=100)
    machine.process(201, "ffmpeg", parent=200)
    for now in range(0, 180, 30):
        machine.poll(now)
    [viewer] = machine.probe.for_report("vps", 180).listed
    assert machine.probe.running() == ({ID: viewer.name}, {200: ID, 201: ID}, {100})
    assert (machine.asked, machine.probe.for_report("vps", 190).listed) == (["docker 0"], None)
    assert machine.probe.for_report("standby", 200).listed == (viewer,)


def test_stopped_docker_is_not_asked_because_that_would_start_it(machine):
    machine.start_docker()
    machine.set_viewer()
    machine.poll(0)
    shutil.rmtree(machine.root / "proc/10")
    machine.poll(900)
    assert (machine.asked, machine.probe.latest.problems[0].cause) == (["docker 0"], "stopped")


def test_rootless_podman_is_asked_as_its_user(machine):
    machine.write("usr/bin/podman", "")
    machine.process(20, "conmon", "-c", ID, "--exit-command", "/usr/bin/podman", uid=54321)
    machine.answers = {request: {"cause": "no-socket"} for request in ("podman 0", "podman 54321")}
    machine.poll(0)
    assert machine.probe.latest.problems == (RuntimeProblem(runtime="podman", user="54321", cause="no-socket"),)


def test_hanging_runtime_delays_neither_polls_nor_other_runtimes(machine, monkeypatch):
    async def ask(runtime, _socket):
        machine.asked.append(runtime.name)
        if runtime.name == "docker":
            await asyncio.Event().wait()
        return query.RuntimeAnswer(cause="no-helper")

    async def run():
        for now in (0, 30):
            await machine.probe.poll(now)
            await machine.probe.queries["systemd", 0]

    monkeypatch.setattr(query, "ask", ask)
    machine.start_docker()
    (machine.cgroups / "music.service").mkdir(parents=True)
    asyncio.run(run())
    assert machine.asked == ["docker", "systemd", "systemd"]
    assert [each.name for each in machine.probe.latest.listed] == ["user:root/music.service"]


@pytest.mark.parametrize(
    ("answer", "cause"),
    [
        ({"workloads": [{"name": f"{n:0100}", "state": ("dead", "running")[n % 2]} for n in range(300)]}, "too-many"),
        ({"workloads": [{"name": 7}]}, "error"),
    ],
)
def test_huge_or_invalid_answer_is_a_problem_of_bounded_size(machine, answer, cause):
    machine.start_docker()
    machine.set_viewer()
    machine.answers["docker 0"] = answer
    machine.poll(0)
    assert [problem.cause for problem in machine.probe.latest.problems] == [cause]
    assert len(msgspec.json.encode(machine.probe.latest)) < 21_000


@pytest.mark.parametrize(("has_helper", "name"), [(True, "viewer"), (False, ID[:12])])
def test_busy_processes_are_counted_under_their_container(machine, has_helper, name):
    machine.has_helper = has_helper
    machine.start_docker()
    machine.set_viewer()
    machine.poll(0)
    machine.write("proc/stat", "procs_running 9999\nprocs_blocked 0\n")
    system = SystemProbe(
        ReportConfig(), f"{machine.root}/proc", f"{machine.root}/sys", container_of=machine.probe.container_of
    )
    for now in range(3):
        for pid, program, parent in ((200, "sh", 100), (201, "ffmpeg", 200), (300, "ffmpeg", 1)):
            machine.process(pid, program, parent=parent, cpu_s=now)
        system.sample()
        system.top_processes.scan(lambda now=now: now)
    assert [(each.name, each.cpu) for each in system.read(3).busiest] == [(f"container {name}", 2), ("ffmpeg", 1)]
