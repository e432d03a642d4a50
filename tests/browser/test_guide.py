"""Browser tests of the guide for a new fleet."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from browser import samples, scenes
from browser.axe import serious_violations
from browser.site_harness import SiteHarness
from sim.engine.engine_harness import ControllerHarness
from vagus_controller.models.views import HeartbeatView


def test_guide_marks_steps_as_done_and_can_be_hidden(page: Page, site: SiteHarness) -> None:
    engine = ControllerHarness().engine
    site.guide.restore(None, first_start=True)
    site.guide.observe(engine, [], HeartbeatView())
    site.open(page, "/")
    guide = page.locator("#guide")
    expect(guide.get_by_role("heading")).to_have_text("Getting started: 1 of 5 steps done")
    expect(guide.locator("[aria-current=step]").get_by_role("link")).to_have_attribute("href", "/settings")
    assert serious_violations(page) == []

    site.guide.observe(engine, [], HeartbeatView(state="works"))
    expect(guide.locator("[data-step=heartbeat]")).to_have_class("done")

    last_card = page.locator("main section.card:visible").last
    expect(last_card).not_to_have_id("guide")
    site.load_fleet(scenes.run_scene(scenes.SCENES["cluster"]))
    trial = samples.ledger_entry(9999, "trial", "tokyo-1", "check of nas tried", "", who="ann")
    site.operator.ledger_entries.insert(0, trial)
    page.set_viewport_size({"width": 360, "height": 740})
    site.open(page, "/")
    expect(last_card).to_have_id("guide")
    expect(page.locator("#ledger")).to_contain_text("Tailscale went down")
    expect(page.locator("#ledger")).not_to_contain_text("tried")
    last_card.scroll_into_view_if_needed()
    assert page.evaluate("document.documentElement.scrollHeight") < 3600

    guide.get_by_role("button", name="Hide this guide").click()
    expect(guide).to_be_hidden()
    assert not site.guide.view().active
