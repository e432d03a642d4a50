"""Browser tests of the page that shows one pair of nodes."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace
from playwright.sync_api import Page, expect

from browser import samples
from browser.samples import BERLIN, LISBON, OSAKA, VPS
from browser.site_harness import FakeOperator, SiteHarness
from vagus_controller.models.views import CopiesView, CopyEnd, MoveWarning
from vagus_controller.views.copies_text import PROTECTED

BERLIN_OSAKA = f"{BERLIN}--{OSAKA}"


def test_pair_page_shows_each_path_as_seen_from_both_nodes(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", samples.troubled())
    site.open(page, f"/pairs/{BERLIN_OSAKA}")
    expect(page.get_by_role("heading", level=1)).to_contain_text(f"{BERLIN} ↔ {OSAKA}")
    for path in ("Tailscale", "backup"):
        ends = page.get_by_role("table", name=f"{BERLIN_OSAKA} over {path}, both ends")
        expect(ends).to_be_hidden()
        page.get_by_role("region", name=path).get_by_text("Measurements").click()
        expect(ends.get_by_role("columnheader", name=f"seen from {BERLIN}")).to_be_visible()
        expect(ends.get_by_role("columnheader", name=f"seen from {OSAKA}")).to_be_visible()
    expect(page.get_by_role("region", name="Tailscale").locator(".state-line")).to_contain_text("Down")
    expect(page.get_by_role("region", name="Tailscale")).to_contain_text("it speaks of its control connection")
    expect(page.get_by_role("region", name="backup")).to_contain_text("in use")
    expect(page.locator("#standing")).to_contain_text("On backup")


def test_page_warns_that_detecting_a_cut_takes_longer_on_a_metered_path(page: Page, site: SiteHarness) -> None:
    fleet = samples.healthy()
    [pair, *others] = sorted(fleet.pairs, key=lambda entry: entry.name != BERLIN_OSAKA)
    [overlay, backup] = pair.paths
    lte = replace(backup, metered=True, idle_interval_s=5.0)
    site.publish("fleet", replace(fleet, pairs=(replace(pair, paths=(overlay, lte)), *others)))
    site.open(page, f"/pairs/{BERLIN_OSAKA}")
    expected = "This metered path is probed every 5.0 s while idle, so detecting a cut can take that much longer."
    page.get_by_role("region", name="backup").get_by_text("Measurements").click()
    expect(page.get_by_role("region", name="backup").get_by_text(expected)).to_be_visible()


def test_pair_page_updates_status_and_timeline_without_reload(page: Page, site: SiteHarness) -> None:
    site.open(page, f"/pairs/{BERLIN_OSAKA}")
    expect(page.locator("#standing")).to_contain_text(
        "The last drill passed 3 d ago, and interrupted traffic for 40 ms."
    )
    expect(page.locator("#checks")).to_contain_text("Passes: From both ends.")
    expect(page.locator("#timeline")).to_contain_text("the overlay is down from both ends", ignore_case=True)
    expect(page.locator("#timeline")).not_to_contain_text(VPS)
    site.publish("fleet", samples.troubled())
    expect(page.locator("#standing")).to_contain_text("On backup")
    entry = samples.ledger_entry(78, "failback", BERLIN_OSAKA, "proven for 60 s", "started")
    site.operator.ledger_entries.insert(0, entry)
    site.publish("ledger", entry)
    expect(page.locator("#timeline li").first).to_contain_text("proven for 60 s", ignore_case=True)


def test_pair_charts_show_how_long_each_path_carried_the_traffic(page: Page, site: SiteHarness) -> None:
    site.open(page, f"/pairs/{BERLIN_OSAKA}?range=1h")
    charts = page.locator("#charts")
    for title in ("Round trip", "Packet loss", "Path in use"):
        expect(charts).to_contain_text(title)
    for expected in (f"Tailscale, from {BERLIN}", f"backup, from {OSAKA}", "on Tailscale, direct"):
        expect(charts).to_contain_text(expected)
    expect(charts.locator("canvas")).to_have_count(3)
    lines = page.locator("#ways p")
    expect(lines.first).to_contain_text("on Tailscale for")
    for line in lines.all():
        shares = [float(share) for share in re.findall(r"([\d.]+) %", line.inner_text())]
        assert abs(sum(shares) - 100) < 1.5
    page.get_by_text("7 d", exact=True).click()
    expect(page).to_have_url(re.compile("range=7d"))


def test_pair_url_accepts_node_names_in_either_order(page: Page, site: SiteHarness) -> None:
    site.open(page, f"/pairs/{OSAKA}--{BERLIN}")
    expect(page.locator("#standing")).to_contain_text("On Tailscale")


def test_unknown_pair_shows_a_not_found_message(page: Page, site: SiteHarness, browser_errors: list[str]) -> None:
    site.open(page, f"/pairs/{BERLIN}--nobody")
    expect(page.locator("#missing")).to_contain_text(f"There is no pair {BERLIN}--nobody.")
    expect(page.locator("#known")).to_be_hidden()
    page.get_by_role("link", name="Back to the fleet").click()
    expect(page).to_have_url(site.url + "/")
    assert all("404" in line for line in browser_errors)  # The browser logs the 404 responses for the unknown pair.
    browser_errors.clear()


def test_switchover_is_sent_only_after_confirmation(page: Page, site: SiteHarness, operator: FakeOperator) -> None:
    site.open(page, f"/pairs/{BERLIN_OSAKA}")
    page.get_by_role("button", name="Switch over to backup").click()
    dialog = page.get_by_role("dialog", name=f"Switch over {BERLIN} ↔ {OSAKA} to backup")
    expect(dialog).to_contain_text("moves from Tailscale to the backup")
    expect(dialog).to_contain_text("until an operator fails it back")
    dialog.get_by_role("button", name="Cancel").click()
    expect(dialog).to_be_hidden()
    assert operator.calls == []
    page.get_by_role("button", name="Switch over to backup").click()
    dialog.get_by_label("Reason").fill("new router")
    dialog.get_by_role("button", name="Switch over").click()
    expect(dialog).to_be_hidden()
    expect(page.get_by_role("status").filter(has_text="has started")).to_be_visible()
    assert operator.calls == [("switchover", BERLIN_OSAKA, "backup", "new router", False)]


def test_refused_switchover_shows_the_reason_in_the_dialog(
    page: Page, site: SiteHarness, operator: FakeOperator, browser_errors: list[str]
) -> None:
    operator.refusal = "the backup of this pair is not proven; fix it, or force the move"
    site.open(page, f"/pairs/{BERLIN_OSAKA}")
    page.get_by_role("button", name="Switch over to backup").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("button", name="Switch over").click()
    expect(dialog.get_by_role("alert")).to_contain_text(operator.refusal, ignore_case=True)
    expect(dialog).to_be_visible()
    assert all("Failed to load resource" in line for line in browser_errors)  # The browser logs every 4xx response.
    browser_errors.clear()


def test_forced_switchover_requires_a_reason(page: Page, site: SiteHarness, operator: FakeOperator) -> None:
    fleet = samples.healthy()
    [pair, *others] = sorted(fleet.pairs, key=lambda entry: entry.name != BERLIN_OSAKA)
    [overlay, backup] = pair.paths
    unproven = replace(backup, proven=False, unproven="no answer for 41 s")
    site.publish("fleet", replace(fleet, pairs=(replace(pair, paths=(overlay, unproven)), *others)))
    site.open(page, f"/pairs/{BERLIN_OSAKA}")
    page.get_by_role("button", name="Switch over to backup").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("The backup is not known to work, because no answer for 41 s. Traffic may be lost.")
    dialog.get_by_label("Switch over although backup is not proven").check()
    dialog.get_by_role("button", name="Switch over").click()
    assert dialog.get_by_label("Reason").evaluate("input => input.validity.valueMissing")
    expect(dialog).to_be_visible()
    assert operator.calls == []
    dialog.get_by_label("Reason").fill("the probe port is blocked")
    dialog.get_by_role("button", name="Switch over").click()
    expect(dialog).to_be_hidden()
    assert operator.calls == [("switchover", BERLIN_OSAKA, "backup", "the probe port is blocked", True)]


def test_dialog_warns_before_returning_traffic_to_a_primary_path_that_may_not_work(
    page: Page, site: SiteHarness, operator: FakeOperator
) -> None:
    site.publish("fleet", samples.troubled())
    site.open(page, f"/pairs/{OSAKA}--{VPS}")
    expect(page.locator("#standing")).to_contain_text("On backup")
    expect(page.get_by_role("button", name="Fail back to Tailscale")).to_have_count(0)
    site.publish("fleet", samples.recovering())
    page.get_by_role("button", name="Fail back to Tailscale").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("Tailscale is not known to work")
    dialog.get_by_role("button", name="Fail back").click()
    expect(dialog).to_be_hidden()
    assert operator.calls == [("failback", f"{OSAKA}--{VPS}", "requested on the page")]


def test_operator_can_approve_a_recommended_move(page: Page, site: SiteHarness, operator: FakeOperator) -> None:
    site.publish("fleet", samples.recommended())
    site.open(page, f"/pairs/{LISBON}--{VPS}")
    page.get_by_role("button", name="Approve the move").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("Overlay is relayed; backup is proven and 7 times faster.")
    dialog.get_by_role("button", name="Approve").click()
    expect(dialog).to_be_hidden()
    assert operator.calls == [("approve", f"{LISBON}--{VPS}", "requested on the page")]


@pytest.mark.parametrize("button", ["Drill", "Switch over to backup"])
def test_dialogs_warn_about_traffic_that_the_move_would_cut(page, site, operator, button):
    warning = MoveWarning(code="tailscale-session", text="A move resets the open <b>session</b>.")
    pairs = tuple(replace(pair, move_warnings=(warning,)) for pair in operator.fleet().pairs)
    site.publish("fleet", replace(operator.fleet(), pairs=pairs))
    site.open(page, f"/pairs/{BERLIN_OSAKA}")
    page.get_by_role("button", name=button).click()
    expect(page.get_by_role("dialog").locator(".warn-text")).to_have_text(warning.text)


def test_pair_page_says_whether_copies_protect_the_pair(page: Page, site: SiteHarness, operator: FakeOperator) -> None:
    site.open(page, f"/pairs/{BERLIN_OSAKA}")
    standing = page.locator("#routing")
    expect(standing).to_contain_text("Both nodes use Tailscale.")
    expect(standing).not_to_contain_text("copies")
    ends = (CopyEnd(node=BERLIN, state="ready", rescued=40), CopyEnd(node=OSAKA, state="ready", rescued=6))
    copies = CopiesView(state="ready", text=PROTECTED, rescued=46, ends=ends)
    pairs = tuple(replace(pair, copies=copies) for pair in operator.fleet().pairs)
    site.publish("fleet", replace(operator.fleet(), pairs=pairs))
    expect(standing).to_contain_text(f"{PROTECTED} Since the agents started, copies carried 46 packets")


def test_drill_dialog_explains_the_drill_and_starts_it(page: Page, site: SiteHarness, operator: FakeOperator) -> None:
    site.open(page, f"/pairs/{BERLIN_OSAKA}")
    page.get_by_role("button", name="Drill").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("moves to the backup for about 5 s")
    dialog.get_by_label("Reason").fill("before the holidays")
    dialog.get_by_role("button", name="Start the drill").click()
    expect(dialog).to_be_hidden()
    assert operator.calls == [("drill", "pair", BERLIN_OSAKA, "before the holidays")]


# Returns the time labels that each chart draws when it gets the new width.
RECORD_TIME_LABELS = """() => {
  const { fillText, clearRect } = CanvasRenderingContext2D.prototype;
  CanvasRenderingContext2D.prototype.clearRect = function (...area) {
    this.canvas.timeLabels = [];
    clearRect.apply(this, area);
  };
  CanvasRenderingContext2D.prototype.fillText = function (text, ...place) {
    if (/^\\d\\d:\\d\\d/.test(text)) this.canvas.timeLabels?.push(text);
    fillText.call(this, text, ...place);
  };
}"""


@pytest.mark.parametrize("seconds", [120, 900])
def test_wide_chart_has_no_time_label_twice(page: Page, site: SiteHarness, seconds: int) -> None:
    site.open(page, f"/pairs/{BERLIN_OSAKA}?since={samples.AT - seconds:.0f}&until={samples.AT:.0f}")
    expect(page.locator("#charts canvas").first).to_be_visible()
    page.evaluate(RECORD_TIME_LABELS)
    page.locator("#charts .chart-plot").first.evaluate("plot => { plot.style.width = '2400px'; }")
    labels = page.wait_for_function("() => document.querySelector('#charts canvas').timeLabels").json_value()
    assert 3 < len(labels) == len(set(labels))


def test_sleeping_link_is_fine_and_shows_the_age_of_its_last_check(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    site.publish("fleet", samples.asleep())
    cell = page.locator(f'#links-pairs tr[data-key="{BERLIN_OSAKA}"] [data-path="overlay"]')
    expect(cell).to_contain_text("idle, checked 4 min")
    expect(cell.locator(".path")).to_have_class("path ok")
    expect(page.locator("#links-count")).to_contain_text("none needs attention · all on Tailscale · 1 idle")
    site.open(page, f"/nodes/{BERLIN}")
    expect(page.locator("#links .idle")).to_contain_text(["idle, checked 7 min"])
    site.open(page, f"/pairs/{BERLIN_OSAKA}")
    expect(page.locator('#paths [data-key="overlay"]')).to_contain_text("The last check passed 4 min")
    expect(page.locator('#paths [data-key="backup"]')).to_contain_text("Test packets get through")
    expect(page.locator("#charts-words")).to_contain_text("This pair is idle.")
