"""Tests the content of the public status page, and that it reveals only what the operator chose to publish."""

from __future__ import annotations

import asyncio
import re

import pytest
from msgspec.structs import replace

from browser import incident_samples, node_samples, samples
from browser.reference_fleet import THREE, SimulatedFleet
from browser.samples import BERLIN, HOSTILE, LISBON, OSAKA, VPS, Severity
from support.static_snapshot import StaticSnapshot
from vagus_controller.api import status_page
from vagus_controller.api.status_page import GroupStatus, StatusPage, group_members, group_status, render
from vagus_controller.config import PublicStatusConfig, StatusGroup
from vagus_controller.history.uptime import DAY_S, Uptime, UptimeSummary
from vagus_controller.models.views import FleetView, VerdictView

HOME_GROUP = StatusGroup(name="Home", nodes=(OSAKA,), sites=("berlin",))
RENTED_GROUP = StatusGroup(name="Rented", nodes=(VPS,))
SETTINGS = PublicStatusConfig(title="Harbour lights", group=(HOME_GROUP, RENTED_GROUP), uptime_days=90)


def with_states(**states: str) -> FleetView:
    """Return the healthy sample fleet with the given liveness states. Write "_" for "-" in node names."""
    fleet = samples.healthy()

    def liveness_verdict(name: str) -> VerdictView:
        return samples.verdict("liveness", name, states[name.replace("-", "_")], Severity.WARNING, "so")

    nodes = tuple(
        replace(node, liveness=liveness_verdict(node.name)) if node.name.replace("-", "_") in states else node
        for node in fleet.nodes
    )
    return replace(fleet, nodes=nodes)


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ({}, GroupStatus.OK),
        ({"pi_osaka": "late"}, GroupStatus.OK),
        ({"pi_osaka": "cut off"}, GroupStatus.OK),
        ({"pi_osaka": "offline"}, GroupStatus.UNKNOWN),
        ({"pi_osaka": "unknown"}, GroupStatus.UNKNOWN),
        ({"pi_osaka": "node down"}, GroupStatus.PARTIAL_OUTAGE),
        ({"pi_osaka": "node down", "pi_berlin": "unknown"}, GroupStatus.PARTIAL_OUTAGE),
        ({"pi_osaka": "node down", "pi_berlin": "node down"}, GroupStatus.DOWN),
        ({"vps_fra": "node down"}, GroupStatus.OK),
    ],
)
def test_status_of_a_group_depends_on_which_of_its_nodes_are_up(states: dict[str, str], expected: GroupStatus) -> None:
    fleet = with_states(**states)
    assert {node.name for node in group_members(fleet, HOME_GROUP)} == {BERLIN, OSAKA}
    assert group_status(fleet, group_members(fleet, HOME_GROUP)) is expected


def test_group_of_nodes_is_shown_as_disrupted_only_while_traffic_uses_a_dead_path() -> None:
    moved = samples.troubled()
    assert group_status(moved, group_members(moved, HOME_GROUP)) is GroupStatus.OK
    stuck = tuple(
        replace(pair, observed=("overlay", "backup")) if pair.name == f"{LISBON}--{OSAKA}" else pair
        for pair in moved.pairs
    )
    disrupted = replace(moved, pairs=stuck)
    assert group_status(disrupted, group_members(disrupted, HOME_GROUP)) is GroupStatus.DISRUPTED
    assert group_status(disrupted, group_members(disrupted, RENTED_GROUP)) is GroupStatus.OK


def test_node_that_is_off_leaves_the_other_groups_working() -> None:
    fleet = SimulatedFleet(THREE)
    fleet.power_off("austin-1")
    fleet.run(60)
    view = fleet.view()
    statuses = {node.name: group_status(view, (node,)) for node in view.nodes}
    assert statuses.pop("austin-1") is GroupStatus.DOWN
    assert set(statuses.values()) == {GroupStatus.OK}


def test_status_is_unknown_when_the_controller_has_lost_the_broker() -> None:
    blind = samples.broker_lost()
    assert group_status(blind, group_members(blind, HOME_GROUP)) is GroupStatus.UNKNOWN
    assert "All systems operational" not in render(SETTINGS, blind, {}, 0.0)
    assert group_status(samples.healthy(), ()) is GroupStatus.UNKNOWN


