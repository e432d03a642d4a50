"""Fixtures that run a real Chromium against the real web application, with an in-memory fleet that tests control."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
from playwright.sync_api import Browser, BrowserContext, Page, expect

from browser.site_harness import FakeOperator, SiteHarness
from vagus_controller.accounts import passwords
from vagus_lab.chromium import chromium
from vagus_lab.polling import DEFAULT_TIMEOUT_S

# Playwright's default timeout, generous because a busy machine renders large fleets slowly. Checks that something does
# not happen use their own timeout.
TIMEOUT_MS = DEFAULT_TIMEOUT_S * 1000
expect.set_options(timeout=TIMEOUT_MS)
VIEWPORT = {"width": 1280, "height": 900}
# Password checks are deliberately slow, so cache their results.
_is_password = cache(passwords.verify_password)


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    """Run one browser, and close it after this package: Playwright blocks other tests' event loops while it runs."""
    with chromium() as browser:
        yield browser


@pytest.fixture
def operator(request: pytest.FixtureRequest) -> FakeOperator:
    """Return the fake controller. An indirect parameter, if given, is a function that builds the initial fleet."""
    fake = FakeOperator()
    if hasattr(request, "param"):
        fake.view = request.param()
    return fake


@pytest.fixture(scope="package")
def port() -> Iterator[int]:
    """Reserve one port for every test's site, so that the browser's cache of static files stays valid."""
    with socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(("127.0.0.1", 0))
        yield sock.getsockname()[1]


@pytest.fixture
def site(operator: FakeOperator, tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[SiteHarness]:
    monkeypatch.setattr(passwords, "verify_password", _is_password)
    site = SiteHarness(operator, tmp_path, port)
    site.start()
    yield site
    site.stop()


def _new_context(browser: Browser) -> BrowserContext:
    # Turn animations off. Without a GPU, the CPU would draw the header's animation 60 times per second.
    context = browser.new_context(viewport=VIEWPORT, reduced_motion="reduce")
    context.set_default_timeout(TIMEOUT_MS)
    return context


@pytest.fixture
def context(browser: Browser) -> Iterator[BrowserContext]:
    """Provide a fresh browser context, without cookies or cache."""
    with _new_context(browser) as context:
        yield context


@pytest.fixture(scope="package")
def shared_context(browser: Browser) -> Iterator[BrowserContext]:
    """Provide a shared browser context, because a new cache and tab would double the time of most tests."""
    with _new_context(browser) as context:
        yield context


@pytest.fixture
def tab(shared_context: BrowserContext, site: SiteHarness) -> Iterator[Page]:
    """Provide the shared tab, and reset it after the test.

    A test that adds a listener or an init script must close the tab, because those cannot be reset.
    """
    page = shared_context.pages[0] if shared_context.pages else shared_context.new_page()
    devtools = shared_context.new_cdp_session(page)
    devtools.send("Storage.clearDataForOrigin", {"origin": site.url, "storageTypes": "cookies,local_storage"})
    devtools.detach()
    yield page
    # Close or leave every page before the test's web server stops. Otherwise the pages would keep trying to reconnect.
    for other in shared_context.pages:
        if other is not page:
            other.close()
    shared_context.clear_permissions()
    if not page.is_closed():
        page.unroute_all(behavior="ignoreErrors")
        page.goto("about:blank")
        page.mouse.move(0, 0)
        page.set_viewport_size(VIEWPORT)
        page.emulate_media(color_scheme="light", reduced_motion="reduce")


@pytest.fixture
def browser_errors(site: SiteHarness) -> Iterator[list[str]]:
    """Collect browser errors, and fail the test if any remain. A test that provokes errors must clear the list."""
    errors: list[str] = []
    yield errors
    assert errors == []


@pytest.fixture
def anonymous_page(tab: Page, site: SiteHarness, browser_errors: list[str]) -> Iterator[Page]:
    """Provide a signed-out page. Any console error or request to another host fails the test."""
    listeners = {
        "console": lambda message: (
            browser_errors.append(message.text) if message.type in ("error", "warning") else None
        ),
        "pageerror": lambda error: browser_errors.append(str(error)),
        "request": lambda request: None if request.url.startswith(site.url) else browser_errors.append(request.url),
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
def page(anonymous_page: Page, site: SiteHarness) -> Page:
    """Provide a signed-in page that has not opened any URL yet."""
    site.authenticate(anonymous_page.context)
    return anonymous_page
