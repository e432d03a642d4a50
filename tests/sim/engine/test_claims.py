"""Tests how the controller checks the addresses that nodes claim, and how it reports a refused claim."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import KEY, NODES, ControllerHarness
from vagus_controller.config import NotifyConfig
from vagus_controller.core.fleet.facts import JoinRecord
from vagus_controller.models.records import Severity
from vagus_controller.views.snapshot import summary
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import channel
from vagus_protocol import topics
from vagus_protocol.messages import Card, Member, RefusedClaim, Tunnel
from vagus_protocol.signing import node_key, open_roster, seal_card

RECORDS = {
    node: JoinRecord((f"100.64.0.{number}",), (f"10.88.0.{number}",)) for number, node in enumerate("abcd", start=1)
}
LAPTOP = "100.64.0.9"


class JoinedFleet(ControllerHarness):
    """The nodes a, b and c have joined with join lines and are healthy. Node d has joined, but has never reported."""

    def __init__(self, records=RECORDS) -> None:
        self.records, self.presences = records, {}
        super().__init__()
        for node in NODES:
            self.announce(node)
        self.run(1)

    def start(self, saved: bytes = b"", session: str = "s1") -> None:
        self.config = replace(self.config, notify=NotifyConfig(channel=(channel(),)))
        super().start(saved, session)

    def connect(self) -> None:
        self.engine.rosters.set_records(self.records)
        super().connect()
        for node, presence in self.presences.items():
            self.receive(node, "presence", presence)

    def announce(self, node: str, *addresses: str, backup: str = "", **changes) -> None:
        member = Member(
            name=node,
            addresses=addresses or RECORDS[node].addresses,
            paths={"overlay": (), "backup": (backup,) if backup else RECORDS[node].backup_addresses},
            tunnels={"backup": Tunnel(key=node.ljust(43, "A") + "=")},
        )
        card = seal_card(Card(v=1, fleet="test", member=member), node_key(KEY, node))
        self.presences[node] = build.presence(node, *(peer for peer in NODES if peer != node), card=card, **changes)
        self.receive(node, "presence", self.presences[node])

    def roster(self):
        return open_roster(self.outbox.retained[topics.roster("test", "b")], node_key(KEY, "b"), "test", "b")

    def addresses_of_a(self) -> tuple[str, ...]:
        return self.roster().members[0].addresses

    def refusals(self) -> list[tuple[str, str, str]]:
        return [(each.claim.code, each.claim.network, each.claim.owner) for each in self.engine.rosters.refusals]

    def cut_off(self, *pairs: str) -> None:
        for path in build.PATHS:
            self.cut(path, *pairs)

    def assert_only_warning(self, *phrases: str) -> None:
        text, severity = summary(self.engine, self.now)
        assert severity is Severity.WARNING
        assert "Refused address on a" in text
        [notification] = self.outbox.notifications
        assert notification.title == "[test] warning: refused address on a"
        assert [phrase for phrase in phrases if phrase not in notification.text] == []


@pytest.mark.parametrize(
    ("addresses", "backup", "refusal"),
    [
        ((LAPTOP,), "", ("not-joined", LAPTOP, "")),
        (("100.64.0.1", "fd7a:115c:a1e0::9"), "", ("not-joined", "fd7a:115c:a1e0::9", "")),
        ((f"::ffff:{LAPTOP}",), "", ("not-joined", LAPTOP, "")),
        ((), LAPTOP, ("not-joined", LAPTOP, "")),
        (("100.64.0.2",), "", ("other-node", "100.64.0.2", "b")),
        (("100.64.0.4",), "", ("other-node", "100.64.0.4", "d")),
        ((), "10.88.0.4", ("other-node", "10.88.0.4", "d")),
    ],
)
def test_roster_keeps_the_earlier_addresses_of_a_node_that_claims_others(addresses, backup, refusal) -> None:
    harness = JoinedFleet()
    members = harness.roster().members
    harness.announce("a", *addresses, backup=backup)
    harness.run(1)
    assert (harness.refusals(), harness.roster().members) == ([refusal], members)


def test_new_address_is_accepted_once_the_node_has_joined_again() -> None:
    harness = JoinedFleet()
    harness.announce("a", "100.64.0.7")
    harness.run(1)
    harness.engine.rosters.set_records(RECORDS | {"a": JoinRecord(("100.64.0.7",), ("10.88.0.1",))})
    harness.run(1)
    assert (harness.refusals(), harness.addresses_of_a()) == ([], ("100.64.0.7",))
    assert harness.roster().joined == ("a", "b", "c")


def test_address_that_an_earlier_release_admitted_stays_in_the_roster() -> None:
    harness = JoinedFleet(records={})
    harness.announce("a", "100.64.0.7")
    harness.run(1)
    harness.records = RECORDS
    harness.start(session="s2")
    harness.announce("a", "100.64.0.7", backup="10.88.0.7")
    harness.run(10)
    assert (harness.refusals(), harness.addresses_of_a()) == ([], ("100.64.0.7",))
    assert harness.roster().joined == ("b", "c")


@pytest.mark.parametrize(("joined", "added"), [("100.64.0.1", "10.99.0.50"), ("10.99.0.1", "100.64.0.50")])
def test_other_addresses_are_left_for_the_agents_to_check(joined: str, added: str) -> None:
    harness = JoinedFleet(RECORDS | {"a": JoinRecord((joined,), ("10.88.0.1",))})
    harness.announce("a", joined, added)
    harness.run(1)
    assert (harness.addresses_of_a(), harness.roster().joined) == ((joined, added), ("b", "c"))


def test_address_that_the_controller_refuses_is_one_warning_and_no_outage() -> None:
    harness = JoinedFleet()
    harness.announce("a", LAPTOP)
    harness.cut_off("a--b", "a--c")
    harness.run(90)
    harness.assert_only_warning(LAPTOP, "vagusctl nodes add a --again")

    harness.start(harness.engine.dump_state(harness.now), session="s2")
    harness.run(90)
    assert not any("critical" in notification.title for notification in harness.outbox.notifications)
    assert harness.addresses_of_a() == ("100.64.0.1",)

    harness.announce("a")
    harness.restore_links()
    harness.run(1)
    assert len(harness.engine.fleet.pairs()) == 3
    assert not harness.engine.machines.verdicts("a")


def test_pairs_stay_managed_if_the_refused_card_only_adds_an_address() -> None:
    harness = JoinedFleet()
    harness.announce("a", "100.64.0.1", LAPTOP)
    harness.run(90)
    harness.assert_only_warning(LAPTOP)
    assert len(harness.engine.fleet.pairs()) == 3


def test_address_that_an_agent_refuses_is_one_warning_and_no_outage() -> None:
    harness = JoinedFleet()
    harness.announce("b", refused=(RefusedClaim(peer="a", code="address", network="100.64.0.1", owner="laptop"),))
    harness.cut_off("a--b")
    harness.run(90)
    harness.assert_only_warning("100.64.0.1", "Tailscale device laptop", "reported by b", "--hostname=a")
    assert harness.engine.fleet.pairs() == [("a", "c"), ("b", "c")]

    harness.announce("b")
    harness.restore_links()
    harness.run(120)
    assert summary(harness.engine, harness.now)[1] is Severity.OK


def test_refused_prefix_leaves_the_pair_managed() -> None:
    harness = JoinedFleet()
    harness.announce("b", refused=(RefusedClaim(peer="a", code="prefix", network="100.64.0.0/24", owner="laptop"),))
    harness.run(90)
    harness.assert_only_warning("100.64.0.0/24")
    assert len(harness.engine.fleet.pairs()) == 3
