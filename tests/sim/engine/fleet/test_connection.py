"""Tests how relayed links are displayed, and when they cause an incident or a move."""

from __future__ import annotations

from io import StringIO
from typing import Any

import pytest
from rich.console import Console

from sim.engine.engine_harness import ControllerHarness
from sim.engine.incidents.relay_harness import (
    DERP,
    DIRECT,
    EIGHTEEN_NODES,
    FIVE_NODES,
    LAN,
    VIA_VPS,
    RelayHarness,
)
from unit.controller.core.failover.policy_harness import DOWN, PAIR, PolicyHarness
from vagus_controller.api.metrics import render_metrics
from vagus_controller.config import QualityConfig
from vagus_controller.core.fleet.connection import current_connection
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.core.fleet.rtt_baseline import FALLBACK_S, RttBaseline
from vagus_controller.ctl import tables
from vagus_controller.models.records import Severity
from vagus_controller.models.views import RelayView
from vagus_controller.views.delta import Deltas
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline.messages import link, report
from vagus_protocol.messages import Relay

USUALLY_DIRECT = ("austin-1", "tokyo-1")
ALWAYS_RELAYED = ("lima-1", "tokyo-1")

# --- Display ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("end_a", "end_b", "expected"),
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
def test_transport_shown_for_a_link_does_not_depend_on_which_end_reported_it(
    end_a: dict[str, Any], end_b: dict[str, Any], expected: object
) -> None:
    ends = [LinkSeen(link("peer", **fields), 0.0) for fields in (end_a, end_b)]
    assert current_connection(ends)[:2] == current_connection(ends[::-1])[:2] == expected


def test_api_and_metrics_show_link_transports_and_relay_traffic() -> None:
    view = RelayHarness().view()
    assert view.severity is Severity.OK
    transports = {pair.nodes: [(path.transport, path.relayed_by) for path in pair.paths] for pair in view.pairs}
    assert transports["austin-1", "austin-2"] == [("lan", "")] * 2
    assert transports[USUALLY_DIRECT] == [("direct", "")] * 2
    assert transports[ALWAYS_RELAYED] == [("relayed", "DERP fra"), ("relayed", "vps")]
    pairs = ("austin-1--lima-1", "austin-2--lima-1", "lima-1--tokyo-1")
    assert {node.name: node.relaying for node in view.nodes if node.relaying} == {
        "vps": (RelayView(path="backup", pairs=pairs, bytes=4 * 2**20, bps=2048.0),)
    }
    assert set(render_metrics(view, 0, 0).decode().splitlines()) >= {
        'vagus_links_by_transport{path="overlay",transport="direct"} 6.0',
        'vagus_link_transport{pair="lima-1--tokyo-1",path="backup",relayed_by="vps",transport="relayed"} 1.0',
        'vagus_relay_pairs{node="vps",path="backup"} 3.0',
        'vagus_relay_bytes_per_second{node="vps",path="backup"} 2048.0',
        'vagus_relay_bytes_total{node="vps",path="backup"} 4.194304e+06',
    }


def test_links_table_fits_each_link_in_80_columns() -> None:
    view, output = RelayHarness().view(), StringIO()
    tables.print_links(Console(file=output, width=80), view.pairs)
    lines = [" ".join(line.split()) for line in output.getvalue().splitlines()]
    assert len(lines) == 1 + 2 * len(view.pairs)
    assert "lima-1--tokyo-1 overlay relayed in use via DERP fra 160 ms -" in lines
    assert "backup up ready via vps 160 ms -" in lines


