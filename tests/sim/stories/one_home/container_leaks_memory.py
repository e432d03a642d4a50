"""A container on the controller's Pi leaks memory. Every eight hours, the Pi thrashes until the kernel kills it."""

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE
from sim.stories.symptoms import showing, system
from vagus_protocol.messages import DiskIo


def play(story: LongStory) -> None:
    full = system(memory_available_bytes=120 * 2**20, swap_bytes=2**29, swap_used_bytes=2**29)
    card = DiskIo(device="mmcblk0", busy=1.0, read_bps=3e7, await_s=0.08)
    thrashes = system(
        cpu_iowait=0.6, cpu_system=0.3, cpu_idle=0.05, blocked=14, active_mean=16.0, load1=15.0, disk_io=(card,)
    )
    for _ in range(4):
        with showing(story, "The memory of pi1 is nearly full.", full, "pi1"):
            story.wait(15 * MINUTE)
            with showing(story, "pi1 thrashes.", thrashes, "pi1"):
                story.wait(5 * MINUTE)
        story.happen("The kernel kills the container, and Docker restarts it.", "oom-kill", "pi1", seconds=10)
        story.wait(8 * HOUR)
