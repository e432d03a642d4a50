"""Tests authentication and authorization against the real application, server and account files."""

from __future__ import annotations

import json
import logging
import os
import re
import stat
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest

from contract.api_harness import TOKEN, ApiServer
from contract.clients import PAGE_HEADERS, anonymous_client, assert_problem, read_events, sign_in, signed_in
from support import wording
from support.accounts_under_test import PASSWORD, VIEWER, VIEWER_PASSWORD, make_access, no_audit
from unit.controller.history.store_harness import fill_disk
from vagus_controller.__main__ import main
from vagus_controller.accounts import access as access_module
from vagus_controller.accounts import passwords
from vagus_controller.accounts.access import AccessManager
from vagus_controller.accounts.files import accounts_file
from vagus_controller.accounts.throttle import ADDRESS_LIMIT
from vagus_controller.api import stream
from vagus_controller.api.auth import DEVICE_COOKIE, SESSION_COOKIE
from vagus_controller.api.page import assets
from vagus_controller.config import HttpConfig
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_runtime.settings import ConfigError

BEARER = {"Authorization": f"Bearer {TOKEN}"}
DAY_S = 86_400
# Write requests that viewers may make, because they affect only the viewer's own account.
VIEWER_WRITES = {
    ("post", "/api/v1/me/password"),
    ("post", "/api/v1/tokens"),
    ("delete", "/api/v1/tokens/{token_id}"),
    ("delete", "/api/v1/sessions/{session_id}"),
}


@pytest.fixture
def api_server(tmp_path: Path) -> Iterator[ApiServer]:
    """Start a separate server for each test case, because these tests change the accounts in `tmp_path`."""
    with ApiServer(tmp_path / "vagus.db") as api_server:
        yield api_server


@pytest.fixture
def new_browser(api_server: ApiServer) -> Iterator[Callable[[], httpx2.Client]]:
    """Provide a factory for HTTP clients that each have their own cookie jar."""
    clients = []

    def create() -> httpx2.Client:
        clients.append(anonymous_client(api_server))
        return clients[-1]

    yield create
    for client in clients:
        client.close()


def cookie_header(client: httpx2.Client) -> dict[str, str]:
    return {"Cookie": f"{SESSION_COOKIE}={client.cookies[SESSION_COOKIE]}"}


ClientFactory = Callable[[], httpx2.Client]

# --- Signing in and out ----------------------------------------------------------------------------------------------


def test_session_cookie_authorizes_commands_only_from_the_controllers_own_page(
    api_server: ApiServer, new_browser: ClientFactory
) -> None:
    client = new_browser()
    response = sign_in(client)
    cookies = {cookie.partition("=")[0]: cookie for cookie in response.headers.get_list("set-cookie")}
    assert set(cookies) == {SESSION_COOKIE, DEVICE_COOKIE}
    for cookie in cookies.values():
        assert "HttpOnly" in cookie
        assert "samesite=lax" in cookie.lower()
    assert "Path=/;" in cookies[SESSION_COOKIE] + ";"
    assert client.get("/").status_code == 200
    assert client.get("/api/v1/fleet").status_code == 200
    body = {"pair": api_server.operator.view.pairs[0].name}
    for headers in (
        {},
        PAGE_HEADERS | {"Origin": "http://evil.example"},
        PAGE_HEADERS | {"Sec-Fetch-Site": "cross-site"},
        PAGE_HEADERS | {"Sec-Fetch-Site": "same-site"},
    ):
        assert_problem(client.post("/api/v1/failback", json=body, headers=headers), 403)
    assert api_server.operator.calls == []
    for headers in (
        PAGE_HEADERS,
        PAGE_HEADERS | {"Origin": api_server.url},
        PAGE_HEADERS | {"Sec-Fetch-Site": "same-origin"},
    ):
        assert client.post("/api/v1/failback", json=body, headers=headers).status_code == 202
    assert {call[2] for call in api_server.operator.calls} == {"operator"}


def test_sign_out_invalidates_copies_of_the_session_cookie(api_server: ApiServer, new_browser: ClientFactory) -> None:
    client = signed_in(new_browser())
    copy = cookie_header(client)
    assert new_browser().get("/api/v1/me", headers=copy).json()["name"] == "operator"
    response = client.post("/logout")
    assert (response.status_code, response.headers["location"]) == (303, "/login")
    assert SESSION_COOKIE not in client.cookies
    assert_problem(new_browser().get("/api/v1/me", headers=copy), 401)
    assert [line[1] for line in api_server.audit_log] == ["sign-in", "sign-out"]


def test_signing_in_again_ends_the_previous_session(new_browser: ClientFactory) -> None:
    client = signed_in(new_browser())
    first = cookie_header(client)
    signed_in(client, VIEWER, VIEWER_PASSWORD)
    assert client.get("/api/v1/me").json()["name"] == VIEWER
    assert_problem(new_browser().get("/api/v1/me", headers=first), 401)


