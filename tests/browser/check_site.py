"""Fixtures for a site whose real engine has checks."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import httpx2
import pytest
from playwright.sync_api import BrowserContext, Page

from browser.gallery import capture
from browser.gallery.site import TOKEN, GallerySite
from browser.gallery.situations import Situation
from browser.reference_fleet import ONE_HOME
from support.accounts_under_test import PASSWORD
from support.partial_app import create_app
from vagus_controller.api import status_page
from vagus_protocol.messages import CheckFailure, Service

ROUTER = "https://192.168.1.1"
SELF_SIGNED = Service(name="", ok=False, failure=CheckFailure.UNTRUSTED_CERTIFICATE, reason="self-signed <b>cert</b>")
REFUSED = Service(name="", ok=False, failure=CheckFailure.REFUSED, reason="nas:22 refused the connection")
LOGIN = Service(name="", ok=False, failure=CheckFailure.STATUS, status=401, reason="nas:80 returned 401")


@pytest.fixture
def home(tmp_path: Path) -> Iterator[GallerySite]:
    """Provide three nodes in one home. Virtual time passes while a trial waits for its result."""

    def with_checks(live: Any, store: Any, *arguments: Any, **options: Any) -> Any:
        parts = sites[0].fleet.open_checks(tmp_path)
        return create_app(live, store, *arguments, **options, checks=parts.listing, check_editor=parts.editor)

    def make_site(*arguments: Any) -> GallerySite:
        sites.append(GallerySite(*arguments))
        return sites[0]

    async def run_fleet(_seconds: float) -> None:
        sites[0].fleet.run(1)

    sites: list[GallerySite] = []
    with (
        mock.patch("browser.gallery.site.create_app", with_checks),
        mock.patch.object(capture, "GallerySite", make_site),
        mock.patch("vagus_controller.checks.editor.sleep", run_fleet),
        mock.patch.object(status_page, "PAGE_TTL_S", 0.0),
        capture.play(Situation(lambda _site: None, sites=ONE_HOME)) as site,
    ):
        site.fleet.controller.failures |= {ROUTER: SELF_SIGNED, "nas:22": REFUSED, "http://nas": LOGIN}
        yield site


@pytest.fixture
def api(home: GallerySite) -> Iterator[httpx2.Client]:
    with httpx2.Client(base_url=f"{home.url}/api/v1", headers={"Authorization": f"Bearer {TOKEN}"}) as client:
        yield client


def open_fleet(context: BrowserContext, home: GallerySite, user: str = "operator", password: str = PASSWORD) -> Page:
    context.request.post(f"{home.url}/login", form={"user": user, "password": password})
    home.stream()
    page = context.new_page()
    page.goto(home.url)
    page.wait_for_selector("#content:not([hidden])")
    return page
