"""Tests the choice of peers in fleets that are too large for every pair, and the alerts about a failed node."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from vagus_controller.core.commands import Commands
from vagus_controller.core.fleet.mesh import MAX_FAILOVER_NODES, SMALL_FLEET_NODES
from vagus_controller.joining.membership import fleet_hooks
from vagus_controller.models.records import Severity
from vagus_controller.upgrade import health_gate
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline.modelled_fleet import HUB, ModelledFleet

NODE = "pi-012"
# The seconds until a fleet with every pair reports a node in each state, including a channel's wait of a minute.
NOTIFIED_WITHIN_S = {"node down": 86, "offline": 102}


def settled(folder: Path, size: int, *, cluster: int = 0) -> ModelledFleet:
    fleet = ModelledFleet(folder, monitor_only=not cluster)
    fleet.grow(cluster, monitor_only=False)
    fleet.grow(size, site_size=5)
    fleet.run(50)
    return fleet


def wait_one_minute(fleet: ModelledFleet) -> None:
    [owner] = fleet.config.notify.channel
    fleet.engine.incidents.policy.reconfigure(replace(fleet.config.notify, channel=(replace(owner, wait_s=60.0),)))


def peers(fleet: ModelledFleet) -> dict[str, set[str]]:
    """Return each running agent's peers, after checking that both ends of every pair agree."""
    found = {name: agent.peers for name, agent in fleet.agents.items() if agent.has_power and agent.is_running}
    assert [(a, b) for a in found for b in found[a] if b in found and a not in found[b]] == []
    assert [agent.refused for agent in fleet.agents.values() if agent.refused] == []
    return found


def notified(fleet: ModelledFleet, node: str) -> list[str]:
    """Return the node's state in each delivered notification that names its liveness."""
    return [state for _, sent in fleet.delivered if (state := sent.faults.get(f"liveness:{node}"))]


def api_snapshot(fleet: ModelledFleet) -> health_gate.ApiSnapshot:
    return {"fleet": json.loads(msgspec.json.encode(fleet.view()))}


def as_release_0_6(fleet: ModelledFleet) -> bytes:
    state = json.loads(fleet.saved)
    del state["orders"]["peering"]
    fleet.retained = {topic: payload for topic, payload in fleet.retained.items() if topic.endswith("/presence")}
    return json.dumps(state).encode()


def test_small_fleet_keeps_every_pair_and_a_large_one_thins_out_quietly(tmp_path: Path) -> None:
    fleet = settled(tmp_path, SMALL_FLEET_NODES, cluster=3)
    assert {len(each) for each in peers(fleet).values()} == {SMALL_FLEET_NODES - 1}

    for size in range(SMALL_FLEET_NODES + 1, 36):
        fleet.rosters_sent.clear()
        fleet.grow(size, site_size=5)
        fleet.run(6)
        assert size <= SMALL_FLEET_NODES + 2 or len(set(fleet.rosters_sent)) <= 12
    fleet.run(70)

    found, site_of = peers(fleet), fleet.engine.fleet.site_of
    cluster = {HUB, "pi-001", "pi-002"}
    assert all(found[name] == cluster - {name} for name in cluster)
    for name in found.keys() - cluster:
        assert 4 <= len(found[name]) <= 8
        assert sum(site_of(peer) != site_of(name) for peer in found[name]) >= 2
    progress = fleet_hooks(lambda: fleet.engine, lambda: EngineSnapshot(fleet.engine, fleet.now)).progress(NODE)
    assert progress.proven == progress.peers == progress.others == len(found[NODE])
    assert len(fleet.view().pairs) == sum(map(len, found.values())) // 2
    assert (fleet.view().severity, fleet.delivered) == (Severity.OK, [])


@pytest.mark.parametrize("with_it", ["site", "witnesses"])
@pytest.mark.parametrize(("fault", "state"), [("has_power", "node down"), ("is_running", "offline")])
def test_notification_separates_a_dead_node_from_a_crashed_agent(
    tmp_path: Path, fault: str, state: str, with_it: str
) -> None:
    fleet = settled(tmp_path, 22)
    site_of = fleet.engine.fleet.site_of
    site = {name for name in fleet.agents if site_of(name) == site_of(NODE)}
    for name in (site if with_it == "site" else fleet.agents[NODE].peers) - {NODE}:
        fleet.agents[name].has_power = False
    setattr(fleet.agents[NODE], fault, False)
    wait_one_minute(fleet)
    fleet.run(NOTIFIED_WITHIN_S[state])
    assert notified(fleet, NODE) == [state]


@pytest.mark.slow
def test_absent_witnesses_are_replaced_until_they_return(tmp_path: Path) -> None:
    fleet = settled(tmp_path, 22)
    absent, baseline = fleet.agents[NODE].peers, health_gate.make_baseline(api_snapshot(fleet))
    for name in absent:
        fleet.agents[name].has_power = False
    fleet.run(360)
    assert len(peers(fleet)[NODE] - absent) >= 4

    for name in absent:
        fleet.resume(name)
    fleet.run(90)
    assert sum(map(len, peers(fleet).values())) <= 5 * 22
    assert fleet.view().faults == ()
    # Changed witnesses must not fail the health check of an upgrade.
    assert baseline["pairs"].keys() - {pair.name for pair in fleet.view().pairs}
    assert health_gate.troubles(baseline, api_snapshot(fleet), {}) == []


