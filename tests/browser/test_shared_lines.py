"""Browser test of creating, listing and revoking a join line for many machines."""

from __future__ import annotations

from pathlib import Path

from playwright.sync_api import Page, expect

from browser.axe import serious_violations
from browser.site_harness import SiteHarness
from contract.controller.joining.shared_line_harness import CLIENT, Controller, machine, secret_of
from vagus_controller.models.shared_lines import DAY_S


def test_shared_line_is_created_listed_with_its_use_and_revoked(page: Page, site: SiteHarness, tmp_path: Path) -> None:
    controller = Controller(tmp_path / "joining")
    site.stop()
    site.enrolment, site.shared_lines = controller.joiner, controller.shared
    site.start()
    site.open(page, "/")
    dialog = page.get_by_role("dialog")

    def open_dialog() -> None:
        page.get_by_role("button", name="Add node").click()
        dialog.get_by_role("button", name="Add many machines").click()

    open_dialog()
    dialog.get_by_label("Number of machines").fill("40")
    dialog.get_by_label("Days until").fill("30")
    dialog.get_by_label("Site").fill("<b>Shops</b>")
    dialog.get_by_role("button", name="Create line").click()
    controller.shared.claim(secret_of(dialog.locator(".secret").inner_text()), machine(1), CLIENT)
    [line] = controller.shared.lines()
    assert (line.count, line.ends_at - line.created_at) == (40, 30 * DAY_S)
    dialog.get_by_role("button", name="Cancel").click()

    open_dialog()
    expect(dialog.locator("[data-state=valid]")).to_contain_text("<b>Shops</b> · 1 of 40 used")
    assert serious_violations(page) == []
    dialog.get_by_role("button", name=f"Revoke line {line.id}").click()
    expect(dialog.locator("[data-state=revoked]")).to_be_visible()
    assert controller.states() == [("revoked", 1)]
