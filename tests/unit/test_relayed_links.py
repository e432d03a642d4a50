"""Tests how relayed links are displayed, and when they cause an incident or a move."""

from __future__ import annotations

from io import StringIO
from typing import Any

import pytest
from rich.console import Console

from unit.brain_world import Floor
from unit.pair_world import DOWN, PAIR, World
from unit.relay_world import DERP, DIRECT, EIGHTEEN, FIVE, LAN, VIA_VPS, Homes
from vagus_controller.api.metrics import exposition
from vagus_controller.config import Quality
from vagus_controller.core.fleet.connection import connection
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.core.fleet.rtt_baseline import FALLBACK_S
from vagus_controller.ctl import tables
from vagus_controller.models.records import Severity
from vagus_controller.models.views import RelayView
from vagus_controller.views.delta import Deltas
from vagus_controller.views.snapshot import Snapshot
from vagus_lab.offline.messages import link, report
from vagus_protocol.messages import Relay

USUALLY_DIRECT = ("austin-1", "tokyo-1")
ALWAYS_RELAYED = ("lima-1", "tokyo-1")

# --- Display ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        ({}, {}, ("", ())),
        ({"transport": "of a later release"}, {"relay": Relay.IDLE}, ("", ())),
        ({"relay": Relay.RIDING_BACKUP}, {}, ("", ())),
        ({"relay": Relay.DIRECT}, {}, ("direct", ())),
        ({"relay": Relay.DIRECT}, LAN, ("lan", ())),
        ({"relay": Relay.DERP}, DIRECT, ("relayed", ("DERP",))),
        ({"relay": Relay.PEER_RELAY}, {}, ("relayed", ("peer relay",))),
        ({"relay": Relay.DERP}, DERP, ("relayed", ("DERP fra",))),
        (LAN, DIRECT, ("direct", ())),
        (VIA_VPS, VIA_VPS | {"relayed_by": "hub"}, ("relayed", ("hub", "vps"))),
        (VIA_VPS | {"state": "down"}, DIRECT | {"state": "unknown"}, ("", ())),
    ],
)
def test_transport_reports_of_both_ends_are_merged_symmetrically(
    one: dict[str, Any], other: dict[str, Any], expected: object
) -> None:
    ends = [LinkSeen(link("peer", **fields), 0.0) for fields in (one, other)]
    assert connection(ends)[:2] == connection(ends[::-1])[:2] == expected


def test_api_and_metrics_show_link_transports_and_relay_traffic() -> None:
    view = Homes().view()
    assert view.severity is Severity.OK
    found = {pair.nodes: [(path.transport, path.relayed_by) for path in pair.paths] for pair in view.pairs}
    assert found["austin-1", "austin-2"] == [("lan", "")] * 2
    assert found[USUALLY_DIRECT] == [("direct", "")] * 2
    assert found[ALWAYS_RELAYED] == [("relayed", "DERP fra"), ("relayed", "vps")]
    pairs = ("austin-1--lima-1", "austin-2--lima-1", "lima-1--tokyo-1")
    assert {node.name: node.relaying for node in view.nodes if node.relaying} == {
        "vps": (RelayView(path="backup", pairs=pairs, bytes=4 * 2**20, bps=2048.0),)
    }
    assert set(exposition(view, 0, 0).decode().splitlines()) >= {
        'vagus_links_by_transport{path="overlay",transport="direct"} 6.0',
        'vagus_link_transport{pair="lima-1--tokyo-1",path="backup",relayed_by="vps",transport="relayed"} 1.0',
        'vagus_relay_pairs{node="vps",path="backup"} 3.0',
        'vagus_relay_bytes_per_second{node="vps",path="backup"} 2048.0',
        'vagus_relay_bytes_total{node="vps",path="backup"} 4.194304e+06',
    }


def test_links_table_fits_each_link_in_80_columns() -> None:
    view, output = Homes().view(), StringIO()
    tables.links(Console(file=output, width=80), view.pairs)
    lines = [" ".join(line.split()) for line in output.getvalue().splitlines()]
    assert len(lines) == 1 + 2 * len(view.pairs)
    assert "lima-1--tokyo-1 overlay relayed via DERP fra 160 ms both ends settled" in lines
    assert "backup up via vps 160 ms" in lines


def test_a_change_of_relay_reaches_live_pages_at_once() -> None:
    floor, deltas = Floor(), Deltas()
    deltas.rest(Snapshot(floor.brain, floor.now), floor.now, 100)
    for relay, carried in (("c", [("a--b",)]), ("d", [])):
        relayed = link("b", "backup", transport="relayed", relayed_by=relay)
        links = tuple(relayed if (each.peer, each.path) == ("b", "backup") else each for each in floor.links("a"))
        floor.seq += 1
        floor.now += 0.5
        floor.say("a", "report", report("a", floor.seq, links=links))
        floor.brain.tick(floor.now)
        change = deltas.look(Snapshot(floor.brain, floor.now), floor.now)
        assert change is not None
        assert [pair.paths[1].relayed_by for pair in change.pairs] == [relay]
        assert {node.name: [each.pairs for each in node.relaying] for node in change.nodes} == {"c": carried}


# --- Incidents -------------------------------------------------------------------------------------------------------


def test_pairs_that_are_always_on_derp_are_healthy_also_after_a_restart() -> None:
    world = Homes()
    for _ in range(2):
        world.run(150)
        assert not world.told
        assert {each.severity for each in world.links.verdicts.values()} == {Severity.OK}
        assert not world.links.judged, "they cost no more than direct pairs"
        world.restart()


