"""Tests the disk probe on a kernel that lists ext4 as "rw" after an error has stopped all writes."""

from pathlib import Path

import pytest

from vagus_agent.collectors.disks import DiskProbe
from vagus_agent.collectors.hang_guard import HangGuard


@pytest.mark.parametrize(
    ("options", "before", "after", "read_only"),
    [("rw,errors=remount-ro", 0, 1, True), ("rw,errors=remount-ro", 1, 1, False), ("rw", 0, 1, False)],
    ids=["new error", "error before the mount", "disk keeps writing after errors"],
)
def test_only_a_new_error_with_remount_ro_means_read_only(tmp_path: Path, options, before, after, read_only):
    files = {"/proc/self/mountinfo": f"2 1 8:1 / {tmp_path} rw - ext4 /dev/sda1 {options}\n"}
    probe = DiskProbe("/proc", "/no-sys", "/fstab", HangGuard(), files.get)
    for count in (before, after):
        files["/no-sys/fs/ext4/8:1/errors_count"] = str(count)
        probe.rescan()
        [disk] = probe.read([]).disks
    assert (disk.errors, disk.read_only) == (after, read_only)