def test_status_page_shows_configured_title_groups_and_uptime() -> None:
    uptimes = {"Home": UptimeSummary(0.99999, 90 * DAY_S, 60), "Rented": None}
    text = render(SETTINGS, with_states(pi_osaka="node down"), uptimes, 1_700_000_000.0)
    plain_text = re.sub(r"\s+", " ", re.sub(r"<[^>]*>", " ", text))
    assert "Harbour lights" in plain_text
    assert "Some systems are down" in plain_text
    assert "Home 99.99 % up over 90 d Partial outage" in plain_text
    assert "Rented No uptime data yet Working" in plain_text
    assert "As of 14 November 2023, 22:13 UTC" in plain_text


def secrets(fleet: FleetView) -> set[str]:
    """Return the names, addresses, versions and reasons in `fleet` that the page must not reveal."""
    values = {fleet.fleet, fleet.controller, fleet.broker, fleet.version, fleet.summary}
    for node in fleet.nodes:
        values |= {node.name, node.site, node.broker, *node.addresses}
        if node.report is not None:
            values |= {service.reason for service in node.report.services}
            values |= {process.name for process in node.report.system.processes} if node.report.system else set()
    for pair in fleet.pairs:
        values |= {pair.name, pair.reason, *(path.path for path in pair.paths)}
        values |= {path.verdict.reason for path in pair.paths}
    for brief in fleet.incidents:
        values |= {brief.title, brief.did}
    for pause in fleet.pauses:
        values |= {pause.reason, pause.who}
    return {value for value in values if value}


@pytest.mark.parametrize(
    "address",
    ["10.70.0.1:2379", "10.70.0.1", "[fd70::1]:2379", "fd70::1", "fd70::1:2379", "192.168.40.0/24", "(10.0.0.1),"],
)
def test_addresses_are_removed_from_public_incident_titles(address: str) -> None:
    title = f"etcd needs attention: the certificate of pi-osaka at {address} expires in 3 days: renew"
    brief = replace(incident_samples.brief(incident_samples.osaka_overlay_incident()), title=title)
    text = render(
        replace(SETTINGS, incidents=True), replace(samples.healthy(), incidents=(brief,)), {}, 1_700_000_000.0
    )
    assert "Etcd needs attention: the certificate of pi-osaka at … expires in 3 days: renew" in text


@pytest.mark.parametrize(
    "groups", [(), (HOME_GROUP, RENTED_GROUP), (StatusGroup(name="All", sites=("osaka", "lisbon")),)]
)
def test_status_page_leaks_no_unpublished_fleet_details(groups: tuple[StatusGroup, ...]) -> None:
    brief = incident_samples.brief(incident_samples.osaka_overlay_incident())
    fleet = replace(node_samples.detailed_report(), incidents=(brief,))
    status = PublicStatusConfig(title="Lights", group=groups, uptime_days=30)
    text = render(status, fleet, {group.name: UptimeSummary(0.5, 60, 0) for group in groups}, 1_700_000_000.0)
    # Render a page without fleet data, to ignore words that belong to the template.
    plain = render(replace(status, group=()), samples.broker_lost(), {}, 1_700_000_000.0)
    leaked = {value for value in secrets(fleet) if value in text and value not in plain}
    assert leaked == set()
    assert not re.search(r"\d+\.\d+\.\d+\.\d+|[0-9a-f]*::[0-9a-f]+", text)


def test_incident_titles_are_published_only_when_enabled() -> None:
    brief = incident_samples.brief(incident_samples.osaka_overlay_incident())
    fleet = replace(samples.troubled(), incidents=(brief,))
    assert brief.title[1:] not in render(SETTINGS, fleet, {}, 0.0)
    assert brief.title[1:] in render(replace(SETTINGS, incidents=True), fleet, {}, 0.0)
    assert brief.did not in render(replace(SETTINGS, incidents=True), fleet, {}, 0.0)
    assert "None." in render(replace(SETTINGS, incidents=True), samples.healthy(), {}, 0.0)


