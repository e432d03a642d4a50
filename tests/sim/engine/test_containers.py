"""Follows the faults of containers and user services from the agent's probe to the notifications."""

from __future__ import annotations

import re
import shutil

import pytest
from msgspec.structs import replace

from sim.engine.health_harness import HEALTHY_UNITS, NOON, HealthHarness, on_a
from unit.agent.workloads.inspected import NEVER, STARTED, checked, details, restarted_after, task, unit
from unit.agent.workloads.workload_machine import WorkloadMachine, workload_machine
from vagus_agent.workloads import helper
from vagus_controller.config import HealthRule, Window
from vagus_controller.settings.loader import validation_errors
from vagus_protocol.messages import Disk

RUNNING, STOPPED = details("running"), details("exited")
HOME = ("pihole", "assistant", "vault")


class Kiosk:
    def __init__(self, machine: WorkloadMachine) -> None:
        self.machine, self.fleet, self.polls = machine, HealthHarness(step_s=30.0), 0
        # The other fields of the node's reports, and the texts of the latest notifications.
        self.fields, self.texts = {}, ""
        self.fleet.live(420)

    def live(self, minutes, before_poll=lambda: None):
        """Return the titles of the new notifications, one to a line."""
        sent = []
        for _ in range(round(60 * minutes / self.fleet.step_s)):
            self.polls += 1
            before_poll()
            self.machine.poll(self.fleet.now)
            workloads = self.machine.probe.for_report(None, self.fleet.now)
            sent += self.fleet.live(self.fleet.step_s, on_a(workloads=workloads, **self.fields))
        self.texts = "\n".join(each.text for each in sent)
        return "\n".join(each.title for each in sent)

    def crash(self):
        self.machine.set_viewer("waiting", self.polls)

    def require(self, *names):
        rules = [HealthRule(scope="node", target="a", name=name, action="require") for name in names]
        assert not any(map(validation_errors, rules))
        self.fleet.set_rules(*rules)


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
    kiosk.machine.restart_agent()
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


def began_min(text):
    return int(re.search(r"egan (\d+) min ago", text)[1])


def test_failed_job_of_a_user_is_reported_until_it_succeeds_and_a_stock_desktop_is_silent(kiosk):
    machine = kiosk.machine
    (machine.cgroups / "pipewire.service").mkdir(parents=True)
    desktop = (
        unit("pipewire.service", "active", "/usr/lib/systemd/user")
        + unit("xdg-desktop-portal.service", "failed", "/usr/lib/systemd/user")
        + unit("app-print@autostart.service", "failed", "/run/user/0/systemd/generator.late")
        + unit("snap.firmware-updater.notifier.service", "failed", "/etc/xdg/systemd/user")
    )

    def backup(state, minutes):
        machine.answers["systemd 0"] = {"workloads": helper.parse_services(desktop + unit("restic.service", state))}
        machine.run_service("restic.service")
        return kiosk.live(minutes)

    assert backup("inactive", 5) == ""
    # The job starts again before its failure has lasted for the hold time.
    assert (
        backup("failed", 1) + backup("activating", 3)
        == "[test] warning: user service restic.service of root failed on a"
    )
    assert "USER_UNIT=restic.service" in kiosk.texts
    assert backup("activating", 10) == ""
    assert "restic.service of root on a has ended" in backup("inactive", 4)


@pytest.fixture
def podman(kiosk):
    """Return a function that sets the containers of the user 54321, who is logged in."""
    machine = kiosk.machine
    machine.write("usr/bin/podman", "")
    machine.write("sys/fs/cgroup/user.slice/user-54321.slice/user@54321.service/cgroup.procs", "")
    machine.answers |= {"podman 0": {}, "systemd 54321": {}}
    return lambda **containers: machine.set_containers("podman 54321", **containers)


@pytest.mark.parametrize("shows_stops", [False, True], ids=["podman 4", "podman 5"])
@pytest.mark.parametrize("killed", [STOPPED, details("exited", FinishedAt=NEVER)], ids=["shutdown", "power cut"])
def test_after_a_reboot_only_the_podman_container_that_ran_is_reported(kiosk, podman, shows_stops, killed):
    # An earlier reboot has erased who stopped the container "old".
    podman(shows_stops=shows_stops, web=RUNNING, off=RUNNING, old=STOPPED)
    assert kiosk.live(1) == ""
    podman(shows_stops=shows_stops, web=RUNNING, off=details("exited", StoppedByUser=shows_stops), old=STOPPED)
    assert kiosk.live(4) == ""
    kiosk.machine.reboot()
    podman(shows_stops=shows_stops, web=killed, off=STOPPED, old=STOPPED)
    assert kiosk.live(4) == "[test] warning: container web of 54321 has died on a"
    assert "enable-linger 54321 && sudo systemctl --user -M 54321@ enable podman-restart`" in kiosk.texts
    kiosk.machine.reboot()
    assert kiosk.live(4) == ""


