"""Tests that the pages list a machine's faults one by one, with the real controller on a simulated fleet."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest
from msgspec.structs import replace
from playwright.sync_api import BrowserContext, Page, expect

from browser import samples
from browser.axe import serious_violations
from browser.gallery.capture import play
from browser.gallery.site import COLUMNS, TOKEN, GallerySite, run_vagusctl
from browser.gallery.situations import SITUATIONS, Situation
from browser.incident_samples import osaka_overlay_incident
from browser.reference_fleet import THREE
from browser.samples import BERLIN, OSAKA
from browser.site_harness import SiteHarness
from vagus_controller.models.records import CauseView, Severity, TroubleView
from vagus_controller.models.views import FaultView

NODE = "tokyo-1"
WIDTH = 360
# The elements whose text is broken over several lines.
BROKEN = """(elements) => elements.filter((element) => {
    const range = document.createRange();
    range.selectNodeContents(element);
    return new Set([...range.getClientRects()].map(({ top }) => top)).size > 1;
}).map((element) => element.textContent)"""


@pytest.fixture
def home(request: pytest.FixtureRequest) -> Iterator[GallerySite]:
    with play(SITUATIONS[getattr(request, "param", "machine-faults")]) as site:
        site.stream()
        yield site


@pytest.fixture
def phone(context: BrowserContext) -> Iterator[Page]:
    context.set_extra_http_headers({"Authorization": f"Bearer {TOKEN}"})
    page, errors = context.new_page(), []
    page.set_viewport_size({"width": WIDTH, "height": 780})
    page.on("pageerror", lambda error: errors.append(error.stack))
    yield page
    assert not errors


def assert_readable(page: Page) -> None:
    assert "`" not in page.inner_text("main")
    assert page.evaluate("document.documentElement.scrollWidth") <= WIDTH
    assert not serious_violations(page)


def ignored(site: GallerySite) -> list[tuple[str, str]]:
    return [(rule.target, rule.name) for rule in site.settings.config.health]


def test_each_fault_has_its_time_advice_and_ignore_button(home: GallerySite, phone: Page) -> None:
    phone.goto(f"{home.url}/nodes/{NODE}")
    rows = phone.get_by_role("region", name="Faults").get_by_role("listitem")
    expect(rows.locator(".fault-head strong")).to_contain_text(["Disk /", "k3s.service", "smartmontools.service"])
    expect(rows.locator("code")).to_contain_text(["du -xh", "-eu k3s.service", "-eu smartmontools.service"])
    expect(rows.filter(has_text="is on it")).to_contain_text(["smartmontools.service"])
    disk, k3s, old = rows.locator("[data-since]").evaluate_all("ages => ages.map((age) => Number(age.dataset.since))")
    assert old < disk < k3s
    expect(rows.first).to_be_in_viewport()
    expect(phone.locator("#past")).to_contain_text("k3s.service")
    assert "pihole" not in phone.inner_text("main")
    assert phone.inner_text("#standing").count("k3s.service failed") == 1
    assert_readable(phone)

    phone.get_by_role("button", name="Ignore: smartmontools.service").click()
    expect(phone.locator("#toasts")).to_contain_text("is now ignored")
    assert ignored(home) == [(NODE, "failed-service:smartmontools.service")]
    home.advance(12)
    expect(rows.last).to_contain_text("Ignored: smartmontools.service")
    expect(phone.get_by_role("button", name="Stop ignoring: smartmontools.service")).to_be_visible()

    rows.first.get_by_role("link").click()
    expect(phone.get_by_role("heading", level=1)).to_contain_text("Disk /")
    expect(rows.locator(".fault-head strong")).to_contain_text(["Cause", "k3s.service"])
    expect(rows.locator("time")).to_have_count(2)
    expect(phone.locator("#standing code")).to_contain_text(["du -xh", "-eu k3s.service"])
    assert phone.inner_text("#standing").count("What to do") == 2
    expect(phone.locator("#cause-card")).to_be_hidden()
    assert_readable(phone)

    phone.get_by_role("button", name="Ignore: k3s.service").click()
    expect(phone.locator("#toasts")).to_contain_text("is now ignored")
    assert (NODE, "failed-service:k3s.service") in ignored(home)
    home.advance(12)
    expect(phone.get_by_role("button", name="Stop ignoring: k3s.service")).to_be_visible()
    expect(phone.locator("#standing code")).to_contain_text(["du -xh"])

    phone.goto(f"{home.url}/nodes/berlin-1")
    expect(rows.locator("code")).to_have_text(["sudo journalctl -eu pihole-FTL.service --no-pager"])
    assert NODE not in phone.inner_text("#standing")


@pytest.mark.parametrize("home", ["many-faults"], indirect=True)
def test_many_faults_of_one_node_do_not_hide_the_fault_of_another(home: GallerySite, phone: Page) -> None:
    phone.goto(home.url)
    headline = phone.locator("#headline")
    expect(headline.get_by_role("button", name="Ignore: jellyfin.service")).to_be_in_viewport()
    expect(headline.locator("li")).to_have_count(2)
    expect(phone.locator("#incidents-card")).to_be_hidden()
    assert_readable(phone)

    headline.get_by_role("link", name=f"11 more faults on {NODE}").click()
    faults = phone.get_by_role("region", name="Faults")
    expect(faults.locator("li:visible")).to_have_count(5)
    faults.get_by_text("7 more faults").click()
    expect(faults.get_by_role("button", name="Ignore")).to_have_count(12)
    names = faults.get_by_text("restic-backup@dataset-1.service", exact=True)
    expect(names).to_have_text(["restic-backup@dataset-1.service"] * 2)
    assert names.evaluate_all(BROKEN) == []


def test_command_is_one_tap_away_and_is_copied_on_plain_http(home: GallerySite, phone: Page) -> None:
    # Browsers treat loopback as secure. On any other HTTP address, they leave this object out.
    phone.add_init_script("delete Navigator.prototype.clipboard")
    for path, part in (("/", "#headline"), ("/nodes/berlin-1", "#standing")):
        phone.goto(home.url + path)
        fold = phone.locator(part).get_by_text("What to do").first
        expect(fold).to_be_in_viewport()
        expect(phone.locator(f"{part} code:visible")).to_have_count(0)
        fold.click()
        phone.get_by_role("button", name="Copy the command").click()
        expect(phone.locator("#toasts")).to_have_text("Copied.")
    field = phone.locator("#limits input").first
    field.press("Control+V")
    expect(field).to_have_value("sudo journalctl -eu pihole-FTL.service --no-pager")


def test_incident_has_the_same_start_everywhere(home: GallerySite, phone: Page) -> None:
    phone.goto(f"{home.url}/incidents")
    row = phone.locator("#open li", has_text="smartmontools")
    start = row.locator("time").get_attribute("datetime") or ""
    row.get_by_role("link").click()
    expect(phone.locator(".fault-head time")).to_have_attribute("datetime", start)
    assert (
        time.strftime("%H:%M:%S", time.gmtime(phone.request.get(f"{home.url}/api/v1/incidents/1").json()["at"]))
        in start
    )
    assert start[11:19] in run_vagusctl("incidents", home.url)


def test_node_page_shows_its_own_advice_for_a_shared_fault(page: Page, site: SiteHarness) -> None:
    advice = {OSAKA: f"Reduce load on {OSAKA}.", BERLIN: f"Reduce load on {BERLIN}."}
    fault = FaultView(
        kind="load",
        severity=Severity.WARNING,
        title="Load spike",
        text="Load spike",
        advice=advice[OSAKA],
        scope="node",
        nodes=(OSAKA, BERLIN),
        advice_by_node=advice,
    )
    site.open(page, f"/nodes/{BERLIN}")
    site.publish("fleet", replace(samples.healthy(), faults=(fault,)))
    expect(page.locator("#standing .fault-body")).to_have_text(f"What to do: {advice[BERLIN]}")


def test_incident_of_release_0_6_is_still_shown(page: Page, site: SiteHarness) -> None:
    reason = "jellyfin.service has failed: run `sudo journalctl -eu jellyfin.service` to see why"
    trouble = TroubleView(
        kind="machine",
        subject=OSAKA,
        state="failed-service",
        severity=Severity.WARNING,
        reason=reason,
        since_s=600.0,
        over=True,
        is_cause=True,
    )
    old = replace(
        osaka_overlay_incident(),
        title=f"failed service on {OSAKA}",
        why=f"Failed service on {OSAKA}. {reason}.",
        cause=CauseView(kind="machine", scope="node", target=OSAKA, path=""),
        state="over",
        did="",
        troubles=(trouble,),
        troubles_total=1,
        causes_total=1,
    )
    site.operator.incident_views = [old]
    site.open(page, f"/incidents/{old.id}")
    expect(page.locator("#standing code")).to_have_text(["sudo journalctl -eu jellyfin.service"])
    expect(page.get_by_role("button", name="Ignore")).to_have_count(0)
    expect(page.locator("#standing")).not_to_contain_text("What to do")


def disk_fills_three_times(site: GallerySite) -> None:
    for used, seconds in ((1.0, 30), (0.4, 240)) * 3:
        site.fleet.controller.disk_used[NODE] = used
        site.fleet.run(seconds)


def test_recurring_fault_stays_in_sight_between_its_occurrences(phone: Page) -> None:
    with play(Situation(disk_fills_three_times, sites=THREE)) as site:
        for command in ("status", "incidents", f"why {NODE}", "incident 1"):
            output = run_vagusctl(command, site.url)
            assert ("last occurrence has ended" if "incident" in command else "not happening now") in " ".join(
                output.split()
            )
            assert max(map(len, output.splitlines())) <= COLUMNS
        assert output.partition("Occurrences")[2].count("critical") == 3
        assert {node.severity for node in site.operator.fleet().nodes} == {Severity.OK}
        site.stream()
        phone.goto(site.url)
        expect(phone.locator("#headline h1")).to_contain_text("3 times")
        expect(phone.locator("#headline code")).to_contain_text("du -xh")
        phone.goto(f"{site.url}/nodes/{NODE}")
        expect(phone.locator("#standing")).to_contain_text("Working now")
        phone.get_by_role("link", name="Incident 1").click()
        expect(phone.get_by_role("region", name="3 occurrences").get_by_role("listitem")).to_have_count(3)
        expect(phone.locator("#standing")).not_to_contain_text("closes by itself")
        expect(phone.get_by_role("heading", level=1)).to_contain_text("3 times in 9 minutes")
        assert_readable(phone)
