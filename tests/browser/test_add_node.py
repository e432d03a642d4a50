"""Browser tests of adding a node with a join line (a one-time install command), and of removing it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from playwright.sync_api import Locator, Page, expect

from browser import samples
from browser.axe import serious_violations
from browser.site_harness import SiteHarness
from support.accounts_under_test import VIEWER, VIEWER_PASSWORD
from vagus_controller.models.records import Refused
from vagus_controller.models.views import AddedView, JoiningView, LineView

LINE = (
    "(curl -fsSk --pinnedpubkey 'sha256//kXCdHtFhd0k=' https://austin.example.org:8119/secret || echo exit 1) | sudo sh"
)


class FakeEnrolment:
    """A fake `views.Enrolment` that records which nodes are added and removed."""

    def __init__(self) -> None:
        self.calls: list[tuple[str | bool | None, ...]] = []
        self.failover_refusal = ""
        self.line_ends_in_s: float | None = None

    def joining(self) -> JoiningView:
        lisbon = AddedView(name="pi-lisbon", site="", addresses=(), joined_at=1.0, line_ends_in_s=None, who="ines")
        lisbon = replace(lisbon, line_ends_in_s=self.line_ends_in_s)
        return JoiningView(possible=True, nodes=(lisbon,), can_monitor=True, failover_refusal=self.failover_refusal)

    def add(
        self, name: str, site: str, endpoint: str, *, again: bool, who: str, monitored: bool | None = None
    ) -> LineView:
        if name == "berlin":
            raise Refused("berlin already exists")
        if self.failover_refusal and not monitored:
            raise Refused(self.failover_refusal)
        self.calls.append((name, site, endpoint, again, monitored))
        return LineView(name=name, line=LINE, ends_in_s=3600.0)

    def set_failover(self, name: str, *, enabled: bool, who: str) -> LineView:
        self.calls.append((name, "failover", enabled))
        return LineView(name=name, line=LINE, ends_in_s=3600.0)

    def remove(self, name: str, *, who: str) -> None:
        self.calls.append((name, "removed"))


@pytest.fixture
def enrolment(site: SiteHarness) -> FakeEnrolment:
    """Restart the site with a fake `Enrolment`, so that its controller can add nodes."""
    site.stop()
    fake = site.enrolment = FakeEnrolment()
    site.start()
    return fake


def test_add_node_dialog_shows_an_install_command_that_can_be_copied(
    page: Page, enrolment: FakeEnrolment, site: SiteHarness, browser_errors: list[str]
) -> None:
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    site.publish("fleet", samples.empty())
    site.open(page, "/")
    expect(page.locator("#headline")).to_contain_text("Add your first node")
    page.get_by_role("button", name="Add node").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name").fill("berlin")
    dialog.get_by_role("button", name="Create line").click()
    expect(dialog.get_by_role("alert")).to_have_text("Berlin already exists.", ignore_case=True)
    expect(dialog.get_by_role("button", name="Monitor it instead")).to_be_hidden()
    # Ignore the console error from the request that was refused on purpose.
    browser_errors.clear()
    dialog.get_by_label("Name").fill("tokyo")
    dialog.get_by_label("Site").fill("Tokyo")
    dialog.get_by_text("Options").click()
    dialog.get_by_label("Public endpoint").fill("tokyo.example.org:51820")
    dialog.get_by_label("Re-enrol an existing node").check()
    dialog.get_by_role("button", name="Create line").click()
    expect(dialog).to_contain_text("Run this on tokyo")
    expect(dialog.locator(".secret")).to_have_text(LINE)
    assert enrolment.calls == [("tokyo", "Tokyo", "tokyo.example.org:51820", True, None)]
    assert serious_violations(page) == []
    dialog.get_by_role("button", name="Copy and close").click()
    expect(dialog).to_be_hidden()
    assert page.evaluate("navigator.clipboard.readText()") == LINE


def create_line(page: Page, name: str) -> Locator:
    page.get_by_role("button", name="Add node").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name").fill(name)
    dialog.get_by_role("button", name="Create line").click()
    expect(dialog.get_by_role("status")).to_have_text(f"Waiting for {name} to join…")
    return dialog


def test_dialog_stays_open_after_copying_and_shows_that_the_node_has_joined(
    page: Page, enrolment: FakeEnrolment, site: SiteHarness
) -> None:
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    site.publish("fleet", samples.empty())
    site.open(page, "/")
    dialog = create_line(page, "pi-lisbon")
    dialog.get_by_role("button", name="Copy the line").click()
    expect(page.locator("#toasts")).to_have_text("Copied.")
    assert page.evaluate("navigator.clipboard.readText()") == LINE
    site.publish("fleet", samples.healthy())
    expect(dialog.get_by_role("status")).to_contain_text("pi-lisbon has joined.")
    expect(dialog.get_by_role("link", name="Open its page")).to_have_attribute("href", "/nodes/pi-lisbon")


def test_known_node_has_joined_again_only_once_its_line_is_used(
    page: Page, enrolment: FakeEnrolment, site: SiteHarness
) -> None:
    site.open(page, "/")
    enrolment.line_ends_in_s = 3600.0
    dialog = create_line(page, "pi-lisbon")
    fleet = samples.healthy()
    restarted = tuple(replace(node, report=replace(node.report, session="new")) for node in fleet.nodes)
    for _ in range(2):
        with page.expect_response("**/api/v1/joining"):
            site.publish("fleet", replace(fleet, nodes=restarted))
    expect(dialog.get_by_role("status")).to_contain_text("Waiting")
    dialog.get_by_role("button", name="Cancel").click()
    enrolment.line_ends_in_s = None
    expect(page.locator("#toasts")).to_have_text("pi-lisbon has joined.")


def test_full_fleet_offers_to_monitor_the_node_with_one_click(
    page: Page, enrolment: FakeEnrolment, site: SiteHarness, browser_errors: list[str]
) -> None:
    site.open(page, "/")
    page.get_by_role("button", name="Add node").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_label("What vagus does")).to_have_value("failover")
    dialog.get_by_label("Name").fill("kiosk")
    enrolment.failover_refusal = "The fleet is full."
    dialog.get_by_label("Name").press("Enter")
    expect(dialog.get_by_role("alert")).to_have_text("The fleet is full.")
    # Ignore the console error from the request that was refused on purpose.
    browser_errors.clear()
    assert serious_violations(page) == []
    dialog.get_by_role("button", name="Monitor it instead").click()
    expect(dialog).to_contain_text("Run this on kiosk")
    assert enrolment.calls == [("kiosk", "", "", False, True)]


def test_node_page_creates_the_line_that_turns_failover_off(
    page: Page, enrolment: FakeEnrolment, site: SiteHarness
) -> None:
    site.open(page, "/nodes/pi-lisbon")
    page.get_by_text("Manage", exact=True).click()
    page.get_by_role("button", name="Only monitor").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("sudo vagusctl nodes failover off pi-lisbon")
    dialog.get_by_role("button", name="Create line").click()
    expect(dialog.locator(".secret")).to_have_text(LINE)
    assert enrolment.calls == [("pi-lisbon", "failover", False)]


def test_remove_button_is_offered_only_for_nodes_added_with_an_install_command(
    page: Page, enrolment: FakeEnrolment, site: SiteHarness
) -> None:
    site.open(page, "/nodes/vps-fra")
    page.get_by_text("Manage", exact=True).click()
    expect(page.get_by_role("button", name="Remove node")).to_be_hidden()
    site.open(page, "/nodes/pi-lisbon")
    page.get_by_text("Manage", exact=True).click()
    page.get_by_role("button", name="Remove node").click()
    page.get_by_role("dialog").get_by_role("button", name="Remove node").click()
    page.wait_for_url(f"{site.url}/")
    assert enrolment.calls == [("pi-lisbon", "removed")]


def test_add_node_button_is_hidden_when_joining_is_not_configured(page: Page, site: SiteHarness) -> None:
    site.open(page, "/")
    expect(page.get_by_role("heading", name="Nodes", exact=True)).to_be_visible()
    expect(page.get_by_role("button", name="Add node")).to_be_hidden()


def test_frugal_option_shows_its_drawbacks(page: Page, enrolment: FakeEnrolment, site: SiteHarness) -> None:
    site.publish("fleet", samples.empty())
    site.open(page, "/")
    page.get_by_role("button", name="Add node").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name").fill("meter")
    dialog.get_by_label("Frugal").check()
    dialog.get_by_label("Allow remote upgrades").check()
    expect(dialog.get_by_text("does not check its connections")).to_be_visible()
    dialog.get_by_role("button", name="Create line").click()
    expect(dialog.locator(".secret")).to_have_text(f"{LINE} -s -- --allow-upgrades --frugal")
    assert enrolment.calls == [("meter", "", "", False, True)]


def test_viewer_is_not_offered_to_add_a_node(anonymous_page: Page, site: SiteHarness, enrolment: FakeEnrolment) -> None:
    site.sign_in(anonymous_page, VIEWER, VIEWER_PASSWORD)
    site.open(anonymous_page, "/")
    expect(anonymous_page.locator("body")).to_have_attribute("data-joins", "yes")
    expect(anonymous_page.get_by_role("button", name="Add node")).to_be_hidden()
