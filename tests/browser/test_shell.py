"""Tests the features common to all pages: sign-in, live updates, themes and the content security policy."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace
from playwright.sync_api import BrowserContext, Page, expect

from browser import samples
from browser.axe import serious_violations
from browser.incident_samples import osaka_overlay_incident
from browser.samples import LISBON, OSAKA
from browser.site_harness import SET_TAB_HIDDEN, FakeOperator, SiteHarness
from support.accounts_under_test import PASSWORD
from vagus_controller.api import stream
from vagus_lab.chromium import bounding_box

# One sample URL for each page.
PAGES = ("/", "/nodes/pi-osaka", f"/pairs/{LISBON}--{OSAKA}", "/incidents", "/incidents/12", "/failover", "/events")


def test_lost_connection_offers_the_link_on_the_lan(page, site, browser_errors):
    site.stop()
    site.http = {"lan_address": "192.168.1.10"}
    site.start()
    site.open(page, "/")
    site.stop()
    lost = page.get_by_role("alert").filter(has_text="No connection to the controller")
    expect(lost.get_by_role("link")).to_have_attribute("href", f"http://192.168.1.10:{site.port}/")
    expect(lost).not_to_contain_text("ssh")
    site.start()
    expect(lost).to_have_count(0)
    assert all("ERR_" in line for line in browser_errors)
    browser_errors.clear()


def test_page_reports_lost_connection_and_reconnects(page: Page, site: SiteHarness, browser_errors: list[str]) -> None:
    site.open(page, "/")
    expect(page.get_by_role("alert")).to_have_count(0)
    site.stop()
    lost = page.get_by_role("alert").filter(
        has_text=re.compile(r"No connection to the controller for \d+ s: this data")
    )
    expect(lost).to_be_visible()
    expect(lost.locator("code")).to_contain_text(f"ssh -L {site.port}:127.0.0.1:{site.port} ")
    expect(lost.get_by_role("link")).to_have_attribute("href", f"http://127.0.0.1:{site.port}/")
    expect(page.locator("body")).to_have_class("stale")
    expect(page).to_have_title(re.compile(r"^\(old\)"))
    site.operator.view = samples.troubled()
    site.start()
    expect(lost).to_have_count(0)
    expect(page.get_by_role("heading", level=1)).to_have_text(samples.troubled().summary)
    # Stopping the server makes the browser log refused and broken connections.
    assert all("ERR_" in line for line in browser_errors)
    browser_errors.clear()


def test_page_shows_why_the_controller_refuses_live_data(
    page: Page, site: SiteHarness, browser_errors: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    site.open(page, "/")
    monkeypatch.setattr(stream, "MAX_SUBSCRIBERS", 1)
    second = page.context.new_page()
    second.goto(site.url + "/")
    refused = second.get_by_role("alert").filter(has_text="The controller refuses to send live data.")
    expect(refused).to_contain_text("Too many streams are open; close some pages or vagusctl watch.")
    expect(page.get_by_role("alert")).to_have_count(0)
    monkeypatch.undo()
    expect(refused).to_have_count(0)
    expect(second.get_by_role("heading", level=1)).to_have_text(samples.healthy().summary)
    browser_errors.clear()


def wait_for_few_streams(page: Page, site: SiteHarness) -> None:
    """Wait until at most four event streams are open, which leaves the browser spare connections.

    The controller notices a closed stream only after a short delay.
    """
    for _ in range(200):
        if site.streams <= 4:
            return
        page.wait_for_timeout(50)
    pytest.fail(f"{site.streams} streams of one browser")


def test_many_open_tabs_do_not_exhaust_browser_connections(
    page: Page, site: SiteHarness, operator: FakeOperator
) -> None:
    """A browser opens at most six connections per host, and each event stream occupies one."""
    site.open(page, "/")
    tabs = [page]
    for _ in range(6):
        tabs[-1].evaluate(SET_TAB_HIDDEN, True)
        tabs.append(page.context.new_page())
        site.open(tabs[-1], "/")
    wait_for_few_streams(page, site)
    site.publish("fleet", samples.troubled())
    expect(tabs[-1].get_by_role("heading", level=1)).to_have_text(samples.troubled().summary)
    tabs[-1].evaluate(SET_TAB_HIDDEN, True)
    page.evaluate(SET_TAB_HIDDEN, False)
    expect(page.get_by_role("heading", level=1)).to_have_text(samples.troubled().summary)
    page.get_by_role("button", name="Resume").click()
    page.get_by_role("dialog").get_by_role("button", name="Resume").click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    assert operator.calls == [("resume", 4)]
    wait_for_few_streams(page, site)


RECORD_NOTIFICATIONS = """
  window.noted = [];
  window.Notification = class {
    static permission = 'default';
    static async requestPermission() { return this.permission = 'granted'; }
    constructor(title, { tag }) { window.noted.push([title, tag.split(' ').at(-1)]); }
  };
