"""Signs users in through an OpenID Connect provider, using Authlib's code flow with PKCE, state and nonce.

The state of a sign-in is kept in a browser cookie instead of on the server, so anonymous clients cannot fill the
server's memory. The ID token is checked against the provider's keys, the issuer, the client ID and the nonce.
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

from vagus_controller.accounts.access import AccessManager
from vagus_controller.accounts.model import Role
from vagus_controller.accounts.oidc_tokens import OidcUser
from vagus_controller.api import auth
from vagus_controller.api.auth import ApiRequest, SiteOrigin
from vagus_controller.api.login import render_login_form, signed_in_response
from vagus_controller.config import HttpConfig, OidcConfig
from vagus_protocol.json_text import from_json
from vagus_runtime import tls
from vagus_runtime.settings import ConfigError, read_line
from vagus_runtime.text import UnusableFile

log = logging.getLogger("vagus.oidc")

CALLBACK_PATH: Final = "/login/oidc/callback"
COOKIE: Final = "vagus_oidc"
_COOKIE_PATH: Final = "/login/oidc"
_SIGN_IN_TIMEOUT_S: Final = 600
# Seconds for which the provider's metadata and keys are cached.
_CACHE_TTL_S: Final = 3600.0
_TIMEOUT_S: Final = 10.0
_LEEWAY_S: Final = 60
# Accept only asymmetric signature algorithms, because only the provider can create such signatures. This rejects
# unsigned tokens ("none") and tokens signed with the client secret.
_ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
_MAX_NAME_LENGTH: Final = 64
# Exceptions that the OIDC libraries raise when the provider or the network misbehaves. RecursionError is included
# because the libraries raise it when the provider sends deeply nested JSON.
_PROVIDER_ERRORS: Final = (
    AuthlibBaseError,
    JoseError,
    httpx2.HTTPError,
    httpx2.InvalidURL,
    msgspec.MsgspecError,
    ValueError,
    RecursionError,
)


class _ProviderMetadata(Struct):
    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str = ""


class _PendingSignIn(Struct):
    """The state of a sign-in, which the browser keeps in a cookie while it visits the provider."""

    state: str
    nonce: str
    verifier: str
    next: str
    at: float


class SignInDenied(Exception):
    """The sign-in was denied. The message is shown to the user on the sign-in page."""


def role_from_claims(oidc: OidcConfig, claims: dict[str, Any]) -> Role | None:
    """Return the role that the provider's claims grant, or None if they grant no access."""
    value = claims.get(oidc.claim)
    values = {item for item in (value if isinstance(value, list) else [value]) if isinstance(item, str)}
    if oidc.claim == "email" and claims.get("email_verified") is not True:
        values = set()
    if values & set(oidc.operators):
        return "operator"
    if values & set(oidc.viewers) or "*" in oidc.viewers:
        return "viewer"
    return None


def name_from_claims(oidc: OidcConfig, claims: dict[str, Any]) -> str:
    """Return an OpenID user's name for the audit log.

    The name always contains an @, so it cannot be confused with the name of a local user.
    """
    email = claims.get("email") if claims.get("email_verified") is True else None
    for name in (email, claims.get("preferred_username"), claims.get("sub")):
        if isinstance(name, str) and name.strip():
            break
    cleaned = "".join(char for char in str(name) if char.isprintable()).strip()[:_MAX_NAME_LENGTH]
    return cleaned if "@" in cleaned else f"{cleaned}@{urlsplit(oidc.issuer).netloc}"


