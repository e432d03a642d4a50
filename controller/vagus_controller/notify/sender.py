"""Sends a single notification through Apprise, and validates channel URLs. `dispatcher.py` queues and retries."""

from __future__ import annotations

import logging
import re
import socket
import sys
import tempfile
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from vagus_controller.config import Channel
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import Severity
from vagus_controller.notify import apprise_tls, encryption, mail, redirects
from vagus_controller.notify.attempt import DeliveryAttempt
from vagus_controller.notify.failures import is_unanswered, network_failure, service_failure
from vagus_controller.notify.hosts import service_hosts
from vagus_controller.notify.limits import fit_message
from vagus_controller.notify.resolver import RESOLVER
from vagus_runtime.settings import ConfigError, read_line

# The default wait for a service's answer. The default wait for a connection is half as long.
TIMEOUT_S: Final = 30.0
_MAX_ERROR_LENGTH: Final = 200
# `redact` removes the parts of a channel's URL from error messages. It keeps parts that are shorter than this, because
# such parts are ordinary words rather than secrets.
_MIN_SECRET_LENGTH: Final = 6
LOCAL_FILE_ERROR: Final = "refers to a local file, which is only allowed in the settings file"
# Matches the names of Apprise plugin arguments that refer to a local file.
_FILE_ARGUMENT: Final = re.compile(r".*(?<!pro)file|pgp_.*key")
# Apprise plugins whose `template` argument is an ID. For all other plugins it refers to a local file.
_TEMPLATE_IS_ID: Final = {
    *("AWSWhatsApp", "Gupshup", "Kaleyra", "MSG91", "Notifyre"),
    *("OneSignal", "Pushplus", "SendGrid", "SendPulse", "WhatsApp"),
}
# `settings/store.py` saves each channel URL from the API in a file, and this pattern matches the paths of those files.
# A URL from the API must never make Apprise open a local file. The rule still applies after `vagusctl settings export`
# has moved the channel to the settings file.
_API_URL_FILE: Final = re.compile(r".*/channels/[^/]+-[0-9a-f]{8}")
# The Apprise schemes that post JSON to a plain webhook.
_WEBHOOK_SCHEMES: Final = {"http": "json", "https": "jsons"}
# Apprise's module for each scheme that the page's forms use. Any other scheme loads all plugins, at a cost of 18 MB.
_PLUGINS: Final = {
    "ntfy": "ntfy",
    "ntfys": "ntfy",
    "tgram": "telegram",
    "discord": "discord",
    "mailto": "email",
    "mailtos": "email",
    "json": "custom_json",
    "jsons": "custom_json",
}
# The options that the page's forms save percent-encoded twice: a mail's sender, ntfy's token, a webhook's parameters.
_PAGE_OPTIONS: Final = {"mailtos": "from", "ntfy": "token", "ntfys": "token", "json": "-[^&=]*", "jsons": "-[^&=]*"}
_ENCODED_ESCAPE: Final = re.compile(r"%25(?=[0-9A-F]{2})")
# Telegram's answer to too many messages has this JSON field. Apprise ignores it, but logs the answer.
_RETRY_AFTER: Final = re.compile(r'"retry_after": ?(\d{1,9})')
_SERVICES_PAGE: Final = "https://github.com/caronc/apprise/wiki"
_NOTIFY_TYPES: Final = {
    Severity.OK: "success",
    Severity.INFO: "info",
    Severity.UNKNOWN: "warning",
    Severity.WARNING: "warning",
    Severity.CRITICAL: "failure",
}


