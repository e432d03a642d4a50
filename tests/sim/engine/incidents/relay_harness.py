"""Test helper: a VPS and homes behind routers, in virtual time.

Lima is behind carrier-grade NAT, so its pairs with other homes are relayed.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from sim.engine.engine_harness import KEY, MemoryOutbox
from vagus_controller.core.engine import Engine
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.models.views import FleetView
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_lab.offline.incidents import IncidentHarness
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import Link, Observed, ObservedState, Relay, Relayed

FIVE_NODES = {"cloud": ("vps",), "austin": ("austin-1", "austin-2"), "lima": ("lima-1",), "tokyo": ("tokyo-1",)}
EIGHTEEN_NODES = {"cloud": ("vps",)} | {
    site: tuple(f"{site}-{number + 1}" for number in range(size))
    for site, size in (("austin", 5), ("berlin", 4), ("lima", 4), ("tokyo", 4))
}
LAN = {"transport": "lan", "rtt_s": 0.001}
DIRECT = {"transport": "direct", "rtt_s": 0.04}
DERP = {"transport": "relayed", "relayed_by": "DERP fra", "relay": Relay.DERP, "rtt_s": 0.16}
VIA_VPS = {"transport": "relayed", "relayed_by": "vps", "rtt_s": 0.16}


class RelayHarness(IncidentHarness):
    """A fleet with relayed links. `fields` maps a (pair, path) to link fields that replace the defaults."""

    def __init__(self, sites: dict[str, tuple[str, ...]] = FIVE_NODES, members: tuple[str, ...] = ()) -> None:
        self.fields: dict[tuple[Pair, str], dict[str, Any]] = {}
        super().__init__(sites, members)

    def _default_fields(self, pair: Pair, path: str) -> dict[str, Any]:
        sites = {self.site_of[node] for node in pair}
        if "lima" in sites and len(sites - {"cloud"}) == 2:
            return DERP if path == "overlay" else VIA_VPS
        return LAN if len(sites) == 1 else DIRECT

    def _links(self, name: str) -> tuple[Link, ...]:
        links = []
        for link in super()._links(name):
            key = ((min(name, link.peer), max(name, link.peer)), link.path)
            links.append(replace(link, **self.fields.get(key, self._default_fields(*key))))
        return tuple(links)

    def cut_relayed(self) -> None:
        self.dead |= {(pair, "backup") for pair in self.pairs if self._default_fields(pair, "backup") is VIA_VPS}

    def restart(self) -> None:
        for key in self.links.verdicts:
            self.fleet.drop_rtt_baseline(*key)
        super().restart()

    def view(self, at: float = 0.0) -> FleetView:
        """Return the fleet view of a new controller that has received these reports for 15 seconds."""
        engine = Engine(self.config, KEY, "s1", MemoryOutbox(), 0.0)
        engine.on_session(True, "", 0.0)
        for name in self.names:
            paths = dict.fromkeys(self.peers[name], "overlay")
            observed = Observed(
                v=1, node=name, session=f"{name}-s1", epoch=0, generation=0, state=ObservedState.APPLIED, paths=paths
            )
            engine.on_message(topics.node("test", name, "presence"), encode(self.presence(name)), 0.0)
            engine.on_message(topics.node("test", name, "observed"), encode(observed), 0.0)
        engine.on_settled(0.0)
        counters = tuple(Relayed(path="backup", peer=peer, bytes=2**20, bps=512.0) for peer in self.peers["vps"])
        for now in range(1, 16):
            for name in self.names:
                relayed = counters if name == "vps" else ()
                report = build.report(name, now, links=self._links(name), system=build.system(), relayed=relayed)
                engine.on_message(topics.node("test", name, "report"), encode(report), now)
            engine.tick(now)
        return EngineSnapshot(engine, now, at=at).full_view()
