"""Signs users in through an OpenID Connect provider, using Authlib's code flow with PKCE, state and nonce.

The state of a sign-in is kept in a cookie for this path only, so anonymous clients cannot fill the server's memory. The
ID token is checked against the provider's keys, the issuer, the client ID and the nonce.
"""

from __future__ import annotations

import logging
import secrets
import time
from collections.abc import Callable
from pathlib import Path
from time import monotonic
from typing import Any, Final
from urllib.parse import urlsplit

import httpx2
import msgspec
from authlib.common.errors import AuthlibBaseError
from authlib.integrations.httpx_client import AsyncOAuth2Client
from authlib.oidc.core import CodeIDToken
from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import KeySet
from litestar import get
from litestar.handlers import HTTPRouteHandler
from litestar.response import Response
from msgspec import Struct

from vagus_controller.accounts.access import Access
from vagus_controller.accounts.model import Role
from vagus_controller.api import auth
from vagus_controller.api.auth import Asked, Site
from vagus_controller.api.login import form, let_in
from vagus_controller.config import Http, Oidc
from vagus_protocol.json_text import from_json
from vagus_runtime import tls
from vagus_runtime.settings import ConfigError, read_line
from vagus_runtime.text import Unusable

log = logging.getLogger("vagus.oidc")

CALLBACK: Final = "/login/oidc/callback"
COOKIE: Final = "vagus_oidc"
_PATH: Final = "/login/oidc"
_LASTS_S: Final = 600
# Seconds for which the provider's metadata and keys are cached.
_FRESH_S: Final = 3600.0
_TIMEOUT_S: Final = 10.0
_LEEWAY_S: Final = 60
# Accept only asymmetric signatures, which only the provider can make. "none" and client-secret signatures are rejected.
_ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
_MAX_NAME: Final = 64
# Exceptions that the OIDC libraries raise when the provider or the network misbehaves. They parse the provider's JSON
# themselves, and raise RecursionError if it is deeply nested.
_TROUBLE: Final = (
    AuthlibBaseError,
    JoseError,
    httpx2.HTTPError,
    httpx2.InvalidURL,
    msgspec.MsgspecError,
    ValueError,
    RecursionError,
)


class _Metadata(Struct):
    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str = ""


class _Leaving(Struct):
    """The state of a sign-in, which the browser keeps in a cookie while it visits the provider."""

    state: str
    nonce: str
    verifier: str
    next: str
    at: float


class NotLetIn(Exception):
    """The sign-in was denied. The message is shown to the user on the sign-in page."""


def role_of(oidc: Oidc, claims: dict[str, Any]) -> Role | None:
    """Return the role that the provider's claims grant, or None if they grant no access."""
    value = claims.get(oidc.claim)
    values = {each for each in (value if isinstance(value, list) else [value]) if isinstance(each, str)}
    if oidc.claim == "email" and claims.get("email_verified") is not True:
        values = set()
    if values & set(oidc.operators):
        return "operator"
    if values & set(oidc.viewers) or "*" in oidc.viewers:
        return "viewer"
    return None


def name_of(oidc: Oidc, claims: dict[str, Any]) -> str:
    """Return the OpenID user's name for the ledger. It always contains an @, so it cannot match a local username."""
    email = claims.get("email") if claims.get("email_verified") is True else None
    for name in (email, claims.get("preferred_username"), claims.get("sub")):
        if isinstance(name, str) and name.strip():
            break
    plain = "".join(letter for letter in str(name) if letter.isprintable()).strip()[:_MAX_NAME]
    return plain if "@" in plain else f"{plain}@{urlsplit(oidc.issuer).netloc}"