def test_cross_site_sign_in_and_sign_out_are_rejected(new_browser: ClientFactory) -> None:
    client = signed_in(new_browser())
    for headers in ({"Origin": "http://evil.example"}, {"Sec-Fetch-Site": "cross-site"}):
        assert_problem(sign_in(new_browser(), headers=headers), 403)
        assert_problem(client.post("/logout", headers=headers), 403)
    assert client.get("/api/v1/me").status_code == 200


def test_sign_in_gives_the_same_response_for_an_unknown_user_and_a_wrong_password(
    api_server: ApiServer, new_browser: ClientFactory
) -> None:
    responses = [
        sign_in(new_browser(), user, password)
        for user, password in (("operator", "not it"), ("nobody", PASSWORD), ("", ""), ("x" * 5000, "y" * 5000))
    ]
    assert {response.status_code for response in responses} == {403}
    assert len({response.text for response in responses}) == 1
    assert all("set-cookie" not in response.headers for response in responses)
    # Unknown usernames stay out of the audit log, because a user may have typed a password in that field.
    assert [line[:3] for line in api_server.audit_log] == [("the page", "sign-in", "user operator")]
    assert "nobody" not in str(api_server.audit_log)


@pytest.mark.parametrize(
    ("next_url", "place"),
    [
        ("/account?tab=1#x", "/account?tab=1#x"),
        ("", "/"),
        ("https://evil.example/", "/"),
        ("//evil.example/", "/"),
        ("/\\evil.example/", "/"),
        ("javascript:alert(1)", "/"),
        ("/a\r\nSet-Cookie: x=y", "/"),
    ],
)
def test_sign_in_redirects_only_to_local_urls(new_browser: ClientFactory, next_url: str, place: str) -> None:
    client = new_browser()
    response = client.post("/login", data={"user": "operator", "password": PASSWORD, "next": next_url})
    assert (response.status_code, response.headers["location"]) == (303, place)
    assert "x" not in client.cookies


def test_login_page_escapes_the_next_parameter(new_browser: ClientFactory) -> None:
    text = new_browser().get("/login", params={"next": '/"><script>alert(1)</script>'}).text
    assert "<script>" not in text
    assert 'value="/&quot;&gt;' in text


# --- Password guessing -----------------------------------------------------------------------------------------------


def test_password_guessing_is_throttled_except_for_browsers_that_signed_in_before(
    api_server: ApiServer, new_browser: ClientFactory
) -> None:
    known_browser = signed_in(new_browser())
    attacker = new_browser()
    wrong = [sign_in(attacker, password=f"guess {number}") for number in range(int(ADDRESS_LIMIT[0]) + 1)]
    assert [response.status_code for response in wrong] == [403] * (len(wrong) - 1) + [429]
    assert 1 <= int(wrong[-1].headers["retry-after"]) <= ADDRESS_LIMIT[1] + 1
    assert f"try again in {wrong[-1].headers['retry-after']} s" in wrong[-1].text
    # An unknown browser is throttled even with the right password. Otherwise the response would confirm the guess.
    assert sign_in(attacker).status_code == 429
    known_browser.post("/logout")
    signed_in(known_browser)
    assert len([line for line in api_server.audit_log if line[-1] == "refused"]) == 1


def test_forged_forwarded_for_header_does_not_evade_throttling(
    api_server: ApiServer, new_browser: ClientFactory
) -> None:
    client = new_browser()
    statuses = [
        sign_in(client, password="guess", headers={"X-Forwarded-For": f"203.0.113.{number}"}).status_code
        for number in range(int(ADDRESS_LIMIT[0]) + 1)
    ]
    assert statuses[-1] == 429
    assert "from 127.0.0.1" in api_server.audit_log[0][3]


