"""Follows faults of disks and systemd units from the agent's collectors to the notification.

The collectors read a copy of /proc and /sys in a temporary directory, and the controller has its default settings.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.health_harness import HealthHarness, on_a
from unit.agent.collectors.scripted_bus import ScriptedBus
from vagus_agent.collectors.disks import DiskProbe
from vagus_agent.collectors.hang_guard import HangGuard
from vagus_agent.collectors.units import UnitProbe
from vagus_agent.collectors.wear import worn_disks
from vagus_controller.config import HealthRule
from vagus_protocol.messages import Units

POD_VOLUME = "/var/lib/kubelet/pods/7/volumes/kubernetes.io~csi/pvc-1/mount"
MIRROR = "md0 : active raid1 sda1[0]\n      1942 blocks super 1.2 [2/1] [U_]\n"


class Machine:
    """Node a. `usage` maps a mount point to its used share, or to the errno with which reading it fails."""

    def __init__(self, root: Path) -> None:
        self.root, self.fleet, self.bus = root, HealthHarness(), ScriptedBus()
        self.usage: dict[str, float | OSError] = {}
        self.booted_at = self.fleet.now - 86_400
        self._mounts: dict[str, str] = {}
        self.mount("/", "ext4 /dev/root rw")
        self.start_agent()
        self._fault = self._report

    def start_agent(self) -> None:
        self._disks = DiskProbe(f"{self.root}/proc", f"{self.root}/sys", f"{self.root}/fstab", HangGuard(), self._read)
        self._units = UnitProbe(self.bus, str(self.root))

    def write(self, name: str, text: str) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def mount(self, point: str, description: str, root: str = "/", flags: str = "ro") -> None:
        """Add or change a mount. `flags` are those that PID 1 sees: the agent's sandbox makes every mount "ro"."""
        self._mounts[point] = f"{root} {point} {flags} - {description}"
        lines = "".join(f"1 1 8:{number} {line}\n" for number, line in enumerate(self._mounts.values()))
        self.write("proc/1/mountinfo", lines)
        self.write("proc/self/mountinfo", lines.replace(" rw - ", " ro - "))

    def statvfs(self, point: str) -> os.statvfs_result:
        if isinstance(used := self.usage.get(point, 0.2), OSError):
            raise used
        free = round(100_000 * (1 - used))
        return os.statvfs_result((4096, 4096, 100_000, free, free, 0, 0, 0, 0, 255))

    def live(self, seconds: float = 400) -> str:
        """Return the notifications of the next `seconds`."""
        return "\n".join(f"{each.what}: {each.title}\n{each.text}" for each in self.fleet.live(seconds, self._fault))

    def _read(self, path: str) -> str | None:
        return Path(path).read_text() if os.path.isfile(path) else None

    def _report(self, node: str, since_s: float) -> dict[str, Any]:
        if node != "a":
            return {}
        if since_s % 60 == 10:
            self._disks.rescan()
        self._units.poll(self.fleet.now)
        found = self._disks.read([])
        return {
            "disks": found.disks,
            "unread": found.unread,
            "damaged_mounts": found.damaged,
            "omitted_mounts": found.omitted,
            "degraded_raids": found.raids,
            "degraded_pools": found.pools,
            "worn_disks": tuple(worn_disks(f"{self.root}/sys", self._read)),
            "units": self._units.latest,
            "uptime_s": self.fleet.now - self.booted_at,
        }


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = Machine(tmp_path)
    monkeypatch.setattr(os, "statvfs", machine.statvfs)
    return machine


# --- file systems ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("point", "root"), [("/tmp", "/systemd-private-1-vagus-agent.service-a/tmp"), ("/run", "/"), ("/srv/cache", "/")]
)
def test_full_tmpfs_outside_fstab_is_notified(machine: Machine, point: str, root: str) -> None:
    machine.mount(point, "tmpfs tmpfs rw", root)
    assert machine.live() == ""
    machine.usage[point] = 1.0
    assert f"disk {point} is full" in machine.live(120)
    machine.usage[point] = 0.1
    assert "over: " in machine.live()


