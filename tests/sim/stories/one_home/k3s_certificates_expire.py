"""k3s has run for a year without a restart, and its certificates are about to expire on all Pis."""

from contextlib import ExitStack

from msgspec.structs import replace

from sim.stories.catalog import LAYOUTS
from sim.stories.cluster import Cluster
from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE
from sim.stories.symptoms import showing
from vagus_protocol.messages import Certificate, Report

LAYOUT = LAYOUTS["one_home"]._replace(etcd=("pi1",))


def play(story: LongStory) -> None:
    cluster = Cluster(story, {"media/jellyfin": "pi4"})
    ends_s = story.elapsed_s + 3 * HOUR

    def expiring(report: Report) -> Report:
        number = story.layout.nodes.index(report.node)
        left_s = ends_s - story.elapsed_s + 10 * MINUTE * number
        where = "127.0.0.1:10250" if number else "127.0.0.1:6444"
        of_etcd = (Certificate(where="127.0.0.1:2379", expires_s=left_s),)
        etcd = report.etcd and replace(report.etcd, certificates=of_etcd)
        return replace(report, etcd=etcd, cluster_certificates=(Certificate(where=where, expires_s=left_s),))

    stacks = {node: ExitStack() for node in story.layout.nodes}
    for node, stack in stacks.items():
        stack.enter_context(showing(story, "", expiring, node))
    story.tell("The certificates expire in three hours.")
    story.wait(ends_s - story.elapsed_s)
    story.change("The certificates of pi1 expire. Those of the workers follow within half an hour.")
    cluster.error = "the API server at 127.0.0.1:6443 fails TLS: certificate has expired"
    story.wait(2 * HOUR)
    story.happen("The owner restarts k3s on pi1.", "etcd-upgrade", "pi1", seconds=30)
    story.change("")
    cluster.error, cluster.not_ready = "", {"pi2", "pi3", "pi4"}
    stacks.pop("pi1").close()
    for node, stack in stacks.items():
        story.wait(MINUTE)
        story.change(f"The owner restarts k3s on {node}.")
        cluster.not_ready.discard(node)
        stack.close()
