"""Browser tests of what the pages say after a failover, with the real controller on a simulated fleet."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import BrowserContext, Page, expect

from browser import samples
from browser.axe import serious_violations
from browser.gallery.capture import play
from browser.gallery.site import TOKEN, GallerySite
from browser.gallery.situations import SITUATIONS
from browser.site_harness import SiteHarness

PAIR = "berlin-1--tokyo-1"


@pytest.fixture(scope="module")
def failed_over() -> Iterator[GallerySite]:
    with play(SITUATIONS["three-nodes"]) as site:
        site.stream()
        yield site


@pytest.fixture
def visitor(context: BrowserContext) -> Page:
    context.set_extra_http_headers({"Authorization": f"Bearer {TOKEN}"})
    return context.new_page()


def test_pages_begin_with_the_advice_and_the_next_step(visitor: Page, failed_over: GallerySite) -> None:
    [fault] = failed_over.operator.fleet().faults
    visitor.set_viewport_size({"width": 390, "height": 844})
    for path in (f"/pairs/{PAIR}", "/nodes/tokyo-1", f"/incidents/{fault.incident}", "/failover"):
        visitor.goto(failed_over.url + path)
        summary = visitor.locator("#standing")
        advice = summary.locator("p", has_text="What to do:")
        expect(advice.locator("code")).to_have_text(["tailscale status", "sudo vagus-agent doctor"])
        expect(summary.get_by_text("Traffic moves back once")).to_have_count(1)
        expect(summary.get_by_text("Traffic moves back once")).to_be_in_viewport()
        expect(summary).not_to_contain_text("burst")
        assert visitor.evaluate("document.documentElement.scrollWidth") <= 390


def test_pair_page_shows_a_failover_as_one_entry_and_folds_the_evidence(
    visitor: Page, failed_over: GallerySite
) -> None:
    visitor.goto(f"{failed_over.url}/pairs/{PAIR}")
    entry = visitor.locator("#timeline > ol > li", has_text="moved to the backup")
    expect(entry).to_have_count(1)
    expect(visitor.locator("#checks li").first).to_be_attached()
    expect(visitor.locator("#checks")).to_be_hidden()
    assert "burst" not in visitor.inner_text("main")

    entry.locator("summary").click()
    for node in PAIR.split("--"):
        expect(entry.get_by_text(f"Reported by {node}.").first).to_be_visible()
    visitor.get_by_text("Routing and failover checks").click()
    expect(visitor.locator("#checks")).to_be_visible()
    assert serious_violations(visitor) == []


def test_names_keep_their_case_at_the_start_of_a_sentence(page: Page, site: SiteHarness) -> None:
    site.open(page, "/events")
    cases = [
        (samples.OSAKA, f"{samples.BERLIN} is down", f"{samples.BERLIN} is down."),
        (samples.OSAKA, "lisbon is offline", "lisbon is offline."),
        ("removed--zurich/overlay", "zurich's agent stopped", "zurich's agent stopped."),
        (samples.OSAKA, "etcd has quorum", "etcd has quorum."),
        (samples.OSAKA, "the overlay is up", "The overlay is up."),
    ]
    for number, (subject, text, shown) in enumerate(cases, start=70):
        site.publish("event", samples.event(number, subject, text, samples.Severity.INFO))
        expect(page.locator("#events li").first).to_contain_text(shown)