def test_containers_that_a_logout_has_ended_are_reported_until_they_run_again(kiosk, podman):
    podman(web=RUNNING, shell=details("running", "no"))
    kiosk.live(1)
    podman(web=STOPPED, shell=details("exited", "no"))
    shutil.rmtree(kiosk.machine.root / "sys/fs/cgroup/user.slice")
    assert kiosk.live(4) == "[test] warning: container web of 54321 has died on a"
    kiosk.machine.reboot()
    assert kiosk.live(8) == ""
    podman(web=RUNNING)
    assert "has ended" in kiosk.live(4)


def test_podman_without_its_socket_stays_a_blind_spot_after_a_reboot(kiosk, podman):
    kiosk.machine.answers["podman 54321"] = {"cause": "no-socket"}
    assert kiosk.live(4) == ""
    podman(web=RUNNING)
    kiosk.machine.answers["podman 54321"] = {"cause": "no-socket"}
    assert "cannot watch the container runtime Podman of 54321" in kiosk.live(4)
    kiosk.machine.reboot()
    assert kiosk.live(6) == ""


def test_failed_start_in_docker_is_silent_if_the_owner_had_stopped_the_container(kiosk):
    failed = details("exited", Error="no such device")
    kiosk.machine.set_containers(off=STOPPED, zigbee=RUNNING)
    kiosk.live(1)
    kiosk.machine.set_containers(off=failed, zigbee=failed)
    assert kiosk.live(4) == "[test] warning: container zigbee has died on a"
    kiosk.machine.set_containers(off=failed, zigbee=details("exited", "no", Error="no such device"))
    assert "container zigbee on a has ended" in kiosk.live(4)


@pytest.mark.parametrize("runtime", ["docker", "podman"])
@pytest.mark.parametrize("started_at", [NEVER, STARTED])
def test_advice_for_a_failed_start_shows_the_error_on_the_node_only(kiosk, runtime, started_at):
    error = "failed to mount local volume: data: user=pi,password=hunter2: permission denied"
    failed = details("created", Error=error, StartedAt=started_at)
    kiosk.machine.write("usr/bin/podman", "")
    kiosk.machine.restart_agent()
    kiosk.machine.set_containers(f"{runtime} 0", media=failed)
    assert "container media" in kiosk.live(4)
    assert f"`sudo {runtime} inspect -f '{{{{.State.Error}}}}' media`" in kiosk.texts
    assert "logs" not in kiosk.texts
    assert "hunter2" not in repr(kiosk.machine.answers)


def test_advice_for_a_swarm_task_that_cannot_start_lists_the_tasks(kiosk):
    now = NOON + kiosk.fleet.now
    failed = task(now - 600, 128)
    failed["State"] |= {"Status": "created", "StartedAt": NEVER, "Error": "no such file"}
    reading = helper.read_swarm_service([failed], runs_nowhere=True, now=now)
    kiosk.machine.answers["docker 0"] = {"workloads": [{"name": "shop_web", **reading}]}
    assert "container shop_web" in kiosk.live(4)
    assert "docker service ps --no-trunc shop_web`" in kiosk.texts


def restarted(kiosk, container, every_min):
    """Return a function for `Kiosk.live` that restarts a container from outside."""

    def restart():
        if kiosk.polls % round(every_min * 60 / kiosk.fleet.step_s) == 0:
            kiosk.machine.end_supervisor("vpn")
        kiosk.machine.set_containers(vpn=container)

    return restart


def test_container_that_never_becomes_healthy_is_reported_although_a_watchdog_restarts_it(kiosk):
    assert (
        kiosk.live(9, restarted(kiosk, checked("starting"), 1.5)) == "[test] warning: container vpn is unhealthy on a"
    )
    assert began_min(kiosk.texts) >= 5
    kiosk.machine.set_containers(vpn=checked("healthy"))
    assert "has ended" in kiosk.live(4)