def test_password_checks_run_off_the_event_loop_with_limited_concurrency(
    api_server: ApiServer, new_browser: ClientFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(passwords, "_MAX_WAITING", 1)
    entered, proceed = threading.Event(), threading.Event()

    def slow(password: str, stored: str) -> bool:
        entered.set()
        return proceed.wait(20) and password == PASSWORD

    monkeypatch.setattr(passwords, "verify_password", slow)
    responses: list[httpx2.Response] = []
    first = threading.Thread(target=lambda: responses.append(sign_in(new_browser())))
    first.start()
    assert entered.wait(20)
    assert new_browser().get("/healthz").status_code == 200
    assert sign_in(new_browser()).status_code == 503
    proceed.set()
    first.join(20)
    assert [response.status_code for response in responses] == [303]


# --- Roles -----------------------------------------------------------------------------------------------------------


def list_routes(client: httpx2.Client) -> list[tuple[str, str]]:
    """Return every (method, path) in the served OpenAPI document."""
    paths = client.get("/api/v1/openapi.json", headers=BEARER).json()["paths"]
    return [(method, path) for path, methods in paths.items() for method in methods]


def test_viewer_can_read_fleet_data_but_not_send_commands(api_server: ApiServer, new_browser: ClientFactory) -> None:
    viewer = signed_in(new_browser(), VIEWER, VIEWER_PASSWORD)
    token = viewer.post("/api/v1/tokens", json={"name": "board"}, headers=PAGE_HEADERS).json()["secret"]
    commands = [route for route in list_routes(viewer) if route[0] != "get" and route not in VIEWER_WRITES]
    assert len(commands) >= 9
    for method, path in commands:
        for headers in (PAGE_HEADERS, {"Authorization": f"Bearer {token}"}):
            client = viewer if headers == PAGE_HEADERS else new_browser()
            response = client.request(method, re.sub(r"\{\w+\}", "1", path), json={}, headers=headers)
            assert wording.NEEDS_OPERATOR in assert_problem(response, 403), path
    assert api_server.operator.calls == []
    fleet = api_server.operator.view
    for path in ("fleet", "nodes", f"links/{fleet.pairs[0].name}", "events", "ledger", "why/fleet", "plans", "drills"):
        assert viewer.get(f"/api/v1/{path}").status_code == 200, path
    assert viewer.get("/metrics").status_code == 200
    assert viewer.get("/account").status_code == 200
    assert "only operators can list users" in assert_problem(viewer.get("/api/v1/users"), 403)


def test_me_endpoint_returns_the_callers_identity_and_role(new_browser: ClientFactory) -> None:
    assert signed_in(new_browser()).get("/api/v1/me").json() == {
        "name": "operator",
        "role": "operator",
        "origin": "password",
        "via": "session",
        "has_password": True,
        "manages": True,
        "allows_passwords": True,
    }
    viewer = signed_in(new_browser(), VIEWER, VIEWER_PASSWORD)
    assert viewer.get("/api/v1/me").json()["role"] == "viewer"
    file_token_user = new_browser().get("/api/v1/me", headers=BEARER | {"X-Vagus-Who": "ines@desk"}).json()
    assert (file_token_user["name"], file_token_user["role"], file_token_user["via"]) == (
        "ines@desk",
        "operator",
        "file",
    )


# --- Users -----------------------------------------------------------------------------------------------------------


def test_operator_can_create_update_and_remove_users(
    api_server: ApiServer, new_browser: ClientFactory, tmp_path: Path
) -> None:
    operator = signed_in(new_browser())
    bob = {"name": "bob", "role": "viewer", "password": "bobs own password"}
    assert operator.post("/api/v1/users", json=bob, headers=PAGE_HEADERS).status_code == 201
    assert [user["name"] for user in operator.get("/api/v1/users").json()] == ["bob", "operator", VIEWER]
    assert bob["password"] not in (tmp_path / "accounts.json").read_text()
    client = signed_in(new_browser(), "bob", bob["password"])
    pause = {"scope": "fleet", "for_s": 60}
    assert_problem(client.post("/api/v1/pauses", json=pause, headers=PAGE_HEADERS), 403)
    # A role change applies immediately to open sessions.
    assert (
        operator.put("/api/v1/users/bob", json={"role": "operator"}, headers=PAGE_HEADERS).json()["role"] == "operator"
    )
    assert client.post("/api/v1/pauses", json=pause, headers=PAGE_HEADERS).status_code == 201
    assert operator.put("/api/v1/users/bob", json={"password": "another one"}, headers=PAGE_HEADERS).status_code == 200
    assert_problem(client.get("/api/v1/me"), 401)
    client = signed_in(new_browser(), "bob", "another one")
    assert operator.delete("/api/v1/users/bob", headers=PAGE_HEADERS).status_code == 204
    assert_problem(client.get("/api/v1/me"), 401)
    assert sign_in(new_browser(), "bob", "another one").status_code == 403
    changes = [
        (author, subject, reason) for author, action, subject, reason, _ in api_server.audit_log if action == "accounts"
    ]
    assert changes == [
        ("operator", "user bob", "created as viewer"),
        ("operator", "user bob", "role changed to operator (was viewer)"),
        ("operator", "user bob", wording.NEW_PASSWORD),
        ("operator", "user bob", f"removed, {wording.USER_REMOVED}"),
    ]


def test_invalid_user_changes_return_descriptive_errors(new_browser: ClientFactory) -> None:
    operator = signed_in(new_browser())
    new_user = {"name": VIEWER, "role": "viewer", "password": "a long password"}
    assert "already" in assert_problem(operator.post("/api/v1/users", json=new_user, headers=PAGE_HEADERS), 409)
    assert "name" in assert_problem(
        operator.post("/api/v1/users", json=new_user | {"name": "Bob"}, headers=PAGE_HEADERS), 400
    )
    assert "password" in assert_problem(
        operator.post("/api/v1/users", json=new_user | {"password": "short"}, headers=PAGE_HEADERS), 400
    )
    easy = new_user | {"name": "bob", "password": "aaaaaaaaaaaa"}
    assert "too easy" in assert_problem(operator.post("/api/v1/users", json=easy, headers=PAGE_HEADERS), 409)
    assert "last operator" in assert_problem(operator.delete("/api/v1/users/operator", headers=PAGE_HEADERS), 409)
    assert "no user 'bob'" in assert_problem(operator.delete("/api/v1/users/bob", headers=PAGE_HEADERS), 404)
    assert "no user 'bob'" in assert_problem(
        operator.put("/api/v1/users/bob", json={"role": "viewer"}, headers=PAGE_HEADERS), 404
    )


def test_changing_own_password_ends_other_sessions(new_browser: ClientFactory) -> None:
    current, other = (signed_in(new_browser(), VIEWER, VIEWER_PASSWORD) for _ in range(2))
    wrong = {"old": "not it", "new": "something else"}
    assert "wrong password" in assert_problem(
        current.post("/api/v1/me/password", json=wrong, headers=PAGE_HEADERS), 403
    )
    right = {"old": VIEWER_PASSWORD, "new": "something else"}
    assert current.post("/api/v1/me/password", json=right, headers=PAGE_HEADERS).status_code == 204
    assert current.get("/api/v1/me").status_code == 200
    assert_problem(other.get("/api/v1/me"), 401)
    assert sign_in(new_browser(), VIEWER, VIEWER_PASSWORD).status_code == 403
    signed_in(new_browser(), VIEWER, "something else")
    assert_problem(new_browser().post("/api/v1/me/password", json=right, headers=BEARER), 403)


# --- API tokens -----------------------------------------------------------------------------------------------------


def test_api_token_is_shown_only_once_and_works_until_it_is_revoked(
    api_server: ApiServer, new_browser: ClientFactory, tmp_path: Path
) -> None:
    operator = signed_in(new_browser())
    created = operator.post("/api/v1/tokens", json={"name": "ci", "role": "operator"}, headers=PAGE_HEADERS)
    assert created.status_code == 201
    secret, token = created.json()["secret"], created.json()["token"]
    assert (token["name"], token["role"], token["owner"], token["used_at"]) == ("ci", "operator", "operator", None)
    assert operator.get("/api/v1/tokens").json() == [token]
    bearer = {"Authorization": f"Bearer {secret}"}
    assert new_browser().post("/api/v1/pauses", json={"scope": "fleet", "for_s": 60}, headers=bearer).status_code == 201
    assert api_server.operator.calls[0][3] == "operator by token ci"
    [listed] = operator.get("/api/v1/tokens").json()
    assert listed["used_at"] == pytest.approx(token["made_at"], abs=60)
    assert secret not in operator.get("/api/v1/tokens").text
    assert operator.delete(f"/api/v1/tokens/{token['id']}", headers=PAGE_HEADERS).status_code == 204
    assert_problem(new_browser().get("/api/v1/fleet", headers=bearer), 401)
    assert_problem(operator.delete(f"/api/v1/tokens/{token['id']}", headers=PAGE_HEADERS), 404)
    api_server.stop()
    for file in (*tmp_path.glob("*.json"), *tmp_path.glob("vagus.db*")):
        assert secret.encode() not in file.read_bytes(), file
    assert [line[2:4] for line in api_server.audit_log if line[1] == "accounts"] == [
        ("token ci", "created as operator, until revoked"),
        ("token ci", "revoked"),
    ]


def test_api_token_stops_working_when_it_expires_or_its_owner_is_removed(
    api_server: ApiServer, new_browser: ClientFactory
) -> None:
    operator, viewer = signed_in(new_browser()), signed_in(new_browser(), VIEWER, VIEWER_PASSWORD)
    body = {"name": "short", "expires_in_s": 3600}
    short_lived = {
        "Authorization": f"Bearer {viewer.post('/api/v1/tokens', json=body, headers=PAGE_HEADERS).json()['secret']}"
    }
    body = {"name": "long"}
    long_lived = {
        "Authorization": f"Bearer {viewer.post('/api/v1/tokens', json=body, headers=PAGE_HEADERS).json()['secret']}"
    }
    assert new_browser().get("/api/v1/me", headers=short_lived).status_code == 200
    api_server.clock_offset_s = 3601
    assert_problem(new_browser().get("/api/v1/me", headers=short_lived), 401)
    assert new_browser().get("/api/v1/me", headers=long_lived).status_code == 200
    operator.delete(f"/api/v1/users/{VIEWER}", headers=PAGE_HEADERS)
    assert_problem(new_browser().get("/api/v1/me", headers=long_lived), 401)


def test_api_token_never_has_more_rights_than_its_owner(new_browser: ClientFactory) -> None:
    operator, viewer = signed_in(new_browser()), signed_in(new_browser(), VIEWER, VIEWER_PASSWORD)
    body = {"name": "mine", "role": "operator"}
    assert "with more rights than a viewer" in assert_problem(
        viewer.post("/api/v1/tokens", json=body, headers=PAGE_HEADERS), 409
    )
    operator.put(f"/api/v1/users/{VIEWER}", json={"role": "operator"}, headers=PAGE_HEADERS)
    bearer = {
        "Authorization": f"Bearer {viewer.post('/api/v1/tokens', json=body, headers=PAGE_HEADERS).json()['secret']}"
    }
    assert new_browser().get("/api/v1/me", headers=bearer).json()["role"] == "operator"
    operator.put(f"/api/v1/users/{VIEWER}", json={"role": "viewer"}, headers=PAGE_HEADERS)
    assert new_browser().get("/api/v1/me", headers=bearer).json()["role"] == "viewer"


def test_only_operators_can_list_or_revoke_other_users_tokens(new_browser: ClientFactory) -> None:
    operator, viewer = signed_in(new_browser()), signed_in(new_browser(), VIEWER, VIEWER_PASSWORD)
    operator_token_id = operator.post("/api/v1/tokens", json={"name": "ci"}, headers=PAGE_HEADERS).json()["token"]["id"]
    viewer_token_id = viewer.post("/api/v1/tokens", json={"name": "board"}, headers=PAGE_HEADERS).json()["token"]["id"]
    assert [token["id"] for token in viewer.get("/api/v1/tokens").json()] == [viewer_token_id]
    assert_problem(viewer.delete(f"/api/v1/tokens/{operator_token_id}", headers=PAGE_HEADERS), 404)
    assert [token["id"] for token in operator.get("/api/v1/tokens").json()] == [operator_token_id, viewer_token_id]
    assert operator.delete(f"/api/v1/tokens/{viewer_token_id}", headers=PAGE_HEADERS).status_code == 204


def test_api_token_cannot_manage_users_or_tokens(new_browser: ClientFactory) -> None:
    created = new_browser().post("/api/v1/tokens", json={"name": "ci", "role": "operator"}, headers=BEARER).json()
    assert created["token"]["owner"] == "-"
    bearer, client = {"Authorization": f"Bearer {created['secret']}"}, new_browser()
    new_user = {"name": "bob", "role": "operator", "password": "a long password"}
    for response in (
        client.post("/api/v1/tokens", json={"name": "more"}, headers=bearer),
        client.delete(f"/api/v1/tokens/{created['token']['id']}", headers=bearer),
        client.post("/api/v1/users", json=new_user, headers=bearer),
        client.put(f"/api/v1/users/{VIEWER}", json={"password": "a long password"}, headers=bearer),
        client.delete(f"/api/v1/users/{VIEWER}", headers=bearer),
    ):
        assert f"an API token {wording.TOKEN_FORBIDDEN}" in assert_problem(response, 403)


# --- Session lifetime ------------------------------------------------------------------------------------------------


def test_session_survives_restart_and_expires_at_maximum_age(
    new_browser: ClientFactory, api_server: ApiServer, tmp_path: Path
) -> None:
    client = signed_in(new_browser())
    cookie = cookie_header(client)
    api_server.stop()
    assert client.cookies[SESSION_COOKIE] not in (tmp_path / "sessions.json").read_text()
    assert stat.S_IMODE((tmp_path / "sessions.json").stat().st_mode) == 0o600
    with (
        ApiServer(tmp_path / "vagus.db") as restarted,
        httpx2.Client(base_url=restarted.url, headers=cookie, timeout=DEFAULT_TIMEOUT_S) as returning,
    ):
        assert returning.get("/api/v1/me").json()["name"] == "operator"
        for day in range(8):
            restarted.clock_offset_s = 0.9 * day * DAY_S
            assert returning.get("/api/v1/me").status_code == 200
        restarted.clock_offset_s += 2 * DAY_S
        assert_problem(returning.get("/api/v1/me"), 401)


def test_idle_session_expires_after_a_day(new_browser: ClientFactory, api_server: ApiServer) -> None:
    client = signed_in(new_browser())
    api_server.clock_offset_s = DAY_S + 120
    assert_problem(client.get("/api/v1/me"), 401)
    location = client.get("/events?subject=pi1").headers["location"]
    assert location == "/login?next=%2Fevents%3Fsubject%3Dpi1&over=1"
    assert "Your session has expired." in client.get(location).text


def test_event_stream_closes_when_its_session_ends(
    api_server: ApiServer, new_browser: ClientFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "PING_AFTER_S", 0.05)
    client = signed_in(new_browser(), VIEWER, VIEWER_PASSWORD)
    with client.stream("GET", "/api/v1/stream") as response:
        lines = response.iter_lines()
        read_events(lines, 1)
        signed_in(new_browser()).delete(f"/api/v1/users/{VIEWER}", headers=PAGE_HEADERS)
        # The server closes the stream, so this loop terminates.
        assert [line for line in lines if line.startswith("event: fleet")] == []
    assert_problem(client.get("/api/v1/stream"), 401)


def test_open_event_stream_keeps_its_session_alive(
    api_server: ApiServer, new_browser: ClientFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "PING_AFTER_S", 0.05)
    client = signed_in(new_browser())
    with client.stream("GET", "/api/v1/stream") as response:
        lines = response.iter_lines()
        read_events(lines, 1)
        for _ in range(3):
            api_server.clock_offset_s += DAY_S / 2
            for _ in range(4):
                next(line for line in lines if line == "event: ping")
    assert client.get("/api/v1/me").status_code == 200


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[None]:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "vagus-test", tmp_path], check=True)
    yield
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