class Provider:
    def __init__(self, http: Http, now: Callable[[], float] = time.time) -> None:
        """Set up the client. Raises `ConfigError` if the client secret or the CA file cannot be read."""
        assert http.oidc is not None
        self.oidc = http.oidc
        self._redirect = http.url + CALLBACK
        self._now = now
        self._secret = ""
        if self.oidc.client_secret_file:
            self._secret = read_line(Path(self.oidc.client_secret_file), secret=True)
        try:
            self._tls = tls.context(self.oidc.ca_file)
        except Unusable as error:
            raise ConfigError([f"http.oidc.ca_file: {error}"]) from None
        self._metadata: tuple[float, _Metadata] | None = None
        self._keys: tuple[float, KeySet] | None = None

    @property
    def name(self) -> str:
        return urlsplit(self.oidc.issuer).hostname or ""

    def _client(self) -> AsyncOAuth2Client:
        return AsyncOAuth2Client(
            client_id=self.oidc.client_id,
            client_secret=self._secret or None,
            token_endpoint_auth_method="client_secret_basic" if self._secret else "none",
            scope=" ".join(self.oidc.scopes),
            redirect_uri=self._redirect,
            code_challenge_method="S256",
            timeout=_TIMEOUT_S,
            verify=self._tls,
        )

    async def _discover(self, client: AsyncOAuth2Client) -> _Metadata:
        if self._metadata is not None and monotonic() - self._metadata[0] < _FRESH_S:
            return self._metadata[1]
        url = self.oidc.issuer.rstrip("/") + "/.well-known/openid-configuration"
        found = from_json(await self._get(client, url), _Metadata)
        if found.issuer != self.oidc.issuer:
            raise ValueError(f"the provider reports its issuer as {found.issuer!r}: set http.oidc.issuer to that")
        self._metadata = (monotonic(), found)
        return found

    async def _get(self, client: AsyncOAuth2Client, url: str) -> bytes:
        answer = await client.request("GET", url, withhold_token=True)
        answer.raise_for_status()
        content: bytes = answer.content
        return content

    async def leave(self, wanted: str) -> tuple[str, str]:
        """Start a sign-in. Return the provider's URL to redirect to, and the cookie value that holds the state."""
        leaving = _Leaving(
            state=secrets.token_urlsafe(24),
            nonce=secrets.token_urlsafe(24),
            verifier=secrets.token_urlsafe(48),
            next=wanted,
            at=self._now(),
        )
        async with self._client() as client:
            metadata = await self._discover(client)
            url, _ = client.create_authorization_url(
                metadata.authorization_endpoint,
                state=leaving.state,
                nonce=leaving.nonce,
                code_verifier=leaving.verifier,
            )
        return url, msgspec.json.encode(leaving).hex()

    async def come_back(self, query: dict[str, str], kept: str) -> tuple[str, Role, str]:
        """Finish a sign-in, and return the user's name, role and originally requested path.

        Raises `NotLetIn` or one of the exceptions in `_TROUBLE`.
        """
        try:
            leaving = from_json(bytes.fromhex(kept), _Leaving)
        except (ValueError, msgspec.MsgspecError):
            raise NotLetIn("The sign-in did not start in this browser, or cookies are blocked: try again.") from None
        if not secrets.compare_digest(leaving.state.encode(), query.get("state", "").encode()):
            raise NotLetIn("That response belongs to another sign-in attempt: try again.")
        if not 0 <= self._now() - leaving.at <= _LASTS_S:
            raise NotLetIn("The sign-in timed out: try again.")
        if "code" not in query:
            raise NotLetIn(f"{self.name} denied the sign-in: {query.get('error_description') or query.get('error')}")
        async with self._client() as client:
            metadata = await self._discover(client)
            token = await client.fetch_token(
                metadata.token_endpoint, code=query["code"], code_verifier=leaving.verifier
            )
            claims = await self._checked(client, metadata, token, leaving.nonce)
            if self.oidc.claim not in claims and metadata.userinfo_endpoint:
                answer = await client.get(metadata.userinfo_endpoint)
                answer.raise_for_status()
                more = from_json(answer.content, dict[str, Any])
                if more.get("sub") == claims["sub"]:
                    claims = {**more, **claims}
        role, name = role_of(self.oidc, claims), name_of(self.oidc, claims)
        if role is None:
            log.warning(
                "%s has no role: the claim %s (http.oidc.claim) is %r",
                name,
                self.oidc.claim,
                claims.get(self.oidc.claim),
            )
            raise NotLetIn(f"You signed in with {self.name}, but you have no viewer or operator role here.")
        return name, role, leaving.next

    async def _checked(
        self, client: AsyncOAuth2Client, metadata: _Metadata, token: dict[str, Any], nonce: str
    ) -> dict[str, Any]:
        """Verify the ID token's signature and claims, and return the claims."""
        signed = token.get("id_token")
        if not isinstance(signed, str):
            raise ValueError("the response has no id_token")
        found: jwt.Token | None = None
        # Providers rotate their keys, so fetch the keys again once if verification fails.
        for fresh in (False, True):
            keys = await self._known_keys(client, metadata, fresh)
            try:
                found = jwt.decode(signed, keys, algorithms=list(_ALGORITHMS))
                break
            except (JoseError, ValueError):
                if fresh:
                    raise
        assert found is not None
        claims = CodeIDToken(
            found.claims,
            found.header,
            options={"iss": {"value": metadata.issuer}, "aud": {"value": self.oidc.client_id}},
            params={"nonce": nonce, "client_id": self.oidc.client_id, "access_token": token.get("access_token")},
        )
        claims.validate(now=int(self._now()), leeway=_LEEWAY_S)
        return dict(claims)

    async def _known_keys(self, client: AsyncOAuth2Client, metadata: _Metadata, fresh: bool) -> KeySet:
        if self._keys is None or fresh or monotonic() - self._keys[0] > _FRESH_S:
            found = KeySet.import_key_set(msgspec.json.decode(await self._get(client, metadata.jwks_uri)))
            self._keys = (monotonic(), found)
        return self._keys[1]


def oidc_routes(access: Access, site: Site, provider: Provider, session_s: float) -> tuple[HTTPRouteHandler, ...]:
    def trouble(error: Exception) -> Response[str]:
        """Log a provider error and show a generic message, because the user cannot fix the cause."""
        log.error("%s: %s", provider.oidc.issuer, error or type(error).__name__)
        words = (
            f"{provider.name} did not respond as expected; see the controller’s log. You can still sign in with a "
            "password."
        )
        return form(words, 502, oidc=provider.name)

    @get("/login/oidc", include_in_schema=False, opt={"public": True})
    async def leave(request: Asked) -> Response[str]:
        try:
            url, kept = await provider.leave(request.query_params.get("next", "")[:1000])
        except _TROUBLE as error:
            return trouble(error)
        cookie = site.cookie(request, COOKIE, kept, _LASTS_S, _PATH)
        return Response("", status_code=303, headers={"Location": url}, cookies=[cookie])

    @get("/login/oidc/callback", include_in_schema=False, opt={"public": True})
    async def come_back(request: Asked) -> Response[str]:
        try:
            query = {key: str(value) for key, value in request.query_params.items()}
            name, role, wanted = await provider.come_back(query, auth.cookie(request.headers, COOKIE))
        except NotLetIn as error:
            answer = form(str(error), 403, oidc=provider.name)
        except _TROUBLE as error:
            answer = trouble(error)
        else:
            answer = let_in(
                access, site, request, access.sign_in_person(name, role, auth.address(request)), wanted, session_s
            )
        answer.cookies = [*answer.cookies, site.cookie(request, COOKIE, "", 0, _PATH)]
        return answer

    return (leave, come_back)
