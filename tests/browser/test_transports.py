"""Tests that the fleet, node and pair pages show whether a link is LAN, direct or relayed."""

from __future__ import annotations

import pytest
from playwright.sync_api import Page, expect

from browser.samples import AT
from browser.site_harness import SiteHarness
from sim.engine.incidents.relay_harness import EIGHTEEN_NODES, RelayHarness


@pytest.mark.parametrize("operator", [lambda: RelayHarness().view(AT)], indirect=True)
def test_page_links_to_a_relay_node_and_from_there_to_the_relayed_pairs(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    expect(page.locator("#links-count")).to_contain_text("none needs attention")
    for pair, expected in (("austin-1--austin-2", ["LAN", "LAN"]), ("lima-1--tokyo-1", ["via DERP fra", "via vps"])):
        expect(page.locator(f'#links tr[data-key="{pair}"] td[data-path]')).to_contain_text(expected)
    summary = page.locator("#links-transports")
    expect(summary).to_contain_text(
        "The backup is up for 10 pairs: 1 over a LAN, 6 over a direct connection and 3 through a relay. "
        "vps relays 3 pairs at 2.0 KiB/s."
    )
    summary.get_by_role("link", name="vps").click()
    relay = page.get_by_role("region", name="Relayed by this node")
    expect(relay.locator("dd")).to_have_text(["backup", "3", "2.0 KiB/s", "4.0 MiB"])
    relay.scroll_into_view_if_needed()
    relay.get_by_role("link", name="lima-1 ↔ tokyo-1").click()
    expect(page.locator('tr[data-key="Transport"] td')).to_have_text(["via DERP fra"] * 2 + ["via vps"] * 2)
    site.open(page, "/nodes/lima-1")
    expect(page.locator("#links")).to_contain_text("via vps")
    expect(relay).to_be_hidden()


@pytest.mark.parametrize("operator", [lambda: RelayHarness(EIGHTEEN_NODES).view(AT)], indirect=True)
def test_page_of_a_large_fleet_counts_how_many_links_of_each_site_are_relayed(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    expect(page.locator("#links-transports")).to_contain_text(
        "The overlay is up for 153 pairs: 28 over a LAN, 73 over a direct connection and 52 through a relay."
    )
    expect(page.locator("#links-pairs")).to_have_text("No pair needs attention.")
    page.locator('#links-sites button[data-a="lima"][data-b="tokyo"]').click()
    expect(page.locator("#links-pairs").get_by_text("via vps")).to_have_count(16)
