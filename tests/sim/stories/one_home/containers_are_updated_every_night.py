"""Every night, Watchtower pulls new images on two Pis, and recreates their containers."""

from msgspec.structs import replace

from sim.stories.catalog import LAYOUTS
from sim.stories.long_story import LongStory
from sim.stories.story import DAY, MINUTE
from sim.stories.symptoms import fields, showing, system
from vagus_protocol.messages import DiskIo, Process, Service

LAYOUT = LAYOUTS["one_home"]._replace(etcd=())
UP = Service(name="photos", ok=True, target="http://127.0.0.1:2283", latency_s=0.02)
DOWN = replace(UP, ok=False, failure="refused", reason="127.0.0.1:2283 refused the connection", latency_s=None)


def play(story: LongStory) -> None:
    pulls = system(
        cpu_user=0.4, cpu_system=0.15, cpu_iowait=0.35, cpu_idle=0.1, runnable=3, blocked=3, active_mean=6.0, load1=4.5,
        disk_io=(DiskIo(device="mmcblk0", busy=1.0, write_bps=1.2e7, await_s=0.3),),
        busiest=(Process(name="dockerd", count=1, cpu=1.6, rss_bytes=2**27),),
    )  # fmt: skip
    with showing(story, "", fields(services=(UP,)), "pi2"):
        story.wait(10 * MINUTE)
        for _ in range(3):
            with showing(story, "Watchtower pulls images on pi1 and pi2.", pulls, "pi1", "pi2"):
                story.wait(90)
            with showing(story, "It recreates the containers.", fields(services=(DOWN,)), "pi2"):
                story.wait(40)
            story.wait(DAY - 130)