@pytest.mark.usefixtures("small_disk")
def test_full_disk_is_reported_and_sessions_keep_working(
    api_server: ApiServer, new_browser: ClientFactory, tmp_path: Path
) -> None:
    client = signed_in(new_browser())
    until((tmp_path / "sessions.json").exists, "the session to be saved")
    fill_disk(tmp_path / "ballast")
    other = signed_in(new_browser())
    until(lambda: any("No space left" in text for text in api_server.access.problems), "the problem to be reported")
    new_user = {"name": "bob", "role": "viewer", "password": "a long password"}
    detail = assert_problem(client.post("/api/v1/users", json=new_user, headers=PAGE_HEADERS), 503)
    assert "nothing was changed: No space left" in detail
    assert client.get("/api/v1/me").status_code == other.get("/api/v1/me").status_code == 200
    assert len(client.get("/api/v1/users").json()) == 2
    (tmp_path / "ballast").unlink()
    assert client.post("/api/v1/users", json=new_user, headers=PAGE_HEADERS).status_code == 201
    until(lambda: api_server.access.problems == [], "saving to succeed again")


# --- First start and configuration -----------------------------------------------------------------------------------


def start_access(directory: Path, **http: Any) -> AccessManager:
    access = AccessManager(HttpConfig(token_file=str(directory / "token"), **http), TOKEN, no_audit)
    access.start()
    return access


