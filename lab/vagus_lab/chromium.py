"""Launches Debian's Chromium with Playwright.

Tests use Chromium's headless shell if it is installed. The headless shell renders pages like the full browser, but has
no windows or tabs. In the full browser, these take more than half of a test's CPU time.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from playwright.sync_api import Browser, FloatRect, Locator, sync_playwright

from vagus_lab.polling import until

_FLAGS = (
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--process-per-site",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP vagus.test 127.0.0.1",
)


@contextmanager
def chromium(*, windows: bool = False, network_of: int = 0) -> Iterator[Browser]:
    """Launch Chromium and yield the browser. No other event loop can run in this thread meanwhile.

    `windows` selects the full browser instead of the headless shell. `network_of` is the ID of a process whose network
    namespace the browser joins.
    """
    program = (None if windows else shutil.which("chromium-headless-shell")) or "/usr/bin/chromium"
    with sync_playwright() as playwright, TemporaryDirectory(prefix="vagus-chromium-") as directory:
        if network_of:
            wrapper = Path(directory, "chromium")
            wrapper.write_text(f'#!/bin/sh\nexec nsenter --net=/proc/{network_of}/ns/net -- {program} "$@"\n')
            wrapper.chmod(0o755)
            program = str(wrapper)
        browser = playwright.chromium.launch(executable_path=program, args=list(_FLAGS))
        yield browser
        browser.close()


def bounding_box(locator: Locator) -> FloatRect:
    """Return an element's bounding box, retrying because the element has none while the page is redrawing it."""
    box = until(locator.bounding_box, f"{locator} has a bounding box")
    assert box is not None
    return box