"""


def wait_for_notifications(page: Page, count: int) -> None:
    """Wait until the page has shown `count` notifications.

    This polls from Python, because the content security policy blocks polling inside the page.
    """
    for _ in range(200):
        if page.evaluate("window.noted.length") >= count:
            return
        page.wait_for_timeout(50)
    pytest.fail(f"not {count} notifications: {page.evaluate('window.noted')}")


def wait_for_stream(page: Page, site: SiteHarness) -> None:
    """Wait until the page has processed all earlier messages of the event stream.

    Messages arrive in order. This helper therefore sends two more messages, and waits until the page shows them.
    """
    for view, banners in ((samples.standby(), 1), (samples.healthy(), 0)):
        site.publish("fleet", view)
        expect(page.locator("#banners > *")).to_have_count(banners)


def test_hidden_tab_notifies_of_new_incidents_once_the_user_turns_notifications_on(
    page: Page, site: SiteHarness
) -> None:
    page.add_init_script(RECORD_NOTIFICATIONS)
    site.open(page, "/")
    unwanted, incident = (replace(osaka_overlay_incident(), id=number) for number in (20, 21))
    page.evaluate(SET_TAB_HIDDEN, True)
    site.publish("incident", unwanted)
    page.evaluate(SET_TAB_HIDDEN, False)
    wait_for_stream(page, site)
    page.get_by_label("Account and appearance").click()
    page.get_by_label("Notify in this browser").check()
    site.publish("incident", replace(incident, id=22))
    wait_for_stream(page, site)
    page.evaluate(SET_TAB_HIDDEN, True)
    for _ in range(2):
        site.publish("incident", incident)
    site.publish("incident", replace(incident, id=23, state="resolved"))
    wait_for_notifications(page, 1)
    site.publish("incident", replace(incident, id=24))
    wait_for_notifications(page, 2)
    title = incident.title[0].upper() + incident.title[1:]
    assert page.evaluate("window.noted") == [[f"{title}.", "21"], [f"{title}.", "24"]]
    page.close()


def test_page_warns_while_the_controller_is_not_connected_to_a_broker(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    site.publish("fleet", samples.broker_lost())
    alert = page.get_by_role("alert")
    expect(alert).to_contain_text(re.compile(r"Controller lost its MQTT broker 4\d s ago\. It cannot move traffic\."))
    expect(alert).to_contain_text("no broker session for 40 s")
    site.publish("fleet", samples.healthy())
    expect(alert).to_have_count(0)


def test_header_links_to_pages_and_shows_fleet_health(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    site.publish("fleet", samples.troubled())
    pages = page.get_by_role("navigation", name="Pages")
    pages.get_by_role("link", name="Events").click()
    expect(page).to_have_url(site.url + "/events")
    expect(pages.get_by_role("link", name="Events")).to_have_attribute("aria-current", "page")
    expect(page.locator("#identity")).to_contain_text("harbour")
    page.get_by_role("banner").get_by_role("link", name="Needs attention").click()
    expect(page).to_have_url(site.url + "/")


def test_first_press_of_the_tab_key_offers_to_skip_to_the_main_content(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    page.keyboard.press("Tab")
    expect(page.get_by_role("link", name="Skip to the content")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.get_by_role("main")).to_be_focused()


def test_selected_theme_persists_across_pages(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    brightness = "getComputedStyle(document.body).backgroundColor.match(/\\d+/g).map(Number)[0]"
    page.emulate_media(color_scheme="light")
    page.get_by_label("Account and appearance").click()
    page.get_by_text("Dark", exact=True).click()
    assert page.evaluate(brightness) < 60
    site.open(page, "/events")
    assert page.evaluate(brightness) < 60
    page.get_by_label("Account and appearance").click()
    page.get_by_text("System", exact=True).click()
    assert page.evaluate(brightness) > 200
    page.keyboard.press("Escape")
    expect(page.get_by_label("Account and appearance")).to_be_focused()
    expect(page.get_by_text("System", exact=True)).to_be_hidden()


def test_static_files_are_compressed_and_may_be_cached_forever(context: BrowserContext, site: SiteHarness) -> None:
    page = context.new_page()
    with page.expect_response("**/base.css") as response_info:
        page.goto(site.url + "/login")
    assert "immutable" in response_info.value.headers["cache-control"]
    assert response_info.value.headers["content-encoding"] == "gzip"
    assert response_info.value.headers["content-type"] == "text/css; charset=utf-8"
    old = context.request.get(f"{site.url}/static/an-older-version/base.css")
    assert old.ok
    assert old.headers["cache-control"] == "no-cache"
    assert context.request.get(f"{site.url}/static/x/../app.py").status in (303, 404)
    assert context.request.get(f"{site.url}/static/x/no-such.js").status == 404


def test_mistyped_url_shows_not_found_page_with_link_back(
    page: Page, site: SiteHarness, browser_errors: list[str]
) -> None:
    for path in ("/nodse/pi-osaka", "/incidents/twelve", "/nodes/"):
        response = page.goto(site.url + path)
        assert response is not None
        assert response.status == 404
        expect(page.get_by_role("heading", level=1)).to_have_text("Page not found")
        assert serious_violations(page) == []
    page.get_by_role("link", name="Back to the fleet").click()
    expect(page).to_have_url(site.url + "/")
    for path, expected in (("/nodes/%ff", "There is no node"), ("/pairs/%ff--a", "There is no pair")):
        site.open(page, path)
        expect(page.locator("#missing")).to_contain_text(expected)
    assert all("40" in line for line in browser_errors)  # The browser logs the 4xx responses for the missing pages.
    browser_errors.clear()


def test_dark_mode_follows_the_system(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    brightness = "(() => getComputedStyle(document.body).backgroundColor.match(/\\d+/g).map(Number)[0])()"
    page.emulate_media(color_scheme="light")
    assert page.evaluate(brightness) > 200
    page.emulate_media(color_scheme="dark")
    assert page.evaluate(brightness) < 60


def test_reduced_motion_stops_every_animation(page: Page, site: SiteHarness) -> None:
    page.emulate_media(reduced_motion="no-preference")
    site.open(page, "/")
    assert page.evaluate("document.getAnimations().length") > 0
    page.emulate_media(reduced_motion="reduce")
    assert page.evaluate("document.getAnimations().length") == 0


def test_page_formats_numbers_and_durations_with_units(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    formatted = page.evaluate(
        """async () => {
          const f = await import('/static/any/format.js');
          return [
            f.duration(null), f.duration(0), f.duration(0.0042), f.duration(0.0463), f.duration(0.9996),
            f.duration(9.97), f.duration(59.9), f.duration(61), f.duration(3600), f.duration(5400), f.duration(7190),
            f.duration(90061),
            f.ago(0.3), f.ago(4.7), f.ago(41.7), f.ago(undefined),
            f.share(0), f.share(null), f.share(0.012), f.share(0.0002), f.share(0.63), f.share(1),
            f.bytes(null), f.bytes(0), f.bytes(512), f.bytes(1536), f.bytes(3970000000), f.number(null), f.number(0),
            f.celsius(null), f.celsius(51.6), f.closed('so'), f.closed('so.'),
            f.worst(['ok', 'info', 'critical', 'warning']), f.known('toString'),
          ];
        }"""
    )
    assert formatted == [
        *("—", "0 s", "4.2 ms", "46 ms", "1.0 s", "10 s"),
        *("60 s", "61 s", "1 h", "1 h 30 min", "2 h", "1 d 1 h", "just now", "4 s ago", "41 s ago"),
        *("—", "0 %", "—", "1.2 %", "<0.1 %", "63 %", "100 %"),
        *("—", "0 B", "512 B", "1.5 KiB", "3.7 GiB", "—", "0"),
        *("—", "52 °C", "so.", "so.", "critical"),
        "unknown",
    ]


def test_fleet_pages_require_signing_in(context: BrowserContext, site: SiteHarness) -> None:
    page = context.new_page()
    page.goto(site.url + "/events?subject=a")
    expect(page).to_have_url(site.url + "/login?next=%2Fevents%3Fsubject%3Da")
    for password in ("not it", PASSWORD):
        page.get_by_label("User").fill("operator")
        page.get_by_label("Password").fill(password)
        page.get_by_role("button", name="Sign in").click()
        if password != PASSWORD:
            expect(page.get_by_role("alert")).to_contain_text("Wrong username or password")
    expect(page).to_have_url(site.url + "/events?subject=a")
    page.get_by_label("Account and appearance").click()
    page.get_by_role("button", name="Sign out").click()
    expect(page).to_have_url(site.url + "/login")
    page.goto(site.url + "/")
    expect(page).to_have_url(site.url + "/login")


def test_request_that_is_refused_while_signing_out_leaves_the_sign_out_running(context, site):
    page = context.new_page()
    page.goto(site.url + "/login?next=/events")
    page.get_by_label("User").fill("operator")
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Sign in").click()
    expect(page.locator("#content")).to_be_visible()
    # End the session but stay on the page, as if the response to "Sign out" were slow.
    navigations = page.evaluate("""async () => {
        const api = await import(new URL('api.js', document.querySelector('script[type=module]').src));
        const seen = [];
        navigation.addEventListener('navigate', (event) => seen.push(event.destination.url));
        document.querySelector('form[action="/logout"]').dispatchEvent(new Event('submit'));
        await fetch('/logout', { method: 'POST' });
        return api.me().then(() => 'signed in', () => seen);
    }""")
    assert navigations == []


def test_signing_in_works_over_plain_http_from_another_machine(context: BrowserContext, site: SiteHarness) -> None:
    """Over plain HTTP, browsers omit `Sec-Fetch-Site`, so the form's `Origin` header must be enough."""
    page = context.new_page()
    site.url = f"http://vagus.test:{site.port}"
    site.sign_in(page)
    expect(page.get_by_role("heading", level=1)).to_have_text(samples.healthy().summary)


