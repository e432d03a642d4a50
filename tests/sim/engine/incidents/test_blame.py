"""Tests whom the notifications and the page blame while several faults overlap."""

from __future__ import annotations

import pytest

from sim.engine.engine_harness import KEY, MemoryOutbox
from vagus_controller.config import Channel, NotifyConfig
from vagus_controller.core.engine import Engine
from vagus_controller.core.incidents import correlation
from vagus_controller.views.faults import find_faults
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import NOON
from vagus_lab.soak.schedule import TimedFault, nodes_with
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import Link, Payload


class ScheduledFleet:
    """One node per site, under faults in the notation of the soak. vps relays pi-c's backup to the other nodes."""

    def __init__(self, nodes: str, faults: str) -> None:
        self.nodes, self.outbox, self.now = nodes.split(), MemoryOutbox(), -20
        fields = (word.split(":") for word in faults.split())
        self.faults = [TimedFault(kind, tuple(on.split(",")), int(at), int(for_s)) for kind, on, at, for_s in fields]
        config = build.config(notify=NotifyConfig(channel=(Channel(name="owner"),)))
        self.engine = Engine(config, KEY, "s1", self.outbox, self.clock)
        self.engine.on_session(True, "", self.clock)
        for node in self.nodes:
            self.send(node, "presence", build.presence(node, *sorted({*self.nodes} - {node}), site=f"home-{node}"))
        self.engine.on_settled(self.clock)

    @property
    def clock(self) -> float:
        return 1000.0 + self.now

    def send(self, node: str, leaf: str, message: Payload) -> None:
        self.engine.on_message(topics.node("test", node, leaf), encode(message), self.clock)

    def link(self, node: str, peer: str, path: str, active: list[TimedFault]) -> Link:
        is_down = peer in nodes_with(active, "power-") or any(fault.drops(node, peer, path) for fault in active)
        is_relayed = path == "backup" and "pi-c" in (node, peer) and "vps" not in (node, peer)
        fields = {"transport": "relayed", "relayed_by": "vps"} if is_relayed else {}
        return build.link(peer, path, "down" if is_down else "up", **fields)

    def run_until(self, end: int) -> ScheduledFleet:
        while self.now < end:
            self.now += 2
            active = [fault for fault in self.faults if fault.start <= self.now < fault.end]
            for node in sorted({*self.nodes} - nodes_with(active, "power-")):
                peers = (peer for peer in self.nodes if peer != node)
                links = tuple(self.link(node, peer, path, active) for peer in peers for path in build.PATHS)
                self.send(node, "report", build.report(node, int(self.clock), links=links))
            self.engine.tick(self.clock, NOON + self.clock)
        return self

    def notified(self) -> set[str]:
        """Return the places that the notifications about links have blamed."""
        causes = (sent.cause for sent in self.outbox.notifications)
        return {cause.target or "fleet" for cause in causes if cause and cause.kind == "link"}

    def in_incidents(self) -> set[str]:
        views = self.engine.incidents.tracker.briefs(self.clock)
        return {view.cause.target or "fleet" for view in views if view.cause.kind == "link" and view.troubles}

    def on_page(self) -> set[str]:
        faults = (fault for fault in find_faults(self.engine, self.clock) if fault.kind == "link")
        return {target for fault in faults for target in fault.targets or ("fleet",)}


def test_neither_a_relay_nor_a_node_that_has_just_recovered_is_blamed_for_the_faults_of_others() -> None:
    faults = "overlay-cut:pi-c:0:10 backup-cut:pi-b:20:150 power-cut:pi-a:30:240 overlay-cut:pi-a,pi-b,pi-c,vps:38:150"
    fleet = ScheduledFleet("pi-a pi-b pi-c vps", faults).run_until(140)
    assert fleet.on_page() == fleet.in_incidents() == {"fleet"}
    title, also = "the backup is down for 3 pairs, and 3 pairs are cut off", "Also: The overlay is down for 3 pairs."
    assert any(title in sent.title and also in sent.text for sent in fleet.outbox.notifications)
    assert fleet.run_until(240).notified() == {"fleet"}


