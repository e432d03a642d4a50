"""Tests that the pages stay short and agree with each other while several things are wrong at once."""

from __future__ import annotations

import io

import pytest
from playwright.sync_api import Page, expect
from rich.console import Console

from browser import scenes
from browser.axe import serious_violations
from browser.site_harness import SiteHarness
from vagus_controller.ctl.pairs import print_pairs


@pytest.fixture(autouse=True)
def bad_day(site: SiteHarness) -> None:
    site.load_fleet(scenes.run_scene(scenes.bad_day))


def test_every_page_and_vagusctl_count_the_same_cut_off_pairs(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    expect(page.locator("#headline")).to_contain_text("4 pairs are cut off")
    expect(page.locator("#vitals [data-key=network]")).to_contain_text("4 pairs cut off")
    expect(page.locator("#vitals [data-key=network]")).to_contain_text("Another 17 pairs have an unreachable node.")
    site.open(page, "/failover")
    expect(page.locator(".state-line")).to_have_text(
        "4 of 153 pairs are cut off, and another 17 have an unreachable node"
    )
    site.open(page, "/nodes/austin-2")
    expect(page.locator("#standing")).to_contain_text("4 of 17 peers is down. 1 more peer is unreachable.")
    output = io.StringIO()
    print_pairs(Console(file=output, width=200), site.operator.view.pairs, every=True)
    assert "4 are cut off and 17 have an unreachable node." in output.getvalue()
    assert sum("--" in line and " cut off " in line for line in output.getvalue().splitlines()) == 4


def test_failover_page_explains_each_cause_once_with_the_cut_off_pairs_first(page: Page, site: SiteHarness) -> None:
    site.open(page, "/failover")
    table = page.get_by_role("table", name="Path of each pair")
    groups = table.locator(".pair-group")
    expect(groups).to_contain_text(
        [
            "Cut off: 4 pairs. Tailscale on austin-2 is down",
            "Node unreachable: 17 pairs. vps is unreachable",
            "On backup: 12 pairs. Tailscale on austin-2 is down",
            "On backup: 1 pair. Tailscale between berlin-2 and berlin-3 is down.",
        ]
    )
    cut_off = [f"austin-2 ↔ lima-{number}" for number in (1, 2, 3, 4)]
    expect(table.locator(".pair-name")).to_have_text([*cut_off, "berlin-2 ↔ berlin-3"])
    groups.nth(2).get_by_role("button", name="List pairs").click()
    expect(table.locator(".pair-name")).to_have_count(17)
    assert table.inner_text().count("Traffic moves back once") == 2
    expect(page.get_by_role("button", name="Fail back")).to_have_count(0)
    for _ in range(2):
        table.locator("thead button").first.click()
    expect(table.locator(".pair-name").first).to_have_text(cut_off[-1])
    assert serious_violations(page) == []


def test_desktop_folds_the_advice_of_several_faults_and_lists_their_nodes_first(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    expect(page.locator("#nodes .node-name").nth(17)).to_be_attached()
    assert page.locator("#nodes .node-name").all_inner_texts()[:4] == ["austin-2", "vps", "berlin-4", "austin-1"]
    for path, part in (("/", "#headline"), ("/failover", "#standing")):
        site.open(page, path)
        folds = page.locator(f"{part} summary:visible", has_text="What to do")
        expect(folds).to_have_count(3)
        expect(page.locator(f"{part} code:visible")).to_have_count(0)
        folds.first.click()
        expect(page.locator(f"{part} code:visible")).to_have_text(["systemctl status vagus-agent"])