def test_last_of_many_file_systems_is_watched(machine: Machine) -> None:
    for number in range(200):
        machine.mount(f"/tank/{number:03}", f"zfs tank/{number} rw")
    assert machine.live(180) == ""
    machine.usage["/tank/199"] = 1.0
    assert "disk /tank/199 is full" in machine.live(120)


def test_limit_of_a_report_is_notified_and_ends_no_fault(machine: Machine) -> None:
    machine.mount("/data", "ext4 /dev/sda1 rw")
    machine.usage["/data"] = 0.91
    assert "disk /data is filling up" in machine.live()
    for number in range(300):
        machine.mount(f"/tank/{number}", f"zfs tank/{number} rw")
        machine.usage[f"/tank/{number}"] = 0.95
    machine.fleet.set_rules(HealthRule(name="/tank/*"))
    sent = machine.live(240)
    assert "cannot watch all file systems" in sent
    assert "over: " not in sent


def test_disk_in_a_closed_directory_is_a_blind_spot(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    machine.mount("/home/pi/media", "ext4 /dev/sda1 rw")
    machine.usage["/home/pi/media"] = PermissionError(errno.EACCES, "")
    monkeypatch.setattr(os, "access", lambda path, _: path != "/home/pi")
    sent = machine.live()
    assert "vagus cannot watch /home/pi/media on a" in sent
    assert "sudo setfacl -m u:vagus-agent:x /home/pi`" in sent
    # The kernel shows this fault to everybody.
    machine.mount("/home/pi/media", "ext4 /dev/sda1 ro")
    assert "disk /home/pi/media turned read-only" in machine.live()
    machine.mount("/home/pi/media", "ext4 /dev/sda1 rw")
    assert "is writable again" in machine.live()
    del machine.usage["/home/pi/media"]
    assert "can watch /home/pi/media on a again" in machine.live()


def test_mount_below_the_private_tmp_is_a_blind_spot_and_not_missing(machine: Machine) -> None:
    machine.write("fstab", "tmpfs /tmp/cache tmpfs size=4m\n")
    machine.mount("/tmp/cache", "tmpfs tmpfs rw")
    machine.mount("/tmp", "tmpfs tmpfs rw", "/systemd-private-1-vagus-agent.service-a/tmp")
    machine.usage["/tmp/cache"] = FileNotFoundError(errno.ENOENT, "")
    sent = machine.live()
    assert ("cannot watch /tmp/cache" in sent, "PrivateTmp=no" in sent, "not mounted" in sent) == (True, True, False)


@pytest.mark.parametrize("file", ["fstab", "proc/mdstat"])
def test_unreadable_source_is_a_blind_spot_and_ends_no_fault(machine: Machine, file: str) -> None:
    machine.write(file, "/dev/sda1 /mnt/usb ext4 nofail\n" if file == "fstab" else MIRROR)
    assert "began: " in machine.live()
    # Root may read every file, but not a directory.
    (machine.root / file).unlink()
    (machine.root / file).mkdir()
    machine.start_agent()
    sent = machine.live()
    assert f"cannot watch {machine.root}/{file}" in sent
    assert "over: " not in sent


def test_crashed_fuse_pool_is_notified(machine: Machine) -> None:
    machine.mount("/srv/pool", "fuse.mergerfs a:b rw,user_id=0,allow_other")
    machine.usage["/srv/pool"] = OSError(errno.ENOTCONN, "")
    assert "sudo umount -l /srv/pool && sudo mount /srv/pool" in machine.live()


def test_pod_volume_is_notified_only_once_it_turns_read_only(machine: Machine) -> None:
    machine.mount(POD_VOLUME, "ext4 /dev/longhorn/pvc-1 rw", flags="rw")
    machine.mount(POD_VOLUME.replace("pvc-1", "read-only-on-purpose"), "ext4 /dev/longhorn/pvc-2 ro")
    machine.usage[POD_VOLUME] = 1.0
    assert machine.live() == ""
    machine.mount(POD_VOLUME, "ext4 /dev/longhorn/pvc-1 ro", flags="rw")
    assert "pvc-1" in machine.live()
    machine.start_agent()
    assert machine.live() == ""


def test_only_the_scratch_disk_of_cloud_init_may_be_absent(machine: Machine) -> None:
    machine.write("fstab", "/dev/sdb /mnt auto defaults,nofail,comment=cloudconfig 0 2\n")
    assert machine.live() == ""
    machine.write("fstab", "/dev/sdb /mnt auto defaults,nofail 0 2\n")
    sent = machine.live()
    assert ("/mnt is not mounted" in sent, "cable and power" in sent) == (True, True)
    assert "`sudo vagusctl health ignore missing-mount:/mnt --node a`" in sent


@pytest.mark.parametrize(
    ("life_time", "pre_eol_info", "detail"), [("0x01 0x0a", "0x01", "over 90% of"), ("0x00 0x00", "0x02", "few spare")]
)
def test_worn_emmc_is_notified_once(machine: Machine, life_time: str, pre_eol_info: str, detail: str) -> None:
    def wear(life_time: str, pre_eol_info: str) -> str:
        for name in ("mmcblk0", "mmcblk0boot0"):
            machine.write(f"sys/block/{name}/device/life_time", life_time)
            machine.write(f"sys/block/{name}/device/pre_eol_info", pre_eol_info)
        return machine.live()

    assert wear("0x09 0x09", "0x01") == ""
    sent = wear(life_time, pre_eol_info)
    assert (sent.count("is wearing out"), detail in sent, "boot0" in sent) == (1, True, False)


# --- redundancy ------------------------------------------------------------------------------------------------------


def add_btrfs(machine: Machine, **files: str) -> None:
    """Mount a btrfs file system on a LUKS volume, beside one on a plain disk."""
    machine.mount("/plain", "btrfs /dev/sdc rw")
    machine.write("sys/fs/btrfs/other/devices/sdc/size", "1")
    machine.write("sys/fs/btrfs/unmounted/devices/sdd/size", "1")
    machine.mount("/pool", "btrfs /dev/mapper/secret rw")
    machine.write("sys/fs/btrfs/uuid/devices/dm-0/dm/name", "secret\n")
    for name, text in files.items():
        machine.write(f"sys/fs/btrfs/uuid/devinfo/2/{name}", text)


def test_advice_for_btrfs_errors_behind_luks_resets_the_counter(machine: Machine) -> None:
    add_btrfs(machine, error_stats="write_errs 0\ncorruption_errs 3\n")
    assert "sudo btrfs device stats -z /pool" in machine.live()
    (machine.root / "sys/fs/btrfs/uuid/devinfo/2/error_stats").unlink()
    assert machine.live() == ""
    add_btrfs(machine, error_stats="write_errs 0\ncorruption_errs 0\n")
    assert "over: " in machine.live()


def test_btrfs_mount_that_matches_no_disk_is_a_blind_spot_and_ends_no_fault(machine: Machine) -> None:
    add_btrfs(machine, missing="1\n", error_stats="corruption_errs 3\n")
    assert "RAID /pool is degraded" in machine.live()
    machine.mount("/pool", "btrfs /dev/disk/by-id/usb-1 rw")
    sent = machine.live()
    assert "findmnt -t btrfs" in sent
    assert "over: " not in sent


def test_btrfs_mirror_that_lacks_a_disk_is_notified(machine: Machine) -> None:
    add_btrfs(machine, missing="1\n")
    assert "RAID /pool is degraded" in machine.live()
    add_btrfs(machine, missing="0\n")
    assert "over: " in machine.live()


def test_degraded_zfs_pool_is_notified(machine: Machine) -> None:
    machine.write("proc/spl/kstat/zfs/tank/state", "ONLINE\n")
    assert machine.live() == ""
    machine.write("proc/spl/kstat/zfs/tank/state", "DEGRADED\n")
    assert "sudo zpool status tank" in machine.live()


def test_inactive_array_is_notified(machine: Machine) -> None:
    machine.write("proc/mdstat", "md0 : inactive sdc1[1](S)\n      1046528 blocks super 1.2\n")
    assert "RAID /dev/md0 is not running" in machine.live()


def test_reminder_during_a_rebuild_does_not_advise_to_replace_a_disk(machine: Machine) -> None:
    machine.write("proc/mdstat", MIRROR)
    assert "replace" in machine.live()
    machine.write("proc/mdstat", MIRROR + "      [==>....]  recovery = 12.4% (240/1942) finish=540.8min\n")
    sent = machine.live(4 * 3600)
    assert ("leave all disks connected" in sent, "replace" in sent) == (True, False)


# --- units -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("instances", [40, 400])
def test_ignored_instances_hide_no_other_failure(machine: Machine, instances: int) -> None:
    machine.fleet.set_rules(HealthRule(name="check@*"))
    machine.bus.fail("nginx.service")
    assert "nginx.service failed" in machine.live()
    machine.bus.fail(*(f"check@{number}.service" for number in range(instances)))
    assert machine.live(180) == ""
    machine.bus.fail("postgresql.service")
    assert "postgresql.service failed" in machine.live(180)


def test_too_many_failed_units_are_a_blind_spot(machine: Machine) -> None:
    machine.fleet.set_rules(HealthRule(name="job-*"))
    machine.bus.fail(*(f"job-{number}.service" for number in range(400)))
    assert "cannot list all failed units" in machine.live(240)


def test_rules_apply_to_the_alias_of_a_service(machine: Machine) -> None:
    (machine.root / "etc/systemd/system").mkdir(parents=True)
    (machine.root / "etc/systemd/system/sshd.service").symlink_to("/lib/systemd/system/ssh.service")
    machine.fleet.set_rules(HealthRule(name="sshd.service", action="require", scope="node", target="a"))
    machine.bus.units["ssh.service"] = ("active", "running")
    assert machine.live() == ""
    machine.bus.units["ssh.service"] = ("inactive", "dead")
    assert "sshd.service is not running" in machine.live()
    machine.fleet.set_rules(HealthRule(name="sshd.service"))
    machine.bus.fail("ssh.service")
    assert "began: " not in machine.live()


def test_required_unit_that_cannot_be_watched_is_not_called_stopped(machine: Machine) -> None:
    machine.fleet.set_rules(HealthRule(name="user@0.service", action="require"))
    sent = machine.live(1000)
    assert ("cannot be watched" in sent, "is not running" in sent) == (True, False)


def test_missing_bus_is_a_blind_spot(machine: Machine) -> None:
    [sent] = machine.fleet.live(400, on_a(units=Units(error="No such file or directory")))
    assert "cannot watch the services on a" in sent.title


def test_blind_spot_gets_no_reminders(machine: Machine) -> None:
    fleet = machine.fleet
    channel = replace(fleet.config.notify.channel[0], repeat_s=300.0)
    fleet.engine.reconfigure(replace(fleet.config, notify=replace(fleet.config.notify, channel=(channel,))))
    fleet.live(100)
    sent = fleet.live(600, on_a(units=Units(error="no answer"), conntrack_used=0.95))
    assert [list(each.faults.values()) for each in sent if each.what == "lasts"] == [["full-conntrack-table"]]


def test_job_that_runs_again_has_not_recovered_when_the_agent_restarts(machine: Machine) -> None:
    machine.bus.fail("backup.service")
    assert "backup.service failed" in machine.live()
    machine.bus.units["backup.service"] = ("activating", "start")
    machine.start_agent()
    assert machine.live() == ""


@pytest.mark.parametrize("period_s", [300, 1500])
def test_slow_restart_loop_has_not_recovered_after_a_reboot(machine: Machine, period_s: int) -> None:
    def crash(times: int) -> str:
        sent = ""
        for _ in range(times):
            sent += machine.live(period_s)
            machine.bus.properties["NRestarts"] += 1
        return sent

    machine.fleet.step_s = 30
    assert "k3s.service keeps restarting" in crash(5)
    machine.booted_at, machine.bus.properties["NRestarts"] = machine.fleet.now, 0
    machine.start_agent()
    assert "over: " not in crash(5)
    assert "over: " in machine.live(5400)