class AppriseSender:
    """Wraps the Apprise service of one channel. Only that channel's thread may call `send`."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        # The Apprise service, and the channel settings and URL from which it was created.
        self._service: Any = None
        self._channel: Channel | None = None
        self.url = ""
        self._arguments: dict[str, Any] = {}
        # The hosts that the service may connect to.
        self.hosts: set[str] = set()
        self.name = ""
        # The seconds for which the service has asked to get no message, in its answer to the last one.
        self.retry_after_s = 0.0

    def set_up(self, channel: Channel) -> str:
        """Create the Apprise service. Return an error message, or "" on success.

        The URL was validated at startup, but the file that holds the URL may have changed since then.
        """
        try:
            url = channel_url(channel)
            if _API_URL_FILE.fullmatch(channel.url_file) and reads_files(url):
                return f"its URL {LOCAL_FILE_ERROR}"
            service = create_service(url, self._timeout_s)
            if url != self.url:
                self.hosts = service_hosts(create_service(url, self._timeout_s))
        except ConfigError as error:
            return str(error)
        except Exception as error:
            # A library that fails to load must not kill the channel's thread.
            return f"Apprise cannot be used: {type(error).__name__}"
        self._service, self._channel, self.url = service, channel, url
        self._arguments = _plugin_arguments(url)
        self.name = str(service.service_name)
        return ""

    def send(
        self, channel: Channel, notification: Notification, attempt: DeliveryAttempt | None = None, note: str = ""
    ) -> str:
        """Send to the targets that `attempt` chooses. Return an error message without secrets, or "" on success."""
        self.retry_after_s = _captured.retry_after_s = 0.0
        if self._channel is not channel and (failure := self.set_up(channel)):
            return failure
        # Apprise rejects a notification that has a title but no body.
        text = notification.text or f"Incident {notification.incident}"
        hosts: set[str] = set()
        _captured.warning, _captured.error = "the service rejected the notification", None
        _captured.attempt = attempt = attempt or DeliveryAttempt()
        attempt.follow(self._service, self.url)
        if is_mail := hasattr(self._service, "smtp_host"):
            mail.follow(self._service, attempt)
        with RESOLVER.handling(hosts.add), redirects.guarding(self._service):
            try:
                self._prepare_service(notification)
                content = fit_message(self._service, notification.title, text, note)
                accepted = self._service.notify(**content, notify_type=_NOTIFY_TYPES[notification.severity])
            except Exception as error:
                # A plugin may raise any exception. Its message may contain the URL, so it is redacted below.
                _captured.warning, _captured.error = f"{type(error).__name__}: {error}", error
                attempt.on_failure(is_unanswered=is_unanswered(error))
                accepted = False
        self.hosts |= hosts
        if accepted:
            return ""
        self.retry_after_s = _captured.retry_after_s
        connect_s, read_s = self._service.request_timeout
        if is_unanswered(_captured.error):
            remedy = f"to wait longer, add rto={2 * read_s:g} to the URL"
            failure = f"no response within {read_s:g} s, so the message may or may not have arrived: {remedy}"
        else:
            failure = network_failure(_captured.error, connect_s, hosts, is_mail=is_mail)
        failure = failure or service_failure(redact(_captured.warning, self.url))
        names = attempt.lacking_names() if attempt.progress.reached else []
        return f"{failure} (affects {', '.join(names)}; the others got the message)" if names else failure

    def _prepare_service(self, notification: Notification) -> None:
        plugin = type(self._service).__name__
        if plugin == "NotifyNtfy" and not self._arguments.get("priority"):
            self._service.priority = "max" if notification.severity is Severity.CRITICAL else "default"
        elif plugin == "NotifyRSyslog":
            # This plugin passes its host straight to a socket, which would bypass `RESOLVER`.
            self._service.host = socket.getaddrinfo(self._arguments["host"], None, socket.AF_INET)[0][4][0]


class _LogCapture(threading.local):
    """A log filter that keeps each thread's last warning, and drops all records, because they may contain secret URLs.

    Apprise reports every network problem as a "connection error". It logs while it handles the exception, so `error`
    can hold the real cause.
    """

    warning = ""
    error: BaseException | None = None
    retry_after_s = 0.0
    attempt: DeliveryAttempt | None = None

    def filter(self, record: logging.LogRecord) -> bool:
        if self.attempt and (sys.exception() or record.levelno >= logging.WARNING):
            self.attempt.on_failure(is_unanswered=is_unanswered(sys.exception()))
        # After a timeout, a mail's further addresses fail only because the connection is closed.
        if not is_unanswered(self.error):
            self.error = sys.exception() or self.error
        if record.levelno >= logging.WARNING:
            self.warning = record.getMessage()
        elif str(record.msg).startswith("Response Details") and (match := _RETRY_AFTER.search(record.getMessage())):
            self.retry_after_s = max(self.retry_after_s, float(match[1]))
        return False


_captured: Final = _LogCapture()


def channel_url(channel: Channel) -> str:
    """Return the channel's URL. Raises `ConfigError` if `url_file` cannot be read."""
    if channel.url:
        return channel.url
    return read_line(Path(channel.url_file), secret=True)


