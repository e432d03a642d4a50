"""Sweeps every screen for raw codes, broken words, clipped text and sideways scrolling, and checks the charts' axes."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from msgspec.structs import replace
from playwright.sync_api import Browser, BrowserContext, Page, expect

from browser.gallery import capture
from browser.gallery.site import TOKEN, run_vagusctl
from browser.gallery.situations import SITUATIONS
from browser.incident_samples import osaka_overlay_incident
from browser.reference_fleet import THREE
from browser.site_harness import SiteHarness

FIND_FLAWS = Path(__file__).with_name("flaws.js").read_text()
# Unfolds everything, including the lists that a page shows one at a time, and waits until the page has redrawn.
UNFOLD = """async () => {
  for (const part of document.querySelectorAll('main details')) part.open = true;
  for (const part of document.querySelectorAll('[data-view]')) part.hidden = false;
  for (let frame = 0; frame < 3; frame += 1) await new Promise(requestAnimationFrame);
}"""


def test_no_screen_has_raw_broken_or_clipped_text(browser: Browser) -> None:
    situation = SITUATIONS["busy-week"]
    found = []
    with (
        capture.play(situation) as site,
        browser.new_context(reduced_motion="reduce", extra_http_headers={"Authorization": f"Bearer {TOKEN}"}) as tabs,
    ):
        paths = capture.pages(site, situation)
        site.stream()
        page = tabs.new_page()
        page.on("pageerror", lambda error: found.append(str(error)))
        for name, path in paths.items():
            capture.open_page(page, site.url + path)
            for width in (390, 1280):
                page.set_viewport_size({"width": width, "height": 900})
                page.evaluate(UNFOLD)
                found += [f"{name} at {width} px: {flaw}" for flaw in page.evaluate(FIND_FLAWS)]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(("name", "advice"), [("approval", "Approve the move."), ("paused", "move it yourself")])
def test_pages_offer_a_button_instead_of_a_command(context: BrowserContext, name: str, advice: str) -> None:
    context.set_extra_http_headers({"Authorization": f"Bearer {TOKEN}"})
    situation = SITUATIONS[name]._replace(sites=THREE)
    with capture.play(situation) as site, context.new_page() as page:
        assert "vagusctl" in run_vagusctl(f"why {situation.pair}", site.url)
        site.stream()
        for path in ("/", "/failover", "/events", "/incidents/1", f"/pairs/{situation.pair}"):
            capture.open_page(page, site.url + path)
            page.evaluate(UNFOLD)
            assert not re.findall(r".*(?:vagusctl|`|\w--\w|overlay).*", page.inner_text("main")), path
        expect(page.locator("#standing")).to_contain_text(advice)


def test_refusal_and_tab_title_have_no_backticks(page: Page, site: SiteHarness, browser_errors: list[str]) -> None:
    site.operator.incident_views = [replace(osaka_overlay_incident(), title="`k3s.service` has failed")]
    site.operator.refusal = "set `automatic = true` first"
    site.open(page, "/incidents/12")
    expect(page).to_have_title(re.compile("#12 k3s.service has failed"))
    page.get_by_role("button", name="Acknowledge").click()
    page.get_by_role("dialog").get_by_role("button", name="Acknowledge").click()
    expect(page.get_by_role("dialog").locator("code")).to_have_text("automatic = true")
    browser_errors[:] = [error for error in browser_errors if "409" not in error]


def test_sweep_notices_each_kind_of_flaw(page: Page) -> None:
    page.set_content(
        '<p>disk_used</p><p style="width: 40px; overflow-wrap: anywhere">tailscaled.service</p>'
        '<p style="width: 9px; overflow: hidden">wide</p><p style="width: 200vw"><code>a_b</code></p>'
    )
    kinds = [flaw.partition(":")[0] for flaw in page.evaluate(FIND_FLAWS)]
    assert kinds == ["raw text", "broken word", "clipped", "the page scrolls sideways"]


def test_ticks_are_round_numbers_in_one_unit(page: Page, site: SiteHarness) -> None:
    expected = {
        ("B/s", 0, 5.6 * 2**20): ["0 MiB/s", "2 MiB/s", "4 MiB/s", "6 MiB/s"],
        ("B/s", 0, 1024): ["0 KiB/s", "0.5 KiB/s", "1 KiB/s"],
        ("share", 0, 1.000001): ["0 %", "25 %", "50 %", "75 %", "100 %"],
        ("s", 0, 0.29): ["0 ms", "100 ms", "200 ms", "300 ms"],
        ("", 0, 9.68): ["0", "5", "10"],
        ("°C", 47, 63): ["45 °C", "50 °C", "55 °C", "60 °C", "65 °C"],
    }
    site.open(page, "/incidents")
    labels = page.evaluate(
        """async (axes) => {
          const { ticks } = await import(new URL('ticks.js', document.querySelector('script[type=module]').src));
          return axes.map((axis) => ticks(...axis).labels);
        }""",
        [list(axis) for axis in expected],
    )
    assert labels == list(expected.values())
