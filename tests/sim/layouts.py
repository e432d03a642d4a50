"""The fleets that the storms run on: where the nodes are, which one hosts the controller, and which run etcd."""

from __future__ import annotations

import random
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from sim import settings
from vagus_lab.soak import schedule
from vagus_lab.soak.schedule import LINE_DOWN, SHORT, FaultChoice

FOUR_NODES, ANY = "four-nodes", "any"
_CLOUD: Final = {"cloud": ("vps",)}
_ONE_HOME: Final = {"tokyo": ("pi1", "pi2", "pi3")}
_TWO_HOMES: Final = {"tokyo": ("pi1", "pi2"), "austin": ("pi3", "pi4")}
# Each shape has the nodes of each site, and the choices of etcd's members. The first node hosts the controller.
_SHAPES: Final[dict[str, tuple[Mapping[str, tuple[str, ...]], Sequence[str]]]] = {
    "home": (_ONE_HOME, ("", "pi1,pi2,pi3")),
    "home-vps": (_CLOUD | _ONE_HOME, ("", "pi1,pi2,vps", "pi1,pi2,pi3")),
    "two-homes": (_TWO_HOMES, ("", "pi1,pi2,pi3", "pi1,pi3,pi4")),
    "two-homes-vps": (_CLOUD | _TWO_HOMES, ("", "pi1,pi2,pi3", "pi1,pi3,vps")),
    # The smallest part of the reference fleet that has every kind of pair.
    "reference": (_CLOUD | _TWO_HOMES | {"austin": ("pi3",), "berlin": ("pi4",)}, ("pi1,pi3,pi4", "pi1,pi2,pi3")),
}
# In these fleets, idle pairs sleep. They need the real probers, which are slow, so the shape "any" leaves them out.
_EIGHT_PIS: Final = tuple(f"pi{number}" for number in range(1, 9))
_LARGE_SHAPES: Final[dict[str, tuple[Mapping[str, tuple[str, ...]], Sequence[str]]]] = {
    "large-home": ({"tokyo": _EIGHT_PIS[:7]}, ("", "pi1,pi2,pi3")),
    "large-two-homes": (_CLOUD | {"tokyo": _EIGHT_PIS[:4], "austin": _EIGHT_PIS[4:7]}, ("", "pi1,pi5,vps")),
    "large": (
        _CLOUD | {"tokyo": _EIGHT_PIS[:3], "austin": _EIGHT_PIS[3:6], "berlin": _EIGHT_PIS[6:]},
        ("", "pi1,pi4,pi7"),
    ),
}


class Layout(NamedTuple):
    """`sites` maps each node to its site, which the agents report only if the layout `is_named`.

    The nodes of a site share a LAN and one line to the internet. `host` runs the controller and the broker, and is ""
    if they run outside the fleet.
    """

    shape: str
    sites: Mapping[str, str]
    is_named: bool
    etcd: tuple[str, ...]
    host: str

    def __str__(self) -> str:
        if self.shape == FOUR_NODES:
            return self.shape
        return f"{self.shape}:{'named' if self.is_named else 'unnamed'}:{','.join(self.etcd)}"

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(sorted(self.sites))

    @property
    def sleeps(self) -> bool:
        return self.shape in _LARGE_SHAPES

    def nodes_at(self, site: str) -> tuple[str, ...]:
        return tuple(node for node in self.nodes if self.sites[node] == site)

    def is_split(self, a: str, b: str, without_line: Collection[str]) -> bool:
        """Return whether the packets between two nodes need the line of one of the nodes `without_line`."""
        return (a in without_line or b in without_line) and self.sites[a] != self.sites[b]

    def fault_choices(self) -> list[FaultChoice]:
        anywhere = [(node,) for node in self.nodes]
        homes = [self.nodes_at(site) for site in dict.fromkeys(self.sites.values()) if site not in _CLOUD]
        choices = [
            *schedule.network_faults(self.nodes),
            FaultChoice("tailscaled-stop", 1, anywhere),
            FaultChoice("agent-stop", 2, anywhere),
            FaultChoice("agent-stop", 2, anywhere, SHORT),
            FaultChoice("agent-kill", 2, anywhere, SHORT),
            FaultChoice("power-cut", 1, anywhere),
            FaultChoice("power-shutdown", 2, anywhere),
            FaultChoice("mqtt-cut", 1, [(node,) for node in self.nodes if node != self.host]),
            FaultChoice("etcd-stop", 1, [(node,) for node in self.etcd]),
            FaultChoice("controller-kill", 1, [()], SHORT),
            FaultChoice("broker-kill", 1, [()], SHORT),
        ]
        if self.host:
            choices += [FaultChoice(LINE_DOWN, 6, homes), FaultChoice("power-cut", 4, homes)]
        return [choice for choice in choices if choice.targets]


def choose(seed: int, text: str = FOUR_NODES) -> Layout:
    """Return the layout that `text` describes, as SHAPE:named|unnamed:MEMBERS. Raises `ValueError`.

    The seed draws the parts that are left out, and the shape "any". The shape "four-nodes" has etcd with an odd seed.
    """
    if text == FOUR_NODES:
        # The judge finds node names in sentences, so "a" cannot be one.
        nodes = settings.NODES[1:]
        return Layout(text, {node: node for node in nodes}, False, nodes[1:] if seed % 2 else (), "")
    rng = random.Random(f"layout {seed}")
    drawn_shape, drawn_names = rng.choice(list(_SHAPES)), rng.choice(("named", "unnamed"))
    shape, *given = text.split(":", 2)
    shape = drawn_shape if shape == ANY else shape
    shapes = _SHAPES | _LARGE_SHAPES
    if shape not in shapes:
        raise ValueError(f"{text}: the shapes are {', '.join((ANY, *shapes))}, and {FOUR_NODES} without any colon")
    nodes_by_site, clusters = shapes[shape]
    names, members = (*given, *(drawn_names, rng.choice(clusters))[len(given) :])
    sites = {node: site for site, nodes in nodes_by_site.items() for node in nodes}
    etcd = tuple(filter(None, members.split(",")))
    if names not in ("named", "unnamed") or not set(etcd) <= sites.keys():
        raise ValueError(f"{text}: expected {shape}:named|unnamed:MEMBERS, with members among {','.join(sites)}")
    return Layout(shape, sites, names == "named", etcd, next(iter(sites)))
