"""Tests the side menu of Settings."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from browser.site_harness import SiteHarness
from vagus_controller.api.page import PAGES


def test_each_entry_of_the_menu_shows_only_its_section(page: Page, site: SiteHarness) -> None:
    page.set_viewport_size({"width": 360, "height": 740})
    site.open(page, "/settings")
    links = page.get_by_role("navigation", name="Sections").get_by_role("link")
    paths = [link.get_attribute("href") for link in links.all()]
    assert paths == [*PAGES["settings"].paths, *PAGES["account"].paths]
    for number, path in enumerate(paths):
        links.nth(number).click()
        expect(page.locator(f'[data-section="{path}"]:visible').first).to_be_in_viewport()
        expect(page.locator(f'.sections > :not([data-section="{path}"]):visible')).to_have_count(0)
        expect(page).to_have_url(f"{site.url}{path}")
        expect(links.nth(number)).to_have_attribute("aria-current", "page")
        expect(page.get_by_role("link", name="Settings")).to_have_attribute("aria-current", "page")
        assert page.evaluate("document.documentElement.scrollWidth") <= 360


def test_back_button_returns_to_a_section_with_what_was_typed(page: Page, site: SiteHarness) -> None:
    site.open(page, "/settings/thresholds")
    page.get_by_label("Disk in use").fill("85")
    page.get_by_role("link", name="Changes").click()
    expect(page.get_by_label("Disk in use")).to_be_hidden()
    page.go_back()
    expect(page.get_by_role("textbox", name="Disk in use")).to_have_value("85")
