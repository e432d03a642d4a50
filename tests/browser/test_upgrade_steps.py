"""Browser test of the steps that an upgrade leaves on the fleet page."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from browser.axe import serious_violations
from browser.site_harness import SiteHarness
from sim.engine.upgrade.checklist_harness import NEW, OLD, UNDECIDED, ChecklistHarness
from vagus_protocol.workloads import WATCH_COMMAND


def test_steps_show_their_commands_until_they_are_dismissed(page: Page, site: SiteHarness) -> None:
    fleet = ChecklistHarness()
    fleet.run_node("a", NEW, **UNDECIDED)
    for number in range(498):
        fleet.run_node(f"kiosk-{number}", OLD)
    site.stop()
    site.checklist = fleet.checklist
    site.start()
    site.open(page, "/")
    card = page.locator("#upgrade-steps")
    nodes, containers = (card.locator(f"[data-step={code}]") for code in ("reinstall-nodes", "watch-containers"))
    expect(containers.locator(".step-command")).to_have_text(WATCH_COMMAND)
    expect(nodes).to_contain_text("500 nodes")
    expect(nodes.get_by_text("kiosk-497")).to_be_hidden()
    assert serious_violations(page) == []

    containers.get_by_role("button", name="Dismiss").click()
    expect(containers).to_have_count(0)
    assert list(fleet.steps()) == ["reinstall-nodes"]
    nodes.get_by_role("button", name="Dismiss").click()
    expect(card).to_be_hidden()