def test_container_that_never_leaves_its_start_is_reported(kiosk):
    kiosk.machine.set_containers(vpn=checked("starting"))
    assert kiosk.live(14) == ""
    assert kiosk.live(5) == "[test] warning: container vpn is unhealthy on a"


@pytest.mark.parametrize(("health", "fault"), [("starting", "is unhealthy"), ("healthy", "keeps restarting")])
def test_three_restarts_after_failed_health_checks_are_one_alert(kiosk, health, fault):
    kiosk.machine.set_containers(vpn=checked("healthy"))
    assert kiosk.live(2) == ""
    watchdog = restarted(kiosk, restarted_after(health, 1, 1, 1), 1.5)
    assert kiosk.live(9, watchdog) == f"[test] warning: container vpn {fault} on a"
    assert kiosk.live(30, watchdog) == ""
    kiosk.machine.set_containers(vpn=restarted_after("healthy", 1, 1, 1))
    assert "has ended" in kiosk.live(10)


def test_owner_may_restart_a_healthy_container_many_times(kiosk):
    assert kiosk.live(20, restarted(kiosk, restarted_after("healthy", 0, 0, 1), 1.5)) == ""


def test_slow_start_is_silent_if_the_health_check_allows_it(kiosk):
    kiosk.machine.set_containers(cloud=checked("starting", StartPeriod=1800), rare=checked("starting", Interval=3600))
    assert kiosk.live(25) == ""


def test_restarts_from_outside_are_a_loop_once_they_continue_for_hours(kiosk):
    kiosk.fleet.step_s = 300.0
    assert kiosk.live(60, restarted(kiosk, RUNNING, 5)) + kiosk.live(60) == ""
    assert kiosk.live(300, restarted(kiosk, RUNNING, 60)) + kiosk.live(60) == ""
    assert kiosk.live(150, restarted(kiosk, RUNNING, 20)) == "[test] warning: container vpn keeps restarting on a"
    kiosk.machine.restart_agent()
    assert "resolved" not in kiosk.live(180, restarted(kiosk, RUNNING, 20))
    assert "has ended" in kiosk.live(75)


def test_unreadable_container_is_named_and_its_fault_does_not_end(kiosk):
    kiosk.machine.set_containers(old=STOPPED, wiki=checked("unhealthy"))
    assert "wiki is unhealthy" in kiosk.live(4)
    kiosk.machine.answers["docker 0"]["workloads"][1] = {"name": "wiki", "state": "unreadable"}
    assert kiosk.live(8) == "[test] warning: vagus cannot watch container wiki on a"


def test_stack_that_crashes_is_one_message_with_the_time_of_the_first_crash(kiosk):
    def crash():
        # The two that need the database crash a minute later.
        late = details("restarting", restarts=kiosk.polls - 3) if kiosk.polls > 3 else RUNNING
        kiosk.machine.set_containers(db=details("restarting", restarts=kiosk.polls), server=late, worker=late)

    kiosk.fields = {"uptime_s": 600.0}
    [title] = kiosk.live(7, crash).splitlines()
    assert title.endswith("container db keeps restarting on a, and 2 more faults (server, worker)")
    assert began_min(kiosk.texts) >= 2
    assert all(f"docker logs --tail 50 {name}`" in kiosk.texts for name in ("db", "server", "worker"))
    # The loops began after the boot, so their end needs no extra wait.
    kiosk.machine.set_containers(db=RUNNING, server=RUNNING, worker=RUNNING)
    [title] = kiosk.live(6).splitlines()
    assert "container db on a has ended, and 2 more faults" in title


def test_crashing_swarm_service_is_reported_under_its_name_and_an_update_is_silent(kiosk):
    def replace_task(exit_code):
        now = NOON + kiosk.fleet.now
        tasks = [*(task(now - age_s, exit_code) for age_s in (30, 20, 10)), task(now)]
        kiosk.machine.process(100 + kiosk.polls, "containerd-shim", "-namespace", "moby", "-id", tasks[-1]["Id"])
        reading = helper.read_swarm_service(tasks, runs_nowhere=False, now=now)
        kiosk.machine.answers["docker 0"] = {"workloads": [{"name": "shop_web", **reading}]}

    assert kiosk.live(5, lambda: replace_task(143)) == ""
    assert kiosk.live(5, lambda: replace_task(1)) == "[test] warning: container shop_web keeps restarting on a"
    assert "docker service logs --tail 50 shop_web`" in kiosk.texts