def create_service(url: str, timeout_s: float = TIMEOUT_S) -> Any:
    """Return the Apprise service for `url`. Raises `ConfigError`, whose message reveals only the URL's scheme."""
    # Import Apprise lazily, so that a controller without channels starts sooner and uses less memory.
    from apprise import Apprise, NotificationManager

    apprise_tls.allow_plain_cas()
    scheme, separator, _ = url.partition("://")
    manager = NotificationManager()  # type: ignore[no-untyped-call]
    example = "an Apprise URL such as tgram://BOT_TOKEN/CHAT_ID or mailtos://USER:PASSWORD@example.org"
    if not separator:
        raise ConfigError([f"is not a URL: expected {example}"])
    if webhook := _WEBHOOK_SCHEMES.get(scheme.lower()):
        raise ConfigError(
            [
                f"is a web address, not an Apprise URL: to post JSON to a webhook, replace {scheme.lower()}:// with "
                f"{webhook}://. For a service such as Slack, Discord or ntfy, use its URL from {_SERVICES_PAGE}"
            ]
        )
    arguments = _plugin_arguments(url)
    if scheme.lower() not in manager.schemas():  # type: ignore[no-untyped-call]
        raise ConfigError([f"{scheme[:20]!r} is not a service that Apprise supports: expected {example}"])
    service = Apprise.instantiate(_decode_page_options(url), suppress_exceptions=True) if arguments else None
    if service is None:
        templates = [template.replace("{schema}", scheme) for template in manager[scheme.lower()].templates[:3]]
        raise ConfigError([f"is not a complete {scheme} URL: expected {' or '.join(templates)}"])
    # Apprise sets these attributes on the instance only if the URL has a valid `cto` or `rto`.
    connect_s = vars(service).setdefault("socket_connect_timeout", timeout_s / 2)
    vars(service).setdefault("socket_read_timeout", max(timeout_s, connect_s))
    encryption.require_tls(service, arguments)
    return service


def reads_files(url: str) -> bool:
    """Return whether the URL refers to a local file, such as a template or a key. The file is not opened.

    The API rejects such URLs, because an operator could use such a URL to read the fleet key.
    """
    from apprise import NotificationManager

    arguments = _plugin_arguments(url)
    if not arguments:
        return False
    plugin = NotificationManager()[arguments["schema"]].__name__.removeprefix("Notify")  # type: ignore[no-untyped-call]
    if arguments.get("template") and plugin not in _TEMPLATE_IS_ID:
        return True
    return any(value and _FILE_ARGUMENT.fullmatch(key) for key, value in arguments.items())


def _plugin_arguments(url: str) -> dict[str, Any]:
    """Return the options that Apprise reads from `url`, or {} if Apprise cannot parse the URL.

    The options have their canonical names and decoded values, however the URL spells them.
    """
    from apprise.plugins import url_to_dict

    mail.apply_corrections()
    # Keep Apprise's messages out of the log, because they may contain complete URLs.
    logger = logging.getLogger("apprise")
    logger.propagate = False
    logger.addFilter(_captured)
    # Apprise logs some SMTP errors only at this level.
    logger.setLevel(logging.DEBUG)
    _load_plugins(url.partition("://")[0].lower())
    try:
        return url_to_dict(_decode_page_options(url)) or {}  # type: ignore[no-untyped-call]
    except Exception:
        # Each plugin has its own URL parser, so any exception is possible.
        return {}


def _decode_page_options(url: str) -> str:
    """Return `url` with the page's options encoded once, as Apprise expects them."""
    if not (key := _PAGE_OPTIONS.get(url.partition("://")[0])):
        return url
    address, separator, query = url.partition("?")
    options = (_ENCODED_ESCAPE.sub("%", each) if re.match(f"{key}=", each) else each for each in query.split("&"))
    return address + separator + "&".join(options)


def _load_plugins(scheme: str) -> None:
    """Load only the plugin for `scheme` if possible, and otherwise all of Apprise's plugins."""
    from apprise import NotificationManager

    manager: Any = NotificationManager()  # type: ignore[no-untyped-call]
    if scheme in _PLUGINS and not (manager and scheme in manager):
        # Apprise imports those of its own plugins whose names it finds in the folder.
        with suppress(OSError), tempfile.TemporaryDirectory(prefix="vagus-") as folder:
            Path(folder, _PLUGINS[scheme]).touch()
            manager.load_modules(path=folder)
    if scheme not in manager:
        manager.load_modules()


def redact(text: str, url: str) -> str:
    """Return `text` as one short line, with every possibly secret part of `url` redacted."""
    for part in sorted({part for part in _url_parts(url) if len(part) >= _MIN_SECRET_LENGTH}, key=len, reverse=True):
        text = text.replace(part, "…")
    line = " ".join(text.split())
    return line if len(line) <= _MAX_ERROR_LENGTH else line[: _MAX_ERROR_LENGTH - 1] + "…"


def _url_parts(url: str) -> list[str]:
    from urllib.parse import unquote

    rest = url.partition("://")[2]
    pieces = [rest]
    for separator in "/@:?&=#":
        pieces = [piece for segment in pieces for piece in segment.split(separator)]
    return [url, rest, *pieces, *(unquote(piece) for piece in pieces)]
