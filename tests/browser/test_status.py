"""Tests the public status page as an anonymous visitor."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

import pytest
from playwright.sync_api import Browser, BrowserContext, Page, expect

from browser import samples
from browser.axe import serious_violations
from browser.samples import OSAKA, VPS
from browser.site_harness import FakeOperator, SiteHarness
from vagus_controller.config import PublicStatusConfig, StatusGroup
from vagus_controller.history.uptime import DAY_S

PUBLIC_STATUS = PublicStatusConfig(
    title="Harbour lights",
    group=(StatusGroup(name="Home", sites=("osaka", "berlin")), StatusGroup(name="Rented", nodes=(VPS,))),
    uptime_days=90,
)


@pytest.fixture
def public_site(operator: FakeOperator, tmp_path: Path) -> Iterator[SiteHarness]:
    site = SiteHarness(operator, tmp_path)
    site.http = {"public_status": PUBLIC_STATUS}
    for days_ago, is_up in ((5, True), (4, False), (2, True)):
        start = (time.time() // DAY_S - days_ago) * DAY_S
        site.availability.nodes.record(OSAKA, start, start + 3600, is_up=is_up)
    site.start()
    yield site
    site.stop()


def test_public_status_page_is_off_by_default(context: BrowserContext, site: SiteHarness) -> None:
    response = context.request.get(site.url + "/status", max_redirects=0)
    assert response.status in (303, 404)


def test_status_page_works_without_sign_in_or_javascript(browser: Browser, public_site: SiteHarness) -> None:
    context = browser.new_context(java_script_enabled=False)
    page = context.new_page()
    page.goto(public_site.url + "/status")
    expect(page.get_by_role("heading", level=1)).to_have_text("All systems operational")
    expect(page.get_by_role("listitem").filter(has_text="Home")).to_contain_text("Working")
    expect(page.get_by_role("listitem").get_by_role("img", name="0.00 % up").locator("rect")).to_have_class(
        ["ok", "critical", "ok"]
    )
    # Enabling the status page must not make any other route public.
    for path in ("/", "/api/v1/fleet", "/metrics"):
        assert context.request.get(public_site.url + path, max_redirects=0).status in (303, 401)
    context.close()


def test_status_page_reveals_no_node_names_or_addresses(context: BrowserContext, public_site: SiteHarness) -> None:
    public_site.publish("fleet", samples.troubled())
    response = context.request.get(public_site.url + "/status")
    text = response.text()
    for node in samples.troubled().nodes:
        for secret in (node.name, *node.addresses, node.broker, node.site):
            assert secret not in text
    assert "10." not in text
    assert samples.troubled().fleet not in text
    assert response.headers["cache-control"] == "public, max-age=5"
    assert "set-cookie" not in response.headers
    assert "unsafe" not in response.headers["content-security-policy"]


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_status_page_is_accessible_and_fits_a_phone(
    context: BrowserContext, public_site: SiteHarness, scheme: Literal["light", "dark"]
) -> None:
    page: Page = context.new_page()
    console_messages: list[str] = []
    page.on("console", lambda message: console_messages.append(message.text))
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": 360, "height": 740})
    page.goto(public_site.url + "/status")
    expect(page.get_by_role("heading", level=1)).to_be_visible()
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    assert OSAKA not in page.content()
    assert serious_violations(page) == []
    assert console_messages == []