@pytest.mark.parametrize("service", ["docker", "snap.docker.dockerd"])
def test_failed_docker_explains_its_socket_and_its_containers(kiosk, service):
    machine, healthy = kiosk.machine, dict.fromkeys(HOME, RUNNING)
    machine.set_containers(**healthy, tunnel=checked("unhealthy"))
    kiosk.require(*(f"container:{name}" for name in HOME))
    assert "tunnel is unhealthy" in kiosk.live(4)
    machine.reboot()
    kiosk.fields = {"units": replace(HEALTHY_UNITS, failed=(f"{service}.service", f"{service}.socket"))}
    assert kiosk.live(8) == f"[test] warning: {service}.service failed on a"
    assert all(name in kiosk.texts for name in (*HOME, f"{service}.socket"))
    kiosk.fields = {}
    kiosk.live(0.5)
    machine.start_docker()
    machine.set_containers(**healthy, tunnel=checked("unhealthy"))
    [title] = kiosk.live(6).splitlines()
    assert title.endswith(f"{service}.service on a is no longer failing")


def test_container_that_outlives_dockerd_is_not_called_stopped(kiosk):
    kiosk.machine.set_containers(pihole=RUNNING)
    kiosk.require("container:pihole")
    kiosk.live(1)
    shutil.rmtree(kiosk.machine.root / "proc/10")
    assert kiosk.live(5) == ""


def test_nightly_stops_share_their_messages_and_suggest_a_window_that_silences_them(kiosk):
    kiosk.require(*(f"container:{name}" for name in HOME))
    states = dict.fromkeys(HOME, RUNNING)
    kiosk.machine.set_containers(**states)

    def night():
        kiosk.fleet.step_s = 3600.0
        titles = [kiosk.live(23 * 60)]
        kiosk.fleet.step_s, texts = 30.0, ""
        # The backup stops and starts the containers one after another.
        for state, minutes in ((STOPPED, 8.5), (RUNNING, 8.5)):
            for name in HOME:
                states[name] = state
                kiosk.machine.set_containers(**states)
                titles.append(kiosk.live(0.5))
            titles.append(kiosk.live(minutes))
            texts += kiosk.texts
        kiosk.fleet.step_s = 1200.0
        titles.append(kiosk.live(40))
        return "\n".join(filter(None, titles)).splitlines(), re.findall(r"windows add '(.*?)' --node a", texts)

    for _ in range(2):
        titles, windows = night()
        assert (len(titles), windows) == (2, [])
    [_], [times] = night()
    failover = replace(kiosk.fleet.config.failover, windows=(Window(at=times, reason="backup"),))
    kiosk.fleet = HealthHarness(*kiosk.fleet.config.health, step_s=30.0)
    kiosk.fleet.config = replace(kiosk.fleet.config, failover=failover)
    kiosk.fleet.engine.reconfigure(kiosk.fleet.config)
    kiosk.machine.restart_agent()
    assert kiosk.live(7) == ""
    assert night() == ([], [])


@pytest.mark.parametrize(("mount", "has_advice"), [("/", True), ("/mnt/photos", False)])
def test_advice_for_a_full_disk_leads_to_the_logs_and_images_of_containers(kiosk, mount, has_advice):
    kiosk.machine.set_containers(pihole=RUNNING)
    disks = {each: Disk(mount=each, used=0.4, free_bytes=1 << 34) for each in ("/", "/mnt/photos")}
    kiosk.fields = {"disks": tuple((disks | {mount: Disk(mount=mount, used=1.0, free_bytes=0)}).values())}
    assert f"disk {mount} is full" in kiosk.live(2)
    assert ["docker system df" in kiosk.texts, "-json.log" in kiosk.texts] == [has_advice] * 2


def test_advice_for_a_hanging_docker_names_the_unit_of_its_snap(kiosk):
    kiosk.machine.write("proc/10/cgroup", "0::/system.slice/snap.docker.dockerd.service\n")
    kiosk.machine.answers["docker 0"] = {"cause": "hangs"}
    assert "Docker is not responding" in kiosk.live(4)
    assert "`sudo systemctl restart snap.docker.dockerd`" in kiosk.texts


def test_restart_loop_of_a_system_service_is_dated_by_its_first_restart(kiosk):
    kiosk.fields = {"units": replace(HEALTHY_UNITS, restarting=("web.service",), restarting_s={"web.service": 600.0})}
    assert "web.service keeps restarting" in kiosk.live(2)
    assert began_min(kiosk.texts) >= 10
