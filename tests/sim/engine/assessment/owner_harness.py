"""Test helper: three nodes and a controller with a default channel, seen as their owner sees them."""

from __future__ import annotations

from msgspec.structs import replace

from sim.engine.engine_harness import NODES
from sim.engine.incidents.paging_harness import PagingHarness
from vagus_controller.config import Channel
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import NOON

# The agents' usual report interval.
STEP_S = 2.0


def default_channel(name="ops", **changes):
    return Channel(name=name, url="json://127.0.0.1", **changes)


class OwnerHarness(PagingHarness):
    """A stopped agent's machine answers pings on the paths that are not cut, unless it is in `off`."""

    def __init__(self, *channels, **failover):
        self.channels = channels or (default_channel(),)
        self.off = set()
        self.link_fields = {}
        self.silent_since = {}
        super().__init__(**failover)

    def links(self, node):
        links = []
        self.silent_since = {name: self.silent_since.get(name, self.now) for name in self.stopped | self.off}
        for link in super().links(node):
            seen = replace(link, **self.link_fields.get(("--".join(sorted((node, link.peer))), link.path), {}))
            if link.peer in self.silent_since:
                answers = link.peer not in self.off and link.state == "up"
                seen = build.link(
                    link.peer,
                    link.path,
                    "down",
                    since_s=self.now - self.silent_since[link.peer],
                    pinged_s=4.0 if answers else None,
                )
            links.append(seen)
        return tuple(links)

    def receive(self, node, leaf, message):
        if node not in self.off or leaf == "presence":
            fields = self.extra.get(f"{node}/observed", {}) if leaf == "observed" else {}
            super().receive(node, leaf, replace(message, **fields) if fields else message)

    def run(self, seconds, *, answering=True):
        for _ in range(round(seconds / STEP_S)):
            self.now += STEP_S
            self.report()
            self.engine.tick(self.now, NOON + self.now)
            if self.engine.leadership.leads:
                self.answer()

    def configure(self, **changes):
        self.config = replace(self.config, **changes)
        self.engine.reconfigure(self.config)

    def run_etcd(self, **changes):
        for node in NODES:
            others = (name for name in NODES if name != node)
            self.extra[node] = {"etcd": build.member(node, *others, cluster_id="one", **changes)}

    def blip(self, node, seconds):
        self.off.add(node)
        self.run(seconds)
        self.off.remove(node)

    @property
    def page(self):
        return EngineSnapshot(self.engine, self.now, incidents=self.incidents.briefs(self.now)).head
