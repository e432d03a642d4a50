"""Plays a situation, and collects what vagusctl and the web pages show afterwards."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import Browser, Page

from browser.gallery.fleet import GalleryFleet
from browser.gallery.site import TOKEN, GallerySite
from browser.gallery.situations import Situation
from vagus_controller.history.store import HistoryStore
from vagus_controller.models.views import HistoryQuery

_MAX_INCIDENTS = 3
# Milliseconds for the requests that a page makes after its content has appeared.
_SETTLE_MS = 500


@contextmanager
def play(situation: Situation) -> Iterator[GallerySite]:
    """Run the situation to its end, and yield the running site."""
    with tempfile.TemporaryDirectory(prefix="vagus-gallery-") as directory:
        store = HistoryStore(f"sqlite:///{directory}/vagus.db", keep_days=30, keep_rows=100_000)
        store.start()
        try:
            fleet = GalleryFleet(store, situation.sites, **situation.options)
            with GallerySite(fleet, Path(directory)).running() as site:
                situation.story(site)
                yield site
        finally:
            store.stop()


def _incident_ids(site: GallerySite) -> list[int]:
    incidents = site.fleet.store.incidents(HistoryQuery(100))
    return [incident.id for incident in incidents if incident.state != "merged"][:_MAX_INCIDENTS]


def commands(site: GallerySite, situation: Situation) -> list[str]:
    """Return the vagusctl commands that only read the state."""
    return [
        "status",
        "nodes",
        "links",
        "quorum",
        "incidents",
        *(f"incident {number}" for number in _incident_ids(site)),
        f"why {situation.node}",
        f"why {situation.pair}",
        "why quorum",
        "why fleet",
        "events",
        "plans",
        "drills",
        "survival",
    ]


def pages(site: GallerySite, situation: Situation) -> dict[str, str]:
    """Return the URL paths of the web pages by name."""
    return {
        "fleet": "/",
        "node": f"/nodes/{situation.node}",
        "pair": f"/pairs/{situation.pair}",
        "incidents": "/incidents",
        **{f"incident-{number}": f"/incidents/{number}" for number in _incident_ids(site)},
        "failover": "/failover",
        "survival": "/survival",
        "events": "/events",
        "settings": "/settings",
        **{name: f"/settings/{name}" for name in ("heartbeat", "silences", "thresholds", "changes", "tokens", "users")},
        "account": "/account",
    }


def open_page(page: Page, url: str) -> None:
    page.goto(url)
    page.wait_for_selector("#content:not([hidden])")
    page.wait_for_timeout(_SETTLE_MS)


def save_pages(browser: Browser, site: GallerySite, paths: dict[str, str], into: Path, width: int) -> None:
    """Write the visible text and a screenshot of each page."""
    site.stream()
    with browser.new_context(
        viewport={"width": width, "height": 900},
        reduced_motion="reduce",
        extra_http_headers={"Authorization": f"Bearer {TOKEN}"},
    ) as context:
        context.set_default_timeout(120_000)
        page = context.new_page()
        page.on("pageerror", lambda error: print(f"{page.url}: {error.stack}"))  # noqa: T201
        for name, path in paths.items():
            open_page(page, site.url + path)
            (into / f"page-{name}.txt").write_text(page.inner_text("body") + "\n")
            page.screenshot(path=into / f"page-{name}.png", full_page=True)
