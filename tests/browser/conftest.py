"""A real Chromium on the real application, over a fleet that lives in memory and that the test changes as it likes."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
from playwright.sync_api import Browser, BrowserContext, Page, expect

from browser.board import Board, Site
from browser.chromium import chromium
from patience import PATIENCE_S
from vagus_controller.accounts import passwords

# A busy machine draws a large fleet slowly; what must not happen is asked for with a time of its own.
PATIENCE_MS = PATIENCE_S * 1000
expect.set_options(timeout=PATIENCE_MS)
WINDOW = {"width": 1280, "height": 900}
# A check takes its time, on purpose: once is enough.
_is_password = cache(passwords.is_password)


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    """Of this directory, not of the session: while Playwright runs, no other test could run an event loop."""
    with chromium() as browser:
        yield browser


@pytest.fixture
def board(request: pytest.FixtureRequest) -> Board:
    """Its parameter, if any, makes the fleet that is there from the start."""
    board = Board()
    if hasattr(request, "param"):
        board.view = request.param()
    return board


@pytest.fixture(scope="package")
def port() -> Iterator[int]:
    """Of every test's site, so that the browser keeps the static files. Bound, so that nobody else gets it."""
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
    # The heartbeat in the header is 60 frames a second, which a machine without a GPU draws by CPU.
    context = browser.new_context(viewport=WINDOW, reduced_motion="reduce")
    context.set_default_timeout(PATIENCE_MS)
    return context


@pytest.fixture
def context(browser: Browser) -> Iterator[BrowserContext]:
    """A browser that has never been here."""
    with _profile(browser) as context:
        yield context


@pytest.fixture(scope="package")
def regular(browser: Browser) -> Iterator[BrowserContext]:
    """A browser that comes back, with its cache and its tab: new ones would cost as much again as most tests."""
    with _profile(browser) as context:
        yield context


@pytest.fixture
def tab(regular: BrowserContext, site: Site) -> Iterator[Page]:
    """What a test did to it is undone; a test that adds a listener or an init script closes it."""
    page = regular.pages[0] if regular.pages else regular.new_page()
    tools = regular.new_cdp_session(page)
    tools.send("Storage.clearDataForOrigin", {"origin": site.url, "storageTypes": "cookies,local_storage"})
    tools.detach()
    yield page
    # Before its site: a page that lost its controller has much to do.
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
    """What the browser complained of; a test that provokes some clears them."""
    found: list[str] = []
    yield found
    assert found == []


@pytest.fixture
def stranger(tab: Page, site: Site, complaints: list[str]) -> Iterator[Page]:
    """A page of nobody yet; it fails the test on any console error and any request to another host."""
    listeners = {
        "console": lambda message: complaints.append(message.text) if message.type in ("error", "warning") else None,
        "pageerror": lambda error: complaints.append(str(error)),
        "request": lambda request: None if request.url.startswith(site.url) else complaints.append(request.url),
    }
    for event, listener in listeners.items():
        tab.on(event, listener)
    yield tab
    if not tab.is_closed():
        # Events arrive only while Playwright is asked something.
        tab.title()
    for event, listener in listeners.items():
        tab.remove_listener(event, listener)


@pytest.fixture
def page(stranger: Page, site: Site) -> Page:
    """The same, signed in; it shows nothing yet."""
    site.let_in(stranger.context)
    return stranger
