"""Tests the search of incidents and events for a word, with the real controller on a simulated fleet."""

from __future__ import annotations

from playwright.sync_api import BrowserContext, expect

from browser.gallery.capture import play
from browser.gallery.site import TOKEN, GallerySite
from browser.gallery.situations import Situation, etcd_stopped
from browser.reference_fleet import THREE


def three_faults(site: GallerySite) -> None:
    site.fleet.controller.disk_used["austin-1"] = 0.97
    etcd_stopped(site)
    site.fleet.cut("austin-1", "berlin-1", "overlay")
    site.fleet.run(150)


def test_search_finds_words_as_the_page_spells_them(context: BrowserContext) -> None:
    context.set_extra_http_headers({"Authorization": f"Bearer {TOKEN}"})
    expected = {"etcd": "etcd", "Tailscale": "Tailscale", "DISK": "Disk /"}
    with play(Situation(three_faults, sites=THREE)) as site, context.new_page() as page:
        site.stream()
        for path, results in (("incidents", "#open"), ("events", "#timeline")):
            page.goto(f"{site.url}/{path}")
            for typed, shown in (*expected.items(), ("nothing", f"{path} about nothing")):
                page.get_by_label("Node, pair or check").fill(typed)
                page.keyboard.press("Enter")
                expect(page.locator(results)).to_contain_text(shown)
                for other in set(expected.values()) - {shown}:
                    expect(page.locator(results)).not_to_contain_text(other)
                assert (page.locator(f"{results} li").count() > 0) == (typed in expected)
                expect(page.locator("#search-hint")).to_be_empty()