def test_change_of_relay_is_sent_to_open_web_pages_at_once() -> None:
    harness, deltas = ControllerHarness(), Deltas()
    deltas.backfill(EngineSnapshot(harness.engine, harness.now), harness.now, 100)
    for relay, carried in (("c", [("a--b",)]), ("d", [])):
        relayed = link("b", "backup", transport="relayed", relayed_by=relay)
        links = tuple(relayed if (entry.peer, entry.path) == ("b", "backup") else entry for entry in harness.links("a"))
        harness.seq += 1
        harness.now += 0.5
        harness.receive("a", "report", report("a", harness.seq, links=links))
        harness.engine.tick(harness.now)
        change = deltas.poll(EngineSnapshot(harness.engine, harness.now), harness.now)
        assert change is not None
        assert [pair.paths[1].relayed_by for pair in change.pairs] == [relay]
        assert {node.name: [entry.pairs for entry in node.relaying] for node in change.nodes} == {"c": carried}


# --- Incidents -------------------------------------------------------------------------------------------------------


def test_pairs_that_are_always_on_derp_are_healthy_also_after_a_restart() -> None:
    harness = RelayHarness()
    for _ in range(2):
        harness.run(150)
        assert not harness.published
        assert {verdict.severity for verdict in harness.links.verdicts.values()} == {Severity.OK}
        assert not harness.links.checked, "healthy relayed pairs need no check"
        harness.restart()


def test_slow_or_degraded_link_is_reported_even_when_relayed() -> None:
    harness = RelayHarness()
    harness.run(130)
    harness.fields[ALWAYS_RELAYED, "overlay"] = DERP | {"rtt_s": 0.9}
    harness.run(40)
    assert harness.links.verdicts[ALWAYS_RELAYED, "overlay"].state == "slow"
    harness.link_states[ALWAYS_RELAYED, "overlay"] = "degraded"
    harness.run(FALLBACK_S + 60)
    assert [trouble.state for trouble in harness.only_incident().troubles] == ["degraded"]


@pytest.mark.parametrize("restart", [False, True])
def test_falling_back_to_a_slower_relay_opens_an_incident_that_ends_by_itself(restart: bool) -> None:
    harness = RelayHarness()
    harness.run(130)
    harness.fields[USUALLY_DIRECT, "overlay"] = DERP
    harness.run(10)
    assert harness.open_codes == ["link austin-1--tokyo-1/overlay relayed"]
    if restart:
        harness.restart()
    harness.run(FALLBACK_S + 30)
    # Only the recommended move is left, if the controller still remembers the direct connection.
    assert harness.open_codes == ["stuck austin-1--tokyo-1 needs-approval"] * len(harness.failover.recommended())
    harness.published.clear()
    harness.run(200)
    assert not harness.published


@pytest.mark.parametrize(
    ("second_end", "after_s", "fell_back"), [({}, 4, False), ({}, 20, True), (DIRECT, 4, True), (DERP, 20, False)]
)
def test_late_report_of_a_new_links_relay_is_no_fallback(second_end, after_s, fell_back) -> None:
    baseline = RttBaseline()
    for now, fields in ((0, second_end), (after_s, DERP)):
        baseline.set_connection([LinkSeen(link("peer", **end), now) for end in (DIRECT, fields)], now)
    assert baseline.fell_back == baseline.lost_direct == fell_back


def test_fallback_to_equally_fast_relay_opens_no_incident() -> None:
    harness = RelayHarness()
    harness.fields[USUALLY_DIRECT, "overlay"] = DERP | {"rtt_s": 0.05}
    harness.run(60)
    assert not harness.published


def test_a_backup_that_changes_its_transport_or_relay_is_no_incident() -> None:
    harness = RelayHarness()
    for fields in (LAN, DIRECT, VIA_VPS, VIA_VPS | {"relayed_by": "austin-2", "rtt_s": 0.4}):
        harness.fields[USUALLY_DIRECT, "backup"] = fields
        harness.run(160)
    assert not harness.published