def test_first_password_goes_to_a_private_file_and_not_to_the_log(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.ERROR, "vagus")
    start_access(tmp_path)
    file, accounts = tmp_path / "first-password", tmp_path / "accounts.json"
    password = file.read_text().strip()
    assert str(file) in caplog.text
    assert password not in caplog.text + accounts.read_text()
    assert {stat.S_IMODE(path.stat().st_mode) for path in (file, accounts)} == {0o600}
    caplog.clear()
    start_access(tmp_path)
    assert caplog.text == ""
    with ApiServer(tmp_path / "vagus.db") as api_server, anonymous_client(api_server) as client:
        signed_in(client, "operator", password)
        assert file.exists(), "other changes to the accounts must keep the file"
        change = {"old": password, "new": "a password of my own"}
        assert client.post("/api/v1/me/password", json=change, headers=PAGE_HEADERS).is_success
    assert not file.exists()


def test_password_that_comes_from_a_file_cannot_be_changed_through_the_api(tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.touch(0o600)
    for password in ("the first one", "the second one"):
        file.write_text(password + "\n")
        with ApiServer(tmp_path / "vagus.db", password_file=str(file)) as api_server:
            client = signed_in(anonymous_client(api_server), "operator", password)
            change = {"old": password, "new": "a third one"}
            detail = assert_problem(client.post("/api/v1/me/password", json=change, headers=PAGE_HEADERS), 409)
            assert "http.password_file" in detail
            assert "http.password_file" in assert_problem(
                client.delete("/api/v1/users/operator", headers=PAGE_HEADERS), 409
            )
            client.close()
    assert not (tmp_path / "first-password").exists()
    file.write_text("short")
    with pytest.raises(ConfigError, match="10 to 200 characters") as error:
        start_access(tmp_path, password_file=str(file))
    assert "short" not in str(error.value)
    file.chmod(0o644)
    with pytest.raises(ConfigError, match="chmod 0640"):
        start_access(tmp_path, password_file=str(file))


@pytest.mark.parametrize("damage", ["", "{", '{"users":[{"name":1}]}', "\x00" * 100])
def test_api_token_still_works_when_the_accounts_file_is_corrupt(tmp_path: Path, damage: str) -> None:
    file = tmp_path / "accounts.json"
    file.touch(0o600)
    file.write_text(damage)
    with ApiServer(tmp_path / "vagus.db") as api_server, anonymous_client(api_server) as client:
        assert sign_in(client).status_code == 403
        assert client.get("/api/v1/fleet", headers=BEARER).status_code == 200
        new_user = {"name": "bob", "role": "viewer", "password": "a long password"}
        detail = assert_problem(client.post("/api/v1/users", json=new_user, headers=BEARER), 503)
        assert str(file) in detail
        [reported] = api_server.access.problems
        assert str(file) in reported
        assert "move" in reported
    assert file.read_text() == damage


def test_one_damaged_account_without_a_copy_locks_out_only_its_user(tmp_path: Path) -> None:
    make_access(tmp_path, TOKEN)
    file = accounts_file(tmp_path)
    file.copies.remove()
    file.path.write_text(file.path.read_text().replace('"viewer"', '"viewEr"'))
    with ApiServer(tmp_path / "vagus.db") as api_server, anonymous_client(api_server) as client:
        refused = sign_in(client, VIEWER, VIEWER_PASSWORD)
        assert (refused.status_code, file.name in refused.text) == (403, True)
        assert sign_in(client).status_code == 303


def test_accounts_written_by_a_newer_release_survive_a_downgrade(tmp_path: Path) -> None:
    """Simulate a rollback to an older release, a restart, and then another upgrade to the newer release."""
    with ApiServer(tmp_path / "vagus.db") as api_server, anonymous_client(api_server) as client:
        signed_in(client)
    files = [tmp_path / name for name in ("accounts.json", "sessions.json")]
    for file in files:
        file.write_text(json.dumps(json.loads(file.read_text()) | {"v": 2, "groups": {"night": ["vera"]}}))
    untouched = [file.read_bytes() for file in files]
    access = start_access(tmp_path)
    password = (tmp_path / "first-password").read_text().strip()
    [note] = access.notes
    assert f"{files[0]}: {wording.NEWER_FORMAT}" in note
    for _ in range(2):
        with ApiServer(tmp_path / "vagus.db") as api_server, anonymous_client(api_server) as client:
            response = sign_in(client, VIEWER, VIEWER_PASSWORD)
            assert (response.status_code, "users can sign in" in response.text) == (403, True)
            assert sign_in(client, "operator", password).status_code == 303
            assert (api_server.access.problems, api_server.access.notes) == ([], [note])
    assert [file.read_bytes() for file in files] == untouched
    for file in files:
        file.write_text(json.dumps(json.loads(file.read_text()) | {"v": 1}))
    with ApiServer(tmp_path / "vagus.db") as api_server, anonymous_client(api_server) as client:
        assert sign_in(client, VIEWER, VIEWER_PASSWORD).status_code == 303
        assert api_server.access.notes == []


def test_operator_account_exists_even_if_directory_is_unwritable(tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.touch(0o600)
    file.write_text("the first one\n")
    access = start_access(tmp_path / "nowhere", password_file=str(file))
    assert access.user("operator") is not None
    assert "changes to users are not saved" in access.problems[0]


def test_first_operator_is_created_only_once_its_password_can_be_saved(tmp_path: Path) -> None:
    file = tmp_path / "first-password"
    file.mkdir()
    [problem] = start_access(tmp_path).problems
    assert f"{file}: cannot be written" in problem
    assert not (tmp_path / "accounts.json").exists()
    file.rmdir()
    assert start_access(tmp_path).user("operator") is not None
    assert file.is_file()


def test_corrupt_sessions_file_is_replaced(tmp_path: Path) -> None:
    file = tmp_path / "sessions.json"
    file.touch(0o600)
    file.write_text("{")
    with ApiServer(tmp_path / "vagus.db") as api_server, anonymous_client(api_server) as client:
        signed_in(client)
    assert json.loads(file.read_text())["sessions"]


# --- The vagus-controller users command ------------------------------------------------------------------------------


@pytest.fixture
def console(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Callable[..., Any]:
    """Return a function that runs `vagus-controller users …` and returns (exit code, output)."""
    config = tmp_path / "controller.toml"
    config.write_text(
        f'fleet = "f"\nname = "c"\nfleet_key_file = "{tmp_path}/key"\n[http]\ntoken_file = "{tmp_path}/token"\n'
        '[mqtt]\n[[mqtt.brokers]]\nhost = "127.0.0.1"\n'
    )

    def run(*arguments: str, stdin: str = "") -> tuple[int, str]:
        source, sink = os.pipe()
        os.write(sink, f"{stdin}\n".encode())
        os.close(sink)
        with os.fdopen(source) as stream:
            monkeypatch.setattr("sys.stdin", stream)
            code = main(["users", *arguments, "--config", str(config)])
        captured = capsys.readouterr()
        return code, captured.out + captured.err

    return run


def test_users_command_changes_accounts_of_a_running_controller(
    api_server: ApiServer, new_browser: ClientFactory, console: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(access_module, "_RELOAD_INTERVAL_S", 0.0)
    code, output = console("add", "bob", "--role", "viewer", stdin="bobs own password")
    assert (code, "bob created as viewer" in output) == (0, True)
    client = signed_in(new_browser(), "bob", "bobs own password")
    assert console("set-role", "bob", "--role", "operator")[0] == 0
    assert client.get("/api/v1/me").json()["role"] == "operator"
    token = client.post("/api/v1/tokens", json={"name": "ci"}, headers=PAGE_HEADERS).json()
    _, listed = console("list")
    assert re.search(r"^bob +operator", listed, re.MULTILINE)
    assert token["token"]["id"] in listed
    entries = json.loads(console("list", "--json")[1])
    assert [(user["name"], user["role"]) for user in entries["users"] if user["name"] == "bob"] == [("bob", "operator")]
    assert entries["tokens"] == [
        {"id": token["token"]["id"], "name": "ci", "role": "viewer", "owner": "bob"}
        | {"expires_at": entries["tokens"][0]["expires_at"]}
    ]
    assert console("revoke-token", token["token"]["id"])[0] == 0
    assert_problem(new_browser().get("/api/v1/me", headers={"Authorization": f"Bearer {token['secret']}"}), 401)
    assert console("set-password", "bob", stdin="a new password")[0] == 0
    assert_problem(client.get("/api/v1/me"), 401)
    signed_in(new_browser(), "bob", "a new password")
    assert console("remove", "bob")[0] == 0
    assert sign_in(new_browser(), "bob", "a new password").status_code == 403
    entries = [line[3] for line in api_server.audit_log if line[0] == "vagus-controller users"]
    assert [reason.partition(",")[0] for reason in entries] == [
        "created as viewer",
        "role changed to operator (was viewer)",
        wording.NEW_PASSWORD,
        "removed",
    ]


@pytest.mark.parametrize(
    ("arguments", "typed", "expected"),
    [
        (["add", "Bob", "--role", "viewer"], "a long password", "a username must be"),
        (["add", "bob", "--role", "viewer"], "short", "10 to 200 characters; nothing was changed"),
        (["add", "operator", "--role", "viewer"], "a long password", "user operator already"),
        (["set-password", "bob"], "a long password", "'bob' not found"),
        (["remove", "operator"], "", "operator is the last operator"),
        (["revoke-token", "x"], "", "'x' not found"),
    ],
)
def test_users_command_reports_errors_without_traceback(
    api_server: ApiServer, console: Callable[..., Any], arguments: list[str], typed: str, expected: str
) -> None:
    code, output = console(*arguments, stdin=typed)
    assert code == 1
    assert expected in output
    assert "Traceback" not in output


def test_users_command_refuses_to_add_a_viewer_before_the_controllers_first_start(
    console: Callable[..., Any], tmp_path: Path
) -> None:
    assert "creates the first one when it starts" in console("list")[1]
    assert "start the controller once" in console("add", "bob", "--role", "viewer", stdin="a long password")[1]
    code, output = console("add", "ines", "--role", "operator", stdin="a long password")
    assert (code, "ines created" in output) == (0, True)
    with ApiServer(tmp_path / "vagus.db") as api_server, anonymous_client(api_server) as client:
        signed_in(client, "ines", "a long password")


# --- Reverse proxies and security headers ----------------------------------------------------------------------------


def test_session_cookie_is_marked_secure_behind_a_reverse_proxy(tmp_path: Path) -> None:
    http = {"url": "https://vagus.example.org", "proxies": ("127.0.0.1",)}
    with ApiServer(tmp_path / "vagus.db", **http) as api_server, anonymous_client(api_server) as client:
        proxy_headers = {"X-Forwarded-Proto": "https", "X-Forwarded-For": "203.0.113.7"}
        response = sign_in(client, headers=proxy_headers | {"Origin": "https://vagus.example.org"})
        assert response.status_code == 303
        assert all("secure" in cookie.lower() for cookie in response.headers.get_list("set-cookie"))
        assert "from 203.0.113.7" in api_server.audit_log[0][3]
        # If the proxy omits `X-Forwarded-Proto`, the configured host name implies TLS.
        response = sign_in(client, headers={"Host": "vagus.example.org"})
        assert "secure" in response.headers["set-cookie"].lower()
        # A direct request, such as one through an SSH tunnel, has no TLS.
        assert "secure" not in sign_in(client).headers["set-cookie"].lower()


def test_every_route_sends_strict_security_headers(api_server: ApiServer, new_browser: ClientFactory) -> None:
    client = new_browser()
    client.headers.update(BEARER)
    urls = [
        *(
            re.sub(r"\{\w+\}", "x", path)
            for method, path in list_routes(client)
            if method == "get" and "stream" not in path
        ),
        *("/", "/account", "/login", "/logout", "/healthz", "/metrics", "/nothing", "/api/v1/openapi.json"),
        *(f"{assets().root}/{name}" for name in assets().files),
    ]
    for url in urls:
        headers = client.get(url).headers
        policy = headers.get_list("content-security-policy", split_commas=True)
        assert policy == [
            "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; object-src 'none'"
        ], url
        assert headers["x-content-type-options"] == "nosniff", url
        assert headers["x-frame-options"] == "DENY", url
        assert headers["referrer-policy"] == "no-referrer", url
        assert headers["cross-origin-opener-policy"] == "same-origin", url
        assert "server" not in headers, url
        if not url.startswith("/static/"):
            assert headers["cache-control"] == "no-store", url


PAGE_DIR = Path(stream.__file__).parent


def test_page_sources_have_no_inline_or_external_content() -> None:
    """The content security policy would silently block such content."""
    for file in PAGE_DIR.rglob("*"):
        if file.suffix not in (".html", ".js", ".css", ".svg"):
            continue
        text = file.read_text().replace("http://www.w3.org/2000/svg", "")
        if file.name == "channelservices.js":
            # The channel form shows these addresses as text, and never loads them.
            text = re.sub(r"https://(ntfy\.sh|discord\.com/api/webhooks|example\.org/hook)", "", text)
        code = re.sub(r"(?ms)/\*.*?\*/|^\s*//.*?$", "", text)
        assert not re.search(r"(?:https?:)?//[a-z0-9.-]+\.[a-z]{2,}", code), file
        if file.suffix == ".html":
            assert not re.search(r"<script(?![^>]*\bsrc=)|<style|\sstyle=|\son[a-z]+=|javascript:", text), file
