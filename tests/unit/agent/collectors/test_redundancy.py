"""Tests how the agent reads the state of md arrays."""

import pytest

from vagus_agent.collectors.redundancy import parse_mdstat
from vagus_protocol.messages import DegradedRaid


def test_only_a_raid_that_lacks_a_disk_is_degraded() -> None:
    assert parse_mdstat("""\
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
    assert parse_mdstat("""\
md0 : broken raid5 sdc[2](F) sdb[1](F) sda[0]
      2093056 blocks super 1.2 level 5, 512k chunk, algorithm 2 [3/1] [U__]
""") == (DegradedRaid(device="/dev/md0", disks=3, working=1, inactive=True),)


@pytest.mark.parametrize("progress", ["[==>....]  recovery = 12.4% (240/1942) finish=540.8min", "\tresync=DELAYED"])
def test_rebuild_is_recognized(progress: str) -> None:
    text = f"md0 : active raid1 sdb1[2] sda1[0]\n      1942 blocks super 1.2 [2/1] [U_]\n      {progress}\n"
    assert parse_mdstat(text) == (DegradedRaid(device="/dev/md0", disks=2, working=1, rebuilding=True),)


def test_array_that_has_not_started_is_reported_but_the_container_of_a_firmware_raid_is_not() -> None:
    assert parse_mdstat("""\
md127 : inactive sdb[1](S) sda[0](S)
      10402 blocks super external:imsm

md0 : inactive sdc1[1](S)
      1046528 blocks super 1.2
""") == (DegradedRaid(device="/dev/md0", disks=1, working=0, inactive=True),)