class OidcProvider:
    def __init__(self, http: HttpConfig, clock: Callable[[], float] = time.time) -> None:
        """Set up the client. Raises `ConfigError` if the client secret or the CA file cannot be read."""
        assert http.oidc is not None
        self.oidc = http.oidc
        self._redirect_uri = http.url + CALLBACK_PATH
        self._clock = clock
        self._secret = ""
        if self.oidc.client_secret_file:
            self._secret = read_line(Path(self.oidc.client_secret_file), secret=True)
        try:
            self._tls = tls.context(self.oidc.ca_file)
        except UnusableFile as error:
            raise ConfigError([f"http.oidc.ca_file: {error}"]) from None
        self._metadata: tuple[float, _ProviderMetadata] | None = None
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
            redirect_uri=self._redirect_uri,
            code_challenge_method="S256",
            timeout=_TIMEOUT_S,
            verify=self._tls,
        )

    async def _discover(self, client: AsyncOAuth2Client) -> _ProviderMetadata:
        if self._metadata is not None and monotonic() - self._metadata[0] < _CACHE_TTL_S:
            return self._metadata[1]
        url = self.oidc.issuer.rstrip("/") + "/.well-known/openid-configuration"
        metadata = from_json(await self._get(client, url), _ProviderMetadata)
        if metadata.issuer != self.oidc.issuer:
            raise ValueError(f"the provider reports its issuer as {metadata.issuer!r}: set http.oidc.issuer to that")
        self._metadata = (monotonic(), metadata)
        return metadata

    async def _get(self, client: AsyncOAuth2Client, url: str) -> bytes:
        response = await client.request("GET", url, withhold_token=True)
        response.raise_for_status()
        content: bytes = response.content
        return content

    async def start_sign_in(self, next_path: str) -> tuple[str, str]:
        """Start a sign-in. Return the provider's URL to redirect to, and the cookie value that holds the state."""
        pending = _PendingSignIn(
            state=secrets.token_urlsafe(24),
            nonce=secrets.token_urlsafe(24),
            verifier=secrets.token_urlsafe(48),
            next=next_path,
            at=self._clock(),
        )
        async with self._client() as client:
            metadata = await self._discover(client)
            url, _ = client.create_authorization_url(
                metadata.authorization_endpoint,
                state=pending.state,
                nonce=pending.nonce,
                code_verifier=pending.verifier,
            )
        return url, msgspec.json.encode(pending).hex()

    async def finish_sign_in(self, query: dict[str, str], state_cookie: str) -> tuple[OidcUser, str]:
        """Finish a sign-in, and return the user and the originally requested path.

        Raises `SignInDenied` or one of the exceptions in `_PROVIDER_ERRORS`.
        """
        try:
            pending = from_json(bytes.fromhex(state_cookie), _PendingSignIn)
        except (ValueError, msgspec.MsgspecError):
            raise SignInDenied(
                "The sign-in did not start in this browser, or cookies are blocked: try again."
            ) from None
        if not secrets.compare_digest(pending.state.encode(), query.get("state", "").encode()):
            raise SignInDenied("That response belongs to another sign-in attempt: try again.")
        if not 0 <= self._clock() - pending.at <= _SIGN_IN_TIMEOUT_S:
            raise SignInDenied("The sign-in timed out: try again.")
        if "code" not in query:
            raise SignInDenied(
                f"{self.name} denied the sign-in: {query.get('error_description') or query.get('error')}"
            )
        async with self._client() as client:
            metadata = await self._discover(client)
            token = await client.fetch_token(
                metadata.token_endpoint, code=query["code"], code_verifier=pending.verifier
            )
            claims = await self._verify_id_token(client, metadata, token, pending.nonce)
            if self.oidc.claim not in claims and metadata.userinfo_endpoint:
                response = await client.get(metadata.userinfo_endpoint)
                response.raise_for_status()
                userinfo = from_json(response.content, dict[str, Any])
                if userinfo.get("sub") == claims["sub"]:
                    claims = {**userinfo, **claims}
        role, name = role_from_claims(self.oidc, claims), name_from_claims(self.oidc, claims)
        if role is None:
            log.warning(
                "%s has no role: the claim %s (http.oidc.claim) is %r",
                name,
                self.oidc.claim,
                claims.get(self.oidc.claim),
            )
        return OidcUser(name, str(claims["sub"]), role), pending.next

    async def _verify_id_token(
        self, client: AsyncOAuth2Client, metadata: _ProviderMetadata, token: dict[str, Any], nonce: str
    ) -> dict[str, Any]:
        """Verify the ID token's signature and claims, and return the claims."""
        id_token = token.get("id_token")
        if not isinstance(id_token, str):
            raise ValueError("the response has no id_token")
        decoded: jwt.Token | None = None
        # Providers rotate their keys, so fetch the keys again once if verification fails.
        for refresh in (False, True):
            keys = await self._get_keys(client, metadata, refresh)
            try:
                decoded = jwt.decode(id_token, keys, algorithms=list(_ALGORITHMS))
                break
            except (JoseError, ValueError):
                if refresh:
                    raise
        assert decoded is not None
        claims = CodeIDToken(
            decoded.claims,
            decoded.header,
            options={"iss": {"value": metadata.issuer}, "aud": {"value": self.oidc.client_id}},
            params={"nonce": nonce, "client_id": self.oidc.client_id, "access_token": token.get("access_token")},
        )
        claims.validate(now=int(self._clock()), leeway=_LEEWAY_S)
        return dict(claims)

    async def _get_keys(self, client: AsyncOAuth2Client, metadata: _ProviderMetadata, refresh: bool) -> KeySet:
        if self._keys is None or refresh or monotonic() - self._keys[0] > _CACHE_TTL_S:
            keys = KeySet.import_key_set(msgspec.json.decode(await self._get(client, metadata.jwks_uri)))
            self._keys = (monotonic(), keys)
        return self._keys[1]


