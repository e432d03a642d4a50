"""Tests that a node which joined with a shared line stays a monitored node, whatever it sends."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import KEY, ControllerHarness
from vagus_controller.core.fleet.facts import JoinRecord
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Card, Etcd, Kubernetes, Member, Tunnel
from vagus_protocol.signing import node_key, seal_card

OWN = "100.64.0.1"
RELAY = Member(
    name="a",
    addresses=(OWN, "10.88.0.7"),
    paths={"overlay": (OWN, "100.64.0.9"), "backup": ("10.88.0.1",)},
    tunnels={"backup": Tunnel(key="A" * 43 + "=", endpoint="192.0.2.1:51820", relay=True)},
    subnets=("192.168.1.0/24",),
)


def fleet_with_claims(*, is_restricted: bool) -> tuple[ControllerHarness, list[str]]:
    """Return a fleet in which node a claims to be a relay and an etcd member, and the nodes that get a warning."""
    harness, warned = ControllerHarness(), []
    harness.outbox.warn = lambda who, _text: warned.append(who)
    harness.engine.rosters.set_records({"a": JoinRecord((OWN,), is_restricted=is_restricted)})
    card = seal_card(Card(v=1, fleet="test", member=RELAY), node_key(KEY, "a"))
    presence = build.presence("a", "b", "c", card=card)
    harness.receive("a", "presence", replace(presence, etcd_member=True, addresses=RELAY.addresses))
    harness.run(2)
    report = build.report("a", harness.seq + 1, links=harness.links("a"))
    harness.receive("a", "report", replace(report, etcd=Etcd(answering=True), kubernetes=Kubernetes(error="down")))
    harness.engine.tick(harness.now + 5)
    return harness, warned


def test_card_of_a_restricted_node_keeps_only_the_addresses_with_which_it_joined() -> None:
    harness, warned = fleet_with_claims(is_restricted=True)
    assert harness.engine.rosters.members == (Member(name="a", addresses=(OWN,), paths={"overlay": (OWN,)}),)
    assert harness.engine.fleet.nodes["a"].presence.addresses == (OWN,)
    assert not harness.engine.rosters.peers.mesh.entries["a"].steers
    assert warned == ["a"]


@pytest.mark.parametrize("is_restricted", [True, False])
def test_only_an_unrestricted_node_gets_a_backup_and_reports_on_the_cluster(is_restricted: bool) -> None:
    engine = fleet_with_claims(is_restricted=is_restricted)[0].engine
    state = engine.fleet.nodes["a"]
    accepted = [
        "backup" in engine.fleet.paths_of(("a", "b")),
        any(member.tunnels for member in engine.rosters.members),
        state.runs_etcd,
        state.report.etcd is not None,
        "a" in engine.cluster.errors,
    ]
    assert accepted == [not is_restricted] * 5
