"""Tests the disk probe on a real ext4 file system."""

from contextlib import closing
from itertools import count
from pathlib import Path

from contract.disks import SdCard
from vagus_agent.collectors.system import RESCAN_S, SystemProbe
from vagus_agent.config import ReportConfig
from vagus_lab.polling import until
from vagus_protocol.messages import Disk


def test_disk_is_found_and_only_a_real_error_makes_it_read_only(tmp_path: Path) -> None:
    folder, proc = tmp_path / "card", tmp_path / "proc"
    folder.mkdir()
    proc.mkdir()
    # Only one thread enters the disk's mount namespace.
    (proc / "self").symlink_to("/proc/thread-self")
    probe = SystemProbe(ReportConfig(), str(proc))
    with closing(SdCard(folder, tmp_path / "image")) as card:

        def read(now: float) -> Disk:
            [disk] = [disk for disk in card.call_inside(lambda: probe.read(now)).disks if disk.mount == str(folder)]
            return disk

        empty = read(0)
        (card.path / "file").write_bytes(bytes(8 << 20))
        # This is what the agent's sandbox does.
        card.run("mount", "-o", "remount,bind,ro", str(folder))
        used = read(1)
        assert empty.used < 0.1 < 0.5 < used.used
        assert (used.read_only, used.errors) == (False, 0)
        card.fail()
        # The kernel updates its counter in the background.
        times = count(RESCAN_S, RESCAN_S)
        failed = until(lambda: (disk := read(next(times))).errors and disk)
        assert failed.read_only
