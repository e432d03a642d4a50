"""Serves the web pages. Each page is static HTML, and its JavaScript fills in data from the API and the event stream.

A page NAME consists of `templates/NAME.html` inside `templates/base.html`, plus `static/NAME.css` and `static/NAME.js`.
The server inserts no fleet data into the HTML, so data from the network cannot inject markup.

There is no build step. All static files are served from one URL folder, whose name is a hash of all the files. The URLs
change whenever a file changes, so browsers can cache the files forever. The JavaScript modules can still import each
other by relative name.
"""

from __future__ import annotations

import gzip
import hashlib
import html
import json
import mimetypes
from functools import cache
from pathlib import Path
from string import Template
from typing import Final, NamedTuple

from litestar import Request, get
from litestar.datastructures import State
from litestar.exceptions import NotFoundException
from litestar.handlers import HTTPRouteHandler
from litestar.params import FromPath
from litestar.response import Response

from vagus_controller.config import SshTunnel
from vagus_controller.core.detect.machine.label_text import SUBJECT_LABELS
from vagus_controller.models.survival import CLUSTER_NOTES
from vagus_controller.models.timer_text import RUN_RESULTS, TIMER_STATES
from vagus_controller.models.upkeep_text import DRIVE_GAPS, UPDATE_GAPS
from vagus_protocol.metrics import LIMITS, SENSORS

_PACKAGE_DIR: Final = Path(__file__).parent
_MIN_COMPRESS_BYTES: Final = 512
# Fixed media types, because some systems' MIME tables do not map .js to JavaScript.
_MEDIA_TYPES: Final = {".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}


class WebPage(NamedTuple):
    title: str
    paths: tuple[str, ...]


def _sections(names: str) -> list[str]:
    """Return the paths of sections of Settings. `templates/settings_menu.html` links to them."""
    return [f"/settings/{name}" for name in names.split()]


PAGES: Final = {
    "fleet": WebPage("Fleet", ("/",)),
    "node": WebPage("Node", ("/nodes/{name:str}",)),
    "pair": WebPage("Pair", ("/pairs/{pair:str}",)),
    "check": WebPage("Check", ("/checks/{name:str}",)),
    "failover": WebPage("Failover", ("/failover",)),
    "survival": WebPage("Survival", ("/survival",)),
    "incidents": WebPage("Incidents", ("/incidents",)),
    "incident": WebPage("Incident", ("/incidents/{number:int}",)),
    "events": WebPage("Events", ("/events",)),
    "settings": WebPage("Settings", ("/settings", *_sections("heartbeat silences thresholds upgrades changes"))),
    "account": WebPage("Settings", ("/account", *_sections("tokens users"))),
}


class _StaticFile(NamedTuple):
    content: bytes
    # The gzipped content, or None if the file is not worth compressing.
    compressed: bytes | None
    media_type: str


def _load_static_file(path: Path) -> _StaticFile:
    content = path.read_bytes()
    media_type = _MEDIA_TYPES.get(path.suffix) or mimetypes.guess_type(path.name)[0] or "application/octet-stream"
    is_text = media_type.startswith("text/") or media_type.endswith("xml")
    compressed = gzip.compress(content, mtime=0) if is_text and len(content) >= _MIN_COMPRESS_BYTES else None
    return _StaticFile(content, compressed, media_type)


class Assets:
    """The static files, loaded into memory when the controller starts."""

    def __init__(self, folder: Path = _PACKAGE_DIR / "static") -> None:
        paths = sorted(path for path in folder.rglob("*") if path.is_file())
        self.files: Final = {path.relative_to(folder).as_posix(): _load_static_file(path) for path in paths}
        digest = hashlib.sha256()
        for name, file in self.files.items():
            digest.update(b"%b\0%d\0%b" % (name.encode(), len(file.content), file.content))
        self.version: Final = digest.hexdigest()[:12]

    @property
    def root(self) -> str:
        return f"/static/{self.version}"


@cache
def assets() -> Assets:
    return Assets()


def render_template(template: str, **words: str) -> str:
    """Render `templates/TEMPLATE.html`, substituting `$static` and the values in `words`."""
    text = (_PACKAGE_DIR / "templates" / f"{template}.html").read_text(encoding="utf-8")
    return Template(text).substitute(words, static=assets().root)


@get("/static/{version:str}/{name:path}", include_in_schema=False, sync_to_thread=False, opt={"public": True})
def static(request: Request[object, object, State], version: FromPath[str], name: FromPath[str]) -> Response[bytes]:
    file = assets().files.get(name.strip("/"))
    if file is None:
        raise NotFoundException(detail="file not found; reload the page")
    # A page that stayed open during an upgrade asks for the previous release's file. Serve the current file instead,
    # but do not let the browser cache it under the old URL.
    headers = {
        "Cache-Control": "public, max-age=31536000, immutable" if version == assets().version else "no-cache",
        "Vary": "Accept-Encoding",
    }
    if file.compressed is not None and "gzip" in request.headers.get("accept-encoding", ""):
        return Response(file.compressed, media_type=file.media_type, headers={**headers, "Content-Encoding": "gzip"})
    return Response(file.content, media_type=file.media_type, headers=headers)


def page_routes(tunnel: SshTunnel) -> tuple[HTTPRouteHandler, ...]:
    return (static, *(_page_route(name, page, tunnel) for name, page in PAGES.items()))


def _metrics_json() -> str:
    """Return the tables of sensors, thresholds and labels as HTML-escaped JSON, which `static/metrics.js` reads."""
    sensors = [
        {"name": entry.name, "title": entry.title, "state": entry.state, **entry.unit._asdict()} for entry in SENSORS
    ]
    limits = [entry._asdict() for entry in LIMITS]
    tables = {"sensors": sensors, "limits": limits, "subjects": SUBJECT_LABELS, "clusterNotes": CLUSTER_NOTES}
    tables |= {"driveGaps": DRIVE_GAPS, "updateGaps": UPDATE_GAPS}
    tables |= {"runResults": RUN_RESULTS, "timerStates": TIMER_STATES}
    return html.escape(json.dumps(tables))


def _page_route(name: str, page: WebPage, tunnel: SshTunnel) -> HTTPRouteHandler:
    text = render_template(
        "base",
        page=name,
        title=page.title,
        main=render_template(name, menu=render_template("settings_menu")),
        metrics=_metrics_json(),
        tunnel_command=html.escape(tunnel.command),
        tunnel_url=html.escape(tunnel.url),
        lan_url=html.escape(tunnel.lan_url),
    )

    @get(list(page.paths), include_in_schema=False, sync_to_thread=False, name=f"page {name}")
    def show() -> Response[str]:
        return Response(text, media_type="text/html")

    return show
