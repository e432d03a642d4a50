"""Tests that whatever works over real Tailscale keeps working when vagus cannot do its job on a node.

The tests share one fleet. The last two uninstall one node, and give another node a new address.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from vagus_lab.fleet import CONTROLLER, HistorySince, describe_state, fleet, node, until, until_healthy, until_settled
from vagus_lab.harness.services import MQTT_TLS_PORT, command
from vagus_lab.tailscale import flows
from vagus_lab.tailscale.cluster import ClusterLab, TcpFlow, TcpFlows
from vagus_lab.tailscale.policy import Attempt, answered

LOST, PEERS = "a1", ("vps", "c1")


@pytest.fixture(scope="module")
def shared() -> Iterator[ClusterLab]:
    with ClusterLab([], size=3, etcd=False, controller=CONTROLLER) as lab:
        lab.start_cluster()
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until(lambda: lab[LOST].is_listening(flows.PORT), "the echo server")
        yield lab


@pytest.fixture
def lab(shared: ClusterLab) -> ClusterLab:
    until_healthy(shared)
    return shared


def connect_and_fail_over(lab):
    connections = TcpFlows(lab)
    connections.open([TcpFlow(peer, f"from {peer}", "", lab[LOST].service) for peer in PEERS])
    connections.assert_all_pass()
    for peer in PEERS:
        lab.cut("overlay", LOST, peer)
    until_settled(lab, "backup", [(LOST, peer) for peer in PEERS])
    return connections


def assert_reachable(lab, connections):
    connections.assert_all_pass()
    attempts = {Attempt(peer, "tcp", lab[peer].service, lab[LOST].service, flows.PORT) for peer in PEERS}
    until(lambda: answered(lab, attempts) == attempts, "new connections work")


@pytest.mark.sampled
@pytest.mark.parametrize("how", ["stop", "kill", "freeze"])
def test_node_without_an_agent_stays_reachable_when_tailscale_restarts(lab, how):
    host, connections = lab[LOST], connect_and_fail_over(lab)
    agent = host.processes["agent"]
    getattr(agent, how)()
    until(lambda: node(lab, LOST)["liveness"]["state"] == "offline", lambda: describe_state(lab))
    # The outage lasts, and the backup carries the traffic without the agent.
    assert_reachable(lab, connections)

    # Tailscale rebuilds its firewall, which then drops the backup's packets.
    lab.restore("overlay")
    host.processes["tailscaled"].stop()
    lab.start_tailscaled(host)
    until(
        lambda: all("tailscale0" in lab[peer].run(["ip", "route", "get", host.service]).stdout for peer in PEERS),
        lambda: describe_state(lab),
    )
    assert_reachable(lab, connections)

    agent.thaw() if how == "freeze" else lab.start_agents(LOST)
    until_healthy(lab)
    assert_reachable(lab, connections)


def test_node_without_an_agent_keeps_the_backup_until_tailscale_works_and_then_survives_its_loss(lab):
    host, connections = lab[LOST], connect_and_fail_over(lab)
    host.processes["agent"].stop()
    # The lab has no systemd, so start the command that vagus-fallback.service would run.
    unit = host.spawn(
        [*command("vagus-agent"), "fall-back", "--config", str(host.directory / "agent.toml")],
        name="unit",
        env={"PYTHONUNBUFFERED": "1"},
    )
    lab.restore("overlay", LOST, "vps")
    until(lambda: lab["vps"].service6 in unit.tail() and lab["vps"].service in unit.tail(), unit.tail)
    assert lab.interfaces["backup"] in host.run(["ip", "route", "get", lab["c1"].service]).stdout
    assert_reachable(lab, connections)

    lab.restore("overlay")
    lab.cut("backup")
    until(lambda: not unit.alive, unit.tail)
    assert_reachable(lab, connections)
    lab.restore("backup")
    lab.start_agents(LOST)


def test_agents_report_over_tailscale_if_they_cannot_reach_the_vps_in_any_other_way(lab):
    history, vps = HistorySince(lab), lab["vps"]
    rule = f"iifname != {{ lo, tailscale0 }} tcp dport {MQTT_TLS_PORT} drop"
    vps.run(["nft", f"table inet closed {{ chain input {{ type filter hook input priority -30; {rule}; }}; }}"])
    until(
        lambda: (
            {event["source"] for event in history.events() if f"broker {vps.service}:" in event["text"]} == {LOST, "c1"}
        ),
        history.events,
    )
    vps.run(["nft", "delete table inet closed"])


def test_crashed_agent_is_a_warning_and_the_node_is_not_called_unreachable(lab):
    # The earlier tests repeat their faults, which can leave a recurring incident open.
    until(
        lambda: all(each["recurring"] and not each["troubles"] for each in fleet(lab)["incidents"]),
        lambda: describe_state(lab),
    )
    lab[LOST].processes["agent"].kill()
    severities = set()

    def is_reported():
        incidents = [entry for entry in fleet(lab)["incidents"] if entry["troubles"]]
        severities.update(entry["severity"] for entry in incidents)
        return any("stopped agent" in entry["title"] for entry in incidents)

    until(is_reported, lambda: describe_state(lab))
    assert severities == {"warning"}
    assert "answers pings" in node(lab, LOST)["liveness"]["reason"]
    lab.start_agents(LOST)


def test_node_that_is_uninstalled_while_on_the_backup_is_reachable_over_tailscale(lab):
    connections = connect_and_fail_over(lab)
    lab[LOST].processes["agent"].stop()
    lab.restore("overlay")
    lab.uninstall(lab[LOST])
    assert_reachable(lab, connections)


def test_node_with_a_new_tailscale_address_is_reachable_at_both_addresses(shared):
    lab, vps, host = shared, shared["vps"], shared["c1"]
    lab.log_in_anew(host)
    assert host.overlay != host.service
    until_settled(lab, "backup", [("c1", "vps")])
    ends = ((vps.service, host.service), (vps.service, host.overlay), (vps.service6, host.overlay6))
    attempts = {Attempt("vps", "icmp", source, destination) for source, destination in ends}
    attempts.add(Attempt("vps", "tcp", vps.service, host.overlay, flows.PORT))
    until(lambda: answered(lab, attempts) == attempts, lambda: host.run(["ip", "rule"]).stdout)
    assert "left-over" not in lab.vagus_agent(host, "routes", "show")
    lab.uninstall(host)
    assert host.overlay not in host.run(["ip", "rule"]).stdout
