"""Tests that no password gets in once `http.oidc.passwords` is false, and that root still does."""

from __future__ import annotations

import argparse
import hashlib
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import msgspec
import pytest

from contract.api_harness import TOKEN, ApiServer
from contract.clients import PAGE_HEADERS, anonymous_client, signed_in
from contract.fake_oidc import PUBLIC_URL, FakeOidcProvider, oidc_settings
from support.accounts_under_test import PASSWORD
from vagus_controller.accounts import console, root_link
from vagus_controller.accounts.files import AccountsFile
from vagus_controller.api.auth import SESSION_COOKIE
from vagus_controller.config import HttpConfig
from vagus_controller.models.records import Refused


@pytest.fixture
def provider() -> Iterator[FakeOidcProvider]:
    with FakeOidcProvider() as provider:
        yield provider


def start(provider: FakeOidcProvider, folder: Path, *, passwords: bool = False, **http: Any) -> ApiServer:
    return ApiServer(folder / "vagus.db", **oidc_settings(provider, folder, passwords=passwords), **http)


def cookie_of(client: httpx2.Client) -> dict[str, str]:
    return {"Cookie": f"{SESSION_COOKIE}={client.cookies[SESSION_COOKIE]}"}


def token_of(client: httpx2.Client) -> dict[str, str]:
    made = client.post("/api/v1/tokens", json={"name": "ci"}, headers=PAGE_HEADERS).json()
    return {"Authorization": f"Bearer {made['secret']}"}


def statuses(server: ApiServer, *credentials: dict[str, str]) -> list[int]:
    return [httpx2.get(f"{server.url}/api/v1/me", headers=each).status_code for each in credentials]


def test_no_password_signs_in(provider: FakeOidcProvider, tmp_path: Path) -> None:
    file = tmp_path / "operator-password"
    file.touch(0o600)
    file.write_text(PASSWORD)
    with start(provider, tmp_path, password_file=str(file)) as server, anonymous_client(server) as client:
        right, wrong = (client.post("/login", data={"user": "operator", "password": each}) for each in (PASSWORD, "x"))
        assert (right.status_code, right.text) == (403, wrong.text)
        assert not client.cookies
        assert client.get("/api/v1/me", auth=("operator", PASSWORD)).status_code == 401
        assert statuses(server, {"Authorization": f"Bearer {PASSWORD}"}) == [401]
        for path in ("/login", "/login/oidc/callback"):
            assert 'type="password"' not in client.get(path).text
        bob = {"name": "bob", "role": "operator", "password": PASSWORD}
        added = client.post("/api/v1/users", json=bob, headers={"Authorization": f"Bearer {TOKEN}"})
        assert (added.status_code, "http.oidc.passwords" in added.text) == (409, True)


def test_only_the_sessions_that_began_with_a_password_end_and_stay_ended(
    provider: FakeOidcProvider, tmp_path: Path
) -> None:
    with start(provider, tmp_path, passwords=True) as server, anonymous_client(server) as local:
        signed_in(local)
        with anonymous_client(server) as ines:
            answer = httpx2.get(ines.get("/login/oidc").headers["location"])
            ines.get(answer.headers["location"].removeprefix(PUBLIC_URL))
            credentials = cookie_of(local), token_of(local), cookie_of(ines), token_of(ines)
        assert statuses(server, *credentials) == [200] * 4
    with start(provider, tmp_path):
        pass
    for passwords in (True, False):
        with start(provider, tmp_path, passwords=passwords) as server:
            assert statuses(server, *credentials) == [401, 200, 200, 200]

    # Release 0.10 hashed these settings. Another hash would stop its users' tokens at the upgrade.
    known = msgspec.to_builtins(oidc_settings(provider, tmp_path)["oidc"])
    fields = ("issuer", "client_id", "client_secret_file", "ca_file", "scopes", "claim", "operators", "viewers")
    policy = hashlib.sha256(msgspec.json.encode({key: known[key] for key in fields})).hexdigest()[:16]
    assert {token.policy for token in AccountsFile(tmp_path).read().tokens} == {"", policy}


def test_root_signs_in_once_with_a_link(provider: FakeOidcProvider, tmp_path: Path) -> None:
    file = tmp_path / "root-token"
    file.touch(0o600)
    file.write_text(TOKEN)
    http, lines = HttpConfig(token_file=str(file), **oidc_settings(provider, tmp_path, passwords=False)), []
    with pytest.raises(Refused, match="sign-in-link"):
        console.run(http, argparse.Namespace(what="set-password", name="operator"), lines.append)
    with start(provider, tmp_path) as server, anonymous_client(server) as client:
        console.run(http, argparse.Namespace(what="sign-in-link"), lines.append)
        assert TOKEN not in "".join(lines)
        (link,) = set(re.findall(r"/login/\S+", "\n".join(lines)))
        assert [client.get(link).status_code for _ in range(2)] == [303, 403]
        me = client.get("/api/v1/me").json()
        assert (me["name"], me["role"], me["has_password"]) == ("root", "operator", False)
        assert server.audit_log[0][:2] == ("root", "sign-in")
        session = cookie_of(client)
    with start(provider, tmp_path) as server, anonymous_client(server) as client:
        assert client.get(link).status_code == 403
        assert statuses(server, session) == [200]


def test_link_must_be_whole_recent_and_from_this_controller(provider: FakeOidcProvider, tmp_path: Path) -> None:
    with start(provider, tmp_path) as server, anonymous_client(server) as client:
        code = root_link.make_code(TOKEN, time.time() + 1)
        for bad in ("", ".", "é.é", code[:-1], f"9{code}", root_link.make_code("another token", time.time() + 1)):
            assert client.get(root_link.PATH, params={"code": bad}).status_code == 403
        server.clock_offset_s = 2 * root_link.LIFETIME_S
        assert client.get(root_link.PATH, params={"code": code}).status_code == 403
        assert not client.cookies
