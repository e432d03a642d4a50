"""Browser tests of the top of the fleet page, using the real controller on a simulated fleet."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace
from playwright.sync_api import Page, expect

from browser import samples, scenes
from browser.axe import serious_violations
from browser.scenes import run_scene
from browser.site_harness import SiteHarness
from vagus_controller.models.records import Severity


def show_scene(page: Page, site: SiteHarness, scene) -> None:
    page.set_viewport_size({"width": 1440, "height": 900})
    site.load_fleet(run_scene(scene))
    site.open(page, "/")
    expect(page.locator("h1")).to_have_text(
        f"{next((fault.text for fault in site.operator.view.faults), site.operator.view.summary)}."
    )


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("scene", "states", "links"),
    [
        (scenes.healthy, [], {"direct": 7, "relayed": 3}),
        (scenes.node_cut, ["On backup"], {"backup": 4, "direct": 4, "relayed": 2}),
        (scenes.site_offline, ["Unreachable"] * 4, {"dead": 4, "direct": 4, "relayed": 2}),
        (scenes.quorum_lost, ["etcd down", *["Unreachable"] * 4], {"dead": 4, "direct": 4, "relayed": 2}),
    ],
)
def test_top_of_the_fleet_page_shows_all_nodes_without_scrolling(
    page: Page, site: SiteHarness, scene, states, links
) -> None:
    show_scene(page, site, scene)
    expect(page.locator("#nodes tbody")).to_have_count(18)
    expect(page.locator("#nodes tbody").last).to_be_in_viewport(ratio=0.9)
    for part in ("#headline", "#map", "#strip .strip-axis"):
        expect(page.locator(part)).to_be_in_viewport(ratio=0.99)
    expect(page.locator('#nodes [data-label="State"] strong')).to_have_text(states)
    expect(page.locator("#map .site .dot")).to_have_count(18)
    expect(page.locator("#map .site .dot .icon:not(.ok)")).to_have_count(len(states))
    for state, count in links.items():
        expect(page.locator(f'#map .pill[data-state="{state}"]')).to_have_count(count)
    expect(page.locator("#links-pairs tbody tr")).to_have_count(0)


def test_moves_share_one_line_even_if_blocked_moves_come_in_between(page: Page, site: SiteHarness) -> None:
    show_scene(page, site, scenes.bad_day)
    labels = page.locator("#ledger > .history > li > .chip")
    expect(labels.get_by_text("failover")).to_have_count(1)
    expect(labels.get_by_text("blocked")).to_have_count(1)


def test_node_with_dead_overlay_appears_as_one_warning_on_every_page(page: Page, site: SiteHarness) -> None:
    show_scene(page, site, scenes.node_cut)
    expect(page.locator("#headline")).to_contain_text("On tokyo-1, run")
    expect(page.locator("#links-faults p")).to_have_count(1)
    expect(page.locator("#ledger > .history > li")).to_have_count(1)
    expect(page.locator("#ledger")).to_contain_text("tokyo-1 ↔ 17 peers")
    expect(page.locator("#map").get_by_text("★ etcd leader")).to_have_count(1)
    expect(page.locator("#nodes tbody", has_text="tokyo-1").locator(".bar")).to_have_count(4)
    assert serious_violations(page) == []
    page.get_by_role("button", name=re.compile("^austin ↔ tokyo: 5 on backup, 15 direct")).focus()
    page.keyboard.press("Enter")
    expect(page.locator("#links-card")).to_be_focused()
    expect(page.locator("#links-pairs tbody tr")).to_have_count(20)
    expect(page.locator('#links-pairs tr[data-key="austin-1--tokyo-1"] [data-path="overlay"]')).not_to_contain_text(
        " ms"
    )
    expect(page.locator("main .critical")).to_have_count(0)
    for path in ("/nodes/tokyo-1", "/pairs/austin-1--tokyo-1"):
        site.open(page, path)
        expect(page.locator("#standing .state-line .icon")).to_have_class("icon warning")
        expect(page.locator("main .icon.critical")).to_have_count(0)


def test_tiles_are_not_green_while_a_site_is_down(page: Page, site: SiteHarness) -> None:
    show_scene(page, site, scenes.site_offline)
    network, controller = (page.locator(f"#vitals li[data-key={key}]") for key in ("network", "observer"))
    expect(network).to_contain_text("91 of 153 pairs connected")
    expect(network).to_contain_text("62 pairs have an unreachable node.")
    expect(network.locator(".icon")).to_have_class("icon critical")
    expect(controller).to_contain_text("tokyo-1 and 3 more are not reporting.")
    expect(controller.locator(".icon")).to_have_class("icon warning")


def test_page_of_an_unreachable_node_does_not_show_its_last_report_as_current(page: Page, site: SiteHarness) -> None:
    site.load_fleet(run_scene(scenes.site_offline))
    site.open(page, "/nodes/tokyo-1")
    expect(page.locator("#links")).to_contain_text("Tailscale is in an unknown state")
    expect(page.locator("#links")).not_to_contain_text("Tailscale up")
    expect(page.locator("#overlay")).to_contain_text("the state of etcd and Tailscale on it is unknown")


def test_availability_chart_shows_how_long_tailscale_and_traffic_were_down(page: Page, site: SiteHarness) -> None:
    show_scene(page, site, scenes.node_cut)
    strip = page.get_by_role("region", name="Total downtime")
    expect(strip.locator(".strip-total")).to_have_text([re.compile(r"^4[01] s$"), re.compile(r"^\d{3} ms$"), "0 s"])
    expect(strip).to_contain_text("17 pairs failed over")
    beats = strip.get_by_role("img", name=re.compile("^Tailscale down: .*down for"))
    expect(beats.locator("g")).to_have_count(48)
    strip.get_by_text("30 d", exact=True).click()
    expect(beats.locator("g")).to_have_count(60)
    expect(beats.locator(".is-unknown").first).to_be_attached()


def test_page_with_several_faults_fits_a_phone_screen(page: Page, site: SiteHarness) -> None:
    show_scene(page, site, scenes.bad_day)
    page.set_viewport_size({"width": 360, "height": 740})
    page.emulate_media(color_scheme="dark")
    expect(page.locator("#headline .faults li:visible")).to_have_count(2)
    page.get_by_text("1 more fault").click()
    expect(page.locator("#headline").get_by_text("Load spike on berlin-4.")).to_be_visible()
    expect(page.locator("#map .map")).to_have_attribute("viewBox", re.compile(r"^0 0 3\d\d "))
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    assert serious_violations(page) == []


@pytest.mark.parametrize("state", ["high-temperature", "thermal-throttling"])
def test_long_state_label_does_not_clip_the_node_table_at_1280_px(page: Page, site: SiteHarness, state: str) -> None:
    show_scene(page, site, scenes.healthy)
    page.set_viewport_size({"width": 1280, "height": 800})
    first, *others = site.operator.view.nodes
    machine = samples.verdict("machine", first.name, state, Severity.WARNING, "too hot")
    site.publish("fleet", replace(site.operator.view, nodes=(replace(first, machine=machine), *others)))
    expect(page.locator("#nodes")).to_contain_text(state.replace("-", " ").capitalize())
    assert page.locator("#nodes").evaluate("table => table.scrollWidth - table.clientWidth") == 0
    label = page.locator('#nodes [data-label="State"] strong')
    lines = label.evaluate("label => label.offsetHeight / parseFloat(getComputedStyle(label).lineHeight)")
    assert round(lines) <= 2, "the label must not break inside a word"
