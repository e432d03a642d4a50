"""Browser tests of the Failover page."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from playwright.sync_api import Page, expect

from browser import samples
from browser.samples import BERLIN, LISBON, OSAKA, VPS
from browser.site_harness import FakeOperator, SiteHarness
from sim.engine.engine_harness import ControllerHarness
from support.accounts_under_test import VIEWER, VIEWER_PASSWORD
from vagus_controller.models.records import PlanRequest
from vagus_controller.views.snapshot import EngineSnapshot


def test_recommended_move_is_listed_and_can_be_approved(page: Page, site: SiteHarness, operator: FakeOperator) -> None:
    site.open(page, "/")
    site.publish("fleet", samples.recommended())
    link = page.get_by_role("navigation", name="Pages").get_by_role("link", name="Failover 1")
    link.click()
    expect(page).to_have_url(site.url + "/failover")
    pending = page.get_by_role("region", name="Waiting for approval")
    expect(pending).to_contain_text("Overlay is relayed; backup is proven and 7 times faster.")
    pending.get_by_role("button", name="Approve the move").click()
    dialog = page.get_by_role("dialog", name=f"Approve the move of {LISBON} ↔ {VPS}")
    expect(dialog).to_contain_text("go back if it fails")
    dialog.get_by_role("button", name="Approve").click()
    expect(dialog).to_be_hidden()
    assert operator.calls == [("approve", f"{LISBON}--{VPS}", "requested on the page")]
    site.publish("fleet", samples.healthy())
    expect(pending).to_be_hidden()


def test_failover_page_hides_pairs_on_their_primary_path_by_default(
    page: Page, site: SiteHarness, operator: FakeOperator
) -> None:
    site.open(page, "/failover")
    expect(page.locator("#standing")).to_contain_text("All 6 pairs are on Tailscale")
    expect(page.locator("#standing")).not_to_contain_text("What to do")
    site.publish("fleet", samples.troubled())
    expect(page.locator("#standing")).to_contain_text("3 of 6 pairs are on the backup")
    expect(page.locator("#standing")).to_contain_text(f"Check Tailscale on {OSAKA}.")
    table = page.get_by_role("table", name="Path of each pair")
    expect(table.locator(".pair-name")).to_have_count(4)
    page.get_by_label("Include pairs that have not moved").check()
    expect(table.locator(".pair-name")).to_have_count(6)
    row = table.locator("tbody", has_text=f"{OSAKA} ↔ {VPS}")
    expect(table.get_by_text("home after 60 s of proven overlay")).to_have_count(1)
    site.publish("fleet", samples.recovering())
    row.get_by_role("button", name="Fail back to Tailscale").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("Tailscale is not known to work")
    dialog.get_by_role("button", name="Fail back").click()
    expect(dialog).to_be_hidden()
    assert operator.calls == [("failback", f"{OSAKA}--{VPS}", "requested on the page")]


def test_moving_many_pairs_shows_dry_run_before_confirmation(
    page: Page, site: SiteHarness, operator: FakeOperator
) -> None:
    site.open(page, "/failover")
    form = page.get_by_role("region", name="Move many pairs")
    form.get_by_label("Scope").select_option("site")
    form.get_by_label("Name").select_option("osaka")
    form.get_by_label("To").select_option("backup")
    form.get_by_role("button", name="Dry run").click()
    expect(form).to_contain_text("nothing was moved")
    form.get_by_label("Reason").fill("a new router")
    expect(form.get_by_role("button", name="Move 2 pairs")).to_have_count(0)
    operator.calls.clear()
    form.get_by_role("button", name="Dry run").click()
    for expected in ("nothing was moved", "Canary", "a third pair is assigned to it already", "2 of 2 pairs"):
        expect(form).to_contain_text(expected, ignore_case=True)
    request = PlanRequest(path="backup", scope="site", target="osaka", reason="a new router", dry_run=True)
    assert operator.calls == [("plan", request)]
    form.get_by_role("button", name="Move 2 pairs to backup").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("Traffic of 2 pairs moves in 2 stages.")
    expect(dialog).to_contain_text("These pairs stay there until an operator fails them back.")
    dialog.get_by_role("button", name="Move 2 pairs to backup").click()
    expect(dialog).to_be_hidden()
    # The plan names the pairs of the dry run, whatever its scope covers by now.
    shown = tuple(sorted(pair.name for pair in operator.view.pairs)[:2])
    assert operator.calls == [
        ("plan", request),
        ("plan", PlanRequest(path="backup", pairs=shown, reason=request.reason)),
    ]
    expect(form).not_to_contain_text("nothing was moved")


def test_dry_run_offers_a_failback_only_while_tailscale_works(
    page: Page, site: SiteHarness, operator: FakeOperator, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = ControllerHarness()
    harness.plan("ann", path="backup", scope="fleet")
    for _ in range(5):
        harness.answer()
        harness.run(1)
    monkeypatch.setattr(operator, "plan", lambda ask, who: harness.commands.plan(ask, harness.now, who=who))
    operator.view = EngineSnapshot(harness.engine, harness.now).full_view()
    page.set_viewport_size({"width": 320, "height": 740})
    site.open(page, "/failover")
    form = page.get_by_role("region", name="Move many pairs")
    form.get_by_label("To").select_option("overlay")
    form.get_by_role("button", name="Dry run").click()
    form.get_by_role("button", name="Fail back 3 pairs").click()
    expect(form).not_to_contain_text("Blocked by")
    expect(page.get_by_role("dialog")).to_contain_text("Automatic failover then covers these pairs again.")
    page.keyboard.press("Escape")

    harness.dead.add(("a--b", "overlay"))
    harness.run(5)
    form.get_by_role("button", name="Dry run").click()
    expect(form).to_contain_text("would be refused")
    expect(form.get_by_role("button", name="Fail back")).to_have_count(0)
    assert page.evaluate("document.documentElement.scrollWidth") <= 320


def test_page_shows_why_a_move_of_many_pairs_was_refused(
    page: Page, site: SiteHarness, operator: FakeOperator, browser_errors: list[str]
) -> None:
    operator.refusal = "an incident is open; wait until it is over"
    site.open(page, "/failover")
    form = page.get_by_role("region", name="Move many pairs")
    form.get_by_role("button", name="Dry run").click()
    expect(form.get_by_role("alert")).to_have_text(f"{operator.refusal}.", ignore_case=True)
    # the browser logs every 4xx response as an error
    assert all("Failed to load resource" in line for line in browser_errors)
    browser_errors.clear()


def test_page_shows_the_progress_of_a_staged_move_as_each_stage_ends(
    page: Page, site: SiteHarness, operator: FakeOperator
) -> None:
    plan = samples.plan("backup", f"{BERLIN}--{LISBON}", f"{BERLIN}--{VPS}")
    operator.plan_views = (plan,)
    site.open(page, "/failover")
    progress = page.locator("#progress")
    expect(progress).to_contain_text("Canary 0 of 1 confirmed")
    expect(progress).to_contain_text(f"{BERLIN} ↔ {LISBON} Tailscale → backup: testing the new path.")
    canary, rest = plan.stages
    result = replace(canary, steps=(replace(canary.steps[0], state="confirmed"),))
    tried = replace(rest, steps=(replace(rest.steps[0], state="rolled back", reason="no answer over backup"),))
    operator.plan_views = (replace(plan, stages=(result, rest)),)
    expect(progress).to_contain_text("Canary 1 of 1 confirmed")
    operator.plan_views = (replace(plan, stages=(result, tried), state="stopped", outcome="a trial failed"),)
    expect(progress).to_contain_text("A trial failed.")
    expect(progress).to_contain_text("rolled back. No answer over backup.")


def test_page_shows_how_long_a_failover_drill_interrupted_traffic(
    page: Page, site: SiteHarness, operator: FakeOperator
) -> None:
    operator.drill_views = (samples.drill(f"{BERLIN}--{OSAKA}"),)
    site.open(page, "/failover")
    page.locator("#progress summary").click()
    expect(page.locator("#progress")).to_contain_text("passed. Traffic paused for 40 ms on the way out.")
    form = page.get_by_role("region", name="Drill", exact=True)
    form.get_by_label("Scope").select_option("site")
    form.get_by_label("Name").select_option("lisbon")
    form.get_by_role("button", name="Start drill").click()
    dialog = page.get_by_role("dialog", name="Drill site lisbon")
    expect(dialog).to_contain_text("The drill stops at the first problem")
    dialog.get_by_role("button", name="Start the drill").click()
    expect(dialog).to_be_hidden()
    assert operator.calls == [("drill", "site", "lisbon", "requested on the page")]


def test_operator_can_pause_and_resume_automatic_failover(
    page: Page, site: SiteHarness, operator: FakeOperator
) -> None:
    site.open(page, "/failover")
    form = page.get_by_role("region", name="Pauses")
    form.get_by_label("Scope").select_option("node")
    form.get_by_label("Name").select_option(OSAKA)
    form.get_by_label("For").select_option("14400")
    form.get_by_label("Reason").fill("a new disk")
    form.get_by_role("button", name="Pause").click()
    dialog = page.get_by_role("dialog", name=f"Pause node {OSAKA}")
    expect(dialog).to_contain_text("automatic failover is off for node pi-osaka, even if a path goes down.")
    dialog.get_by_role("button", name="Pause for 4 hours").click()
    expect(dialog).to_be_hidden()
    site.publish("fleet", samples.troubled())
    expect(page.locator("#pauses")).to_contain_text(
        "Automatic failover is paused for site lisbon. Reason: router swap. The pause was set by ines and ends in 4"
    )
    page.get_by_role("button", name="Resume").click()
    resume = page.get_by_role("dialog", name="Resume")
    expect(resume).to_contain_text("Failover of site lisbon starts again at once.")
    resume.get_by_role("button", name="Cancel").click()
    (pause,) = samples.troubled().pauses
    site.publish("fleet", replace(samples.troubled(), pauses=(pause, replace(pause, id=5, scope="fleet", target=""))))
    expect(page.locator("#pauses li")).to_have_count(2)
    page.get_by_role("button", name="Resume").first.click()
    expect(resume).to_contain_text("stays off, because of another pause of the whole fleet.")
    resume.get_by_role("button", name="Resume").click()
    expect(resume).to_be_hidden()
    assert operator.calls == [("pause", "node", OSAKA, "a new disk", 14_400.0), ("resume", 4)]


def test_viewer_sees_failover_state_but_no_action_buttons(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    page.get_by_label("Account and appearance").click()
    expect(page.locator("#me")).to_have_text("operator, operator")
    page.get_by_role("button", name="Sign out").click()
    site.sign_in(page, VIEWER, VIEWER_PASSWORD)
    site.publish("fleet", samples.recovering())
    site.open(page, "/failover")
    expect(page.locator("body")).to_have_attribute("data-role", "viewer")
    expect(page.get_by_role("table", name="Path of each pair")).to_contain_text(f"{OSAKA} ↔ {VPS}")
    for name in ("Fail back to Tailscale", "Dry run", "Start drill", "Pause", "Resume"):
        expect(page.locator("main").get_by_role("button", name=name)).to_have_count(0)
    site.open(page, f"/pairs/{BERLIN}--{OSAKA}")
    expect(page.locator("body")).to_have_attribute("data-role", "viewer")
    expect(page.locator("#standing")).to_contain_text("On backup")
    expect(page.locator("#actions").get_by_role("button")).to_have_count(0)
