"""Adds Kubernetes to a `LongStory`: the agents of the servers list the Nodes and the Services."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE
from vagus_protocol.health import service_digest
from vagus_protocol.messages import Kubernetes, KubernetesNode, Report, UnreadyService

_REFUSED: Final = "the API server at 127.0.0.1:6443 cannot be reached: Connection refused"


class Cluster:
    """`pods` has the node of each Service's only pod, or "" while it is unscheduled.

    The Nodes in `not_ready` have lost their pods, and so have the Services in `unready`. While `error` is set, no
    agent can read the cluster.
    """

    def __init__(self, story: LongStory, pods: dict[str, str]) -> None:
        self.pods = pods
        self.not_ready: set[str] = set()
        self.unready: set[str] = set()
        self.pressures: dict[str, tuple[str, ...]] = {}
        self.nodes = list(story.layout.nodes)
        self.error = ""
        self._servers = story.layout.etcd
        for agent in map(story.fleet.agents.__getitem__, self._servers):
            agent.complete_report = partial(self._with_cluster, agent.complete_report)
        story.change("")
        story.wait(2 * MINUTE)

    def _with_cluster(self, complete: Callable[[Report], Report], report: Report) -> Report:
        error = self.error if report.etcd and report.etcd.answering else _REFUSED
        return replace(complete(report), kubernetes=Kubernetes(error=error) if error else self._read())

    def _read(self) -> Kubernetes:
        nodes = tuple(
            KubernetesNode(
                name=name,
                ready=None if name in self.not_ready else True,
                control_plane=name in self._servers,
                etcd=name in self._servers,
                pressures=self.pressures.get(name, ()),
            )
            for name in self.nodes
        )
        unready = {
            name: UnreadyService(name=name, pods=1, lost_nodes=(node,) * (node in self.not_ready))
            for name, node in self.pods.items()
            if not node or node in self.not_ready or name in self.unready
        }
        serving = tuple(service_digest(name) for name in self.pods if name not in unready)
        return Kubernetes(nodes=nodes, unready=tuple(unready.values()), serving=serving)