def test_status_page_escapes_html_in_titles_and_names() -> None:
    brief = replace(incident_samples.brief(incident_samples.osaka_overlay_incident()), title=HOSTILE)
    status = PublicStatusConfig(title=HOSTILE, group=(StatusGroup(name=HOSTILE, nodes=(OSAKA,)),), incidents=True)
    text = render(status, replace(samples.troubled(), incidents=(brief,)), {}, 0.0)
    assert "<img" not in text
    assert text.count("&lt;img") == 4


class CountingOperator:
    """A fake `Operator` that counts the requests for the fleet view."""

    def __init__(self) -> None:
        self.view = samples.healthy()
        self.calls = 0

    def snapshot(self) -> StaticSnapshot:
        self.calls += 1
        return StaticSnapshot(self.view)


def test_status_page_is_cached_for_a_few_seconds() -> None:
    operator = CountingOperator()
    page = StatusPage(PublicStatusConfig(title="x"), operator, Uptime())  # type: ignore[arg-type]
    first, calls = asyncio.run(page.text(100.0, 0.0)), operator.calls
    operator.view = samples.broker_lost()
    for offset_s in (0.001, 1.0, status_page.PAGE_TTL_S - 0.1):
        assert asyncio.run(page.text(100.0 + offset_s, 0.0)) == first
    assert operator.calls == calls
    assert asyncio.run(page.text(100.0 + status_page.PAGE_TTL_S, 0.0)) != first


def test_visitors_who_arrive_together_share_one_reading_of_a_large_fleet() -> None:
    async def count_calls(visitors: int) -> int:
        operator = CountingOperator()
        operator.view = samples.ring(100, 2)
        page = StatusPage(PublicStatusConfig(title="x"), operator, Uptime())  # type: ignore[arg-type]
        assert all(await asyncio.gather(*(page.text(100.0, 0.0) for _ in range(visitors))))
        return operator.calls

    assert asyncio.run(count_calls(5)) == asyncio.run(count_calls(1)) > 2


@pytest.mark.parametrize(
    ("spans", "expected"),
    [
        ([(71.95, 72, True)], "100 % up over 3 min<"),
        ([(0, 24, True), (24, 48, False), (48, 72, True)], "66.66 % up over 3 d<"),
        ([(0, 24, True), (48, 72, True)], "100 % up over 2 d; no data for 1 d<"),
        ([(-2400, -2376, False), (71, 72, True)], "100 % up over 1 h<"),
    ],
    ids=["new", "home was off", "controller was off", "old outage"],
)
def test_uptime_names_the_time_that_was_seen(spans: list[tuple[float, float, bool]], expected: str) -> None:
    nodes, midnight = Uptime(), 21_000 * DAY_S
    for start_h, end_h, is_up in spans:
        for node in (BERLIN, OSAKA):
            nodes.record(node, midnight + 3600 * start_h, midnight + 3600 * end_h, is_up=is_up)
    text = asyncio.run(StatusPage(SETTINGS, CountingOperator(), nodes).text(0.0, midnight + 3 * DAY_S))
    assert expected in text
    assert text.count("No uptime data yet") == 1


def bars(text: str) -> list[tuple[str, ...]]:
    return re.findall(r'<rect class="(\w+)" x="(\d+)"[^>]*><title>(.*?)</title>', text)


def test_only_the_days_that_were_seen_have_bars() -> None:
    nodes, midnight = Uptime(), 21_000 * DAY_S
    for node, start_h, end_h, is_up in (
        (BERLIN, 0, 24, True),
        (OSAKA, 0, 12, True),
        (OSAKA, 12, 24, False),
        (OSAKA, 48, 72, False),
        (BERLIN, 72, 73, True),
        # This node is in no group.
        (LISBON, 0, 73, False),
    ):
        nodes.record(node, midnight + 3600 * start_h, midnight + 3600 * end_h, is_up=is_up)

    def page(days: int) -> str:
        status = replace(SETTINGS, uptime_days=days)
        return asyncio.run(StatusPage(status, CountingOperator(), nodes).text(0.0, midnight + 73 * 3600))

    assert bars(page(5)) == [
        ("warning", "11", "1 Jul: 75.00 % up"),
        ("critical", "31", "3 Jul: 0.00 % up"),
        ("ok", "41", "4 Jul: 100 % up"),
    ]
    assert bars(page(1)) == [("ok", "1", "4 Jul: 100 % up")]
    assert bars(page(0)) == []