def oidc_routes(
    access: AccessManager, site: SiteOrigin, provider: OidcProvider, session_s: float
) -> tuple[HTTPRouteHandler, ...]:
    def provider_error_response(error: Exception) -> Response[str]:
        """Log a provider error and show a generic message, because the user cannot fix the cause."""
        log.error("%s: %s", provider.oidc.issuer, error or type(error).__name__)
        remedy = " You can still sign in with a password." if access.allows_passwords else ""
        message = f"{provider.name} did not respond as expected; see the controller’s log.{remedy}"
        return render_login_form(access, message, 502, oidc=provider.name)

    @get("/login/oidc", include_in_schema=False, opt={"public": True})
    async def leave(request: ApiRequest) -> Response[str]:
        try:
            url, state_cookie = await provider.start_sign_in(request.query_params.get("next", "")[:1000])
        except _PROVIDER_ERRORS as error:
            return provider_error_response(error)
        cookie = site.make_cookie(request, COOKIE, state_cookie, _SIGN_IN_TIMEOUT_S, _COOKIE_PATH)
        return Response("", status_code=303, headers={"Location": url}, cookies=[cookie])

    @get("/login/oidc/callback", include_in_schema=False, opt={"public": True})
    async def come_back(request: ApiRequest) -> Response[str]:
        try:
            query = {key: str(value) for key, value in request.query_params.items()}
            user, next_path = await provider.finish_sign_in(query, auth.get_cookie(request.headers, COOKIE))
            access.on_oidc_answer(user)
            if user.role is None:
                raise SignInDenied(f"You signed in with {provider.name}, but you have no viewer or operator role here.")
        except SignInDenied as error:
            response = render_login_form(access, str(error), 403, oidc=provider.name)
        except _PROVIDER_ERRORS as error:
            response = provider_error_response(error)
        else:
            address, browser = auth.client_address(request), auth.client_browser(request)
            cookies = access.sign_in_oidc(user.name, user.role, address, browser, user.subject)
            response = signed_in_response(access, site, request, cookies, next_path, session_s)
        response.cookies = [*response.cookies, site.make_cookie(request, COOKIE, "", 0, _COOKIE_PATH)]
        return response

    return (leave, come_back)
