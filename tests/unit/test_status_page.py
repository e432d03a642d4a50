"""Tests the content of the public status page, and that it reveals only what the operator chose to publish."""

from __future__ import annotations

import asyncio
import re

import pytest
from msgspec.structs import replace

from browser import incident_samples, node_samples, samples
from browser.samples import BERLIN, HOSTILE, LISBON, OSAKA, VPS, Severity
from browser.waves import Waves
from vagus_controller.api import status_page
from vagus_controller.api.status_page import Standing, StatusPage, members, render, standing, uptime
from vagus_controller.config import PublicStatus, StatusGroup
from vagus_controller.models.views import FleetView, VerdictView

PI = StatusGroup(name="Home", nodes=(OSAKA,), sites=("berlin",))
RENTED = StatusGroup(name="Rented", nodes=(VPS,))
CHOSEN = PublicStatus(title="Harbour lights", group=(PI, RENTED), uptime_days=90)


def with_states(**states: str) -> FleetView:
    """Return the healthy sample fleet with the given liveness states. Write "_" for "-" in node names."""
    fleet = samples.calm()

    def seen(name: str) -> VerdictView:
        return samples.verdict("liveness", name, states[name.replace("-", "_")], Severity.WARNING, "so")

    nodes = tuple(
        replace(node, liveness=seen(node.name)) if node.name.replace("-", "_") in states else node
        for node in fleet.nodes
    )
    return replace(fleet, nodes=nodes)


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ({}, Standing.WELL),
        ({"pi_osaka": "late"}, Standing.WELL),
        ({"pi_osaka": "cut off"}, Standing.WELL),
        ({"pi_osaka": "offline"}, Standing.UNKNOWN),
        ({"pi_osaka": "unknown"}, Standing.UNKNOWN),
        ({"pi_osaka": "node down"}, Standing.PARTLY_OUT),
        ({"pi_osaka": "node down", "pi_berlin": "unknown"}, Standing.PARTLY_OUT),
        ({"pi_osaka": "node down", "pi_berlin": "node down"}, Standing.OUT),
        ({"vps_fra": "node down"}, Standing.WELL),
    ],
)
def test_group_status_follows_the_liveness_of_its_nodes(states: dict[str, str], expected: Standing) -> None:
    fleet = with_states(**states)
    assert {node.name for node in members(fleet, PI)} == {BERLIN, OSAKA}
    assert standing(fleet, members(fleet, PI)) is expected


def test_group_is_disrupted_only_while_traffic_uses_a_dead_path() -> None:
    moved = samples.bad_hour()
    assert standing(moved, members(moved, PI)) is Standing.WELL
    stuck = tuple(
        replace(pair, observed=("overlay", "backup")) if pair.name == f"{LISBON}--{OSAKA}" else pair
        for pair in moved.pairs
    )
    dark = replace(moved, pairs=stuck)
    assert standing(dark, members(dark, PI)) is Standing.DISRUPTED
    assert standing(dark, members(dark, RENTED)) is Standing.WELL


def test_status_is_unknown_when_the_controller_is_blind() -> None:
    blind = samples.blind()
    assert standing(blind, members(blind, PI)) is Standing.UNKNOWN
    assert "All systems operational" not in render(CHOSEN, blind, {}, 0.0)
    assert standing(samples.calm(), ()) is Standing.UNKNOWN


def test_uptime_ignores_hours_before_first_report_and_without_data() -> None:
    assert uptime([], set()) is None
    assert uptime([set()], {1, 2}) is None
    assert uptime([{1, 2, 3, 4}], {1, 2, 3, 4}) == 1.0
    assert uptime([{1, 2, 4}], {1, 2, 3, 4}) == 0.75
    assert uptime([{1, 2, 4}], {1, 2, 4}) == 1.0  # No node reported in hour 3, so that hour is not counted.
    assert uptime([{3, 4}], {1, 2, 3, 4}) == 1.0  # The node joined in hour 3.
    assert uptime([{1, 2, 3, 4}, {1, 2}, set()], {1, 2, 3, 4}) == 0.75


def test_status_page_shows_configured_title_groups_and_uptime() -> None:
    text = render(CHOSEN, with_states(pi_osaka="node down"), {"Home": 0.99999, "Rented": None}, 1_700_000_000.0)
    words = re.sub(r"\s+", " ", re.sub(r"<[^>]*>", " ", text))
    assert "Harbour lights" in words
    assert "Some systems are down" in words
    assert "Home 99.99 % up, 90 days Partial outage" in words
    assert "Rented No uptime data yet Working" in words
    assert "As of 14 November 2023, 22:13 UTC" in words


