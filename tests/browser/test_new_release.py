"""Tests that an open tab follows an upgrade of the controller, and loses nothing that the user has entered."""

from __future__ import annotations

from msgspec.structs import replace
from playwright.sync_api import Page, expect

from browser import samples
from browser.site_harness import SiteHarness

# Longer than the page's check for a new release, which runs every second.
CHECK_MS = 1500


def survives_a_check(page: Page) -> bool:
    page.evaluate("window.isSameDocument = true")
    page.wait_for_timeout(CHECK_MS)
    return page.evaluate("window.isSameDocument === true")


def test_tab_reloads_once_for_a_new_release_and_waits_for_what_the_user_types(page: Page, site: SiteHarness) -> None:
    site.open(page, "/settings")
    page.get_by_role("button", name="Add channel").click()
    form = page.locator("#channel-form")
    form.get_by_label("Name").fill("night")
    site.publish("fleet", replace(samples.healthy(), version="99.0"))
    expect(page.locator("#banners")).to_contain_text("The controller now runs release 99.0.")
    assert survives_a_check(page)
    expect(form.get_by_label("Name")).to_have_value("night")

    with page.expect_event("load"):
        form.get_by_role("button", name="Cancel").click()
    page.wait_for_selector("#content:not([hidden])")
    assert survives_a_check(page)
    expect(page.locator("#banners")).to_be_empty()
