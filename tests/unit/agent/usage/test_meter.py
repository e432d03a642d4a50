"""Tests which workloads the meter finds, and where it takes their figures from."""

from __future__ import annotations

import os

import pytest

from unit.agent.usage.usage_machine import CARD, MB, PAGE, SSD
from vagus_agent.usage.meter import rough
from vagus_agent.usage.pods import owner_name
from vagus_protocol.messages import UsageRow

ID, OTHER_ID = "ab" * 32, "cd" * 32
UID, OTHER_UID = "0f6c1a52-7d0e-4b1c-9a55-3e2f8c7d6b10", "1a2b3c4d-0000-4b1c-9a55-3e2f8c7d6b10"
SLICE_UID = UID.replace("-", "_")
PI = "user.slice/user-1000.slice"
WEB = "system.slice/web.service"


@pytest.mark.parametrize(
    ("path", "name"),
    [
        (WEB, "web.service"),
        (f"system.slice/docker-{ID}.scope", "container:web"),
        (f"docker/{ID}", "container:web"),
        (f"docker/{OTHER_ID}", "container:cdcdcdcdcdcd"),
        (f"machine.slice/libpod-{ID}.scope", "container:web"),
        (f"{PI}/user@1000.service/user.slice/libpod-{ID}.scope", "container:web"),
        (f"{PI}/user@1000.service/user.slice/user-libpod_pod_{OTHER_ID}.slice/libpod-{ID}.scope", "container:web"),
        ("lxc.payload.guest", "container:guest"),
        (f"kubepods/burstable/pod{UID}", "pod:media/jellyfin"),
        (f"kubepods.slice/kubepods-pod{SLICE_UID}.slice", "pod:media/jellyfin"),
        (f"kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod{SLICE_UID}.slice", "pod:media/jellyfin"),
        ("system.slice/system-postgresql.slice/postgresql@15-main.service", "postgresql@15-main.service"),
        (r"system.slice/system-wg\x2dquick.slice/wg-quick@wg0.service", "wg-quick@wg0.service"),
        (f"{PI}/user@1000.service/app.slice/music.service", "user:pi/music.service"),
        (f"{PI}/session-4.scope", "session:pi"),
    ],
)
def test_workload_gets_the_figures_of_its_cgroup(machine, path, name):
    machine.names[ID] = "container:web"
    machine.pod_log("media", "jellyfin-7d4b9c8f6d-x2k9p", UID)
    machine.cgroup(path, 500, 10 * MB, {CARD: 900 * MB})
    machine.cgroup(f"{path}/child.service", 400)
    machine.measure()
    machine.cgroup(path, 518, 400 * MB, {CARD: 906 * MB})
    assert machine.measure() == {name: UsageRow(name, 0.3, 400 * MB, 100_000)}


def test_sessions_and_connections_share_a_row_and_supervisors_have_none(machine):
    connections = r"system.slice/system-vagus\x2dworkloads.slice"
    machine.cgroup(connections, memory=5 * MB)
    for path in (
        f"{connections}/vagus-workloads@12-345-999.service",
        f"{connections}/vagus-workloads@13-345-999.service",
        *(f"{PI}/{name}" for name in ("session-4.scope", "session-c1.scope", "user@1000.service/init.scope")),
        f"machine.slice/libpod-conmon-{ID}.scope",
    ):
        machine.cgroup(path)
    memory = {name: row.memory_bytes for name, row in machine.measure().items()}
    assert memory == {"vagus-workloads@.service": 5 * MB, "session:pi": 3 * MB}


def test_without_the_memory_controller_memory_and_writes_come_from_the_processes(machine):
    machine.controllers.remove("memory")
    machine.cgroup(WEB, 500, pids=[10])
    machine.cgroup(f"{WEB}/workers", pids=[11, 12])
    machine.process(10, pages=1020)
    machine.process(11, pages=2020)
    machine.measure()
    # Without the memory controller, the I/O controller misses all buffered writes.
    machine.cgroup(WEB, 530, written={CARD: 0}, pids=[10])
    assert machine.measure() == {"web.service": UsageRow("web.service", 0.5, rough(3020 * PAGE), 3000)}


def test_without_the_io_controller_only_writes_come_from_the_threads(machine):
    machine.controllers.remove("io")
    machine.cgroup(WEB, memory=7 * MB, pids=[10])
    assert machine.measure() == {"web.service": UsageRow("web.service", 0, 7 * MB, 1000)}


def test_cgroup_v1_counts_a_child_once_whether_it_runs_or_has_ended(machine):
    machine.use_cgroup_v1()
    machine.cgroup(WEB, pids=[10])
    machine.process(10, 500)
    machine.measure()
    machine.cgroup(WEB, pids=[10, 11])
    machine.process(11, 30, parent=10, started_s=machine.uptime_s + 5)
    assert machine.measure()["web.service"] == UsageRow("web.service", 0.5, rough(180 * PAGE), 2000)
    machine.end_process(11)
    machine.cgroup(WEB, pids=[10])
    machine.process(10, 506, children_s=36)
    assert machine.measure()["web.service"].cpu == 0.2


