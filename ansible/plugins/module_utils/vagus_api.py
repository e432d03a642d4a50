"""A client for the controller's REST API. It runs on the controller's host and needs only the standard library."""

from __future__ import annotations

import json
import ssl
import urllib.error
import urllib.request
from typing import Any

# The options shared by all modules that call the API. They are documented in plugins/doc_fragments.
OPTIONS = {
    "url": {"type": "str", "default": "http://127.0.0.1:8118"},
    "token_file": {"type": "path", "default": "/var/lib/vagus-controller/token", "no_log": False},
}
# The request timeout in seconds, the same as in vagusctl.
_TIMEOUT_S = 10.0


class ApiError(Exception):
    """An API request failed. The message gives the cause and the fix."""


class Api:
    def __init__(self, url: str, token_file: str, actor: str) -> None:
        """Read the API token. Raises ApiError if it cannot be read."""
        self._url = url.rstrip("/")
        self._actor = actor
        context = ssl.create_default_context()
        # Python 3.13 would reject a CA from a plain `openssl req -x509`.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        # Ignore any proxy set in the environment, because the controller is local.
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )
        try:
            with open(token_file, encoding="ascii") as stream:
                self._token = stream.read().strip()
        except (OSError, UnicodeDecodeError) as error:
            reason = error.strerror if isinstance(error, OSError) else "not a text file"
            raise ApiError(
                f"no token: {token_file}: {reason}. Set vagus_api_token_file to its path on the controller's host"
            ) from None

    def request(self, method: str, path: str, body: dict[str, Any] | None = None) -> Any:
        """Send a request and return the decoded JSON response. Raises ApiError."""
        request = urllib.request.Request(
            f"{self._url}/api/v1{path}",
            data=None if body is None else json.dumps(body).encode(),
            method=method,
            headers={
                "Authorization": f"Bearer {self._token}",
                "Content-Type": "application/json",
                "X-Vagus-Who": self._actor,
            },
        )
        try:
            with self._opener.open(request, timeout=_TIMEOUT_S) as response:
                return json.loads(response.read() or b"null")
        except urllib.error.HTTPError as error:
            raise ApiError(self._format_http_error(error)) from None
        except (OSError, ValueError) as error:
            reason = getattr(error, "reason", None) or error
            raise ApiError(
                f"the controller at {self._url} cannot be reached ({reason}): is it running (systemctl status "
                "vagus-controller)? To use another address, set vagus_api_url"
            ) from None

    def snapshot(self) -> dict[str, Any]:
        return {resource: self.request("GET", f"/{resource}") for resource in ("fleet", "plans", "drills")}

    def _format_http_error(self, error: urllib.error.HTTPError) -> str:
        if error.code == 401:
            return f"{self._url}: the token is invalid or has expired; check vagus_api_token_file"
        try:
            return str(json.loads(error.read())["detail"])
        except (OSError, ValueError, KeyError, TypeError):
            return f"{self._url} returned {error.code}: is this a vagus controller?"
