"""Browser tests with nodes that are named by IP address or domain name, as in many inventories."""

from __future__ import annotations

import msgspec
import pytest
from playwright.sync_api import Page, expect

from browser import samples
from browser.samples import BERLIN, OSAKA
from browser.site_harness import SiteHarness
from vagus_controller.models.views import FleetView

ADDRESS, NAME = "192.168.0.185", "pi_2.local"
PAIR = f"{ADDRESS}--{NAME}"


@pytest.fixture
def renamed_site(site: SiteHarness) -> SiteHarness:
    encoded = msgspec.json.encode(samples.healthy()).decode().replace(BERLIN, ADDRESS).replace(OSAKA, NAME)
    site.publish("fleet", msgspec.json.decode(encoded, type=FleetView))
    return site


def test_hyperlinks_work_for_nodes_that_are_named_by_their_address(page: Page, renamed_site: SiteHarness) -> None:
    renamed_site.open(page, f"/nodes/{ADDRESS}")
    expect(page.get_by_role("heading", level=1)).to_contain_text(ADDRESS)
    # Wait for late content, which would move the link away from the mouse.
    expect(page.locator("#charts canvas").first).to_be_visible()
    expect(page.locator("#known")).not_to_contain_text("Loading…")
    page.locator(f'a[href="/pairs/{PAIR}"]').first.click()
    expect(page.get_by_role("heading", level=1)).to_contain_text(f"{ADDRESS} ↔ {NAME}")
    for path in ("Tailscale", "backup"):
        page.get_by_role("region", name=path).get_by_text("Measurements").click()
        expect(page.get_by_role("table", name=f"{PAIR} over {path}, both ends")).to_be_visible()


def test_operator_can_move_traffic_between_nodes_that_are_named_by_their_address(
    page: Page, renamed_site: SiteHarness
) -> None:
    renamed_site.open(page, f"/pairs/{PAIR}")
    page.get_by_role("button", name="Switch over to backup").click()
    dialog = page.get_by_role("dialog", name=f"Switch over {ADDRESS} ↔ {NAME} to backup")
    dialog.get_by_label("Reason").fill("new router")
    dialog.get_by_role("button", name="Switch over").click()
    expect(dialog).to_be_hidden()
    assert renamed_site.operator.calls == [("switchover", PAIR, "backup", "new router", False)]
