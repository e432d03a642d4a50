"""Tests OpenID Connect sign-in against a fake provider on loopback."""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest
from joserfc import jwt
from joserfc.jwk import OctKey

from contract.api_harness import ApiServer
from contract.clients import PAGE_HEADERS, anonymous_client, assert_problem, signed_in
from contract.fake_oidc import CLIENT_ID, CLIENT_SECRET, PUBLIC_URL, FakeOidcProvider, new_key, oidc_settings
from vagus_controller.api.auth import SESSION_COOKIE
from vagus_controller.api.oidc import COOKIE as STATE_COOKIE
from vagus_controller.api.oidc import name_from_claims, role_from_claims
from vagus_controller.config import OidcConfig
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_runtime.settings import ConfigError


@pytest.fixture
def provider() -> Iterator[FakeOidcProvider]:
    with FakeOidcProvider() as provider:
        yield provider


@pytest.fixture
def api_server(provider: FakeOidcProvider, tmp_path: Path) -> Iterator[ApiServer]:
    with ApiServer(tmp_path / "vagus.db", **oidc_settings(provider, tmp_path)) as api_server:
        yield api_server


def follow_sign_in(api_server: ApiServer, client: httpx2.Client, next_url: str = "") -> httpx2.Response:
    """Follow the sign-in redirects to the provider and back like a browser, and return the last response."""
    redirect = client.get("/login/oidc", params={"next": next_url} if next_url else None)
    if redirect.status_code != 303:
        return redirect
    authorized = httpx2.get(redirect.headers["location"], timeout=DEFAULT_TIMEOUT_S)
    callback = authorized.headers["location"]
    assert callback.startswith(f"{PUBLIC_URL}/login/oidc/callback?")
    return client.get(callback.removeprefix(PUBLIC_URL))


@pytest.fixture
def client(api_server: ApiServer) -> Iterator[httpx2.Client]:
    with anonymous_client(api_server) as client:
        yield client


def test_oidc_operator_can_sign_in_and_send_commands(
    api_server: ApiServer, client: httpx2.Client, provider: FakeOidcProvider
) -> None:
    assert "Sign in with 127.0.0.1" in client.get("/login").text
    response = follow_sign_in(api_server, client, "/events?subject=a")
    assert (response.status_code, response.headers["location"]) == (303, "/events?subject=a")
    assert STATE_COOKIE not in client.cookies
    me = client.get("/api/v1/me").json()
    assert (me["name"], me["role"], me["origin"], me["has_password"]) == (
        "ines@example.org",
        "operator",
        "oidc",
        False,
    )
    body = {"pair": api_server.operator.view.pairs[0].name}
    assert client.post("/api/v1/failback", json=body, headers=PAGE_HEADERS).status_code == 202
    assert api_server.operator.calls[0][2] == "ines@example.org"
    assert api_server.audit_log[0][:4] == (
        "ines@example.org",
        "sign-in",
        "user ines@example.org",
        "with OpenID Connect, from 127.0.0.1",
    )


def test_oidc_viewer_cannot_send_commands(
    api_server: ApiServer, client: httpx2.Client, provider: FakeOidcProvider
) -> None:
    provider.claims["email"] = "vera@example.org"
    assert follow_sign_in(api_server, client).headers["location"] == "/"
    body = {"pair": api_server.operator.view.pairs[0].name}
    assert_problem(client.post("/api/v1/failback", json=body, headers=PAGE_HEADERS), 403)
    assert api_server.operator.calls == []


@pytest.mark.parametrize(
    "claims", [{"email": "mallory@example.org"}, {"email_verified": False}, {"email": {"ines@example.org": 1}}]
)
def test_oidc_user_without_a_role_is_rejected(
    api_server: ApiServer, client: httpx2.Client, provider: FakeOidcProvider, claims: dict[str, Any]
) -> None:
    provider.claims |= claims
    response = follow_sign_in(api_server, client)
    assert response.status_code == 403
    assert "have no viewer or operator" in response.text
    assert SESSION_COOKIE not in client.cookies


def test_reason_why_the_provider_refused_a_sign_in_is_shown_with_html_escaped(
    api_server: ApiServer, client: httpx2.Client, provider: FakeOidcProvider
) -> None:
    provider.refusal = "not at <b>night</b>"
    response = follow_sign_in(api_server, client)
    assert response.status_code == 403
    assert "not at &lt;b&gt;night&lt;/b&gt;" in response.text


def test_oidc_callback_refuses_a_cookie_that_contains_deeply_nested_json(client: httpx2.Client) -> None:
    cookie = (b'{"x":' + b"[" * 20_000).hex()
    response = client.get("/login/oidc/callback", headers={"Cookie": f"{STATE_COOKIE}={cookie}"})
    assert response.status_code == 403
    assert "did not start in this browser" in response.text


