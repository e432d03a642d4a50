"""Follows real faults of a machine with its own kernel to their notifications and recoveries.

The agent and the controller run under their shipped units, and all waiting times are the defaults.
"""

from __future__ import annotations

import pytest

from kernel.machine import VirtualMachine, booted
from kernel.monitored import MOUNT_NAS, RENEW_CERTIFICATE, start_vagus
from support import wording
from support.notified import alerts, mention, recoveries

DISKS = """\
for number in 0 1 2 3; do truncate -s 128M /root/disk$number; losetup /dev/loop$number /root/disk$number; done
mdadm --create /dev/md0 --run --assume-clean --level 1 --raid-devices 2 /dev/loop0 /dev/loop1
mkdir /mnt/ext4 /mnt/btrfs /mnt/nas
mkfs.ext4 -q /dev/loop2; mount -o errors=remount-ro /dev/loop2 /mnt/ext4
mkfs.btrfs -q /dev/loop3; mount /dev/loop3 /mnt/btrfs
echo holiday-photo | dd of=/mnt/btrfs/photo bs=64k conv=sync,fsync
"""
DAMAGE_PHOTO = """\
echo damage | dd of=/dev/loop3 conv=fsync bs=1 seek=$(grep -abom1 holiday-photo /root/disk3 | cut -d: -f1)
echo 1 >/proc/sys/vm/drop_caches
! cat /mnt/btrfs/photo
"""
# Timeout for one notification, in seconds on the virtual machine's clock.
TIMEOUT_S = 900


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    with booted(tmp_path_factory.mktemp("machine"), controller=True) as machine:
        machine.run(DISKS)
        start_vagus(machine)
        yield machine


def wait_for(machine: VirtualMachine, kind, *names: str) -> None:
    """Wait until each name appears in a notification, then empty the inbox. `kind` is `alerts` or `recoveries`."""
    for _ in range(TIMEOUT_S // 10):
        inbox = machine.run("sleep 10; cat /root/inbox")
        if mention(kind(inbox), *names):
            machine.run(": >/root/inbox")
            return
    pytest.fail(f"{names} not in:\n{inbox}\n{machine.run('journalctl -n 40')}")


def test_degraded_raid_and_file_system_errors(machine):
    # Symptoms do not count during the first three minutes after a boot.
    assert machine.run("sleep 180; cat /root/inbox") == ""
    machine.run("mdadm /dev/md0 --fail /dev/loop1 --remove /dev/loop1")
    machine.run("echo test >/sys/fs/ext4/loop2/trigger_fs_error")
    machine.run(DAMAGE_PHOTO)
    wait_for(machine, alerts, "/dev/md0", "/mnt/ext4", "/mnt/btrfs")
    machine.run("mdadm /dev/md0 --add /dev/loop1; rm /mnt/btrfs/photo; btrfs device stats -z /mnt/btrfs")
    machine.run("umount /mnt/ext4; e2fsck -fy /dev/loop2 || [ $? = 1 ]; mount /dev/loop2 /mnt/ext4")
    wait_for(machine, recoveries, "/dev/md0", "/mnt/ext4", "/mnt/btrfs")


def test_process_that_is_killed_for_lack_of_memory(machine):
    machine.run("! systemd-run --wait --collect -p MemoryMax=32M python3 -c 'b\"x\" * 10**8'")
    wait_for(machine, alerts, "journalctl -k -g oom")
    wait_for(machine, recoveries)


def test_hanging_network_disk(machine):
    machine.run("touch /run/nas-gone")
    wait_for(machine, alerts, "/mnt/nas")
    machine.run(f"systemctl stop nas; umount --lazy /mnt/nas; rm /run/nas-gone; {MOUNT_NAS}")
    wait_for(machine, recoveries, "/mnt/nas")


def test_load_spike(machine):
    # The tasks wait for a slow disk. Busy ones would take the emulator many minutes.
    readers = "for number in $(seq 24); do dd if=/dev/vda of=/dev/null iflag=direct & done; wait"
    machine.run(f"systemd-run --unit spike -p 'IOReadIOPSMax=/dev/vda 5' sh -c '{readers}'")
    wait_for(machine, alerts, wording.LOAD_SPIKE)
    machine.run("systemctl stop spike")
    wait_for(machine, recoveries, wording.LOAD_SPIKE)


def test_expiring_certificate(machine):
    machine.run(RENEW_CERTIFICATE.format(days=5))
    wait_for(machine, alerts, "127.0.0.1:8883")
    machine.run(RENEW_CERTIFICATE.format(days=90))
    wait_for(machine, recoveries)
