"""Does the everyday jobs on a phone, with the real engine, settings and history of a simulated fleet.

A test taps only its first button, because the page ignores a tap that closely follows another.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import Browser, Page, expect

from browser.axe import serious_violations
from browser.gallery import capture
from browser.gallery.site import TOKEN, GallerySite, run_vagusctl
from browser.gallery.situations import SITUATIONS, spike
from browser.reference_fleet import THREE, home_sites
from vagus_lab.polling import DEFAULT_TIMEOUT_S

NODE = "tokyo-1"
ZONE = ZoneInfo("Asia/Kolkata")
WIDTH = 360


@pytest.fixture
def home() -> Iterator[GallerySite]:
    with capture.play(SITUATIONS["well"]._replace(sites=THREE)) as site:
        yield site


@pytest.fixture
def phone(browser: Browser, home: GallerySite) -> Iterator[Page]:
    with browser.new_context(
        base_url=home.url,
        viewport={"width": WIDTH, "height": 780},
        has_touch=True,
        timezone_id=ZONE.key,
        reduced_motion="reduce",
        extra_http_headers={"Authorization": f"Bearer {TOKEN}"},
    ) as context:
        context.set_default_timeout(DEFAULT_TIMEOUT_S * 1000)
        page, errors = context.new_page(), []
        page.on("pageerror", lambda error: errors.append(error.stack))
        yield page
    assert not errors


def assert_usable(page: Page) -> None:
    assert page.evaluate("document.documentElement.scrollWidth") <= WIDTH
    assert not serious_violations(page)


def local_time(at: float, pattern: str = "%Y-%m-%dT%H:%M") -> str:
    return datetime.fromtimestamp(at, ZONE).strftime(pattern)


def test_healthy_pairs_are_folded_and_a_full_disk_fits_on_a_small_phone(browser: Browser) -> None:
    with (
        capture.play(SITUATIONS["well"]._replace(sites=home_sites(austin=3, berlin=3))) as site,
        browser.new_context(
            viewport={"width": 320, "height": 740}, extra_http_headers={"Authorization": f"Bearer {TOKEN}"}
        ) as context,
    ):
        site.fleet.controller.disk_used["berlin-1"] = 0.97
        site.advance(12)
        page = context.new_page()
        capture.open_page(page, site.url)
        expect(page.locator("#links-pairs")).to_have_text("No pair needs attention.")
        page.get_by_label("List every pair").check()
        expect(page.locator("#links-pairs tbody tr")).to_have_count(15)
        capture.open_page(page, f"{site.url}/nodes/berlin-1")
        expect(page.locator("#health")).to_contain_text("97 % used")
        assert page.evaluate("document.documentElement.scrollWidth") <= 320


def test_muted_node_fails_over_and_is_reported_when_the_mute_ends(home: GallerySite, phone: Page) -> None:
    sent = home.fleet.controller.notifications
    home.stream()
    phone.goto(f"/nodes/{NODE}")
    phone.get_by_role("button", name="Silence…").tap()
    phone.get_by_role("dialog").get_by_role("button", name="Silence").click()
    expect(phone.locator("#pauses time")).to_contain_text(local_time(int(home.fleet.at) + 3600, "%H:%M:%S"))
    home.fleet.set_path("overlay", [NODE], cut=True)
    home.advance(40)
    expect(phone.locator("#standing")).to_contain_text("Traffic to both peers is on the backup")
    assert not sent

    phone.goto("/")
    expect(phone.locator("#pauses")).to_contain_text(f"node {NODE} are muted")
    expect(phone.locator("#incidents-card")).to_be_hidden()
    phone.get_by_role("link", name="Incident 1").tap()
    expect(phone.locator("#standing")).to_contain_text("because of a mute")
    expect(phone.locator("#cause-chart canvas")).to_have_count(2)
    phone.get_by_role("button", name="Unmute").click()
    expect(phone.get_by_role("button", name="Unmute")).to_be_hidden()
    phone.get_by_role("button", name="Silence…").click()
    dialog = phone.get_by_role("dialog")
    expect(dialog.get_by_label("About").locator(":checked")).to_have_text(f"node {NODE}")
    dialog.get_by_label("For", exact=True).select_option(label="15 minutes")
    dialog.get_by_role("button", name="Silence").click()
    expect(dialog).to_be_hidden()
    expect(phone.get_by_role("button", name="Unmute")).to_be_visible()
    assert_usable(phone)

    home.fleet.skip_time(15 * 60)
    home.advance(2)
    assert [(each.what, each.cause.target) for each in sent] == [("began", NODE)]
    expect(phone.get_by_role("button", name="Unmute")).to_be_hidden()


def test_threshold_from_the_node_page_keeps_the_others_and_causes_a_warning(home: GallerySite, phone: Page) -> None:
    home.type("thresholds change --site tokyo --temperature 85")
    home.type(f"thresholds change --node {NODE} --disk 97 --load 14")
    home.stream()
    phone.goto(f"/nodes/{NODE}")
    form = phone.get_by_role("region", name="Thresholds")
    expect(form.locator("label .muted")).to_contain_text(["1.4", "90 %", "Default: 95 %", "From the site: 85 °C"])
    expect(form.get_by_label("Disk in use")).to_have_value("97")
    form.get_by_label("Memory in use").fill("500")
    form.get_by_role("button", name="Save").tap()
    expect(form.get_by_role("alert")).to_have_text("Memory in use, %: must be between 1 and 100.")
    form.get_by_label("Memory in use").fill("5")
    form.get_by_label("Load above usual").clear()
    form.get_by_role("button", name="Save").click()
    expect(phone.locator("#toasts")).to_contain_text("saved")
    assert home.settings.config.thresholds[1].limits == {"disk_used": 0.97, "memory_used": 0.05}
    assert_usable(phone)

    home.advance(70)
    (notification,) = home.fleet.controller.notifications
    phone.goto(f"/incidents/{notification.incident}")
    expect(phone.get_by_role("region", name=f"Memory: {NODE}").locator("canvas")).to_be_visible()


def test_last_night_is_found_by_period_and_shown_in_local_time(home: GallerySite, phone: Page) -> None:
    began = home.fleet.at
    spike(home)
    home.fleet.controller.tasks.clear()
    home.fleet.run(240)
    ended = home.fleet.at
    home.fleet.skip_time(8 * 3600)
    home.stream()

    phone.goto("/incidents")
    expect(phone.locator("#past a.title")).to_have_count(1)
    phone.get_by_label("Period").select_option(label="Last hour")
    expect(phone.locator("#past")).to_have_text("No past incidents in this period.")
    phone.get_by_label("Period").select_option(label="Last 12 hours")
    phone.locator("#past a.title").tap()
    expect(phone.get_by_role("region", name=f"Load per core: {NODE}").locator("canvas")).to_be_visible()
    minutes = "|".join(local_time(began + offset, "%H:%M") for offset in (-30, 30))
    expect(phone.locator("#standing")).to_contain_text(re.compile(minutes))
    expect(phone.locator("main")).not_to_contain_text("UTC")

    phone.goto("/events")
    phone.get_by_label("Period").select_option("custom")
    phone.get_by_label("From", exact=True).fill(local_time(ended + 60))
    expect(phone.locator("#timeline")).to_have_text("No events in this period.")
    phone.get_by_label("From", exact=True).fill(local_time(began))
    phone.reload()
    expect(phone.get_by_label("From", exact=True)).to_have_value(local_time(began))
    expect(phone.locator("#timeline")).to_contain_text(NODE)
    assert_usable(phone)

    for kind in ("incidents", "events"):
        assert NODE in run_vagusctl(f"{kind} --since 12h", home.url)
        assert run_vagusctl(f"{kind} --since 12h --until 11h", home.url) == f"This period has no {kind}.\n"
