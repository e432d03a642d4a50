"""The USB SSD with the containers' data drops off the controller's Pi, until the owner reboots it."""

from msgspec.structs import replace

from sim.stories.catalog import LAYOUTS
from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE
from sim.stories.symptoms import fields, showing, system
from vagus_protocol.messages import Disk, DiskIo, Service, Workload, Workloads

LAYOUT = LAYOUTS["one_home"]._replace(etcd=())
ROOT, SSD = Disk(mount="/", used=0.3, free_bytes=2**34), Disk(mount="/mnt/ssd", used=0.4, free_bytes=2**38, errors=0)
RUNNING = tuple(Workload(name=f"container:{name}", runtime="docker", state="running") for name in ("immich", "db"))
CRASHING = tuple(replace(each, state="restarting", lasted_s=130) for each in RUNNING)
UP = Service(name="photos", ok=True, target="http://127.0.0.1:2283", latency_s=0.02)
DOWN = replace(UP, ok=False, failure="refused", reason="127.0.0.1:2283 refused the connection", latency_s=None)


def play(story: LongStory) -> None:
    hangs = system(cpu_iowait=0.7, blocked=9, active_mean=9.0, disk_io=(DiskIo(device="sda", busy=1.0),))
    broken = system(disks=(ROOT, replace(SSD, read_only=True, errors=3)))
    with (
        showing(story, "", system(disks=(ROOT, SSD)), "pi1"),
        showing(story, "", fields(services=(UP,), workloads=Workloads(listed=RUNNING)), "pi1"),
    ):
        story.wait(10 * MINUTE)
        with showing(story, "The SSD of pi1 stops answering.", hangs, "pi1"):
            story.wait(35)
        with (
            showing(story, "The kernel gives it up, and the containers crash.", broken, "pi1"),
            showing(story, "", fields(services=(DOWN,)), "pi1"),
        ):
            story.wait(150)
            with showing(story, "", fields(workloads=Workloads(broken=CRASHING, listed=CRASHING, revision=1)), "pi1"):
                story.wait(37 * MINUTE)
                away = story.begin("The owner reboots pi1.", "reboot", "pi1"), story.begin("", "controller-stop")
        story.wait(60)
        story.end("pi1 has booted, and everything works.", *away)
        story.wait(24 * 60 * MINUTE)
