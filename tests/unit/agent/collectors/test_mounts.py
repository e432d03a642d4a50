"""Tests which file systems the agent monitors, with the mounts of a k3s node as seen from the agent's sandbox."""

import pytest

from vagus_agent.collectors import mounts
from vagus_protocol.messages import DegradedRaid

MOUNTS = mounts.parse_mountinfo("""\
1 0 179:2 / / ro,noatime master:1 - ext4 /dev/root rw
2 1 179:1 / /boot/firmware ro - vfat /dev/mmcblk0p1 rw,errors=remount-ro
3 1 179:2 /home /home ro - ext4 /dev/root rw
4 1 8:1 / /mnt/my\\040disk ro - ext4 /dev/sda1 rw
5 1 8:1 / /srv/the/same/disk/again ro - ext4 /dev/sda1 rw
6 1 8:16 / /var/lib/kubelet/pods/7/volumes/pvc ro - ext4 /dev/longhorn/pvc rw
7 1 7:0 / /snap/core/1 ro - squashfs /dev/loop0 ro
8 1 8:32 / /var/lib/docker ro - xfs /dev/sdc rw
9 8 0:50 / /var/lib/docker/zfs/graph/1 ro - zfs tank/1 rw
10 1 0:51 / /mnt/nas ro - nfs4 nas:/ rw
11 1 0:52 / /mnt/idle ro - autofs systemd-1 rw,timeout=60
12 11 8:48 / /mnt/idle ro - ext4 /dev/sdd rw
damaged
""")
FSTAB = mounts.parse_fstab("""\
# /dev/old /old ext4 defaults
proc /proc proc defaults
PARTUUID=1 / ext4 defaults,errors=remount-ro 0 1
/dev/sda1 /mnt/my\\040disk/ ext4 defaults
/dev/sde1 /home ext4 nofail
/dev/sdf1 /mnt/usb ext4
/dev/sr0 /media/cdrom udf user,noauto
/swapfile none swap sw
""")


def test_each_local_file_system_is_found_once() -> None:
    found = {mount.point for mount in mounts.local_mounts(MOUNTS, FSTAB, ["/"])}
    assert found == {"/boot/firmware", "/mnt/my disk", "/var/lib/docker"}


def test_missing_mounts_are_those_that_fstab_mounts_at_boot() -> None:
    assert mounts.missing_mounts(MOUNTS, FSTAB) == ["/home", "/mnt/usb"]
    assert mounts.missing_mounts({}, FSTAB) == []


@pytest.mark.parametrize(
    ("options", "in_fstab", "was_writable", "expected"),
    [
        ("rw,errors=remount-ro", "defaults", True, False),
        ("ro", "defaults", False, True),
        ("ro", "ro", True, False),
        ("ro", "", False, False),
        ("ro", "", True, True),
        ("rw,emergency_ro", "", False, True),
    ],
)
def test_read_only_is_a_fault_unless_intended(options: str, in_fstab: str, was_writable: bool, expected: bool) -> None:
    mount, fstab = MOUNTS["/"]._replace(options=options.split(",")), {"/": [in_fstab]} if in_fstab else {}
    assert mounts.has_turned_read_only(mount, fstab, was_writable=was_writable) is expected


def test_only_a_raid_that_lacks_a_disk_is_degraded() -> None:
    assert mounts.parse_mdstat("""\
Personalities : [raid0] [raid1]
md2 : active raid0 sde[1] sdf[0]
      2093056 blocks super 1.2 512k chunks

md1 : active raid1 sdc[1] sdd[0]
      1046528 blocks super 1.2 [2/2] [UU]
      [=>...................]  check =  5.0% (52326/1046528) finish=1.0min speed=16000K/sec

md0 : active raid1 sdb1[1](F) sda1[0]
      1046528 blocks super 1.2 [2/1] [U_]
""") == (DegradedRaid(device="/dev/md0", disks=2, working=1),)


def test_raid_that_has_stopped_working_is_still_reported() -> None:
    assert mounts.parse_mdstat("""\
md0 : broken raid5 sdc[2](F) sdb[1](F) sda[0]
      2093056 blocks super 1.2 level 5, 512k chunk, algorithm 2 [3/1] [U__]
""") == (DegradedRaid(device="/dev/md0", disks=3, working=1),)