def signed_with_other_key(provider: FakeOidcProvider, claims: dict[str, Any]) -> str:
    return provider.sign(claims, new_key())


def unsigned(_provider: FakeOidcProvider, claims: dict[str, Any]) -> str:
    parts = [
        base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") for part in ({"alg": "none"}, claims)
    ]
    return ".".join([*parts, ""])


def signed_with_client_secret(_provider: FakeOidcProvider, claims: dict[str, Any]) -> str:
    return jwt.encode({"alg": "HS256"}, claims, OctKey.import_key(CLIENT_SECRET))


def signed_with_public_key(provider: FakeOidcProvider, claims: dict[str, Any]) -> str:
    """Forge a token by algorithm confusion: use the provider's public key as an HMAC secret."""
    return jwt.encode(
        {"alg": "HS256", "kid": provider.key.kid}, claims, OctKey.import_key(provider.key.as_bytes(private=False))
    )


def with_claims(**overrides: Any) -> Callable[[FakeOidcProvider, dict[str, Any]], str]:
    def change(provider: FakeOidcProvider, claims: dict[str, Any]) -> str:
        return provider.sign({key: value for key, value in (claims | overrides).items() if value is not None})

    return change


@pytest.mark.parametrize(
    "forge",
    [
        signed_with_other_key,
        unsigned,
        signed_with_client_secret,
        signed_with_public_key,
        with_claims(nonce="another"),
        with_claims(nonce=None),
        with_claims(aud="another client"),
        with_claims(aud=[CLIENT_ID, "another client"], azp="another client"),
        with_claims(iss="http://another.example"),
        with_claims(exp=int(time.time()) - 3600),
        with_claims(exp=None),
        with_claims(sub=None),
        with_claims(iat=int(time.time()) + 3600),
        lambda _provider, _claims: "garbage",
    ],
    ids=[
        "signed with another key",
        "unsigned",
        "signed with the client secret",
        "signed with the public key",
        "wrong nonce",
        "no nonce",
        "for another client",
        "authorized party is another client",
        "wrong issuer",
        "expired",
        "no expiry",
        "no subject",
        "issued in the future",
        "garbage",
    ],
)
@pytest.mark.filterwarnings("ignore::joserfc.errors.SecurityWarning")
def test_forged_or_invalid_id_tokens_are_rejected(
    api_server: ApiServer,
    client: httpx2.Client,
    provider: FakeOidcProvider,
    forge: Callable[[FakeOidcProvider, dict[str, Any]], str],
) -> None:
    provider.forge = lambda claims: forge(provider, claims)
    response = follow_sign_in(api_server, client)
    assert response.status_code == 502
    assert "did not respond as expected" in response.text
    assert SESSION_COOKIE not in client.cookies
    assert_problem(client.get("/api/v1/me"), 401)


def test_callback_without_matching_sign_in_attempt_is_rejected(
    api_server: ApiServer, client: httpx2.Client, provider: FakeOidcProvider
) -> None:
    """Covers a callback from another browser, a replayed callback and an expired one."""
    redirect = client.get("/login/oidc")
    callback = (
        httpx2.get(redirect.headers["location"], timeout=DEFAULT_TIMEOUT_S).headers["location"].removeprefix(PUBLIC_URL)
    )
    with anonymous_client(api_server) as victim:
        assert "did not start in this browser" in victim.get(callback).text
        victim.get("/login/oidc")
        assert "another sign-in attempt" in victim.get(callback).text
        assert SESSION_COOKIE not in victim.cookies
    state_cookie = client.cookies[STATE_COOKIE]
    assert client.get(callback).status_code == 303
    client.cookies.clear()
    replayed = client.get(callback, headers={"Cookie": f"{STATE_COOKIE}={state_cookie}"})
    assert replayed.status_code == 502
    expired = json.loads(bytes.fromhex(state_cookie))
    expired["at"] -= 601
    cookie = {"Cookie": f"{STATE_COOKIE}={json.dumps(expired).encode().hex()}"}
    assert "timed out" in client.get(callback, headers=cookie).text
    assert "did not start in this browser" in client.get(callback, headers={"Cookie": f"{STATE_COOKIE}=zz"}).text


def test_provider_keys_are_refetched_after_rotation(
    api_server: ApiServer, client: httpx2.Client, provider: FakeOidcProvider
) -> None:
    assert follow_sign_in(api_server, client).status_code == 303
    provider.key = new_key()
    provider.public_keys = [provider.key]
    assert follow_sign_in(api_server, client).status_code == 303
    assert provider.requested_paths.count("/keys") == 2
    assert provider.requested_paths.count("/.well-known/openid-configuration") == 1


