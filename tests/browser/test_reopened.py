"""Tests that an incident that comes back does not repeat the moves of its earlier outage."""

from __future__ import annotations

import pytest
from playwright.sync_api import BrowserContext, expect

from browser.gallery.capture import play
from browser.gallery.site import TOKEN, GallerySite
from browser.gallery.situations import Situation, node_cut, paused
from browser.reference_fleet import THREE


def two_outages(gap_s: float) -> Situation:
    """Traffic moves and returns in the first outage, and cannot move in the second."""

    def story(site: GallerySite) -> None:
        node_cut(site)
        site.fleet.set_path("overlay", ["tokyo-1"], cut=False)
        site.fleet.run(gap_s)
        assert {pair.assigned for pair in site.operator.fleet().pairs} == {"overlay"}
        paused(site)

    return Situation(story, sites=THREE)


@pytest.mark.parametrize("gap_s", [100, 240], ids=["still open", "closed"])
def test_second_outage_has_only_its_own_moves(gap_s: float) -> None:
    with play(two_outages(gap_s)) as site:
        [incident] = site.operator.fleet().incidents
        assert incident.id == 1
        assert "moved" not in incident.did


def test_timeline_folds_the_earlier_outage(context: BrowserContext) -> None:
    context.set_extra_http_headers({"Authorization": f"Bearer {TOKEN}"})
    with play(two_outages(240)) as site, context.new_page() as page:
        site.stream()
        page.goto(f"{site.url}/incidents/1")
        expect(page.locator("#timeline > details")).to_contain_text("failed over", ignore_case=True)
        expect(page.locator("#timeline > ol")).not_to_contain_text("failed over", ignore_case=True)
