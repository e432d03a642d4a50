"""Real Docker, Podman and user services on a booted host, from setup to uninstalling.

The tests share the host and must run in order. All waiting times are the defaults.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from operator import attrgetter

import pytest

from container_host import PLACEMENTS, SET_UP
from hosts import Hosts, cgroup_roots
from monitored_host import MonitoredHost, build_release
from support.advice_table import AFTER_REBOOT, AS_KIOSK, RUNTIME_FAULTS, WORKLOADS, Fault, container, user_service
from vagus_lab.harness.namespaces import set_cpu_weight
from vagus_lab.polling import until

# Without the trap, a shutdown would wait 90 s for the container.
SERVES = "trap 'exit 0' TERM; sleep 99999 & wait"
TITLE = attrgetter("title")
_ASK_HELPER = """runuser -u vagus-agent -- python3 -c '
import socket
helper = socket.socket(socket.AF_UNIX); helper.connect("/run/vagus-workloads.sock")
helper.send(b"{}\\n"); print(helper.makefile().read())'"""


@pytest.fixture(scope="module")
def vps(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> MonitoredHost:
    """Return a host with workloads that are healthy, stopped by their owner, finished, or updated."""
    release = build_release(tmp_path_factory.mktemp("dist"))
    vps = MonitoredHost(booted("austin", placements=PLACEMENTS, real_tailscale=True), "austin", release)
    vps.run(SET_UP)
    vps.install()
    # The root disk belongs to the machine that runs the tests.
    vps.run("vagusctl health ignore /")
    vps.owner.create_user()
    for runtime in ("docker", "podman"):
        options = "--restart always --health-cmd true -e KEY=hunter2 -l key=hunter2"
        web = container(runtime, f"{runtime}-web", options, f"{SERVES}; echo hunter2")
        vps.run(f"{web}; {runtime} stop -t 0 {runtime}-web; {runtime} rm {runtime}-web; {web}")
        vps.run(f"{container(runtime, f'{runtime}-off', '--restart always')}; {runtime} stop -t 0 {runtime}-off")
        vps.run(container(runtime, f"{runtime}-job", "--restart on-failure", "true"))
    vps.run(container("sudo -iu kiosk podman", "rootless-web", "--restart always", SERVES))
    off = container("sudo -iu kiosk podman", "rootless-off", "--restart unless-stopped")
    vps.run(f"{off}; sudo -iu kiosk podman stop -t 0 rootless-off")
    vps.run(user_service("music.service", "ExecStart=sleep infinity", "Restart=always"))
    vps.run(user_service("poll.service", "ExecStart=true", "Restart=always", "RestartSec=20"))
    vps.run(f"{AS_KIOSK} systemd-run --user --unit sync --on-calendar '*:*:0/20' --timer-property AccuracySec=1 true")
    return vps


@pytest.fixture(scope="module")
def broken(vps: MonitoredHost) -> None:
    assert vps.owner.notifications() == []
    # A notification has advice for at most four faults, so no more than that may be waiting at once.
    for index, fault in enumerate(WORKLOADS):
        if index >= 4:
            vps.owner.wait_for(WORKLOADS[index - 4].title)
        vps.run(fault.cause)
    for fault in WORKLOADS:
        vps.owner.wait_for(fault.title)


@pytest.mark.parametrize("runtime", ["docker", "podman"])
def test_helper_passes_states_but_no_secrets(vps: MonitoredHost, runtime: str) -> None:
    answer = vps.run(_ASK_HELPER.format(f"{runtime} 0"))
    assert "hunter2" not in answer
    states = {each["name"].removeprefix(f"{runtime}-"): each["state"] for each in json.loads(answer)["workloads"]}
    assert states.pop("web") in ("starting", "running")
    assert states == {"off": "stopped", "job": "stopped"}
    vps.run("runuser -u vagus-agent -- test ! -w /run/docker.sock")


def test_only_the_broken_workloads_are_reported(vps: MonitoredHost, broken: None) -> None:
    """The healthy workloads are older than the broken ones, so an alarm about them would have come first."""
    assert len(vps.node()["health"]) == len(WORKLOADS), vps.node()["health"]
    sent = "\n".join(vps.owner.notifications())
    assert [name for name in ("-web", "-off", "-job", "music.", "poll.", "sync.", "cannot watch") if name in sent] == []


@pytest.mark.parametrize("fault", WORKLOADS, ids=TITLE)
def test_advice_runs_and_shows_the_cause(vps: MonitoredHost, broken: None, fault: Fault) -> None:
    vps.owner.follow_advice(fault)


def test_busy_container_is_named(vps: MonitoredHost) -> None:
    # The agent names only what uses a good part of a core, which a busy test machine would not give to the host.
    for root in cgroup_roots():
        set_cpu_weight(root / vps.dir.name, 8)
    vps.run(container("docker", "encoder", "", "for n in $(seq $((3 * $(nproc)))); do yes >/dev/null & done; sleep 60"))

    def names_container() -> bool:
        return any(each["name"] == "container encoder" for each in vps.node()["report"]["system"].get("busiest", ()))

    until(names_container, "the busy container to be named", every_s=3)
    vps.run("docker rm -f encoder")


def test_hanging_dockerd_and_unwatched_podman_are_reported_and_delay_nothing_else(vps: MonitoredHost) -> None:
    vps.owner.cause(RUNTIME_FAULTS)
    vps.run(f"vagusctl health require user:kiosk/music.service; {AS_KIOSK} systemctl --user stop music")
    vps.owner.wait_for("music.service")
    for fault in RUNTIME_FAULTS:
        vps.owner.follow_advice(fault)
    for fault in RUNTIME_FAULTS:
        vps.owner.wait_for(fault.ends)


def test_after_a_reboot_only_the_containers_that_ran_and_stay_down_are_reported(vps: MonitoredHost) -> None:
    vps.run("vagusctl health reset user:kiosk/music.service")
    # The advice for an earlier fault has enabled this unit.
    vps.run(f"{AS_KIOSK} systemctl --user disable podman-restart")
    vps.owner.cause(())
    vps.host.reboot()
    vps.owner.follow_advice(AFTER_REBOOT)
    sent = "\n".join(vps.owner.notifications())
    assert [name for name in ("docker-web", "podman-web", "-off", "-job", "cannot watch") if name in sent] == []
    vps.owner.wait_for(AFTER_REBOOT.ends)
    # The advice has made it start at boot.
    vps.host.reboot()

    def are_running() -> bool:
        return "podman-web" in vps.run("podman ps") and "rootless-web" in vps.run("sudo -iu kiosk podman ps")

    until(are_running, "Podman to start the containers", every_s=3)


def test_uninstalling_removes_the_helper_and_leaves_the_containers(vps: MonitoredHost) -> None:
    vps.run("vagus-agent uninstall --yes")
    assert vps.run("find /etc /run/*.sock -name 'vagus-workloads*' -o -name watch-containers") == ""
    assert "podman-web" in vps.run("podman ps")