def test_role_can_come_from_groups_in_userinfo(provider: FakeOidcProvider, tmp_path: Path) -> None:
    http = oidc_settings(provider, tmp_path, claim="groups", operators=("admins",), viewers=("*",))
    provider.userinfo = {"groups": ["users", "admins"]}
    with ApiServer(tmp_path / "vagus.db", **http) as api_server, anonymous_client(api_server) as client:
        assert follow_sign_in(api_server, client).status_code == 303
        assert client.get("/api/v1/me").json()["role"] == "operator"
        provider.userinfo = {"groups": "users"}
        assert follow_sign_in(api_server, client).status_code == 303
        assert client.get("/api/v1/me").json()["role"] == "viewer"


def test_oidc_user_can_reuse_the_token_name_of_a_password_user_with_the_same_name(
    provider: FakeOidcProvider, tmp_path: Path
) -> None:
    provider.claims = {"sub": "1", "preferred_username": "operator", "groups": ["users"]}
    http = oidc_settings(provider, tmp_path, claim="groups", viewers=("*",))
    with (
        ApiServer(tmp_path / "vagus.db", **http) as api_server,
        anonymous_client(api_server) as operator,
        anonymous_client(api_server) as viewer,
    ):
        signed_in(operator)
        follow_sign_in(api_server, viewer)
        for client in (operator, viewer):
            created = client.post("/api/v1/tokens", json={"name": "ci"}, headers=PAGE_HEADERS)
            assert created.status_code == 201, created.text
        assert viewer.post("/api/v1/tokens", json={"name": "ci"}, headers=PAGE_HEADERS).status_code == 409
        oidc_name = viewer.get("/api/v1/me").json()["name"]
        assert oidc_name.startswith("operator@")
        for client, owners in ((operator, ["operator", oidc_name]), (viewer, [oidc_name])):
            assert [each["owner"] for each in client.get("/api/v1/tokens").json()] == owners


def test_changing_the_oidc_settings_revokes_the_sessions_and_tokens_of_oidc_users(
    provider: FakeOidcProvider, tmp_path: Path
) -> None:
    http = oidc_settings(provider, tmp_path)
    with ApiServer(tmp_path / "vagus.db", **http) as api_server, anonymous_client(api_server) as client:
        follow_sign_in(api_server, client)
        session = {"Cookie": f"{SESSION_COOKIE}={client.cookies[SESSION_COOKIE]}"}
        secret = client.post("/api/v1/tokens", json={"name": "ci"}, headers=PAGE_HEADERS).json()["secret"]
        token = {"Authorization": f"Bearer {secret}"}
    for http, status in (
        (oidc_settings(provider, tmp_path), 200),
        (oidc_settings(provider, tmp_path, operators=("bob@example.org",)), 401),
        ({}, 401),
    ):
        with ApiServer(tmp_path / "vagus.db", **http) as api_server, anonymous_client(api_server) as client:
            assert client.get("/api/v1/me", headers=session).status_code == status
            assert client.get("/api/v1/me", headers=token).status_code == status


