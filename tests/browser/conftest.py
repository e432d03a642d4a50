"""Fixtures that run a real Chromium against the real web application, with an in-memory fleet that tests control."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
from playwright.sync_api import Browser, BrowserContext, Page, expect

from browser.board import Board, Site
from vagus_controller.accounts import passwords
from vagus_lab.chromium import chromium
from vagus_lab.polling import PATIENCE_S

# Playwright's default timeout, generous because a busy machine renders large fleets slowly. Checks that something does
# not happen use their own timeout.
PATIENCE_MS = PATIENCE_S * 1000
expect.set_options(timeout=PATIENCE_MS)
WINDOW = {"width": 1280, "height": 900}
# Password checks are deliberately slow, so cache their results.
_is_password = cache(passwords.is_password)


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    """Run one browser for this package only, because Playwright blocks other tests' event loops while it runs."""
    with chromium() as browser:
        yield browser


@pytest.fixture
def board(request: pytest.FixtureRequest) -> Board:
    """Return the fake controller. An indirect parameter, if given, is a function that builds the initial fleet."""
    board = Board()
    if hasattr(request, "param"):
        board.view = request.param()
    return board


@pytest.fixture(scope="package")
def port() -> Iterator[int]:
    """Reserve one port for every test's site, so that the browser's cache of static files stays valid."""
    with socket.socket() as held:
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


@pytest.fixture
def site(board: Board, tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr(passwords, "is_password", _is_password)
    site = Site(board, tmp_path, port)
    site.start()
    yield site
    site.stop()


def _profile(browser: Browser) -> BrowserContext:
    # Reduce motion, because the header's heartbeat animation runs at 60 frames per second on the CPU without a GPU.
    context = browser.new_context(viewport=WINDOW, reduced_motion="reduce")
    context.set_default_timeout(PATIENCE_MS)
    return context


@pytest.fixture
def context(browser: Browser) -> Iterator[BrowserContext]:
    """Provide a fresh browser context, without cookies or cache."""
    with _profile(browser) as context:
        yield context


@pytest.fixture(scope="package")
def regular(browser: Browser) -> Iterator[BrowserContext]:
    """Provide a shared browser context, because a new cache and tab would double the time of most tests."""
    with _profile(browser) as context:
        yield context


@pytest.fixture
def tab(regular: BrowserContext, site: Site) -> Iterator[Page]:
    """Provide the shared tab, and reset it after the test.

    A test that adds a listener or an init script must close the tab, because those cannot be reset.
    """
    page = regular.pages[0] if regular.pages else regular.new_page()
    tools = regular.new_cdp_session(page)
    tools.send("Storage.clearDataForOrigin", {"origin": site.url, "storageTypes": "cookies,local_storage"})
    tools.detach()
    yield page
    # Leave the page before its site stops, because a page that has lost its controller is busy reconnecting.
    for other in regular.pages:
        if other is not page:
            other.close()
    regular.clear_permissions()
    if not page.is_closed():
        page.unroute_all(behavior="ignoreErrors")
        page.goto("about:blank")
        page.mouse.move(0, 0)
        page.set_viewport_size(WINDOW)
        page.emulate_media(color_scheme="light", reduced_motion="reduce")


@pytest.fixture
def complaints(site: Site) -> Iterator[list[str]]:
    """Collect browser errors, and fail the test if any remain. A test that provokes errors must clear the list."""
    found: list[str] = []
    yield found
    assert found == []


@pytest.fixture
def stranger(tab: Page, site: Site, complaints: list[str]) -> Iterator[Page]:
    """Provide a signed-out page. Any console error or request to another host fails the test."""
    listeners = {
        "console": lambda message: complaints.append(message.text) if message.type in ("error", "warning") else None,
        "pageerror": lambda error: complaints.append(str(error)),
        "request": lambda request: None if request.url.startswith(site.url) else complaints.append(request.url),
    }
    for event, listener in listeners.items():
        tab.on(event, listener)
    yield tab
    if not tab.is_closed():
        # Flush pending events, which Playwright delivers only during a call.
        tab.title()
    for event, listener in listeners.items():
        tab.remove_listener(event, listener)


@pytest.fixture
def page(stranger: Page, site: Site) -> Page:
    """Provide a signed-in page that has not opened any URL yet."""
    site.let_in(stranger.context)
    return stranger
