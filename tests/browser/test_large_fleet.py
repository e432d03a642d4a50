"""Browser tests of a fleet whose many nodes have only a few peers each."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from browser import samples
from browser.incident_samples import overlay_incident, past_spike_incident
from browser.site_harness import FakeOperator, SiteHarness


def test_sites_lead_to_their_nodes_and_pairs(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", samples.ring(60, 6))
    site.open(page, "/")
    expect(page.locator("#map .tile")).to_have_count(6)
    expect(page.locator("#links .matrix")).to_have_count(0)

    page.locator('#map [data-site="site-03"]').click()
    expect(page.locator("#nodes tbody")).to_have_count(10)
    expect(page.locator("#links .count")).to_contain_text("40 selected")
    page.reload()
    expect(page.locator("#nodes tbody")).to_have_count(10)
    page.get_by_label("Find a node or site").fill("node-0044")
    expect(page.locator("#nodes .node-name")).to_have_text(["node-0044"])


def test_incidents_with_the_same_fault_are_listed_and_acknowledged_together(
    page: Page, site: SiteHarness, operator: FakeOperator
) -> None:
    ids = (23, 22, 21, 20)
    same = [overlay_incident(f"pi-{number}", (f"a--pi-{number}/overlay",), number) for number in ids]
    operator.incident_views = [*same, past_spike_incident()]
    site.publish("fleet", samples.ring(60, 6))
    site.open(page, "/incidents")
    expect(page.locator("#open li")).to_have_count(1)
    expect(page.locator("#past li")).to_have_count(1)

    page.locator("#open a").click()
    expect(page.locator("#open li")).to_have_count(4)
    expect(page.locator("#past li")).to_have_count(0)
    button = page.get_by_role("button", name="Acknowledge 4 incidents")
    button.click()
    expect(page.locator("#open li", has_text="is on it")).to_have_count(4)
    assert operator.calls == [("acknowledge", number) for number in ids]