def test_content_security_policy_forbids_inline_and_external_content(
    context: BrowserContext, site: SiteHarness
) -> None:
    page = context.new_page()
    response = page.goto(site.url + "/login")
    assert response is not None
    policy = response.headers["content-security-policy"]
    assert policy.startswith("default-src 'self';")
    assert "unsafe" not in policy


def test_large_fleet_pages_have_no_serious_accessibility_violations(page: Page, site: SiteHarness) -> None:
    site.publish("fleet", samples.large(24))
    for path in ("/failover", "/nodes/austin-00", "/pairs/austin-00--berlin-02", "/"):
        site.open(page, path)
        if path == "/failover":
            page.get_by_label("Find a pair").fill("austin")
        expect(page.locator("#content")).to_contain_text("austin-00")
        assert serious_violations(page) == []
    page.get_by_role("button", name=re.compile("^austin and berlin: ")).click()
    expect(page.get_by_role("region", name="Nodes by nodes")).to_be_visible()
    assert serious_violations(page) == []
    page.emulate_media(color_scheme="dark")
    assert serious_violations(page, "color-contrast") == []


@pytest.mark.parametrize("path", PAGES)
def test_page_is_accessible_and_scales_from_phone_to_4k(page: Page, site: SiteHarness, path: str) -> None:
    page.set_viewport_size({"width": 360, "height": 740})
    site.publish("fleet", samples.troubled())
    site.open(page, path)
    expect(page.locator("#content")).to_contain_text(OSAKA)
    assert page.evaluate("document.documentElement.scrollWidth") <= 360, "a phone needs to scroll sideways"
    page.emulate_media(color_scheme="dark")
    assert serious_violations(page, "color-contrast") == []

    page.emulate_media(color_scheme="light")
    page.set_viewport_size({"width": 1280, "height": 900})
    assert serious_violations(page) == []

    text = "() => parseFloat(getComputedStyle(document.body).fontSize)"
    icon_widths = (
        "() => [...document.querySelectorAll('main svg.icon')].map((sign) => sign.getBoundingClientRect().width)"
    )
    before = page.evaluate(text), max(page.evaluate(icon_widths))
    page.set_viewport_size({"width": 3840, "height": 2160})
    assert page.evaluate(text) >= 1.5 * before[0], "4K shows the same page larger"
    assert max(page.evaluate(icon_widths)) >= 1.5 * before[1]
    assert page.evaluate("document.documentElement.scrollWidth") <= 3840
    used = bounding_box(page.locator("#content"))
    assert used["width"] > 0.6 * 3840

    banners = page.locator("#banners")
    site.publish("fleet", samples.standby())
    expect(banners).to_contain_text("This controller is on standby. brain-1 is the leader in epoch 3.")
    site.publish("fleet", samples.healthy())
    expect(banners).to_be_empty()
