"""Tests which file systems the agent monitors, with the mounts of a k3s node as seen from the agent's sandbox."""

import pytest

from vagus_agent.collectors import mounts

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
13 1 0:60 / /run ro - tmpfs tmpfs rw
14 13 0:61 / /run/user/1000 ro - tmpfs tmpfs rw
15 1 0:62 / /tmp ro - tmpfs tmpfs rw
16 15 0:62 /systemd-private-1-vagus-agent.service-a/tmp /tmp rw - tmpfs tmpfs rw
17 1 179:2 /var/tmp/systemd-private-1-vagus-agent.service-b/tmp /var/tmp rw - ext4 /dev/root rw
18 1 0:63 / /dev ro - tmpfs tmpfs rw
19 18 0:64 / /dev/shm rw - tmpfs tmpfs rw
20 1 0:65 / /srv/pool ro - fuse.mergerfs a:b rw,user_id=0,group_id=0,allow_other
21 1 0:66 / /srv/cloud ro - fuse.rclone cloud: rw,user_id=0,group_id=0,allow_other
22 1 0:67 / /home/pi/.gvfs ro - fuse.gvfsd-fuse gvfsd-fuse rw,user_id=1000,group_id=1000
23 1 8:16 / /var/lib/kubelet/plugins/csi/globalmount ro - ext4 /dev/longhorn/pvc rw
24 1 179:2 /srv/x /var/lib/kubelet/pods/7/volume-subpaths/x ro - ext4 /dev/root rw
25 1 0:68 / /var/lib/kubelet/pods/7/volumes/token ro - tmpfs tmpfs rw
26 1 8:64 / /mnt/mac ro - hfsplus /dev/sde2 rw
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
    assert found == {
        "/boot/firmware",
        "/mnt/my disk",
        "/var/lib/docker",
        "/mnt/mac",
        "/srv/pool",
        "/run",
        "/tmp",
        "/dev/shm",
    }


def test_pod_volumes_and_shared_fuse_mounts_are_found_separately() -> None:
    assert [mount.point for mount in mounts.pod_volumes(MOUNTS)] == ["/var/lib/kubelet/pods/7/volumes/pvc"]
    assert [mount.point for mount in mounts.other_fuse_mounts(MOUNTS)] == ["/srv/cloud"]


def test_overlay_root_is_not_found_again_as_its_tmpfs() -> None:
    overlay = mounts.parse_mountinfo(
        "1 0 0:20 / / ro - overlay overlayroot rw,lowerdir=/media/root-ro,upperdir=/media/root-rw/overlay\n"
        "2 1 0:21 / /media/root-rw ro - tmpfs tmpfs-root rw\n"
    )
    assert mounts.local_mounts(overlay, {}, ["/"]) == []


def test_private_tmp_does_not_stand_in_for_a_missing_mount() -> None:
    assert mounts.missing_mounts(MOUNTS, {"/tmp": [], "/var/tmp": []}) == ["/var/tmp"]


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
