"""Sends a single notification through Apprise, and validates channel URLs. `dispatcher.py` queues and retries."""

from __future__ import annotations

import logging
import re
import threading
from pathlib import Path
from typing import Any, Final, Literal

from vagus_controller.config import Channel
from vagus_controller.core.incidents.notifications import Notice
from vagus_controller.models.records import Severity
from vagus_controller.notify.markup import message
from vagus_runtime.settings import ConfigError, read_line

TIMEOUT_S: Final = 10.0
_MOST_WORDS: Final = 200
# Parts of a URL that are shorter than this are treated as ordinary words, not as secrets to redact.
_SECRET_LENGTH: Final = 6
NAMES_FILE: Final = "refers to a local file, which is only allowed in the settings file"
# Matches the names of Apprise plugin arguments that refer to a local file.
_FILE_ARGUMENT: Final = re.compile(r".*(?<!pro)file|pgp_.*key")
# Apprise plugins whose `template` argument is an ID. For all other plugins it refers to a local file.
_TEMPLATE_IS_ID: Final = {
    *("AWSWhatsApp", "Gupshup", "Kaleyra", "MSG91", "Notifyre"),
    *("OneSignal", "Pushplus", "SendGrid", "SendPulse", "WhatsApp"),
}
# Matches the files in which `settings/store.py` stores URLs that were set through the API, even after `vagusctl
# settings export`.
_FROM_API: Final = re.compile(r".*/channels/[^/]+-[0-9a-f]{8}")
_LOOKS: Final = {
    Severity.OK: "success",
    Severity.INFO: "info",
    Severity.UNKNOWN: "warning",
    Severity.WARNING: "warning",
    Severity.CRITICAL: "failure",
}


class Sender:
    """Wraps the Apprise service of one channel. Only that channel's thread may send through it."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        # The Apprise service, and the channel settings and URL from which it was created.
        self._service: Any = None
        self._made_of: Channel | None = None
        self._url = ""
        self.name = ""

    def set_up(self, channel: Channel) -> str:
        """Create the Apprise service. Return an error message, or "" on success.

        The URL was validated at startup, but its file may have changed since.
        """
        try:
            url = url_of(channel)
            if _FROM_API.fullmatch(channel.url_file) and reads_files(url):
                return f"its URL {NAMES_FILE}"
            service = service_of(url, self._timeout_s)
        except ConfigError as error:
            return str(error)
        except Exception as error:
            # A library that fails to load must not kill the channel's thread.
            return f"Apprise cannot be used: {type(error).__name__}"
        self._service, self._made_of, self._url = service, channel, url
        self.name = str(service.service_name)
        return ""

    def send(self, channel: Channel, notice: Notice, late: str = "") -> str:
        """Send a notice. Return an error message with secrets removed, or "" on success."""
        if self._made_of is not channel and (failure := self.set_up(channel)):
            return failure
        # Apprise rejects a notification that has a title but no body.
        text = notice.text or f"Incident {notice.incident}"
        with _Words() as said:
            try:
                content = message(self._service, notice.title, text + late)
                taken = self._service.notify(**content, notify_type=_LOOKS[notice.severity])
            except Exception as error:
                # A plugin may raise any exception. Its message may contain the URL, so it is redacted below.
                said.lines.append(f"{type(error).__name__}: {error}")
                taken = False
        if taken:
            return ""
        return scrubbed(said.lines[-1] if said.lines else "the service rejected the notification", self._url)


class _Words(logging.Handler):
    """A context manager that captures the warnings that Apprise logs in the current thread."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.lines: list[str] = []
        self._thread = threading.get_ident()

    def emit(self, record: logging.LogRecord) -> None:
        if record.thread == self._thread:
            self.lines.append(record.getMessage())

    def __enter__(self) -> _Words:
        logging.getLogger("apprise").addHandler(self)
        return self

    def __exit__(self, *_: object) -> Literal[False]:
        logging.getLogger("apprise").removeHandler(self)
        return False


def url_of(channel: Channel) -> str:
    """Return the channel's URL. Raises `ConfigError` if `url_file` cannot be read."""
    if channel.url:
        return channel.url
    return read_line(Path(channel.url_file), secret=True)


def service_of(url: str, timeout_s: float = TIMEOUT_S) -> Any:
    """Return the Apprise service for `url`. Raises `ConfigError`, whose message reveals only the URL's scheme."""
    # Import Apprise lazily: it costs half a second and 20 MB, which a controller without channels can save.
    from apprise import Apprise, NotificationManager

    scheme, found, _ = url.partition("://")
    known = NotificationManager()  # type: ignore[no-untyped-call]
    example = "an Apprise URL such as tgram://BOT_TOKEN/CHAT_ID or mailto://USER:PASSWORD@example.org"
    if not found:
        raise ConfigError([f"is not a URL: expected {example}"])
    if scheme.lower() not in known.schemas():  # type: ignore[no-untyped-call]
        raise ConfigError([f"{scheme[:20]!r} is not a service that Apprise supports: expected {example}"])
    service = Apprise.instantiate(url, suppress_exceptions=True) if _arguments(url) else None
    if service is None:
        shapes = [shape.replace("{schema}", scheme) for shape in known[scheme.lower()].templates[:3]]
        raise ConfigError([f"is not a complete {scheme} URL: expected {' or '.join(shapes)}"])
    service.socket_connect_timeout = service.socket_read_timeout = timeout_s
    return service


def reads_files(url: str) -> bool:
    """Return whether the URL refers to a local file, such as a template or a key, without opening it.

    The API rejects such URLs, because an operator could use one to read the fleet key.
    """
    from apprise import NotificationManager

    arguments = _arguments(url)
    if not arguments:
        return False
    plugin = NotificationManager()[arguments["schema"]].__name__.removeprefix("Notify")  # type: ignore[no-untyped-call]
    if arguments.get("template") and plugin not in _TEMPLATE_IS_ID:
        return True
    return any(value and _FILE_ARGUMENT.fullmatch(key) for key, value in arguments.items())


def _arguments(url: str) -> dict[str, Any]:
    """Return the arguments that Apprise would pass to the plugin for `url`, or {} if it cannot parse the URL.

    Aliases and escapes are already resolved.
    """
    from apprise.plugins import url_to_dict

    # Keep Apprise's messages out of the log, because they may contain complete URLs.
    logging.getLogger("apprise").propagate = False
    try:
        return url_to_dict(url) or {}  # type: ignore[no-untyped-call]
    except Exception:
        # Each plugin has its own URL parser, so any exception is possible.
        return {}


def scrubbed(words: str, url: str) -> str:
    """Return `words` as one short line, with every possibly secret part of `url` redacted."""
    for part in sorted({part for part in _parts(url) if len(part) >= _SECRET_LENGTH}, key=len, reverse=True):
        words = words.replace(part, "…")
    line = " ".join(words.split())
    return line if len(line) <= _MOST_WORDS else line[: _MOST_WORDS - 1] + "…"


def _parts(url: str) -> list[str]:
    from urllib.parse import unquote

    rest = url.partition("://")[2]
    pieces = [rest]
    for separator in "/@:?&=#":
        pieces = [piece for each in pieces for piece in each.split(separator)]
    return [url, rest, *pieces, *(unquote(piece) for piece in pieces)]
