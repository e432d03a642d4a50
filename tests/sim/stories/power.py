"""How machines come back after they have lost power, for the stories in which the controller's machine is one."""

from __future__ import annotations

from typing import Final, NamedTuple

from sim.stories.network_story import COORDINATION_DOWN, NetworkStory
from vagus_lab.soak.schedule import LINE_DOWN, TimedFault

# k3s starts this many seconds after the agent.
K3S_S: Final = 40


class PowerCut(NamedTuple):
    story: NetworkStory
    faults: dict[str, TimedFault]
    began_s: float

    def boot(self, text: str, *nodes: str, controller_late_s: int = 0) -> None:
        """Boot the nodes, by default all, and then start their k3s. A Pi's clock stands still without power."""
        story, nodes = self.story, nodes or tuple(self.faults)
        servers = [story.begin("", "etcd-stop", node) for node in nodes if node in story.layout.etcd]
        late = [story.begin("", "controller-kill")] if controller_late_s else []
        off_s = round(story.elapsed_s - self.began_s)
        story.fleet.clock_behind_s.update(dict.fromkeys(nodes, off_s))
        story.fleet.controller.set_clock(-off_s * (story.layout.host in nodes))
        story.end(text, *(self.faults[node] for node in nodes))
        story.wait(controller_late_s)
        story.end("", *late)
        story.wait(K3S_S - controller_late_s)
        story.end("k3s starts." * bool(servers), *servers)


def switch_off(story: NetworkStory, text: str, *nodes: str, kind: str = "power-cut") -> PowerCut:
    story.tell(text)
    return PowerCut(story, {node: story.begin("", kind, node) for node in nodes}, story.elapsed_s)


def lose_line(story: NetworkStory, *home: str) -> list[TimedFault]:
    """Take the router down too. A tailscaled that starts without its coordination server reaches no peer."""
    kinds = (LINE_DOWN, "overlay-cut", COORDINATION_DOWN)
    return [story.begin("", kind, *home) for kind in kinds]