def test_probes_reordered_when_a_relayed_link_becomes_direct_open_no_incident() -> None:
    harness = RelayHarness()
    for fields in (VIA_VPS | {"sent": 10, "heard": 10}, DIRECT | {"sent": 20, "heard": 20, "reordered": 5}):
        harness.fields[USUALLY_DIRECT, "backup"] = fields
        harness.run(40)
    assert not harness.published


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("sites", "delay_s"), [(FIVE_NODES, 0), (FIVE_NODES, 4), (FIVE_NODES, 25), (EIGHTEEN_NODES, 0)]
)
def test_links_through_a_dead_relay_belong_to_the_incident_of_that_relay(
    sites: dict[str, tuple[str, ...]], delay_s: int
) -> None:
    harness = RelayHarness(sites)
    harness.down.add("vps")
    harness.run(delay_s)
    harness.cut_relayed()
    harness.run(30)
    assert harness.open_codes == ["liveness vps node down"]
    harness.restart()
    harness.run(30)
    harness.down.clear()
    harness.run(10)
    harness.heal()
    harness.run(40)
    assert not harness.open
    assert {incident.id for incident in harness.published} == {1}


@pytest.mark.parametrize("sites", [FIVE_NODES, EIGHTEEN_NODES])
def test_dead_tunnel_on_a_relay_opens_only_one_incident(sites: dict[str, tuple[str, ...]]) -> None:
    harness = RelayHarness(sites)
    harness.cut_relayed()
    harness.run(2)
    harness.cut("backup", "vps")
    harness.run(20)
    assert harness.open_codes == ["link vps/backup down"]


def test_relay_is_not_blamed_when_only_one_relayed_node_is_unreachable() -> None:
    harness = RelayHarness()
    harness.cut("backup", "lima-1")
    harness.run(20)
    assert harness.open_codes == ["link lima-1/backup down"]


def test_links_that_stay_down_after_their_node_recovers_are_blamed_on_the_dead_relay() -> None:
    harness = RelayHarness()
    harness.down.add("tokyo-1")
    harness.run(30)
    harness.down.add("vps")
    harness.cut_relayed()
    harness.run(30)
    harness.down.remove("tokyo-1")
    harness.run(10)
    relay = next(item for item in harness.open if item.cause.target == "vps")
    assert "lima-1--tokyo-1/backup" in [item.subject for item in relay.troubles]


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
def test_etcd_members_that_lost_quorum_leave_derp_only_for_a_better_path(
    backup: dict[str, Any], expected: list[str]
) -> None:
    harness = PolicyHarness()
    harness.link_fields = {"overlay": DERP, "backup": backup}
    harness.members, harness.quorum_lost_since = frozenset(PAIR), harness.now
    assert [decision.kind for decision in harness.run(5)] == expected


@pytest.mark.parametrize("mode", ["auto", "recommend"])
def test_pair_prefers_an_overlay_on_derp_to_a_backup_that_is_also_relayed(mode: Any) -> None:
    harness = PolicyHarness(quality=QualityConfig(mode=mode), failback_hold_s=10.0)
    harness.link_fields = {"overlay": DERP, "backup": VIA_VPS | {"rtt_s": 0.08}}
    assert not harness.run(200)
    harness.run(5, DOWN)
    assert harness.path == "backup"
    harness.run(20)
    assert harness.path == "overlay"


@pytest.mark.parametrize(("mode", "expected"), [("auto", ["failover"]), ("recommend", [])])
def test_pair_that_was_always_on_derp_moves_to_a_direct_backup_only_in_auto_mode(
    mode: Any, expected: list[str]
) -> None:
    harness = PolicyHarness(quality=QualityConfig(mode=mode))
    harness.link_fields = {"overlay": DERP, "backup": DIRECT}
    assert [decision.kind for decision in harness.run(400)] == expected


@pytest.mark.parametrize(("mode", "expected"), [("auto", ["failover"]), ("recommend", ["recommend"])])
def test_a_pair_that_lost_its_direct_connection_takes_any_better_backup(mode: Any, expected: list[str]) -> None:
    harness = PolicyHarness(quality=QualityConfig(mode=mode))
    harness.link_fields = {"overlay": DIRECT, "backup": VIA_VPS | {"rtt_s": 0.08}}
    harness.run(10)
    harness.link_fields["overlay"] = DERP
    assert [decision.kind for decision in harness.run(2 * FALLBACK_S)] == expected
