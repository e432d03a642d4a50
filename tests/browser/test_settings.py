"""Tests the settings page in Chromium, as an operator who edits and as a read-only viewer."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import httpx2
import pytest
from msgspec import UNSET
from msgspec.structs import replace
from playwright.sync_api import Browser, Locator, Page, expect

from browser.axe import serious_violations
from browser.site_harness import TOKEN, SiteHarness
from contract.webhook_receiver import SECRET, WebhookReceiver
from support import wording
from support.accounts_under_test import VIEWER, VIEWER_PASSWORD
from support.settings_under_test import FILE_CONFIG
from vagus_controller.config import FailoverConfig, Threshold, Window
from vagus_lab.chromium import bounding_box

FILE_WINDOW = Window(at="sun 02:00-04:00", reason="firmware")


def open_silence(page: Page, when: str) -> Locator:
    page.get_by_role("button", name="Silence…").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("When").select_option(when)
    return dialog


def test_maintenance_window_can_be_added_removed_and_restored(page: Page, site: SiteHarness) -> None:
    site.settings.reload(replace(FILE_CONFIG, failover=FailoverConfig(windows=(FILE_WINDOW,))))
    site.open(page, "/settings/silences")
    windows = page.locator("#windows tbody")
    expect(windows).to_have_count(1)
    expect(windows).to_contain_text("settings file")
    expect(windows.get_by_role("button")).to_have_count(0)
    expect(page.locator(".bar-of-window")).to_have_count(1)
    # Click on next week's Tuesday, a little after noon.
    next_week = "button => { const before = week.textContent; button.click(); return week.textContent !== before; }"
    assert page.get_by_role("button", name="Next week").evaluate(next_week), (
        "a quick click would choose the old week's day"
    )
    line = page.locator("[data-day] > svg").nth(1)
    box = bounding_box(line)
    line.click(position={"x": box["width"] * 12.5 / 24, "y": 3})
    form = page.get_by_role("dialog")
    expect(form.get_by_label("Reason")).to_be_focused()
    form.get_by_label("Reason").fill("new disk")
    form.get_by_label("About").select_option(label="node pi-osaka")
    form.get_by_role("button", name="Silence and pause failover").click()
    added = windows.filter(has_text="new disk")
    expect(added).to_contain_text(re.compile(r"\d{4}-\d\d-\d\d 12:00-14:00"))
    expect(page.locator(".bar-of-window")).to_have_count(2)
    (window,) = (entry for entry in site.settings.config.failover.windows if entry != FILE_WINDOW)
    assert (window.scope, window.target, window.at[10:]) == ("node", "pi-osaka", " 12:00-14:00")
    added.get_by_role("button", name="Remove").click()
    page.get_by_role("dialog").get_by_role("button", name="Remove").click()
    expect(windows).to_have_count(1)
    open_section(page, "Changes")
    page.get_by_role("button", name="Undo").click()
    page.get_by_role("dialog").get_by_role("button", name="Undo").click()
    expect(windows).to_have_count(2)
    assert window in site.settings.config.failover.windows


def test_weekly_window_form_rejects_equal_start_and_end(
    page: Page, site: SiteHarness, browser_errors: list[str]
) -> None:
    site.open(page, "/settings/silences")
    form = open_silence(page, "weekly")
    for day in ("Thu", "Fri", "Sat", "Sun"):
        form.get_by_text(day, exact=True).click()
    form.get_by_label("From").fill("22:00")
    form.get_by_label("To", exact=True).fill("22:00")
    form.get_by_label("Reason").fill("backup")
    form.get_by_role("button", name="Silence").click()
    expect(form.get_by_role("alert")).to_contain_text("starts and ends at the same time")
    assert browser_errors.pop().endswith("409 (Conflict)")
    form.get_by_label("To", exact=True).fill("00:00")
    form.get_by_role("button", name="Silence").click()
    expect(page.locator("#windows tbody")).to_contain_text("Mon-wed 22:00-24:00")


def test_maintenance_window_uses_the_browsers_time_zone_unless_another_is_selected(
    browser: Browser, site: SiteHarness
) -> None:
    # Chromium may report this time zone by its old name, Asia/Calcutta.
    with browser.new_context(timezone_id="Asia/Kolkata", reduced_motion="reduce") as context:
        site.authenticate(context)
        page = context.new_page()
        site.open(page, "/settings/silences")
        form = open_silence(page, "weekly")
        expect(form.get_by_label("Time zone")).to_have_value(re.compile("^Asia/(Kolkata|Calcutta)$"))
        form.get_by_label("Time zone").select_option("Asia/Tokyo")
        for day in ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat"):
            form.get_by_text(day, exact=True).click()
        form.get_by_label("Reason").fill("router")
        form.get_by_role("button", name="Silence").click()
        expect(page.locator("#windows tbody")).to_contain_text("Sun 02:00-04:00 Asia/Tokyo")
        days = page.locator("[data-day]")
        page.get_by_label("Calendar’s time zone").select_option("Asia/Tokyo")
        expect(days.nth(6).locator(".bar-of-window")).to_have_attribute("x", re.compile(r"^8\.33"))
        page.get_by_label("Calendar’s time zone").select_option("")
        expect(days.nth(5).locator(".bar-of-window")).to_have_attribute("x", re.compile(r"^70\.83"))


@pytest.fixture
def webhook() -> Iterator[WebhookReceiver]:
    receiver = WebhookReceiver()
    yield receiver
    receiver.stop()


def test_notification_channel_can_be_added_tested_edited_and_removed(
    page: Page, site: SiteHarness, webhook: WebhookReceiver
) -> None:
    site.open(page, "/settings")
    page.get_by_role("button", name="Add channel").click()
    form = page.locator("#channel-form")
    form.get_by_label("Name").fill("night-watch")
    form.get_by_label("Service").select_option("Webhook")
    form.get_by_label("URL").fill(webhook.http_url)
    expect(form.get_by_role("checkbox")).to_have_count(1)
    form.get_by_text("Filters and reminders").click()
    form.get_by_text("osaka", exact=True).click()
    form.get_by_label("Quiet hours").check()
    form.get_by_role("button", name="Save and send a test").click()
    expect(page.get_by_text("night-watch: test sent.")).to_be_visible()
    assert f"{wording.TEST_NOTIFICATION}, night-watch works." in webhook.received[0]["message"]
    row = page.locator("#channels tbody").filter(has_text="night-watch")
    expect(row).to_contain_text("critical, warning; at osaka")
    expect(row).to_contain_text("daily 22:00-06:00")
    expect(row).to_contain_text("works")
    expect(page.locator("body")).not_to_contain_text(SECRET)

    page.get_by_role("button", name="Add channel").click()
    expect(form.get_by_text("osaka", exact=True)).to_be_hidden()
    row.get_by_role("button", name="Change").click()
    expect(form.get_by_text("osaka", exact=True)).to_be_visible()
    expect(form.get_by_label("Service")).to_have_value("Unchanged")
    expect(form.get_by_label("URL")).to_have_count(0)
    form.get_by_text("Warning", exact=True).click()
    form.get_by_role("button", name="Save and send a test").click()
    expect(row).to_contain_text("critical; at osaka")
    (channel,) = site.settings.config.notify.channel
    assert (channel.severities, channel.sites, channel.quiet) == (("critical",), ("osaka",), ("* 22:00-06:00",))
    assert (channel.wait_s, channel.repeat_s) == (UNSET, UNSET), "the form should have left both automatic"
    assert len(webhook.received) == 2, "the channel should have kept its URL"

    row.get_by_role("button", name="Remove").click()
    page.get_by_role("dialog").get_by_role("button", name="Remove").click()
    expect(row).to_have_count(0)


def open_section(page: Page, name: str) -> None:
    page.get_by_role("navigation", name="Sections").get_by_role("link", name=name).click()


def as_colleague(site: SiteHarness, method: str, path: str, **body: object) -> None:
    headers = {"Authorization": f"Bearer {TOKEN}"}
    httpx2.request(method, f"{site.url}/api/v1{path}", json=body, headers=headers, trust_env=False).raise_for_status()


def test_channel_form_shows_what_is_saved_and_saves_only_changes(
    page: Page, site: SiteHarness, webhook: WebhookReceiver, browser_errors: list[str]
) -> None:
    quiet = ["2031-12-24 18:00-24:00", "fri-mon,wed 23:30-24:00 Asia/Tokyo", "tue 12:00-13:00"]
    added = "thu 12:00-14:00"
    stays = {"quiet_severities": ["critical", "warning"], "sites": ["elsewhere"]}
    as_colleague(site, "POST", "/notifications", name="phone", url=webhook.url, quiet=quiet, **stays)
    site.open(page, "/settings")
    row, form = page.locator("#channels tbody").filter(has_text="phone"), page.locator("#channel-form")
    row.get_by_role("button", name="Change").click()
    expect(form.get_by_label("From")).to_have_value("23:30")
    expect(form.get_by_label("Time zone")).to_have_value("Asia/Tokyo")
    expect(form.locator(".days label:has(:checked)")).to_have_text(["Mon", "Wed", "Fri", "Sat", "Sun"])
    expect(form).to_contain_text("Also quiet: 2031-12-24 18:00-24:00 UTC; tue 12:00-13:00 UTC")
    as_colleague(
        site, "PUT", "/notifications/phone", severities=["critical"], recovery=False, quiet=[*quiet[1:], added]
    )
    form.get_by_label("To", exact=True).fill("23:30")
    form.get_by_role("button", name="Save and send a test").click()
    expect(form.get_by_role("alert")).to_have_text(re.compile("^Quiet hours: .*same time"))
    assert browser_errors.pop().endswith("409 (Conflict)")
    form.get_by_label("To", exact=True).fill("07:15")
    form.get_by_role("button", name="Save and send a test").click()
    expect(row).to_contain_text("works")
    (channel,) = site.settings.config.notify.channel
    assert channel.quiet == ("mon,wed,fri,sat,sun 23:30-07:15 Asia/Tokyo", quiet[2], added)
    assert (channel.severities, channel.recovery) == (("critical",), False)
    assert (channel.quiet_severities, channel.sites) == (("critical", "warning"), ("elsewhere",))

    webhook.mode = "fails"
    site.operator.dispatcher.test("phone")
    expect(row).to_contain_text("fails")
    expect(row).to_contain_text("The service answered HTTP 500 (Internal server error).")


def test_second_edit_of_a_quiet_period_replaces_the_first(
    page: Page, site: SiteHarness, webhook: WebhookReceiver
) -> None:
    lunch = "tue 12:00-13:00"
    as_colleague(site, "POST", "/notifications", name="phone", url=webhook.url, quiet=["* 22:00-06:00", lunch])
    site.open(page, "/settings")
    row, form = page.locator("#channels tbody").filter(has_text="phone"), page.locator("#channel-form")
    row.get_by_role("button", name="Change").click()
    form.get_by_label("To", exact=True).fill("07:00")
    as_colleague(site, "PUT", "/notifications/phone", quiet=["* 23:00-06:00", lunch])
    form.get_by_role("button", name="Save and send a test").click()
    expect(row).to_contain_text("works")
    assert site.settings.config.notify.channel[0].quiet == ("* 22:00-07:00", lunch)


def test_undo_and_thresholds_keep_what_a_colleague_has_changed_meanwhile(
    page: Page, site: SiteHarness, browser_errors: list[str]
) -> None:
    site.open(page, "/settings/thresholds")
    form = page.locator("#threshold-form")
    form.get_by_label("Round trip").fill("250")
    as_colleague(site, "PUT", "/thresholds", disk_used=0.8)
    form.get_by_role("button", name="Save thresholds").click()
    expect(form.get_by_label("Disk in use")).to_have_value("80")
    assert site.settings.config.thresholds == (Threshold(disk_used=0.8, link_rtt_s=0.25),)

    open_section(page, "Changes")
    page.get_by_role("button", name="Undo").click()
    as_colleague(site, "POST", "/windows", at="sun 02:00-04:00", reason="firmware")
    page.get_by_role("dialog").get_by_role("button", name="Undo").click()
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("has changed the settings meanwhile")
    assert browser_errors.pop().endswith("409 (Conflict)")
    assert site.settings.config.failover.windows == (FILE_WINDOW,)


def test_form_keeps_its_chosen_site_while_the_fleet_changes(page: Page, site: SiteHarness) -> None:
    def move_site(old: str, new: str) -> None:
        fleet = site.operator.view
        nodes = tuple(replace(node, site=new) if node.site == old else node for node in fleet.nodes)
        site.publish("fleet", replace(fleet, nodes=nodes))
        expect(name.get_by_role("option", name=new)).to_have_count(1)

    site.open(page, "/settings/thresholds")
    form = page.locator("#threshold-form")
    name = form.get_by_label("Name")
    form.get_by_label("Covers").select_option("site")
    name.select_option("osaka")
    for old, new in (("berlin", "aachen"), ("osaka", "kyoto")):
        move_site(old, new)
        assert name.input_value() == "osaka"


def test_thresholds_of_a_site_without_nodes_can_only_be_removed(page: Page, site: SiteHarness) -> None:
    as_colleague(site, "PUT", "/thresholds", scope="site", target="osaka", disk_used=0.8)
    site.open(page, "/settings/thresholds")
    row = page.locator("#thresholds tbody").filter(has_text="osaka")
    expect(row.get_by_role("button")).to_have_text(["Change", "Remove"])
    fleet = site.operator.view
    site.publish("fleet", replace(fleet, nodes=tuple(replace(node, site="kyoto") for node in fleet.nodes)))
    expect(row).to_contain_text("matches no node")
    expect(row.get_by_role("button")).to_have_text(["Remove"])


def test_window_that_has_already_ended_is_refused(page: Page, site: SiteHarness, browser_errors: list[str]) -> None:
    site.open(page, "/settings/silences")
    form = open_silence(page, "once")
    form.get_by_label("Date").fill("2020-01-01")
    form.get_by_label("Reason").fill("new disk")
    form.get_by_role("button", name="Silence").click()
    expect(form.get_by_role("alert")).to_contain_text("already passed")
    assert site.settings.config.failover.windows == ()
    browser_errors.clear()


def test_page_says_that_a_colleague_has_removed_the_window_or_changed_the_role(
    page: Page, site: SiteHarness, browser_errors: list[str]
) -> None:
    as_colleague(site, "POST", "/windows", at="* 02:00-04:00", reason="firmware")
    site.open(page, "/settings/silences")
    expect(page.locator("#versions")).to_contain_text("window daily 02:00-04:00 UTC")
    page.locator("#windows").get_by_role("button", name="Remove").click()
    as_colleague(site, "DELETE", "/windows/1")
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("button", name="Remove").click()
    expect(dialog.get_by_role("alert")).to_contain_text("That no longer exists")
    dialog.get_by_role("button", name="Cancel").click()

    open_silence(page, "once").get_by_label("Reason").fill("new disk")
    as_colleague(site, "POST", "/users", name="bob", role="operator", password="bobs own password")
    as_colleague(site, "PUT", "/users/operator", role="viewer")
    dialog.get_by_role("button", name="Silence").click()
    expect(page.locator("#toasts")).to_contain_text("you are now a viewer")
    page.keyboard.press("Escape")
    open_section(page, "Notifications")
    expect(page.get_by_role("button", name="Add channel")).to_be_hidden()
    assert [error.rpartition("status of ")[2] for error in browser_errors] == ["404 (Not Found)", "403 (Forbidden)"]
    browser_errors.clear()


def test_thresholds_can_be_set_changed_and_exported(page: Page, site: SiteHarness) -> None:
    site.open(page, "/settings/thresholds")
    form = page.locator("#threshold-form")
    form.get_by_label("Covers").select_option("site")
    form.get_by_label("Name").select_option("osaka")
    form.get_by_label("Disk in use").fill("90")
    form.get_by_label("Round trip").fill("250")
    form.get_by_role("button", name="Save thresholds").click()
    row = page.locator("#thresholds tbody")
    expect(row).to_contain_text("Site osaka")
    expect(row).to_contain_text("90 %")
    form.get_by_label("Covers").select_option("fleet")
    expect(form.get_by_label("Disk in use")).to_have_value("")
    row.get_by_role("button", name="Change").click()
    expect(form.get_by_label("Disk in use")).to_have_value("90")
    form.get_by_label("Disk in use").fill("")
    form.get_by_role("button", name="Save thresholds").click()
    expect(row).not_to_contain_text("90 %")
    assert site.settings.config.thresholds == (Threshold(scope="site", target="osaka", link_rtt_s=0.25),)
    open_section(page, "Changes")
    with page.expect_download() as download:
        page.get_by_role("button", name="Export as TOML").click()
    expected = '[[thresholds]]\nscope = "site"\ntarget = "osaka"\nlink_rtt_s = 0.25\n'
    assert Path(download.value.path()).read_text() == expected
    page.go_back()
    row.get_by_role("button", name="Remove").click()
    expect(row).to_have_count(0)


def test_empty_threshold_hints_at_the_value_that_applies(page: Page, site: SiteHarness) -> None:
    as_colleague(site, "PUT", "/thresholds", memory_used=0.8)
    as_colleague(site, "PUT", "/thresholds", scope="site", target="osaka", memory_used=0.7)
    site.open(page, "/settings/thresholds")
    form = page.locator("#threshold-form")
    field = form.get_by_label("Memory in use")
    expect(field).to_have_value("80")
    expect(field).to_have_attribute("placeholder", "95")
    for scope, name, hint in (("node", "pi-berlin", "80"), ("node", "pi-osaka", "70"), ("site", "osaka", "80")):
        form.get_by_label("Covers").select_option(scope)
        form.get_by_label("Name").select_option(name)
        expect(field).to_have_attribute("placeholder", hint)


def test_threshold_form_accepts_decimal_commas_and_refuses_ambiguous_numbers(page: Page, site: SiteHarness) -> None:
    site.open(page, "/settings/thresholds")
    form = page.locator("#threshold-form")
    form.get_by_label("Load").press_sequentially("1,5")
    form.get_by_label("Disk in use").fill("90 %")
    for typed, error in (
        ("1,500", "1,500 is ambiguous"),
        ("1.500", "1.500 is ambiguous"),
        ("1 5", "expected a number"),
        ("0", "between 1 and"),
    ):
        form.get_by_label("Round trip").fill(typed)
        page.keyboard.press("Enter")
        expect(form.get_by_role("alert")).to_contain_text(error)
    form.get_by_label("Round trip").fill("0,25 s")
    page.keyboard.press("Enter")
    expect(page.locator("#thresholds tbody")).to_contain_text("250 ms")
    assert site.settings.config.thresholds == (Threshold(load_per_core=1.5, disk_used=0.9, link_rtt_s=0.25),)


def test_threshold_for_an_unknown_site_shows_a_warning(page: Page, site: SiteHarness) -> None:
    thresholds = tuple(Threshold(scope="site", target=name, disk_used=0.9) for name in ("OSAKA", "osaca"))
    site.settings.reload(replace(FILE_CONFIG, thresholds=thresholds))
    site.open(page, "/settings/thresholds")
    expect(page.locator("#warnings p")).to_have_text(re.compile('"osaca" matches no node'))


def test_heartbeat_url_can_be_set_tested_and_removed(page: Page, site: SiteHarness, webhook: WebhookReceiver) -> None:
    site.open(page, "/settings/heartbeat")
    status = page.locator("#heartbeat")
    page.get_by_label("Heartbeat URL").fill(webhook.http_url)
    page.get_by_role("button", name="Save heartbeat").click()
    expect(status).to_contain_text("last delivered")
    expect(page.get_by_label("Heartbeat URL")).to_have_value("")
    webhook.mode = "fails"
    page.get_by_role("button", name="Send now").click()
    expect(status).to_contain_text("HTTP 500")
    assert SECRET not in page.content()
    page.get_by_role("button", name="Remove heartbeat").click()
    page.get_by_role("dialog").get_by_role("button", name="Remove").click()
    expect(status).to_contain_text("Not set")


def test_page_works_despite_large_and_malformed_cookies_of_other_programs(
    anonymous_page: Page, site: SiteHarness
) -> None:
    values = ['{"a": [1, 2]}', "two words", '"open', *["x" * 4000] * 160]
    anonymous_page.context.add_cookies(
        [{"name": f"c{index}", "value": value, "url": site.url} for index, value in enumerate(values)]
    )
    site.sign_in(anonymous_page, VIEWER, VIEWER_PASSWORD)
    site.open(anonymous_page, "/settings")
    expect(anonymous_page.locator("#heartbeat")).to_contain_text("Not set")


def test_viewer_can_see_settings_but_not_edit_them(anonymous_page: Page, site: SiteHarness) -> None:
    site.settings.reload(replace(FILE_CONFIG, failover=FailoverConfig(windows=(FILE_WINDOW,))))
    site.sign_in(anonymous_page, VIEWER, VIEWER_PASSWORD)
    site.open(anonymous_page, "/settings/silences")
    expect(anonymous_page.locator("#windows tbody")).to_contain_text("firmware")
    expect(anonymous_page.get_by_role("button", name="Silence…")).to_be_hidden()
    anonymous_page.locator("[data-day] > svg").first.click(position={"x": 40, "y": 3})
    expect(anonymous_page.get_by_role("dialog")).to_be_hidden()
    site.open(anonymous_page, "/nodes/pi-osaka")
    field = anonymous_page.locator("input[name=disk_used]")
    expect(field).to_have_attribute("readonly", "")
    field.evaluate("field => field.form.requestSubmit()")
    expect(anonymous_page.locator(".toast")).to_have_count(0)


def test_settings_page_has_no_serious_accessibility_violations(page: Page, site: SiteHarness) -> None:
    site.settings.reload(replace(FILE_CONFIG, failover=FailoverConfig(windows=(FILE_WINDOW,))))
    site.open(page, "/settings")
    expect(page.locator("#windows tbody")).to_have_count(1)
    page.get_by_role("button", name="Add channel").click()
    page.get_by_label("Quiet hours").check()
    assert serious_violations(page) == []
    for section in ("Heartbeat", "Silences", "Thresholds", "Changes"):
        open_section(page, section)
        assert serious_violations(page) == []