def test_slow_or_degraded_link_is_reported_even_when_relayed() -> None:
    world = Homes()
    world.run(130)
    world.fields[ALWAYS_RELAYED, "overlay"] = DERP | {"rtt_s": 0.9}
    world.run(40)
    assert world.links.verdicts[ALWAYS_RELAYED, "overlay"].state == "slow"
    world.sick[ALWAYS_RELAYED, "overlay"] = "degraded"
    world.run(FALLBACK_S + 60)
    assert [each.state for each in world.the_one().troubles] == ["degraded"]


@pytest.mark.parametrize("restart", [False, True])
def test_fallback_to_slower_relay_opens_a_temporary_incident(restart: bool) -> None:
    world = Homes()
    world.run(130)
    world.fields[USUALLY_DIRECT, "overlay"] = DERP
    world.run(10)
    assert world.found == ["link austin-1--tokyo-1/overlay relayed"]
    if restart:
        world.restart()
    world.run(FALLBACK_S + 30)
    assert not world.open
    world.told.clear()
    world.run(200)
    assert not world.told


def test_fallback_to_equally_fast_relay_opens_no_incident() -> None:
    world = Homes()
    world.fields[USUALLY_DIRECT, "overlay"] = DERP | {"rtt_s": 0.05}
    world.run(60)
    assert not world.told


def test_a_backup_that_changes_its_transport_or_relay_is_no_incident() -> None:
    world = Homes()
    for fields in (LAN, DIRECT, VIA_VPS, VIA_VPS | {"relayed_by": "austin-2", "rtt_s": 0.4}):
        world.fields[USUALLY_DIRECT, "backup"] = fields
        world.run(160)
    assert not world.told


def test_probes_reordered_by_switch_to_direct_open_no_incident() -> None:
    world = Homes()
    for fields in (VIA_VPS | {"sent": 10, "heard": 10}, DIRECT | {"sent": 20, "heard": 20, "reordered": 5}):
        world.fields[USUALLY_DIRECT, "backup"] = fields
        world.run(40)
    assert not world.told


@pytest.mark.parametrize(("sites", "later_s"), [(FIVE, 0), (FIVE, 4), (FIVE, 25), (EIGHTEEN, 0)])
def test_the_links_of_a_dead_relay_are_part_of_its_incident(sites: dict[str, tuple[str, ...]], later_s: int) -> None:
    world = Homes(sites)
    world.down.add("vps")
    world.run(later_s)
    world.cut_relayed()
    world.run(30)
    assert world.found == ["liveness vps node down"]
    world.restart()
    world.run(30)
    world.down.clear()
    world.run(10)
    world.heal()
    world.run(40)
    assert not world.open
    assert {each.id for each in world.told} == {1}


@pytest.mark.parametrize("sites", [FIVE, EIGHTEEN])
def test_a_relay_whose_tunnel_dies_is_one_incident(sites: dict[str, tuple[str, ...]]) -> None:
    world = Homes(sites)
    world.cut_relayed()
    world.run(2)
    world.cut("backup", "vps")
    world.run(20)
    assert world.found == ["link vps/backup down"]


def test_a_relay_is_not_blamed_for_a_node_behind_it() -> None:
    world = Homes()
    world.cut("backup", "lima-1")
    world.run(20)
    assert world.found == ["link lima-1/backup down"]


def test_links_of_recovered_node_move_to_the_dead_relay_incident() -> None:
    world = Homes()
    world.down.add("tokyo-1")
    world.run(30)
    world.down.add("vps")
    world.cut_relayed()
    world.run(30)
    world.down.remove("tokyo-1")
    world.run(10)
    relay = next(each for each in world.open if each.cause.target == "vps")
    assert "lima-1--tokyo-1/backup" in [each.subject for each in relay.troubles]


# --- Moves -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("backup", "expected"),
    [
        (VIA_VPS, []),
        (DIRECT | {"proven_s": 60.0}, []),
        (DIRECT | {"rtt_s": 0.16}, ["failover"]),
        (VIA_VPS | {"rtt_s": 0.05}, ["failover"]),
    ],
)
def test_without_quorum_members_leave_derp_only_for_a_better_path(backup: dict[str, Any], expected: list[str]) -> None:
    world = World()
    world.figures = {"overlay": DERP, "backup": backup}
    world.members, world.quorum_lost_since = frozenset(PAIR), world.now
    assert [each.kind for each in world.pass_time(5)] == expected


@pytest.mark.parametrize("mode", ["auto", "recommend"])
def test_derp_is_no_reason_to_move_to_a_relayed_backup_or_stay_there(mode: Any) -> None:
    world = World(quality=Quality(mode=mode), failback_hold_s=10.0)
    world.figures = {"overlay": DERP, "backup": VIA_VPS | {"rtt_s": 0.08}}
    assert not world.pass_time(200)
    world.pass_time(5, DOWN)
    assert world.path == "backup"
    world.pass_time(20)
    assert world.path == "overlay"


@pytest.mark.parametrize(("mode", "expected"), [("auto", ["failover"]), ("recommend", [])])
def test_pair_always_on_derp_takes_direct_backup_only_in_auto_mode(mode: Any, expected: list[str]) -> None:
    world = World(quality=Quality(mode=mode))
    world.figures = {"overlay": DERP, "backup": DIRECT}
    assert [each.kind for each in world.pass_time(400)] == expected


@pytest.mark.parametrize(("mode", "expected"), [("auto", ["failover"]), ("recommend", ["recommend"])])
def test_a_pair_that_lost_its_direct_connection_takes_any_better_backup(mode: Any, expected: list[str]) -> None:
    world = World(quality=Quality(mode=mode))
    world.figures = {"overlay": DIRECT, "backup": VIA_VPS | {"rtt_s": 0.08}}
    world.pass_time(10)
    world.figures["overlay"] = DERP
    assert [each.kind for each in world.pass_time(2 * FALLBACK_S)] == expected
