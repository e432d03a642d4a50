"""Tests that the web page shows the severities that the controller sends, and that it agrees with vagusctl."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace
from playwright.sync_api import Locator, Page, expect

from browser import samples
from browser.samples import BERLIN, OSAKA
from browser.site_harness import SiteHarness
from browser.terminal import nodes_rows, watch_link_rows, watch_node_rows
from vagus_controller.ctl.symbols import UNICODE_SYMBOLS
from vagus_controller.models.records import Severity
from vagus_controller.models.views import FleetView

SEVERITY_OF_SYMBOL = {symbol: severity.value for severity, symbol in UNICODE_SYMBOLS.severity.items()}


def severities_in(row: str) -> list[str]:
    """Return the severities of the symbols in a row of `vagusctl watch`, from left to right."""
    return [SEVERITY_OF_SYMBOL[word] for word in row.split() if word in SEVERITY_OF_SYMBOL]


def node_row(page: Page, name: str) -> Locator:
    return page.get_by_role("table", name="Nodes").locator("tr", has=page.get_by_role("rowheader", name=name))


def icon_severities(row: Locator) -> list[str]:
    return row.locator("svg.icon").evaluate_all("icons => icons.map((icon) => icon.classList[1])")


def with_osaka(**fields: object) -> FleetView:
    fleet = samples.troubled()
    return replace(fleet, nodes=tuple(replace(node, **fields) if node.name == OSAKA else node for node in fleet.nodes))


@pytest.mark.parametrize(
    "operator", [samples.troubled, samples.stuck, samples.silent_node, samples.backup_dead], indirect=True
)
def test_page_and_vagusctl_watch_show_the_same_severities(page: Page, site: SiteHarness) -> None:
    fleet = site.operator.view
    site.open(page, "/")
    expect(page.locator("#links tbody tr")).to_have_count(len(fleet.pairs))
    for pair in fleet.pairs:
        # `vagusctl watch` prints "on primary" without a symbol, whereas the page shows an "ok" icon there.
        expected = [*severities_in(watch_link_rows(fleet)[pair.name]), "ok"][:3]
        assert icon_severities(page.locator(f'#links tr[data-key="{pair.name}"]')) == expected, pair.name
    for node in fleet.nodes:
        assert icon_severities(node_row(page, node.name)) == severities_in(watch_node_rows(fleet)[node.name])


@pytest.mark.parametrize(("celsius", "is_hot"), [(85.0, False), (61.0, True)])
def test_page_and_vagusctl_flag_the_same_temperatures_as_too_high(
    page: Page, site: SiteHarness, celsius, is_hot
) -> None:
    machine = samples.verdict("machine", OSAKA, "high-temperature", Severity.WARNING, "too hot") if is_hot else None
    report = samples.node(OSAKA, "osaka", samples.pi_metrics(1.0, temperature_c=celsius)).report
    site.publish("fleet", with_osaka(report=report, machine=machine, temperature_limit_c=60.0 if is_hot else 95.0))
    site.open(page, "/")
    meter = node_row(page, OSAKA).locator('[data-label="Temperature"] .meter')
    expect(meter).to_have_text(f"{celsius:.0f} °C")
    expect(meter).to_have_class(re.compile("is-warning" if is_hot else "is-ok"))
    expect(meter.locator(".level")).to_have_attribute("width", "100%" if is_hot else "89%")
    for rows in (nodes_rows, watch_node_rows):
        assert ("°C!" in rows(site.operator.view)[OSAKA]) is is_hot


@pytest.mark.parametrize(("state", "is_silent"), [("offline", False), ("node down", False), ("cut off", True)], ids=str)
def test_page_hides_the_metrics_of_a_node_that_is_not_reporting(
    page: Page, site: SiteHarness, state: str, is_silent: bool
) -> None:
    site.open(page, "/")
    expect(node_row(page, OSAKA)).to_contain_text("°C")
    liveness = samples.verdict("liveness", OSAKA, state, Severity.WARNING, "no report")
    site.publish("fleet", with_osaka(liveness=liveness, stale=is_silent))
    for column in ("Load per core", "Memory", "Disk", "Temperature"):
        expect(node_row(page, OSAKA).locator(f'[data-label="{column}"]')).to_have_text("—")
    expect(node_row(page, BERLIN)).to_contain_text("°C")
    site.open(page, f"/nodes/{OSAKA}")
    expect(page.locator("#machine")).to_contain_text("there are no current figures")
    expect(page.locator("#machine")).not_to_contain_text("°C")
    expect(page.locator("#standing")).to_contain_text("Last known: 6.3 tasks per core")


def test_page_shows_the_ratings_that_the_controller_sent_for_quorum_network_and_failover(
    page: Page, site: SiteHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The fleet is healthy, so the page could not derive any of these ratings from the other fields.
    fleet = samples.rated(samples.healthy())
    first, *others = fleet.quorum.members
    members = (replace(first, severity=Severity.WARNING, slow_read=True), *others)
    quorum = replace(fleet.quorum, severity=Severity.CRITICAL, margin_severity=Severity.INFO, members=members)
    pairs = (replace(fleet.pairs[0], network_severity=Severity.WARNING), *fleet.pairs[1:])
    monkeypatch.setattr(samples, "rated", lambda view: view)
    site.publish("fleet", replace(fleet, quorum=quorum, pairs=pairs, failover_severity=Severity.INFO))
    site.open(page, "/")
    expect(page.locator("#quorum")).to_contain_text(f"A read through {BERLIN} takes")
    expect(page.locator("#quorum .note.info")).to_have_text("Survives the loss of 1 member.")
    assert icon_severities(page.locator("#quorum")) == ["critical", "warning", "ok", "ok"]
    assert icon_severities(page.locator("#vitals")) == ["ok", "warning", "critical", "info"]