@pytest.mark.parametrize(
    ("nodes", "faults", "blamed"),
    [
        ("a b c d", "power-cut:a:0:200 backup-cut:b:20:200", "b"),
        ("a b c", "power-cut:a:0:200 backup-cut:b:20:200", "b--c"),
        ("a b c", "backup-pair:b,c:0:200 power-cut:a:10:200", "b--c"),
        ("a b c d", "backup-cut:b:0:200 power-cut:a:2:200", "b"),
        ("a b c d e", "power-cut:a,b:0:200 backup-cut:c,d,e:20:200", "fleet"),
        ("a b c d e", "backup-cut:a:0:200 backup-cut:b:20:200", "a b"),
    ],
)
def test_page_and_notifications_blame_what_the_evidence_singles_out(nodes: str, faults: str, blamed: str) -> None:
    fleet = ScheduledFleet(nodes, faults).run_until(110)
    assert fleet.notified() == fleet.in_incidents() == fleet.on_page() == set(blamed.split())


@pytest.mark.parametrize("kind", ["power-cut", "backup-cut"])
def test_node_that_still_reaches_a_peer_is_not_blamed_for_the_faults_of_others(kind: str) -> None:
    faults = f"{kind}:a,b:0:200 backup-pair:c,d:20:200 backup-pair:c,e:20:200"
    fleet = ScheduledFleet("a b c d e f", faults).run_until(110)
    assert fleet.notified() - {"a", "b"} == {"c--d,e"}
    assert fleet.on_page() - {"a", "b"} == {"c--d", "c--e"}


def test_blame_is_withdrawn_when_a_returning_peer_reaches_the_node() -> None:
    fleet = ScheduledFleet("a b c d", "power-cut:a:0:50 backup-pair:b,c:20:200 backup-pair:b,d:20:200")
    assert fleet.run_until(40).in_incidents() == {"b"}
    assert fleet.run_until(110).notified() == {"b--c,d"}
    assert fleet.outbox.notifications[-1].title.endswith("the backup between b and c, d is down")


def test_node_is_not_blamed_for_a_path_that_is_down_everywhere() -> None:
    fleet = ScheduledFleet("a b c d", "backup-cut:a,b,c,d:0:200 overlay-cut:b:10:20")
    assert fleet.run_until(24).on_page() == {"b", "fleet"}
    assert fleet.run_until(110).notified() == fleet.in_incidents() == {"fleet"}


def test_node_whose_path_stays_down_after_a_fleet_wide_outage_gets_the_blame() -> None:
    fleet = ScheduledFleet("a b c d", "backup-cut:a,b,c,d:0:100 backup-cut:b:50:400")
    assert fleet.run_until(90).notified() == fleet.on_page() == {"fleet"}
    assert fleet.run_until(110).on_page() == {"a--b", "b--c", "b--d"}
    assert fleet.run_until(250).in_incidents() == fleet.on_page() == {"b"}
    assert any(sent.what == "began" and sent.cause.target == "b" for sent in fleet.outbox.notifications)


def test_node_is_not_blamed_while_the_peers_that_it_lost_are_unheard() -> None:
    fleet = ScheduledFleet("a b c vps", "power-cut:a,b,c:0:100")
    for now in range(0, 30, 2):
        assert "vps" not in fleet.run_until(now).on_page() | fleet.in_incidents()


def test_links_that_have_recovered_from_a_blip_start_no_blame() -> None:
    fleet = ScheduledFleet("a b c d", "backup-cut:b:0:4 backup-pair:b,c:16:200")
    assert fleet.run_until(110).notified() == {"b--c"}


def test_causes_are_not_derived_again_while_no_fault_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = ScheduledFleet("a b c d", "backup-cut:b:0:900 power-cut:a:0:900").run_until(60)
    monkeypatch.setattr(correlation, "find_causes", lambda _: pytest.fail("no fault has changed"))
    assert fleet.run_until(200).in_incidents() == {"b"}
