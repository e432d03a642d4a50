"""Browser tests of the page that lists events and decisions."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from browser import samples
from browser.samples import BERLIN, HOSTILE, LISBON, OSAKA, VPS
from browser.site_harness import FakeOperator, SiteHarness


def test_new_events_and_decisions_appear_without_reload(page: Page, site: SiteHarness) -> None:
    site.open(page, "/events")
    events, decisions = page.locator("#events li"), page.locator("#ledger .history > li")
    expect(events).to_have_count(len(samples.events()))
    expect(decisions).to_have_count(len(samples.ledger()))
    site.publish("event", samples.event(77, OSAKA, "the overlay heals", samples.Severity.INFO))
    expect(events.first).to_contain_text("The overlay heals.")
    site.publish("ledger", samples.ledger_entry(78, "failback", f"{BERLIN}--{OSAKA}", "proven for 60 s", "started"))
    expect(decisions.first).to_contain_text("Started")
    site.publish(
        "ledger", samples.ledger_entry(78, "failback", f"{BERLIN}--{OSAKA}", "proven for 60 s", "both ends applied")
    )
    expect(decisions.first).to_contain_text("Both ends applied")
    expect(decisions).to_have_count(len(samples.ledger()) + 1)


def test_older_events_button_loads_the_next_page(page: Page, site: SiteHarness, operator: FakeOperator) -> None:
    operator.event_entries = [
        samples.event(number, OSAKA, f"event {number}", samples.Severity.INFO) for number in range(120, 0, -1)
    ]
    operator.ledger_entries = []
    site.open(page, "/events")
    entries = page.locator("#timeline li")
    expect(entries).to_have_count(50)
    page.get_by_role("button", name="Older entries").click()
    expect(entries).to_have_count(100)
    page.get_by_role("button", name="Older entries").click()
    expect(entries).to_have_count(120)
    expect(page.get_by_role("button", name="Older entries")).to_be_hidden()
    page.get_by_text("All events").click()
    events = page.locator("#events li")
    expect(events).to_have_count(50)
    page.get_by_role("button", name="Older events").click()
    expect(events).to_have_count(100)
    page.get_by_role("button", name="Older events").click()
    expect(events).to_have_count(120)
    expect(page.get_by_role("button", name="Older events")).to_be_hidden()
    expect(events.last).to_contain_text("Event 1.")


def test_events_can_be_filtered_by_node_and_the_filter_is_kept_in_the_url(page: Page, site: SiteHarness) -> None:
    site.open(page, "/events")
    expect(page.locator("#events")).to_contain_text(VPS)
    page.get_by_label("Node, pair or check").fill(LISBON)
    page.get_by_label("Node, pair or check").press("Enter")
    expect(page.locator("#events")).not_to_contain_text(f"{BERLIN} ↔ {OSAKA}")
    expect(page.locator("#events")).to_contain_text(LISBON)
    expect(page).to_have_url(f"{site.url}/events?subject={LISBON}")
    site.publish("event", samples.event(80, BERLIN, "not asked for", samples.Severity.INFO))
    site.publish("event", samples.event(81, f"{LISBON}--{VPS}/overlay", "asked for", samples.Severity.INFO))
    expect(page.locator("#events li").first).to_contain_text("Asked for")
    expect(page.locator("#events")).not_to_contain_text("Not asked for")
    page.reload()
    expect(page.get_by_label("Node, pair or check")).to_have_value(LISBON)
    site.open(page, "/events?subject=nobody")
    expect(page.locator("#timeline")).to_have_text("No events about nobody.")
    expect(page.locator("#events")).to_have_text("No events about nobody.")
    expect(page.locator("#ledger")).to_have_text("No decisions about nobody.")


def test_events_page_can_show_only_decisions(page: Page, site: SiteHarness) -> None:
    site.open(page, "/events")
    page.get_by_text("Decisions", exact=True).first.click()
    expect(page.get_by_role("region", name="Timeline")).to_be_hidden()
    expect(page.get_by_role("region", name="Decisions")).to_be_visible()


def test_html_in_events_and_decisions_is_escaped(page: Page, site: SiteHarness) -> None:
    site.open(page, "/events")
    event = samples.event(90, HOSTILE, HOSTILE, samples.Severity.WARNING, source=HOSTILE)
    site.operator.event_entries.insert(0, event)
    site.publish("event", event)
    expect(page.locator("#timeline")).to_contain_text("<script>")
    site.publish("ledger", samples.ledger_entry(91, HOSTILE, HOSTILE, HOSTILE, HOSTILE, who=HOSTILE))
    expect(page.locator("#events li").first).to_contain_text("<script>")
    expect(page.locator("#ledger li").first).to_contain_text("<script>")
    assert page.locator("body img:not(.mark), body script").count() == 0
    assert page.title().startswith("Events")