def secrets(fleet: FleetView) -> set[str]:
    """Return the names, addresses, versions and reasons in `fleet` that the page must not reveal."""
    found = {fleet.fleet, fleet.controller, fleet.broker, fleet.version, fleet.summary}
    for node in fleet.nodes:
        found |= {node.name, node.site, node.broker, *node.addresses}
        if node.report is not None:
            found |= {service.reason for service in node.report.services}
            found |= {process.name for process in node.report.system.processes} if node.report.system else set()
    for pair in fleet.pairs:
        found |= {pair.name, pair.reason, *(path.path for path in pair.paths)}
        found |= {path.verdict.reason for path in pair.paths}
    for brief in fleet.incidents:
        found |= {brief.title, brief.did}
    for pause in fleet.pauses:
        found |= {pause.reason, pause.who}
    return {word for word in found if word}


@pytest.mark.parametrize(
    "where",
    ["10.70.0.1:2379", "10.70.0.1", "[fd70::1]:2379", "fd70::1", "fd70::1:2379", "192.168.40.0/24", "(10.0.0.1),"],
)
def test_addresses_are_removed_from_public_incident_titles(where: str) -> None:
    title = f"etcd needs attention: the certificate of pi-osaka at {where} expires in 3 days: renew"
    brief = replace(incident_samples.brief(incident_samples.overlay_of_osaka()), title=title)
    text = render(replace(CHOSEN, incidents=True), replace(samples.calm(), incidents=(brief,)), {}, 1_700_000_000.0)
    assert "Etcd needs attention: the certificate of pi-osaka at … expires in 3 days: renew" in text


@pytest.mark.parametrize("groups", [(), (PI, RENTED), (StatusGroup(name="All", sites=("osaka", "lisbon")),)])
def test_status_page_leaks_no_unpublished_fleet_details(groups: tuple[StatusGroup, ...]) -> None:
    brief = incident_samples.brief(incident_samples.overlay_of_osaka())
    fleet = replace(node_samples.talkative(), incidents=(brief,))
    status = PublicStatus(title="Lights", group=groups, uptime_days=30)
    text = render(status, fleet, {group.name: 0.5 for group in groups}, 1_700_000_000.0)
    # Render a page without fleet data, to ignore words that belong to the template.
    plain = render(replace(status, group=()), samples.blind(), {}, 1_700_000_000.0)
    leaked = {word for word in secrets(fleet) if word in text and word not in plain}
    assert leaked == set()
    assert not re.search(r"\d+\.\d+\.\d+\.\d+|[0-9a-f]*::[0-9a-f]+", text)


def test_incident_titles_are_published_only_when_enabled() -> None:
    brief = incident_samples.brief(incident_samples.overlay_of_osaka())
    fleet = replace(samples.bad_hour(), incidents=(brief,))
    assert brief.title[1:] not in render(CHOSEN, fleet, {}, 0.0)
    assert brief.title[1:] in render(replace(CHOSEN, incidents=True), fleet, {}, 0.0)
    assert brief.did not in render(replace(CHOSEN, incidents=True), fleet, {}, 0.0)
    assert "None." in render(replace(CHOSEN, incidents=True), samples.calm(), {}, 0.0)


def test_status_page_escapes_html_in_titles_and_names() -> None:
    brief = replace(incident_samples.brief(incident_samples.overlay_of_osaka()), title=HOSTILE)
    status = PublicStatus(title=HOSTILE, group=(StatusGroup(name=HOSTILE, nodes=(OSAKA,)),), incidents=True)
    text = render(status, replace(samples.bad_hour(), incidents=(brief,)), {}, 0.0)
    assert "<img" not in text
    assert text.count("&lt;img") == 4


class Counted:
    """A fake `Operator` that counts the requests for the fleet view."""

    def __init__(self) -> None:
        self.view = samples.calm()
        self.asked = 0

    def fleet(self) -> FleetView:
        self.asked += 1
        return self.view


def test_status_page_is_cached_for_a_few_seconds() -> None:
    operator = Counted()
    made = StatusPage(PublicStatus(title="x"), operator, Waves(operator.fleet))  # type: ignore[arg-type]
    texts = {made.text(100.0 + at / 1000, 0.0) for at in range(1000)}
    assert (len(texts), operator.asked) == (1, 1)
    operator.view = samples.blind()
    assert made.text(100.0 + status_page.FRESH_S - 0.1, 0.0) in texts
    assert made.text(100.0 + status_page.FRESH_S, 0.0) not in texts
    assert operator.asked == 2


def test_uptime_is_computed_in_the_background_and_then_shown() -> None:
    async def story() -> None:
        operator = Counted()
        made = StatusPage(CHOSEN, operator, Waves(lambda: operator.view))  # type: ignore[arg-type]
        assert "No uptime data yet" in made.text(100.0, 1_700_000_000.0)
        counting = made._counting
        assert counting is not None
        await counting
        # The sample history has no data from any node for a sixth of the time; those hours are not counted.
        assert "100 % up" in made.text(200.0, 1_700_000_100.0)
        assert made._counting is None  # The uptime is still fresh, so it is not recomputed.
        made.text(100.0 + status_page.UPTIME_FRESH_S, 1_700_000_700.0)
        assert made._counting is not None
        await made._counting

    asyncio.run(story())
