"""Follows a real process named etcd or k3s-server, which the agent does not watch, to the page and the notification."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest

from sim.engine.health_harness import HealthHarness, on_a
from vagus_agent import config
from vagus_agent.collectors import unwatched
from vagus_agent.collectors.system import SystemProbe
from vagus_controller.config import HealthRule
from vagus_controller.models.records import Severity
from vagus_controller.views.snapshot import summary
from vagus_lab.polling import until
from vagus_protocol.messages import Etcd

Start = Callable[..., subprocess.Popen[bytes]]


@pytest.fixture
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    """Return a function that starts a process with a given name. Other tests' processes are hidden."""
    started: list[subprocess.Popen[bytes]] = []
    monkeypatch.setattr(psutil, "pids", lambda: [process.pid for process in started])
    monkeypatch.setattr(unwatched, "_MIN_AGE_S", -5.0)
    monkeypatch.setattr(unwatched, "_DISCOVERY_TIMER", tmp_path / "timer")

    def run(name: str, *prefix: str) -> subprocess.Popen[bytes]:
        started.append(process := subprocess.Popen([*prefix, shutil.copy("/bin/sleep", tmp_path / name), "600"]))
        until(lambda: psutil.Process(process.pid).name() == name, name)
        return process

    yield run
    for process in started:
        process.kill()
        process.wait()


def searcher(folder: Path, *, watches: bool = False, has_etcd_port: bool = False) -> unwatched.UnwatchedCluster:
    return unwatched.UnwatchedCluster(
        folder, watches_etcd=watches, watches_kubernetes=watches, has_etcd_port=lambda: has_etcd_port
    )


@pytest.mark.parametrize(
    ("process", "has_etcd_port", "programs"),
    [("etcd", False, ["etcd"]), ("k3s-server", False, ["k3s"]), ("k3s-server", True, ["etcd", "k3s"])],
)
def test_program_that_starts_after_the_agent_is_a_blind_spot(
    start: Start, tmp_path: Path, process: str, has_etcd_port: bool, programs: list[str]
) -> None:
    probe = SystemProbe(config.ReportConfig(), unwatched=searcher(tmp_path, has_etcd_port=has_etcd_port).search)
    assert probe.read(0.0).unwatched == ()
    start(process)
    fleet, found = HealthHarness(), probe.read(60.0).unwatched
    sent = fleet.live(400, lambda node, _: {"kubernetes": None, "unwatched": found if node == "a" else ()})
    text = "".join(each.title + each.text for each in sent)
    assert [name for name in ("etcd", "k3s") if f"does not watch {name} on a" in text] == programs
    assert "sudo vagus-agent setup" in text
    assert summary(fleet.engine, fleet.now)[1] is Severity.WARNING


@pytest.mark.parametrize("file", ["etcd.toml", "discovery-declined", "timer"])
def test_owners_choice_and_pending_discovery_are_quiet(start: Start, tmp_path: Path, file: str) -> None:
    start("etcd")
    (tmp_path / file).touch()
    assert searcher(tmp_path).search(0.0) == ()


def test_watched_programs_workers_and_containers_are_quiet(start: Start, tmp_path: Path) -> None:
    start("k3s-agent")
    start("etcd", "unshare", "--user", "--net")
    assert searcher(tmp_path).search(0.0) == ()
    start("k3s-server")
    assert searcher(tmp_path, watches=True, has_etcd_port=True).search(0.0) == ()


def test_program_stays_listed_during_a_restart(start: Start, tmp_path: Path) -> None:
    process, cluster = start("etcd"), searcher(tmp_path)
    cluster.search(0.0)
    process.kill()
    process.wait()
    assert [cluster.search(now) for now in (60.0, 700.0)] == [("etcd",), ()]


def test_k3s_server_is_quiet_while_another_agent_reads_the_nodes() -> None:
    fleet = HealthHarness()
    assert fleet.live(400, on_a(kubernetes=None, unwatched=("k3s",))) == []


@pytest.mark.parametrize("ending", ["watched", "stopped", "ignored"])
def test_blind_spot_survives_restarts_and_is_resolved_only_by_watching(ending: str) -> None:
    fleet, fault = HealthHarness(step_s=20), on_a(unwatched=("etcd",))
    [alert] = fleet.live(400, fault)
    fleet.restart()
    assert {each.what for each in fleet.live(400, fault)} <= {"summary"}
    if ending == "ignored":
        fleet.set_rules(HealthRule(name="blind-spot:etcd.service"))
    after = {"watched": on_a(etcd=Etcd(answering=True)), "stopped": None, "ignored": fault}[ending]
    [end] = (each for each in fleet.live(800, after) if each.incident == alert.incident)
    assert (end.what, "resolved" in end.title) == ("over", ending == "watched")
