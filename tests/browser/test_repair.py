"""Browser tests of restarting a stuck tailscaled from its incident."""

from __future__ import annotations

from msgspec.structs import replace
from playwright.sync_api import Page, expect

from browser.incident_samples import osaka_overlay_incident
from browser.samples import OSAKA, VPS
from browser.site_harness import SiteHarness


def test_operator_restarts_tailscaled_from_the_incident_and_sees_the_result(
    page: Page, site: SiteHarness, browser_errors: list[str]
) -> None:
    incident = osaka_overlay_incident()
    site.open(page, f"/incidents/{incident.id}")
    button, dialog = page.get_by_role("button", name="Restart tailscaled"), page.get_by_role("dialog")
    expect(page.get_by_role("button", name="Resolve")).to_be_visible()
    expect(button).to_have_count(0)

    site.publish("incident", replace(incident, stuck_tailscaled=(OSAKA,)))
    button.click()
    expect(dialog).to_contain_text(f"Restart tailscaled on {OSAKA}")
    site.operator.refusal = "the settings do not allow it"
    dialog.get_by_role("button", name="Restart").click()
    expect(dialog.get_by_role("alert")).to_contain_text("do not allow it")
    site.operator.refusal = ""
    dialog.get_by_role("button", name="Restart").click()
    expect(dialog).to_be_hidden()

    site.publish("incident", replace(incident, stuck_tailscaled=(OSAKA, VPS), repair="The restart did not help."))
    expect(page.locator("#standing")).to_contain_text("The restart did not help.")
    button.click()
    dialog.get_by_label("Node").select_option(VPS)
    dialog.get_by_role("button", name="Restart").click()
    expect(dialog).to_be_hidden()
    assert [call[:2] for call in site.operator.calls] == [("restart", OSAKA), ("restart", VPS)]
    # Chromium logs the refused request as an error.
    browser_errors.clear()
