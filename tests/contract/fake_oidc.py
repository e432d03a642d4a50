"""A fake OpenID provider with real HTTP, RS256, PKCE and one-time codes.

Tests choose which user signs in and how the provider misbehaves.
"""

from __future__ import annotations

import base64
import hashlib
import json
import secrets
import threading
import time
from collections.abc import Callable
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Self
from urllib.parse import parse_qs, urlencode, urlsplit

from joserfc import jwt
from joserfc.jwk import KeySet, RSAKey

from vagus_controller.config import OidcConfig

PUBLIC_URL = "http://vagus.test"
CLIENT_ID, CLIENT_SECRET = "vagus", "a-secret-of-the-client"


def new_key() -> RSAKey:
    return RSAKey.generate_key(2048, {"kid": secrets.token_hex(4), "use": "sig"})


# Cache the key, because generating an RSA key takes longer than most tests.
_first_key = cache(new_key)


class FakeOidcProvider:
    """A fake OpenID provider. Use it as a context manager.

    `claims` describe the user who signs in, and `userinfo` holds claims that only the userinfo endpoint returns. If
    `forge` is set, it builds the ID token from the claims. If `refusal` is set, every sign-in is denied with that text.
    """

    def __init__(self) -> None:
        self.claims: dict[str, Any] = {"sub": "1", "email": "ines@example.org", "email_verified": True}
        self.userinfo: dict[str, Any] = {}
        self.key = _first_key()
        self.public_keys = [self.key]
        self.forge: Callable[[dict[str, Any]], str] | None = None
        self.refusal = ""
        self.requested_paths: list[str] = []
        self._codes: dict[str, dict[str, str]] = {}
        provider = self

        class OidcHandler(BaseHTTPRequestHandler):
            def log_message(self, *_: Any) -> None:
                pass

            def do_GET(self) -> None:
                provider._respond(self, "")

            def do_POST(self) -> None:
                provider._respond(self, self.rfile.read(int(self.headers["content-length"])).decode())

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), OidcHandler)
        self.issuer = f"http://127.0.0.1:{self._server.server_address[1]}"

    def __enter__(self) -> Self:
        self._thread = threading.Thread(target=lambda: self._server.serve_forever(0.05), daemon=True)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._thread.join(10)
        self._server.server_close()

    def sign(self, claims: dict[str, Any], key: RSAKey | None = None) -> str:
        key = key or self.key
        return jwt.encode({"alg": "RS256", "kid": key.kid}, claims, key)

    def _respond(self, request: BaseHTTPRequestHandler, body: str) -> None:
        parts = urlsplit(request.path)
        query = {key: values[0] for key, values in parse_qs(parts.query).items()}
        form = {key: values[0] for key, values in parse_qs(body).items()}
        self.requested_paths.append(parts.path)
        if parts.path == "/authorize":
            request.send_response(302)
            request.send_header("Location", self._authorize(query))
            request.end_headers()
            return
        payload: Any = {"error": "not here"}
        if parts.path == "/.well-known/openid-configuration":
            endpoints = {"authorization_endpoint": "authorize", "token_endpoint": "token", "jwks_uri": "keys"}
            payload = {name: f"{self.issuer}/{endpoint}" for name, endpoint in endpoints.items()}
            payload |= {"issuer": self.issuer, "userinfo_endpoint": f"{self.issuer}/userinfo"}
        elif parts.path == "/keys":
            payload = KeySet(list(self.public_keys)).as_dict(private=False)
        elif parts.path == "/token":
            payload = self._token(form, request.headers.get("authorization", ""))
        elif parts.path == "/userinfo" and request.headers.get("authorization") == "Bearer an-access-token":
            payload = {"sub": self.claims["sub"], **self.userinfo}
        request.send_response(400 if "error" in payload else 200)
        request.send_header("Content-Type", "application/json")
        request.end_headers()
        request.wfile.write(json.dumps(payload).encode())

    def _authorize(self, query: dict[str, str]) -> str:
        assert query["client_id"] == CLIENT_ID
        assert query["response_type"] == "code"
        assert query["code_challenge_method"] == "S256"
        assert "openid" in query["scope"].split()
        params = {"state": query["state"]}
        if self.refusal:
            params |= {"error": "access_denied", "error_description": self.refusal}
        else:
            params["code"] = secrets.token_urlsafe(8)
            self._codes[params["code"]] = query
        return f"{query['redirect_uri']}?{urlencode(params)}"

    def _token(self, form: dict[str, str], authorization: str) -> dict[str, Any]:
        if authorization != "Basic " + base64.b64encode(f"{CLIENT_ID}:{CLIENT_SECRET}".encode()).decode():
            return {"error": "invalid_client"}
        auth_request = self._codes.pop(form["code"], None)
        challenge = base64.urlsafe_b64encode(hashlib.sha256(form.get("code_verifier", "").encode()).digest())
        if (
            auth_request is None
            or auth_request["code_challenge"] != challenge.decode().rstrip("=")
            or auth_request["redirect_uri"] != form["redirect_uri"]
            or form["grant_type"] != "authorization_code"
        ):
            return {"error": "invalid_grant"}
        now = int(time.time())
        claims = {
            "iss": self.issuer,
            "aud": CLIENT_ID,
            "iat": now,
            "exp": now + 300,
            "nonce": auth_request["nonce"],
            **self.claims,
        }
        signed = self.forge(claims) if self.forge else self.sign(claims)
        return {"access_token": "an-access-token", "token_type": "Bearer", "expires_in": 300, "id_token": signed}


def oidc_settings(provider: FakeOidcProvider, directory: Path, **overrides: Any) -> dict[str, Any]:
    secret = directory / "oidc-secret"
    if not secret.exists():
        secret.touch(0o600)
        secret.write_text(CLIENT_SECRET + "\n")
    oidc: dict[str, Any] = {
        "issuer": provider.issuer,
        "client_id": CLIENT_ID,
        "client_secret_file": str(secret),
        "operators": ("ines@example.org",),
        "viewers": ("vera@example.org",),
    }
    return {"url": PUBLIC_URL, "oidc": OidcConfig(**(oidc | overrides))}
