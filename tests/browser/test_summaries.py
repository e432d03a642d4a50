"""Browser tests of what the pages say in the gallery's situations, with the real controller on a simulated fleet."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from playwright.sync_api import BrowserContext, Page, expect

from browser import samples
from browser.axe import serious_violations
from browser.gallery.capture import play
from browser.gallery.site import TOKEN, GallerySite
from browser.gallery.situations import SITUATIONS
from browser.reference_fleet import THREE
from browser.site_harness import SiteHarness
from vagus_protocol.path_names import name_overlay

PAIR = "berlin-1--tokyo-1"


@pytest.fixture(scope="module")
def failed_over() -> Iterator[GallerySite]:
    with play(SITUATIONS["three-nodes"]) as site:
        site.stream()
        yield site


@pytest.fixture
def visitor(context: BrowserContext) -> Page:
    # Each test starts without this knowledge, but the shared site was played before.
    name_overlay(tailscale=True)
    context.set_extra_http_headers({"Authorization": f"Bearer {TOKEN}"})
    return context.new_page()


@contextmanager
def three_nodes_in(situation: str) -> Iterator[GallerySite]:
    with play(SITUATIONS[situation]._replace(sites=THREE)) as site:
        site.stream()
        yield site


def test_pages_begin_with_the_advice_and_the_next_step(visitor: Page, failed_over: GallerySite) -> None:
    [fault] = failed_over.operator.fleet().faults
    visitor.set_viewport_size({"width": 390, "height": 844})
    for path in (f"/pairs/{PAIR}", "/nodes/tokyo-1", f"/incidents/{fault.incident}", "/failover"):
        visitor.goto(failed_over.url + path)
        summary = visitor.locator("#standing")
        summary.get_by_text("What to do").click()
        advice = summary.locator(".remedy p")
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


def test_incident_whose_traffic_has_moved_shows_no_red_icon(visitor: Page, failed_over: GallerySite) -> None:
    [fault] = failed_over.operator.fleet().faults
    visitor.goto(f"{failed_over.url}/incidents/{fault.incident}")
    expect(visitor.locator("#cause > ul .icon")).to_have_class(["icon warning"] * 2)
    expect(visitor.locator("main .icon.critical")).to_have_count(0)


def test_node_that_has_never_reported_is_on_the_map_and_in_the_list(visitor: Page) -> None:
    with three_nodes_in("new-fleet") as site:
        visitor.goto(site.url)
        expect(visitor.locator("h1")).to_contain_text("tokyo-1 has not reported yet")
        expect(visitor.locator("#nodes tbody", has_text="tokyo-1")).to_contain_text("No report yet")
        expect(visitor.locator('#map .dot[data-key="tokyo-1"] .icon')).to_have_class("icon critical")
        expect(visitor.locator('#map .pill[data-state="dead"]')).to_have_count(2)
        tile = visitor.locator("#vitals li[data-key=observer]")
        expect(tile).to_contain_text("2 of 3 nodes reporting")
        expect(tile.locator(".icon")).to_have_class("icon warning")
        expect(visitor.locator("#vitals")).not_to_contain_text("on the backup")
        visitor.get_by_label("All columns").check()
        visitor.locator("#nodes").get_by_role("link", name="tokyo-1").click()
        expect(visitor.locator("#missing")).to_contain_text("tokyo-1 has not reported yet")


def test_nothing_stays_green_after_the_controller_loses_its_broker(visitor: Page) -> None:
    with three_nodes_in("broker-down") as site:
        visitor.goto(site.url)
        expect(visitor.locator("ul.members li")).to_contain_text(["the node is not reporting"] * 3)
        expect(visitor.locator("#links-pairs tbody tr")).to_have_count(3)
        expect(visitor.locator("ul.members .icon.ok, #links-pairs .icon.ok")).to_have_count(0)


@pytest.mark.parametrize(("situation", "entries"), [("drill", 1), ("node-cut", 0)])
def test_failover_page_lists_a_drill_once_and_leaves_automatic_moves_to_the_decisions(
    visitor: Page, situation: str, entries: int
) -> None:
    with three_nodes_in(situation) as site:
        with visitor.expect_response("**/plans"), visitor.expect_response("**/drills"):
            visitor.goto(f"{site.url}/failover")
        expect(visitor.locator("#ledger > ol > li")).to_have_count(1)
        expect(visitor.locator("#progress details")).to_have_count(entries)


@pytest.mark.parametrize(
    ("situation", "paths"),
    [
        ("lossy", ["/failover", f"/pairs/{PAIR}", "/nodes/tokyo-1"]),
        ("broker-down", ["/incidents/1"]),
        ("quorum-lost", ["/incidents/1"]),
    ],
)
def test_pages_give_the_same_advice_as_the_headline(visitor: Page, situation: str, paths: list[str]) -> None:
    with three_nodes_in(situation) as site:
        advice = site.operator.fleet().faults[0].advice.replace("`", "")
        assert advice
        for path in paths:
            visitor.goto(site.url + path)
            expect(visitor.locator("#standing")).to_contain_text(f"What to do: {advice}")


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