def test_hub_watches_kiosks_that_cannot_reach_each_other(tmp_path: Path) -> None:
    fleet = ModelledFleet(tmp_path)
    fleet.hides = lambda a, b: HUB not in (a, b)
    fleet.grow(45)
    fleet.run(90)
    found = peers(fleet)
    assert len(found[HUB]) == 32
    assert all(each <= {HUB} for name, each in found.items() if name != HUB)
    assert [fault.title for fault in fleet.view().faults] == ["No peer probes 12 nodes"]
    assert fleet.delivered == []

    dead, crashed, *_ = (name for name, each in found.items() if not each)
    fleet.agents[dead].has_power = fleet.agents[crashed].is_running = False
    wait_one_minute(fleet)
    fleet.run(NOTIFIED_WITHIN_S["offline"])
    assert [notified(fleet, name) for name in (dead, crashed)] == [["node down"], ["offline"]]


def test_failed_tailscale_is_blamed_on_its_node(tmp_path: Path) -> None:
    fleet = settled(tmp_path, 25)
    fleet.agents[NODE].has_overlay = False
    wait_one_minute(fleet)
    fleet.run(NOTIFIED_WITHIN_S["node down"])
    assert [(sent.cause.kind, sent.cause.scope, sent.cause.target) for _, sent in fleet.delivered] == [
        ("link", "node", NODE)
    ]


def test_only_monitored_nodes_get_minutes_to_return(tmp_path: Path) -> None:
    fleet = settled(tmp_path, 24, cluster=3)
    site = [f"pi-{number:03}" for number in range(20, 24)]
    for name in ("pi-001", NODE, "pi-007", *site):
        fleet.agents[name].has_power = False
    for name in ("pi-007", *site):
        fleet.after(160 if name in site else 280, fleet.resume, name)
    fleet.agents["pi-016"].has_overlay = False

    for seconds, expected in ((86, ["pi-001"]), (90, []), (60, ["pi-016"]), (120, [NODE])):
        fleet.delivered.clear()
        fleet.run(seconds)
        assert [sent.cause.target for _, sent in fleet.delivered if sent.what == "began"] == expected


def test_page_warns_before_the_history_is_full(tmp_path: Path) -> None:
    fleet = settled(tmp_path, 22)
    fleet.engine.config = replace(fleet.config, history=replace(fleet.config.history, max_mb=50.0))
    for used, severity in ((0.0, Severity.INFO), (0.92, Severity.WARNING)):
        fleet.engine.history_used = used
        assert [(fault.severity, "history.max_mb" in fault.advice) for fault in fleet.view().faults] == [
            (severity, True)
        ]
    fleet.engine.history_lacks_space = True
    assert [(fault.severity, "Free some space" in fault.advice) for fault in fleet.view().faults] == [
        (Severity.WARNING, True)
    ]


@pytest.mark.parametrize("in_roster", [5, 0])
def test_upgraded_fleet_keeps_every_pair_until_its_owner_chooses(tmp_path: Path, in_roster: int) -> None:
    """The roster of a fleet that Ansible installed is empty at the upgrade."""
    fleet = settled(tmp_path, in_roster)
    fleet.start_controller(as_release_0_6(fleet))
    fleet.grow(24)
    fleet.run(10)
    fleet.start_controller(fleet.saved)
    fleet.run(15)
    assert {len(each) for each in peers(fleet).values()} == {23}

    Commands(fleet.engine).choose_peers(fleet.now, every_pair=False, who="owner")
    fleet.run(20)
    before = peers(fleet)
    assert max(map(len, before.values())) <= 8
    fleet.start_controller(fleet.saved)
    fleet.run(20)
    assert peers(fleet) == before


def test_new_node_displaces_nobody_even_after_a_takeover(tmp_path: Path) -> None:
    fleet = ModelledFleet(tmp_path, monitor_only=False)
    # Only the new node's reports matter here, and 81 agents with 160 links each would take long.
    for number in range(1, MAX_FAILOVER_NODES):
        fleet.join(f"pi-{number:03}", "shops", monitor_only=False).stop()
    fleet.agents[HUB].stop()
    fleet.run(5)
    old = set(fleet.agents)
    assert Severity.WARNING in [fault.severity for fault in fleet.view().faults if "160 links" in fault.title]

    fleet.rosters_sent.clear()
    fleet.join("a-kiosk", "shops", monitor_only=False)
    fleet.run(15)
    assert fleet.rosters_sent == ["a-kiosk"]
    assert [sent.cause.state for _, sent in fleet.delivered if "a-kiosk" in sent.title] == ["left-out"]
    assert fleet.engine.fleet.pairs_of("a-kiosk") == []

    fleet.engine.shut_down(fleet.now)
    fleet.start_controller(name="standby")
    fleet.run(15)
    assert fleet.engine.leadership.leads
    fleet.resume("pi-080")
    assert fleet.agents["pi-080"].peers == old - {"pi-080"}
    assert fleet.agents["a-kiosk"].peers == set()
