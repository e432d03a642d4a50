"""Runs the agent on emulated ARM next to native hosts, installed from the release's wheels in Debian's arm64 userland.

Python, the wheels and the C library are arm64 under qemu-user, and the kernel is this machine's. Routes, rules, TUN
interfaces, UDP and TCP are real. qemu-user lacks packet timestamps, marks, nfnetlink and generic netlink; the agent
logs that and continues. qemu-user also rejects routing rules, so inside/sitecustomize.py makes netlink bypass it.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import wording
from arm64.userlands import PYTHONPATH, build_arm_release, installed
from userland import PROCESSORS, SUITES
from vagus_lab.fleet import (
    CONTROLLER,
    VPS,
    HistorySince,
    healthy_fleet,
    kernel_uses,
    node,
    routing_table,
    until,
    until_healthy,
    until_settled,
)
from vagus_lab.harness import HostSpec, Lab
from vagus_lab.harness.hosts import LabHost
from wheelhouse import BuildTarget

PI = HostSpec("pi", "tokyo")
# Seconds allowed for the agent to start, because imports are slow under emulation.
START_S = 180.0


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_arm_release("aarch64", tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="module", params=SUITES, ids=lambda python: f"python{python}")
def root(request: pytest.FixtureRequest, release: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    with installed(release, BuildTarget("aarch64", request.param), "agent", tmp_path_factory.mktemp("root")) as root:
        yield root


def bind_mounts(host: LabHost, root: Path, lab: Lab) -> None:
    """Bind-mount the host's /proc, /sys, /dev, /run and the lab's files into `root`, for as long as the host lives."""
    for path in (lab.dir, *map(Path, ("/proc", "/sys", "/dev", "/run"))):
        inside = root / path.relative_to("/")
        inside.mkdir(parents=True, exist_ok=True)
        host.run(["mount", "--rbind", str(path), str(inside)])


def vagus_agent(lab: Lab, root: Path, *arguments: str) -> list[str]:
    """Return the command line that runs vagus-agent on the emulated Pi."""
    config = str(lab[PI.name].directory / "agent.toml")
    environment = [f"QEMU_CPU={PROCESSORS['arm64'].core}", PYTHONPATH]
    return [
        "env",
        *environment,
        "chroot",
        str(root),
        "/opt/vagus/current/bin/vagus-agent",
        *arguments,
        "--config",
        config,
    ]


def start_agent(lab: Lab, root: Path) -> None:
    lab.write_agent(lab[PI.name])
    before = count_starts(lab)
    lab[PI.name].spawn(vagus_agent(lab, root, "run"), name="agent")
    until(lambda: count_starts(lab) > before, "the emulated agent runs", START_S)


def count_starts(lab: Lab) -> int:
    """Return how many times the emulated agent has logged that it is running."""
    log = lab[PI.name].directory / "agent.log"
    return log.read_text().count("is running: 2 peers") if log.exists() else 0


@pytest.fixture(scope="module")
def shared(root: Path) -> Iterator[Lab]:
    """Start a lab with a VPS for broker and controller, one native node, and one emulated ARM node."""
    with Lab((VPS, PI, HostSpec("pi2", "austin")), controller=CONTROLLER) as lab:
        bind_mounts(lab[PI.name], root, lab)
        lab.start_broker()
        lab.start_agents(VPS.name, "pi2")
        lab.start_controller()
        start_agent(lab, root)
        until_healthy(lab)
        yield lab


@pytest.fixture
def lab(shared: Lab) -> Iterator[Lab]:
    with healthy_fleet(shared) as lab:
        yield lab


def test_agent_on_arm_fails_over_to_the_backup_and_back_to_the_overlay(lab: Lab, root: Path) -> None:
    agent = lab.process(PI.name, "agent")
    assert Path(f"/proc/{agent.pid}/exe").resolve().name.startswith("qemu-aarch64")
    system = node(lab, PI.name)["report"]["system"]
    assert system["memory_bytes"] > system["memory_available_bytes"] > 0
    log_text = agent.log.read_text()
    assert "Traceback" not in log_text
    assert f"this kernel {wording.NO_TIMESTAMPS}" in log_text

    since = HistorySince(lab)
    lab.cut("overlay", PI.name, "pi2")
    until(lambda: kernel_uses(lab, PI.name, "pi2", "backup"), "the emulated Pi's kernel routes over the backup")
    until_settled(lab, "backup", [(PI.name, "pi2")])
    assert ("failover", "pi--pi2") in since.moves((PI.name, "pi2"))
    assert any("metric 10 " in line and "wg0" in line for line in routing_table(lab, PI.name, "pi2"))
    assert lab[PI.name].ping(lab["pi2"].service, count=5).answered == 5

    lab.restore("overlay", PI.name, "pi2")
    until_settled(lab, "overlay", [(PI.name, "pi2")])
    assert kernel_uses(lab, PI.name, "pi2", "overlay")

    result = lab[PI.name].run(vagus_agent(lab, root, "routes", "show"), timeout_s=START_S)
    assert lab["pi2"].service in result.stdout


def test_doctor_command_does_not_crash_under_arm_emulation(lab: Lab, root: Path) -> None:
    result = lab[PI.name].run(vagus_agent(lab, root, "doctor", "--verbose"), check=False, timeout_s=START_S)
    assert result.returncode in (0, 1)
    assert "Traceback" not in result.stdout + result.stderr
    assert "service address" in result.stdout


def test_arm_agent_keeps_its_routes_across_a_restart(lab: Lab, root: Path) -> None:
    lab.cut("overlay", PI.name, "pi2")
    until_settled(lab, "backup", [(PI.name, "pi2")])
    before = routing_table(lab, PI.name, "pi2")
    assert lab.process(PI.name, "agent").stop(20) == 0
    assert routing_table(lab, PI.name, "pi2") == before
    start_agent(lab, root)
    assert routing_table(lab, PI.name, "pi2") == before
