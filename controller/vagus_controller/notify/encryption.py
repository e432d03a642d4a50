"""Encrypts the passwords that Apprise would send in the clear although the URL does not ask for that.

A URL asks for it with a service's plain scheme, such as `json://` or `gotify://`. Mail is the exception: everyone knows
`mailto://` as the scheme of any address, so it takes `mode=insecure`.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address
from typing import Any


def require_tls(service: Any, arguments: Mapping[str, Any]) -> None:
    """Change an Apprise service to use TLS where it must. `arguments` are the options in its URL."""
    plugin = type(service).__name__
    if getattr(service, "smtp_host", ""):
        if service.secure_mode == "insecure" and service.password and not arguments.get("secure_mode"):
            # The port stays the same, so a channel continues to work wherever its server offers STARTTLS.
            service.secure_mode = "insecure" if _is_loopback(service.smtp_host) else "starttls"
    elif plugin == "NotifyNtfy" and (service.host or "").lower() == "ntfy.sh" and not service.port:
        # `ntfy://TOPIC` uses HTTPS, so nobody expects that naming its server turns HTTPS off.
        service.secure = True
    elif plugin == "NotifyKavenegar":
        service.notify_url = service.notify_url.replace("http://", "https://", 1)


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host.lower() == "localhost"
