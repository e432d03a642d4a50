"""Tests that nodes without configured peers find each other through the roster, the controller's signed node list."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from vagus_lab.fleet import (
    CONTROLLER,
    FOUR_HOSTS,
    HistorySince,
    LabMqttClient,
    assert_holds,
    both_ends_use,
    fleet,
    merge,
    routing_table,
    until,
)
from vagus_lab.harness import Lab
from vagus_lab.harness.hosts import PORT
from vagus_lab.harness.services import FLEET, Settings, command
from vagus_protocol import topics
from vagus_protocol.codec import decode
from vagus_protocol.messages import Report, Roster
from vagus_protocol.signing import node_key, open_roster, seal_roster

OPEN: Settings = {"peers": [], "roster": {"networks": ["10.118.0.0/24", "fd76::/64"]}}


def start(lab: Lab, *names: str) -> None:
    """Remove all WireGuard peers from each host's backup interface, then start its agent."""
    for host in map(lab.__getitem__, names):
        # With no WireGuard peers, the agent has to reach the controller without the backup in order to learn them.
        host.run(["sh", "-ec", "for key in $(wg show wg0 peers); do wg set wg0 peer $key remove; done"])
        paths = [
            path | ({"endpoint": f"{host.underlay}:{PORT['backup']}"} if path["name"] == "backup" else {})
            for path in lab.agent_settings(host)["paths"]
        ]
        lab.start_agents(host.name, settings={"paths": paths})


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(FOUR_HOSTS, agent=OPEN, controller=merge(CONTROLLER, {"nodes": []})) as lab:
        lab.start_broker()
        lab.start_controller()
        start(lab, "vps", "pi1", "pi2")
        yield lab


def pairs(lab: Lab) -> set[str]:
    """Return the names of the pairs whose paths have all passed their tests."""
    return {pair["name"] for pair in fleet(lab)["pairs"] if all(path["proven"] for path in pair["paths"])}


def test_nodes_learn_of_each_other_from_the_controller(lab: Lab) -> None:
    until(lambda: pairs(lab) == {"pi1--pi2", "pi1--vps", "pi2--vps"}, "three nodes are paired")


def test_existing_nodes_connect_to_a_new_node_without_changes_to_their_settings(lab: Lab) -> None:
    files = {name: (host.directory / "agent.toml").read_text() for name, host in lab.hosts.items() if name != "pi3"}
    since = HistorySince(lab)
    start(lab, "pi3")
    until(lambda: len(pairs(lab)) == 6, lambda: f"four nodes are paired: {fleet(lab)['pairs']}")
    assert {name: (lab[name].directory / "agent.toml").read_text() for name in files} == files
    assert not since.unexplained_failovers()


def test_agent_restores_a_removed_wireguard_peer_and_keeps_peers_that_others_added(lab: Lab) -> None:
    """A peer can be removed by hand, or by a reload of wg-quick, whose settings do not list the fleet's nodes."""
    foreign = lab["vps"].key["overlay"].public
    removed = lab["pi2"].key["backup"].public
    lab["pi1"].run(["wg", "set", "wg0", "peer", foreign, "allowed-ips", "10.60.9.9/32"])
    lab["pi1"].run(["wg", "set", "wg0", "peer", removed, "remove"])

    def peers() -> set[str]:
        return set(lab["pi1"].run(["wg", "show", "wg0", "peers"]).stdout.split())

    assert removed not in peers()
    until(lambda: removed in peers(), "the peer is back")
    assert foreign in peers()


def test_agent_remembers_its_peers_when_it_restarts_while_the_broker_is_down(lab: Lab) -> None:
    lab.cut("overlay", "pi1", "pi3")
    until(lambda: both_ends_use(lab, "backup", [("pi1", "pi3")]), "traffic has left the dead overlay")
    lab.kill_broker()
    lab.process("pi1", "agent").kill()
    lab.start_agents("pi1", settings={"paths": lab.agent_settings(lab["pi1"])["paths"]})
    assert_holds(lambda: both_ends_use(lab, "backup", [("pi1", "pi3")]), 5, "the pair left the backup")
    result = lab["pi1"].run(
        [*command("vagus-agent"), "routes", "show", "--config", f"{lab['pi1'].directory}/agent.toml"]
    )
    assert "pi3" in result.stdout
    assert "left over" not in result.stdout
    lab.start_broker()
    lab.restore("overlay")
    until(lambda: both_ends_use(lab, "overlay", [("pi1", "pi3")]), "traffic is back on the overlay")


def test_agent_follows_a_roster_whose_witnesses_change_and_forgets_the_old_ones(lab: Lab) -> None:
    """The test signs the rosters itself, because a controller chooses witnesses only in a fleet of more than 20."""
    lab.kill_controller()
    topic, key, host = topics.roster(FLEET, "pi1"), node_key(lab.fleet_key, "pi1"), lab["pi1"]
    with LabMqttClient(lab, "controller", topic, topics.node(FLEET, "pi1", "report")) as client:
        until(lambda: any(message.topic == topic for message in client.received), "the retained roster")
        roster = open_roster(next(each.payload for each in client.received if each.topic == topic), key, FLEET, "pi1")
        assert isinstance(roster, Roster)
        members = {member.name: member for member in roster.members}

        def reported_links() -> set[tuple[str, str, str]]:
            report = decode(client.received[-1].payload, Report)
            links = report.links if isinstance(report, Report) else ()
            return {(link.peer, link.path, link.state) for link in links}

        for witness, former in (("pi2", "pi3"), ("pi3", "pi2")):
            entry = replace(members[witness], paths={"overlay": members[witness].paths["overlay"]}, tunnels={})
            roster = replace(roster, generation=roster.generation + 1, members=(members["pi1"], entry, members["vps"]))
            client.publish(topic, seal_roster(roster, key), retain=True)
            wanted = {(witness, "overlay", "up"), ("vps", "overlay", "up"), ("vps", "backup", "up")}
            until(lambda wanted=wanted: reported_links() == wanted, lambda: f"the new links: {reported_links()}")
            assert routing_table(lab, "pi1", witness)
            assert not routing_table(lab, "pi1", former)
            until(
                lambda former=former: lab[former].key["backup"].public not in host.run(["wg", "show", "wg0"]).stdout,
                "the former peer has left the backup",
            )
