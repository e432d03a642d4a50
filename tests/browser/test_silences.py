"""Tests the Silence dialog and the list of what is silenced, with vagusctl and the API, against the real engine."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import httpx2
import pytest
from playwright.sync_api import BrowserContext, Page, expect

from browser.axe import serious_violations
from browser.gallery import capture
from browser.gallery.site import TOKEN, GallerySite, run_vagusctl
from browser.gallery.situations import Situation
from browser.reference_fleet import ONE_HOME
from support.accounts_under_test import PASSWORD
from support.partial_app import create_app
from vagus_protocol.messages import CheckFailure, Service

SILENCES = "/settings/silences"
NAME = "Mum's cloud"


@pytest.fixture
def home(tmp_path: Path) -> Iterator[GallerySite]:
    """Provide three nodes in one home, with one check."""

    def with_checks(live: Any, store: Any, *arguments: Any, **options: Any) -> Any:
        parts = sites[0].fleet.open_checks(tmp_path)
        parts.editor._settings = sites[0].settings
        return create_app(live, store, *arguments, **options, checks=parts.listing, check_editor=parts.editor)

    def make_site(*arguments: Any) -> GallerySite:
        sites.append(GallerySite(*arguments))
        return sites[0]

    sites: list[GallerySite] = []
    with (
        mock.patch("browser.gallery.site.create_app", with_checks),
        mock.patch.object(capture, "GallerySite", make_site),
        capture.play(Situation(lambda _site: None, sites=ONE_HOME)) as site,
    ):
        call(site, "POST", "/checks", name=NAME, target="nas:443")
        site.advance(20)
        yield site


def call(site: GallerySite, method: str, path: str, **body: object) -> Any:
    headers = {"Authorization": f"Bearer {TOKEN}"}
    response = httpx2.request(method, f"{site.url}/api/v1{path}", json=body or None, headers=headers, trust_env=False)
    return response.raise_for_status().content and response.json()


def silenced(site: GallerySite) -> list[tuple[str, str, bool]]:
    return [(each["kind"], each["target"], each["stops_failover"]) for each in call(site, "GET", "/silences")]


def open_phone(context: BrowserContext, site: GallerySite, path: str) -> Page:
    context.request.post(f"{site.url}/login", form={"user": "operator", "password": PASSWORD})
    site.stream()
    page = context.new_page()
    page.set_viewport_size({"width": 360, "height": 740})
    capture.open_page(page, site.url + path)
    return page


def test_one_dialog_silences_a_check_from_its_incident_and_warns_of_paused_failover(
    home: GallerySite, context: BrowserContext
) -> None:
    home.fleet.controller.failures["nas:443"] = Service(
        name="", ok=False, failure=CheckFailure.REFUSED, reason="refused"
    )
    home.advance(160)
    page = open_phone(context, home, "/incidents/1")
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Silence…").click()
    expect(dialog.get_by_label("About").locator(":checked")).to_have_text(f"check {NAME}")
    dialog.get_by_label("When").select_option("weekly")
    dialog.get_by_label("From").fill("00:00")
    dialog.get_by_label("To", exact=True).fill("00:00")
    dialog.get_by_label("Reason").fill("<b>backup</b>")
    dialog.get_by_label("About").select_option(label="node pi-2")
    expect(dialog).to_contain_text("also pauses automatic failover of node pi-2")
    expect(dialog.get_by_role("button", name="Silence and pause failover")).to_be_visible()
    assert dialog.evaluate("dialog => dialog.scrollWidth <= dialog.clientWidth")
    assert serious_violations(page) == []
    dialog.get_by_label("About").select_option(label=f"check {NAME}")
    expect(dialog).to_contain_text("Failover stays on")

    # The dialog still silences the same check after a colleague has given its name to another one.
    call(home, "PATCH", f"/checks/{NAME}", name="Drive")
    call(home, "POST", "/checks", name=NAME, target="nas:80")
    dialog.get_by_role("button", name="Silence", exact=True).click()
    expect(page.locator("#standing")).to_contain_text("Check Drive is in a maintenance window. Daily 00:00-24:00")
    expect(page.locator("#standing")).to_contain_text("(<b>backup</b>)")
    assert silenced(home) == [("window", "Drive", False)]
    assert call(home, "GET", "/fleet")["windows"] == []


def test_one_list_shows_every_kind_of_silence(home: GallerySite, context: BrowserContext) -> None:
    def ctl(command: str) -> str:
        return " ".join(run_vagusctl(command, home.url).split())

    home.fleet.controller.failures["nas:443"] = Service(
        name="", ok=False, failure=CheckFailure.REFUSED, reason="refused"
    )
    home.advance(160)
    assert ctl("silences") == "Nothing is silenced now."
    ctl("ack 1")
    ctl("mute pi-1")
    ctl(f'checks mute "{NAME}"')
    ctl("windows add 'daily all day' --node pi-2 --reason disk")
    ctl("health ignore /mnt/usb --node pi-3")
    assert silenced(home) == [
        ("mute", "pi-1", False),
        ("mute", NAME, False),
        ("window", "pi-2", True),
        ("acknowledged", "1", False),
        ("ignored", "pi-3", False),
    ]
    assert "node pi-2 window daily 00:00-24:00 UTC (disk); stops failover too" in ctl("silences")
    assert f"Silenced checks: {NAME}." in ctl("status")

    page = open_phone(context, home, SILENCES)
    rows = page.locator("#silenced li")
    expect(rows).to_contain_text(["pi-1", NAME, "Failover is paused too", "Incident 1 is acknowledged", "/mnt/usb"])
    rows.filter(has_text=f"check {NAME}").get_by_role("button", name="Unmute").click()
    expect(rows).to_have_count(4)
    page.get_by_role("button", name="Silence…").click()
    page.get_by_role("dialog").get_by_role("button", name="Silence", exact=True).click()
    expect(rows.filter(has_text="the whole fleet are muted")).to_be_visible()


def test_new_check_inherits_no_window_even_after_an_undo(home: GallerySite) -> None:
    run_vagusctl(f"windows add 'daily all day' --check \"{NAME.upper()}\" --reason backup", home.url)
    assert silenced(home) == [("window", NAME, False)]
    assert call(home, "GET", "/settings/warnings") == []
    call(home, "DELETE", f"/checks/{NAME}")
    call(home, "POST", "/checks", name=NAME, target="nas:80")
    assert call(home, "GET", "/windows") == []

    call(home, "POST", "/settings/restore", version=1)
    [warning] = call(home, "GET", "/settings/warnings")
    assert f'there is no check "{NAME}"' in warning
    assert call(home, "GET", "/silences") == []
    with pytest.raises(httpx2.HTTPStatusError, match="404"):
        call(home, "POST", "/windows", at="sun 02:00-03:00", reason="typo", scope="check", target="Clod")
