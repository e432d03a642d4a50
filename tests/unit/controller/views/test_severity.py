"""Tests the severities that the controller assigns, and that changes reach the web page."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from browser import reference_fleet, samples
from browser.reference_fleet import THREE, SimulatedFleet
from browser.samples import BERLIN, OSAKA
from support.static_snapshot import StaticSnapshot
from vagus_controller.config import Threshold
from vagus_controller.models.records import Severity
from vagus_controller.models.views import AvailabilitySlot, AvailabilityView, NodeView, WindowView
from vagus_controller.views.delta import Deltas
from vagus_controller.views.severity import rate_availability, rate_failover, rate_node, rate_quorum
from vagus_protocol.messages import Etcd, Throttling

OK, INFO, WARNING, CRITICAL = Severity.OK, Severity.INFO, Severity.WARNING, Severity.CRITICAL
UNKNOWN = Severity.UNKNOWN
HEALTHY = samples.pair(BERLIN, OSAKA, 0.2, 0.2)
MOVED = samples.moved_pair(BERLIN, OSAKA, 0.2, 0.2)


def nodes_of(fleet: SimulatedFleet) -> dict[str, NodeView]:
    return {node.name: node for node in fleet.view().nodes}


def report_everywhere(monkeypatch: pytest.MonkeyPatch, **figures: Any) -> None:
    """Make every simulated machine report these system metrics."""
    metrics = reference_fleet._machine_metrics
    monkeypatch.setattr(reference_fleet, "_machine_metrics", lambda *args: replace(metrics(*args), **figures))


@pytest.mark.parametrize(
    ("pair", "severity", "status", "paths"),
    [
        pytest.param(HEALTHY, OK, OK, [OK, OK], id="healthy"),
        pytest.param(MOVED, WARNING, WARNING, [WARNING, OK], id="safely on backup"),
        pytest.param(replace(MOVED, paths=HEALTHY.paths), INFO, INFO, [OK, OK], id="waiting to fail back"),
        pytest.param(replace(HEALTHY, status="recommended"), WARNING, WARNING, [OK, OK], id="needs approval"),
        pytest.param(samples.backup_dead().pairs[1], WARNING, OK, [OK, WARNING], id="dead standby"),
        pytest.param(
            replace(MOVED, observed=("overlay", "backup")),
            CRITICAL,
            CRITICAL,
            [CRITICAL, OK],
            id="one end on dead path",
        ),
        pytest.param(samples.stuck().pairs[1], CRITICAL, CRITICAL, [CRITICAL, CRITICAL], id="all paths dead"),
    ],
)
def test_pair_is_critical_only_if_its_traffic_is_lost(pair, severity, status, paths) -> None:
    rated = samples.rated_pair(pair)
    assert (rated.severity, rated.status_severity, rated.cut_off) == (severity, status, severity is CRITICAL)
    assert [path.severity for path in rated.paths] == paths
    assert [[end.severity for end in path.ends] for path in rated.paths] == [[each, each] for each in paths]


def test_failover_is_a_warning_for_the_pairs_and_the_node_whose_overlay_died() -> None:
    fleet = SimulatedFleet(reference_fleet.home_sites(austin=1, berlin=1, tokyo=2))
    fleet.set_path("overlay", ["tokyo-1"], cut=True)
    fleet.run(10)
    view = fleet.view()
    assert {(pair.assigned, pair.severity) for pair in view.pairs} == {("overlay", OK), ("backup", WARNING)}
    assert [(node.name, node.severity, node.label) for node in view.nodes if node.severity is not OK] == [
        ("tokyo-1", WARNING, "On backup")
    ]


@pytest.mark.slow
@pytest.mark.parametrize("undervoltage", [False, True], ids=["only problem", "second problem"])
def test_node_counts_as_hot_only_above_its_own_temperature_threshold(
    monkeypatch: pytest.MonkeyPatch, undervoltage: bool
) -> None:
    report_everywhere(monkeypatch, temperature_c=85.0, throttling=Throttling(undervoltage=undervoltage))
    fleet = SimulatedFleet(THREE)
    engine = fleet.controller.engine
    thresholds = (Threshold(temperature_c=95.0), Threshold(scope="node", target="tokyo-1", temperature_c=60.0))
    engine.reconfigure(replace(engine.config, thresholds=thresholds))
    fleet.run(70)
    assert {name: (node.hot, node.temperature_limit_c) for name, node in nodes_of(fleet).items()} == {
        "austin-1": (False, 95.0),
        "berlin-1": (False, 95.0),
        "tokyo-1": (True, 60.0),
    }


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "state"), [("power_off", "node down"), ("cut_broker", "cut off")])
def test_metrics_become_stale_when_a_node_stops_reporting(fault: str, state: str) -> None:
    fleet = SimulatedFleet(THREE)
    getattr(fleet, fault)("tokyo-1")
    fleet.run(1)
    assert not nodes_of(fleet)["tokyo-1"].stale
    fleet.run(60)
    assert [(node.name, node.liveness.state) for node in fleet.view().nodes if node.stale] == [("tokyo-1", state)]


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["power_off", "cut_broker"])
def test_headline_does_not_call_a_silent_node_hot(monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    report_everywhere(monkeypatch, temperature_c=85.0)
    fleet = SimulatedFleet(THREE)
    fleet.run(50)
    assert [each.nodes for each in fleet.view().faults if each.kind == "machine"] == [(name,) for name in fleet.agents]
    getattr(fleet, fault)("tokyo-1")
    fleet.run(40)
    assert [each.nodes for each in fleet.view().faults if each.kind == "machine"] == [("austin-1",), ("berlin-1",)]
    assert not nodes_of(fleet)["tokyo-1"].hot


def test_metrics_of_a_node_are_ignored_as_soon_as_its_agent_stops() -> None:
    node = replace(
        samples.troubled().nodes[2],
        liveness=samples.verdict("liveness", OSAKA, "offline", INFO, "its agent has stopped"),
        machine=samples.verdict("machine", OSAKA, "high-temperature", WARNING, "81 °C"),
    )
    rated = rate_node(node, (), ("low-memory", "full-disk"), silent=False, blind=False)
    assert (rated.stale, rated.severity, rated.label) == (True, INFO, "Offline")
    assert (rated.hot, rated.low_memory, rated.full_disk) == (False, False, False)


def test_nodes_are_unknown_while_the_controller_has_no_broker() -> None:
    assert {node.severity for node in samples.rated(samples.broker_lost()).nodes} == {Severity.UNKNOWN}


@pytest.mark.parametrize(
    ("kind", "field", "value"),
    [
        *(("nodes", flag, True) for flag in ("stale", "hot", "low_memory", "full_disk")),
        ("nodes", "severity", WARNING),
        ("nodes", "label", "On backup"),
        ("pairs", "severity", WARNING),
        ("pairs", "status_severity", WARNING),
        ("pairs", "cut_off", True),
    ],
)
def test_changed_severity_is_sent_to_the_page_with_the_next_update(kind: str, field: str, value: object) -> None:
    fleet, deltas = samples.rated(samples.healthy()), Deltas()
    deltas.backfill(StaticSnapshot(fleet), 0.0, 100)
    first, *others = getattr(fleet, kind)
    changed = replace(fleet, **{kind: (replace(first, **{field: value}), *others)})
    change = deltas.poll(StaticSnapshot(changed), 0.25)
    assert change is not None
    assert [(each.name, getattr(each, field)) for each in (*change.nodes, *change.pairs)] == [(first.name, value)]


def test_node_is_sent_to_the_page_as_soon_as_it_has_a_fault_even_in_a_large_fleet() -> None:
    class UnchangedSnapshot(StaticSnapshot):
        def changed_since(self, since: int):
            return (), (), since

    fleet, deltas = samples.ring(200, 4), Deltas()
    deltas.backfill(UnchangedSnapshot(samples.rated(fleet)), 0.0, 1000)
    fault = replace(samples.troubled().faults[0], nodes=(fleet.nodes[-1].name,))
    change = deltas.poll(UnchangedSnapshot(samples.rated(replace(fleet, faults=(fault,)))), 0.25)
    assert change is not None
    assert [(node.name, node.severity) for node in change.nodes] == [(fleet.nodes[-1].name, WARNING)]


@pytest.mark.parametrize(
    ("pair", "severity"),
    [
        pytest.param(HEALTHY, OK, id="healthy"),
        pytest.param(replace(HEALTHY, paths=HEALTHY.paths[:1]), OK, id="only monitored"),
        pytest.param(
            replace(HEALTHY, paths=HEALTHY.paths[:1], summary=replace(HEALTHY.summary, state="unprotected")),
            INFO,
            id="no standby",
        ),
        pytest.param(replace(MOVED, paths=HEALTHY.paths), INFO, id="waiting to fail back"),
        pytest.param(
            replace(HEALTHY, paths=(HEALTHY.paths[0], replace(HEALTHY.paths[1], proven=False))),
            WARNING,
            id="unproven standby",
        ),
        pytest.param(MOVED, WARNING, id="safely on backup"),
        pytest.param(samples.stuck().pairs[1], CRITICAL, id="all paths dead"),
    ],
)
def test_network_severity_of_a_pair_includes_the_state_of_its_standby_path(pair, severity) -> None:
    assert samples.rated_pair(pair).network_severity is severity


@pytest.mark.parametrize(
    ("voters", "margin", "severity", "margin_severity"),
    [(3, 1, OK, OK), (2, 0, WARNING, WARNING), (1, 0, OK, OK), (3, None, OK, UNKNOWN)],
)
def test_healthy_quorum_is_a_warning_if_it_has_no_member_to_spare(voters, margin, severity, margin_severity) -> None:
    rated = rate_quorum(replace(samples.healthy().quorum, voters=voters, margin=margin), {})
    assert (rated.severity, rated.margin_severity) == (severity, margin_severity)


def test_margin_of_a_lost_quorum_is_critical() -> None:
    lost = samples.verdict("quorum", "fleet", "lost", CRITICAL, "no member can read")
    rated = rate_quorum(replace(samples.healthy().quorum, verdict=lost), {})
    assert (rated.severity, rated.margin_severity) == (CRITICAL, CRITICAL)


@pytest.mark.parametrize(
    ("liveness", "etcd", "severity", "slow_read"),
    [
        ("fresh", Etcd(answering=True, read_s=0.099), OK, False),
        ("fresh", Etcd(answering=True, read_s=0.1), OK, True),
        ("fresh", Etcd(answering=True, alarms=("NOSPACE",)), WARNING, False),
        ("fresh", Etcd(answering=False), CRITICAL, False),
        ("fresh", Etcd(answering=False, absence="unasked"), UNKNOWN, False),
        ("fresh", None, UNKNOWN, False),
        ("node down", Etcd(answering=True, read_s=0.5), CRITICAL, False),
        ("offline", Etcd(answering=True, read_s=0.5), UNKNOWN, False),
    ],
)
def test_etcd_member_is_rated_by_its_report_unless_its_node_is_gone(liveness, etcd, severity, slow_read) -> None:
    fleet = samples.healthy()
    node = replace(fleet.nodes[0], liveness=replace(fleet.nodes[0].liveness, state=liveness))
    quorum = replace(fleet.quorum, members=(replace(fleet.quorum.members[0], etcd=etcd),))
    [member] = samples.rated(replace(fleet, nodes=(node,), quorum=quorum)).quorum.members
    assert (member.severity, member.slow_read) == (severity, slow_read)


def test_failover_is_a_warning_during_maintenance_except_on_a_standby_controller() -> None:
    fleet = replace(samples.healthy(), windows=(WindowView(scope="fleet", target="", at="Mon", reason="work"),))
    assert rate_failover(fleet).failover_severity is WARNING
    assert rate_failover(replace(fleet, leads=False)).failover_severity is INFO


@pytest.mark.parametrize(
    ("observed_s", "down_s", "severities"),
    [
        (0, 0, (UNKNOWN, UNKNOWN, UNKNOWN)),
        (60, 0, (OK, OK, OK)),
        (60, 4.9, (WARNING, WARNING, CRITICAL)),
        (60, 5, (WARNING, CRITICAL, CRITICAL)),
    ],
)
def test_gap_in_traffic_is_critical_from_five_seconds(observed_s, down_s, severities) -> None:
    slot = AvailabilitySlot(
        at=0, observed_s=observed_s, overlay_down_s=down_s, traffic_down_s=down_s, nodes_down_s=down_s, pairs_moved=0
    )
    [rated] = rate_availability(AvailabilityView(step_s=60, total=slot, slots=(slot,))).slots
    assert (rated.overlay_severity, rated.traffic_severity, rated.nodes_severity) == severities