def test_unreachable_provider_or_issuer_mismatch_returns_502(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with FakeOidcProvider() as provider:
        http = oidc_settings(provider, tmp_path)
    with ApiServer(tmp_path / "vagus.db", **http) as api_server, anonymous_client(api_server) as client:
        response = client.get("/login/oidc")
        assert response.status_code == 502
        assert "You can still sign in with a password" in response.text
        signed_in(client)
    with FakeOidcProvider() as provider:
        http = oidc_settings(provider, tmp_path, issuer=provider.issuer + "/")
        with ApiServer(tmp_path / "vagus.db", **http) as api_server, anonymous_client(api_server) as client:
            assert client.get("/login/oidc").status_code == 502
    assert "set http.oidc.issuer to that" in caplog.text


def test_world_readable_client_secret_file_is_rejected(
    provider: FakeOidcProvider, api_server: ApiServer, tmp_path: Path
) -> None:
    (tmp_path / "oidc-secret").chmod(0o644)
    with pytest.raises(ConfigError, match="chmod 0640"):
        ApiServer(tmp_path / "another.db", **oidc_settings(provider, tmp_path))


OIDC = OidcConfig(issuer="https://id.example.org", client_id="vagus", operators=("a@b", "admins"), viewers=("v",))


@pytest.mark.parametrize(
    ("claims", "name"),
    [
        ({"sub": "7", "email": "a@b", "email_verified": True}, "a@b"),
        # An unverified email or a self-chosen username must not let one user pose as another.
        ({"sub": "7", "email": "a@b"}, "7@id.example.org"),
        ({"sub": "7", "preferred_username": "operator"}, "operator@id.example.org"),
        ({"sub": "7\x1b[31m", "preferred_username": " "}, "7[31m@id.example.org"),
        ({"sub": "x" * 500}, "x" * 64 + "@id.example.org"),
    ],
)
def test_oidc_username_is_the_verified_email_or_else_includes_the_providers_host(
    claims: dict[str, Any], name: str
) -> None:
    assert name_from_claims(OIDC, claims) == name


@pytest.mark.parametrize(
    ("claim", "claims", "role"),
    [
        ("email", {"email": "a@b", "email_verified": True}, "operator"),
        ("email", {"email": "a@b", "email_verified": "true"}, None),
        ("email", {"email": "a@b"}, None),
        ("groups", {"groups": ["v", "admins"]}, "operator"),
        ("groups", {"groups": ["v", 7, None, {}]}, "viewer"),
        ("groups", {"groups": "admins"}, "operator"),
        ("groups", {"groups": {"admins": True}}, None),
        ("groups", {"groups": []}, None),
        ("groups", {}, None),
    ],
)
def test_role_is_derived_from_the_configured_claim(claim: str, claims: dict[str, Any], role: str | None) -> None:
    oidc = OidcConfig(**{field: getattr(OIDC, field) for field in OIDC.__struct_fields__} | {"claim": claim})
    assert role_from_claims(oidc, claims) == role


def new_token(client: httpx2.Client, name: str = "ci") -> dict[str, str]:
    made = client.post("/api/v1/tokens", json={"name": name, "role": "operator"}, headers=PAGE_HEADERS).json()
    assert made["token"]["needs_sign_in"]
    return {"Authorization": f"Bearer {made['secret']}"}


def role_of(api_server: ApiServer, headers: dict[str, str]) -> str | None:
    return httpx2.get(f"{api_server.url}/api/v1/me", headers=headers).json().get("role")


def test_token_lasts_no_longer_than_the_latest_sign_in(api_server: ApiServer, client: httpx2.Client) -> None:
    follow_sign_in(api_server, client)
    token = new_token(client)
    for day, signs_in, role, warnings in (
        (3, False, "operator", []),
        (5, False, "operator", [True]),
        (7.1, False, None, [False]),
        (8, True, "operator", []),
        (300, False, None, []),
    ):
        api_server.clock_offset_s = day * 86_400
        if signs_in:
            follow_sign_in(api_server, client)
        assert role_of(api_server, token) == role, day
        assert [each.works for each in api_server.access.ending_tokens()] == warnings, day


@pytest.mark.parametrize(("groups", "role"), [(["viewers"], "viewer"), ([], None)])
def test_sign_in_with_fewer_rights_limits_earlier_tokens_and_ends_sessions(
    provider: FakeOidcProvider, tmp_path: Path, groups: list[str], role: str | None
) -> None:
    http = oidc_settings(provider, tmp_path, claim="groups", operators=("operators",), viewers=("viewers",))
    with ApiServer(tmp_path / "vagus.db", **http) as server, anonymous_client(server) as laptop:
        provider.claims["groups"] = ["operators"]
        follow_sign_in(server, laptop)
        token, session = new_token(laptop), {"Cookie": f"{SESSION_COOKIE}={laptop.cookies[SESSION_COOKIE]}"}
        for subject, expected in (("a namesake", ("operator", "operator")), ("1", (role, None))):
            provider.claims |= {"sub": subject, "groups": groups}
            with anonymous_client(server) as phone:
                follow_sign_in(server, phone)
                assert subject == "1" or "ci" not in [
                    each["name"] for each in phone.get("/api/v1/tokens").json() if role
                ]
            assert (role_of(server, token), role_of(server, session)) == expected
    with ApiServer(tmp_path / "vagus.db", **http) as server:
        assert (role_of(server, token), role_of(server, session)) == (role, None)


def test_token_from_release_0_9_gets_one_week_however_often_the_controller_restarts(
    provider: FakeOidcProvider, tmp_path: Path
) -> None:
    http, file = oidc_settings(provider, tmp_path), tmp_path / "accounts.json"
    with ApiServer(tmp_path / "vagus.db", **http) as server, anonymous_client(server) as client:
        follow_sign_in(server, client)
        token = new_token(client)
    accounts = json.loads(file.read_text())
    for field in ("subject", "owner_role", "lapses_at"):
        del accounts["tokens"][0][field]
    accounts["tokens"][0]["made_at"] -= 300 * 86_400
    file.write_text(json.dumps(accounts))
    with ApiServer(tmp_path / "vagus.db", **http) as server:
        assert role_of(server, token) == "operator"
    lapses_at = json.loads(file.read_text())["tokens"][0]["lapses_at"]
    with ApiServer(tmp_path / "vagus.db", **http) as server, anonymous_client(server) as client:
        assert json.loads(file.read_text())["tokens"][0]["lapses_at"] == lapses_at
        server.clock_offset_s = 7.1 * 86_400
        assert role_of(server, token) is None
        follow_sign_in(server, client)
        assert role_of(server, token) == "operator"
