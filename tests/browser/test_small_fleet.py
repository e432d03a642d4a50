"""Tests that the page shows only what a fleet has, and that nodes and charts come first on a phone."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from playwright.sync_api import Page, ViewportSize, expect

from browser import scenes
from browser.axe import serious_violations
from browser.scenes import run_scene
from browser.site_harness import SiteHarness
from vagus_controller.models.views import HeartbeatView

# What a browser leaves of a phone's screen.
PHONE = ViewportSize(width=390, height=700)


def test_three_nodes_without_etcd_get_no_empty_cards(page: Page, site: SiteHarness) -> None:
    site.load_fleet(run_scene(scenes.one_home))
    site.open(page, "/")
    expect(page.locator("main h2:visible")).to_have_text(["Nodes", "Total downtime", "Links"])
    expect(page.locator("#vitals")).not_to_contain_text("etcd")
    site.load_fleet(run_scene(scenes.healthy))
    expect(page.locator("#map .site")).to_have_count(5)
    expect(page.locator("#quorum")).to_be_visible()


@pytest.mark.parametrize("scene", [scenes.one_home, scenes.healthy])
def test_nodes_and_charts_are_on_the_first_screen_of_a_phone(page: Page, site: SiteHarness, scene) -> None:
    fleet = run_scene(scene)
    site.load_fleet(fleet)
    site.guide.restore(None, first_start=True)
    site.guide.observe(fleet.controller.engine, [], HeartbeatView())
    page.set_viewport_size(PHONE)
    site.open(page, "/")
    expect(page.locator("#guide")).to_be_visible()
    expect(page.locator("#nodes tbody").nth(2)).to_be_in_viewport(ratio=0.99)
    page.locator("#nodes .node-name").first.click()
    expect(page.locator("#charts canvas").first).to_be_in_viewport(ratio=0.99)
    expect(page.get_by_text("Boot ID")).to_be_hidden()
    expect(page.locator("#services-card")).to_be_hidden()
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]
    assert serious_violations(page) == []


def test_node_without_a_site_appears_under_its_own_name(page: Page, site: SiteHarness) -> None:
    view = run_scene(scenes.healthy).view()
    nodes = tuple(replace(node, site="") if node.name == "vps" else node for node in view.nodes)
    site.publish("fleet", replace(view, nodes=nodes))
    site.open(page, "/")
    expect(page.locator("#map .site-head strong").last).to_have_text("vps")
    page.locator("#map").get_by_role("button", name="austin ↔ vps").click()
    expect(page.locator("#links-pairs tbody tr")).to_have_count(5)
