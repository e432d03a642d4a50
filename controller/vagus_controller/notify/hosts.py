"""Finds the host names that a channel will connect to, so that they can be looked up before the first notification.

Apprise has no function for this. Its plugins keep their servers in attributes and module constants, or compute them
when they send.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final
from urllib.request import getproxies

from vagus_controller.notify.resolver import RESOLVER

_URL_HOST: Final = re.compile(r"[a-z0-9]+://(?:[^/@]*@)?([\w.-]+)(?:[:/?{]|$)")
# Matches the names of attributes whose URLs a plugin only shows or passes on.
_NOT_REQUESTED: Final = re.compile(r"__.*|(service|setup|app)_url|.*(template|image|icon|avatar|click|attach).*", re.I)
# In these modes, the "host" of an Apprise URL is a topic or a token. Such a secret must not be sent to DNS.
_HOSTED_MODES: Final = ("cloud", "official", "t2bot")


class _Interrupted(BaseException):
    """Stops a plugin before it connects. This is not an `Exception`, because a plugin might catch that and retry."""


def service_hosts(service: Any) -> set[str]:
    """Return the hosts that an Apprise service may connect to. Do not use `service` for deliveries afterwards."""
    if smtp_host := getattr(service, "smtp_host", ""):
        return {smtp_host}
    hosts = proxy_hosts()
    if service.host and "host" in service.template_tokens and getattr(service, "mode", "") not in _HOSTED_MODES:
        hosts.add(service.host)
    for owner in (service, sys.modules[type(service).__module__]):
        for name in dir(owner):
            if not _NOT_REQUESTED.fullmatch(name) and not isinstance(getattr(type(owner), name, None), property):
                hosts.update(host for host in _url_hosts(getattr(owner, name, None)) if "." in host)
    return hosts | _first_host(service)


def _first_host(service: Any) -> set[str]:
    """Start a delivery, stop it at its first lookup, and return the host of that lookup. Nothing is sent.

    This is safe only for plugins that make plain HTTP requests in the caller's thread. Those import `requests`, and all
    but Matrix are a single module.
    """
    module = sys.modules[type(service).__module__]
    hosts = set()

    def interrupt(host: str) -> None:
        hosts.add(host)
        raise _Interrupted

    if hasattr(module, "requests") and module.__package__ in ("apprise.plugins", "apprise.plugins.matrix"):
        with suppress(_Interrupted, Exception), RESOLVER.handling(interrupt):
            service.notify(body="vagus: test notification")
    return hosts


def proxy_hosts() -> set[str]:
    """Return the hosts of the proxies that the environment sets for HTTP requests."""
    urls = [url for scheme, url in getproxies().items() if scheme in ("http", "https", "all")]
    return set(_url_hosts([url if "://" in url else f"http://{url}" for url in urls]))


def _url_hosts(value: object) -> Iterator[str]:
    if isinstance(value, dict | list | tuple):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _url_hosts(item)
    elif isinstance(value, str) and (match := _URL_HOST.match(value)) and match[1][-1].isalnum():
        yield match[1]