@pytest.mark.parametrize("parent", ["init.scope", "system.slice/ssh.service"])
def test_cgroup_v1_does_not_charge_an_ended_workload_to_the_process_that_started_it(machine, parent):
    machine.use_cgroup_v1()
    machine.cgroup(parent, pids=[1])
    machine.process(1, 5)
    if parent != "init.scope":
        machine.cgroup(WEB, pids=[10])
        machine.process(10, 2, parent=1)
    machine.measure()
    if parent != "init.scope":
        machine.end_process(10)
        machine.remove(WEB)
    machine.process(1, 11, children_s=25)
    assert machine.measure()[parent.rpartition("/")[2]].cpu == 0.1


@pytest.mark.parametrize("new_cpu_s", [6, 30])
def test_restarted_service_counts_from_zero(machine, new_cpu_s):
    machine.cgroup(WEB, 20, written={CARD: 900 * MB})
    machine.measure()
    machine.remove(WEB)
    machine.cgroup(WEB, new_cpu_s, written={CARD: 6 * MB})
    assert machine.measure()["web.service"] == UsageRow("web.service", new_cpu_s / 60, MB, 100_000)


def test_container_without_a_cgroup_is_taken_out_of_the_service_that_holds_it(machine):
    machine.names[ID], machine.containers[11] = "container:web", ID
    for minute in range(2):
        machine.cgroup(WEB, 33 * minute, 900 * MB, pids=[10, 11])
        machine.cgroup("system.slice/cron.service", 6 * minute, pids=[12])
        machine.process(10, 3 * minute, 100)
        machine.process(11, 30 * minute, 5000)
        rows = machine.measure()
    assert set(rows.values()) == {
        UsageRow("web.service", 0.05, rough(100 * PAGE), 1000),
        UsageRow("container:web", 0.5, rough(5000 * PAGE), 1000),
        UsageRow("cron.service", 0.1, MB, 0),
    }


def test_pod_keeps_its_docker_containers(machine):
    machine.names[ID], machine.containers[11] = "container:k8s_main_jellyfin-7d4b9c8f6d-x2k9p", ID
    machine.pod_log("media", "jellyfin-7d4b9c8f6d-x2k9p", UID)
    machine.cgroup(f"kubepods/pod{UID}", 30, 400 * MB)
    machine.cgroup(f"kubepods/pod{UID}/{ID}", pids=[11])
    machine.process(11)
    assert list(machine.measure().values()) == [UsageRow("pod:media/jellyfin", 0.5, 400 * MB, 0)]


def test_pods_of_a_rollout_share_a_row_and_a_late_name_causes_no_spike(machine):
    machine.pod_log("media", "jellyfin-7d4b9c8f6d-x2k9p", UID)
    machine.cgroup(f"kubepods/pod{UID}")
    machine.cgroup(f"kubepods/pod{OTHER_UID}", 600)
    assert [row.memory_bytes for row in machine.measure().values()] == [MB]
    machine.pod_log("media", "jellyfin-5c6f7b8d9-qq7zt", OTHER_UID)
    assert list(machine.measure().values()) == [UsageRow("pod:media/jellyfin", 0, 2 * MB, 0)]


@pytest.mark.parametrize(
    ("pod", "name"),
    [
        ("coredns-ccb96694c-5wqzn", "coredns"),
        ("home-assistant-db-7d4b9c8f6d-x2k9p", "home-assistant-db"),
        ("node-exporter-x2k9p", "node-exporter"),
        ("postgres-0", "postgres-0"),
        ("backup-29991840-8hv2m", "backup"),
        ("kube-apiserver-tokyo", "kube-apiserver-tokyo"),
        *((f"{'a' * size}-7d4b9c8f6d-"[:58] + "x2k9p", "a" * min(size, 58)) for size in (46, 47, 52, 56, 57, 60)),
        (f"{'a' * 52}-29991840-"[:58] + "8hv2m", "a" * 52),
    ],
)
def test_pod_is_named_after_its_owner(pod, name):
    assert owner_name(pod) == name


def test_writes_count_once_on_physical_disks_and_the_card_has_its_own_figure(machine):
    ticks = os.sysconf("SC_CLK_TCK")
    for minute in range(2):
        card, ssd = minute * 512 * 60, minute * 512 * 600
        machine.write("proc/stat", f"cpu  {minute * 45 * ticks} 0 {minute * 15 * ticks} {minute * 9999} 77 0 0 5 0 0\n")
        machine.disk("mmcblk0", CARD, card)
        machine.disk("sda", SSD, ssd)
        machine.disk("dm-0", "254:0", ssd, is_physical=False)
        machine.cgroup(WEB, written={CARD: card, SSD: ssd, "254:0": ssd})
        rows = machine.measure()
    assert (machine.total, rows["web.service"]) == (
        UsageRow("", 1, None, 5630, 512),
        UsageRow("web.service", 0, MB, 5630, 512),
    )


def test_odd_cgroup_name_becomes_printable_and_short(machine):
    machine.cgroup(f"{PI}/user@1000.service/app.slice/" + os.fsdecode(b"\xff\\x1b" + b"a" * 200 + b".service"))
    [name] = machine.measure()
    assert name.isprintable()
    assert len(name) <= 120


def test_machine_without_cgroups_has_no_rows(machine):
    machine.use_cgroup_v1()
    assert machine.measure() == {}
