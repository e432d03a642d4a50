"""Tests that the fleet page of five simulated nodes and ten checks fits a phone."""

from __future__ import annotations

import pytest
from playwright.sync_api import Page, ViewportSize, expect

from browser.axe import serious_violations
from browser.reference_fleet import SimulatedFleet, home_sites
from browser.site_harness import SiteHarness
from vagus_controller.models.service_checks import StoredCheck
from vagus_protocol.messages import CheckFailure, Service

PHONE = ViewportSize(width=360, height=740)
SITES = {"cloud": ("vps",), **home_sites(austin=1, berlin=2, tokyo=1)}
NAMES = ("Blog", "Gitea", "Grafana", "Home Assistant", "Jellyfin", "NAS", "Photos", "Pi-hole", "Router", "Vaultwarden")
TARGETS = {name: f"http://192.168.1.{20 + number // 2}:{8000 + number}" for number, name in enumerate(NAMES)}


def open_home_lab(page: Page, site: SiteHarness, failing: tuple[str, ...] = (), cut: tuple[str, ...] = ()) -> None:
    fleet = SimulatedFleet(SITES, history_s=200)
    fleet.load_checks({name: StoredCheck(target=target, node="berlin-1") for name, target in TARGETS.items()})
    fleet.run(10)
    for name in failing:
        reason = f"{TARGETS[name].removeprefix('http://')} refused the connection"
        fleet.controller.failures[TARGETS[name]] = Service(
            name="", ok=False, failure=CheckFailure.REFUSED, reason=reason
        )
    fleet.set_path("overlay", cut, cut=True)
    fleet.run(170 if failing or cut else 10)
    site.load_fleet(fleet)
    page.set_viewport_size(PHONE)
    site.open(page, "/")
    expect(page.locator("#nodes tbody")).to_have_count(5)
    expect(page.locator("#checks")).to_contain_text(f"{len(failing)} down" if failing else "10 up")
    expect(page.locator("#strip .strip-axis")).to_be_attached()


def assert_fits_three_screens(page: Page) -> None:
    # The last card has an estimated height until it is rendered.
    size = page.evaluate("""() => {
      document.getElementById('ledger-card').style.contentVisibility = 'visible';
      return [document.documentElement.scrollWidth, document.documentElement.scrollHeight];
    }""")
    assert size[0] <= PHONE["width"]
    assert size[1] <= 3 * PHONE["height"]


def test_healthy_fleet_shows_every_node_and_check_and_its_pairs_on_request(page: Page, site: SiteHarness) -> None:
    open_home_lab(page, site)
    expect(page.locator(".checks > li:visible")).to_have_count(10)
    expect(page.locator("#links")).to_contain_text("10 pairs · none needs attention")
    assert_fits_three_screens(page)
    assert serious_violations(page) == []
    page.get_by_label("List every pair").check()
    expect(page.locator("#links-pairs tbody tr")).to_have_count(10)


@pytest.mark.parametrize(("failing", "cut"), [(("Router",), ()), (("Router",), ("tokyo-1",)), (NAMES, ())])
def test_what_is_wrong_is_on_the_first_screen(
    page: Page, site: SiteHarness, failing: tuple[str, ...], cut: tuple[str, ...]
) -> None:
    open_home_lab(page, site, failing, cut)
    if cut:
        expect(page.locator("#ledger")).to_contain_text("failover")
    assert_fits_three_screens(page)
    expect(page.locator("#headline")).to_be_in_viewport(ratio=0.99)
    expect(page.locator(".checks > li[data-state=down] .check-reason").first).to_be_in_viewport(ratio=0.99)
    if (len(failing), cut) == (1, ()):
        expect(page.locator("#nodes tbody").first).to_be_in_viewport()
    page.get_by_role("button", name="Show all 10 checks").click()
    expect(page.locator(".checks > li")).to_have_count(10)
