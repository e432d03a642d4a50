"""Ansible upgrades the packages on all Pis at once."""

from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE
from sim.stories.symptoms import showing, system
from vagus_protocol.messages import DiskIo, Process


def play(story: LongStory) -> None:
    unpacks = system(
        cpu_user=0.3, cpu_system=0.15, cpu_iowait=0.45, cpu_idle=0.1, runnable=2, blocked=3, active_mean=5.0, load1=5.0,
        disk_io=(DiskIo(device="mmcblk0", busy=1.0, write_bps=6e6, await_s=0.4),),
        busiest=(Process(name="dpkg", count=1, cpu=0.9, rss_bytes=2**26),),
    )  # fmt: skip
    with showing(story, "dpkg runs on all Pis.", unpacks, *story.layout.nodes):
        story.wait(6 * MINUTE)
    story.happen("k3s restarts on pi2.", "etcd-upgrade", "pi2", seconds=30)
