"""Every machine is overloaded, so both paths are slow. Links of both paths then fail in several places."""

from itertools import combinations

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    fleet, pairs = story.fleet, list(combinations(story.layout.nodes, 2))
    story.wait(2 * MINUTE)
    story.tell("Every machine is overloaded, and answers late.")
    fleet.overloaded = set(story.layout.nodes)
    usual = {wire: condition.delay for wire, condition in fleet.network.wires.items()}
    for a, b in pairs:
        for path in ("overlay", "backup"):
            fleet.slow(a, b, path, 0.2)
    story.wait(MINUTE)
    story.tell("The backup fails for 4 pairs, and Tailscale for two of them.")
    dead = [(*pair, "backup") for pair in pairs[1::3] + pairs[:1]] + [(*pair, "overlay") for pair in pairs[4::3]]
    for link in dead:
        fleet.cut(*link)
    story.wait(3 * MINUTE)
    story.tell("The links work again.")
    for link in dead:
        fleet.restore(*link)
    story.wait(MINUTE)
    story.tell("The load has dropped.")
    fleet.overloaded = set()
    for wire, delay in usual.items():
        fleet.network.change(wire, delay=delay)
