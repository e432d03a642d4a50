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

import httpx
import pytest

import wording
from contract.clients import OURS, problem, read, sign_in, signed_in
from contract.fleet_samples import TOKEN, Running
from door import PASSWORD, VIEWER, VIEWER_PASSWORD, no_audit
from unit.store_world import fill
from vagus_controller.__main__ import main
from vagus_controller.accounts import access as accounts
from vagus_controller.accounts import passwords
from vagus_controller.accounts.access import Access
from vagus_controller.accounts.throttle import ADDRESS
from vagus_controller.api import stream
from vagus_controller.api.auth import COOKIE, DEVICE_COOKIE
from vagus_controller.api.page import assets
from vagus_controller.config import Http
from vagus_lab.polling import PATIENCE_S, until
from vagus_runtime.settings import ConfigError

BEARER = {"Authorization": f"Bearer {TOKEN}"}
DAY = 86_400
# Write requests that viewers may make, because they affect only the viewer's own account.
FOR_VIEWERS = {("post", "/api/v1/me/password"), ("post", "/api/v1/tokens"), ("delete", "/api/v1/tokens/{token_id}")}


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    """Start a separate server for each test case, because these tests change the accounts in `tmp_path`."""
    with Running(tmp_path / "vagus.db") as running:
        yield running


@pytest.fixture
def browser(running: Running) -> Iterator[Callable[[], httpx.Client]]:
    """Provide a factory for HTTP clients that each have their own cookie jar."""
    made = []

    def browser() -> httpx.Client:
        made.append(httpx.Client(base_url=running.url, timeout=PATIENCE_S))
        return made[-1]

    yield browser
    for client in made:
        client.close()


def copied(client: httpx.Client) -> dict[str, str]:
    return {"Cookie": f"{COOKIE}={client.cookies[COOKIE]}"}


Browser = Callable[[], httpx.Client]

# --- Signing in and out ----------------------------------------------------------------------------------------------


def test_session_cookie_authorizes_commands_only_from_same_origin(running: Running, browser: Browser) -> None:
    client = browser()
    answer = sign_in(client)
    cookies = {cookie.partition("=")[0]: cookie for cookie in answer.headers.get_list("set-cookie")}
    assert set(cookies) == {COOKIE, DEVICE_COOKIE}
    for cookie in cookies.values():
        assert "HttpOnly" in cookie
        assert "samesite=lax" in cookie.lower()
    assert "Path=/;" in cookies[COOKIE] + ";"
    assert client.get("/").status_code == 200
    assert client.get("/api/v1/fleet").status_code == 200
    body = {"pair": running.operator.view.pairs[0].name}
    for headers in (
        {},
        OURS | {"Origin": "http://evil.example"},
        OURS | {"Sec-Fetch-Site": "cross-site"},
        OURS | {"Sec-Fetch-Site": "same-site"},
    ):
        problem(client.post("/api/v1/failback", json=body, headers=headers), 403)
    assert running.operator.asked == []
    for headers in (OURS, OURS | {"Origin": running.url}, OURS | {"Sec-Fetch-Site": "same-origin"}):
        assert client.post("/api/v1/failback", json=body, headers=headers).status_code == 202
    assert {asked[2] for asked in running.operator.asked} == {"operator"}


def test_sign_out_invalidates_copies_of_the_session_cookie(running: Running, browser: Browser) -> None:
    client = signed_in(browser())
    copy = copied(client)
    assert browser().get("/api/v1/me", headers=copy).json()["name"] == "operator"
    answer = client.post("/logout")
    assert (answer.status_code, answer.headers["location"]) == (303, "/login")
    assert COOKIE not in client.cookies
    problem(browser().get("/api/v1/me", headers=copy), 401)
    assert [line[1] for line in running.audited] == ["sign-in", "sign-out"]


def test_signing_in_again_ends_the_previous_session(browser: Browser) -> None:
    client = signed_in(browser())
    first = copied(client)
    signed_in(client, VIEWER, VIEWER_PASSWORD)
    assert client.get("/api/v1/me").json()["name"] == VIEWER
    problem(browser().get("/api/v1/me", headers=first), 401)


def test_cross_site_sign_in_and_sign_out_are_rejected(browser: Browser) -> None:
    client = signed_in(browser())
    for headers in ({"Origin": "http://evil.example"}, {"Sec-Fetch-Site": "cross-site"}):
        problem(sign_in(browser(), headers=headers), 403)
        problem(client.post("/logout", headers=headers), 403)
    assert client.get("/api/v1/me").status_code == 200


def test_an_unknown_user_and_a_wrong_password_look_the_same(running: Running, browser: Browser) -> None:
    answers = [
        sign_in(browser(), user, password)
        for user, password in (("operator", "not it"), ("nobody", PASSWORD), ("", ""), ("x" * 5000, "y" * 5000))
    ]
    assert {answer.status_code for answer in answers} == {403}
    assert len({answer.text for answer in answers}) == 1
    assert all("set-cookie" not in answer.headers for answer in answers)
    # Unknown usernames stay out of the audit log, because a user may have typed a password in that field.
    assert [line[:3] for line in running.audited] == [("the page", "sign-in", "user operator")]
    assert "nobody" not in str(running.audited)


@pytest.mark.parametrize(
    ("wanted", "place"),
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
def test_sign_in_redirects_only_to_local_urls(browser: Browser, wanted: str, place: str) -> None:
    client = browser()
    answer = client.post("/login", data={"user": "operator", "password": PASSWORD, "next": wanted})
    assert (answer.status_code, answer.headers["location"]) == (303, place)
    assert "x" not in client.cookies


def test_login_page_escapes_the_next_parameter(browser: Browser) -> None:
    text = browser().get("/login", params={"next": '/"><script>alert(1)</script>'}).text
    assert "<script>" not in text
    assert 'value="/&quot;&gt;' in text


# --- Password guessing -----------------------------------------------------------------------------------------------


def test_password_guessing_is_throttled_except_for_known_browsers(running: Running, browser: Browser) -> None:
    hers = signed_in(browser())
    attacker = browser()
    wrong = [sign_in(attacker, password=f"guess {number}") for number in range(int(ADDRESS[0]) + 1)]
    assert [answer.status_code for answer in wrong] == [403] * (len(wrong) - 1) + [429]
    assert 1 <= int(wrong[-1].headers["retry-after"]) <= ADDRESS[1] + 1
    assert f"try again in {wrong[-1].headers['retry-after']} s" in wrong[-1].text
    # An unknown browser is throttled even with the right password. Otherwise the response would confirm the guess.
    assert sign_in(attacker).status_code == 429
    hers.post("/logout")
    signed_in(hers)
    assert len([line for line in running.audited if line[-1] == "refused"]) == 1


def test_forged_forwarded_for_header_does_not_evade_throttling(running: Running, browser: Browser) -> None:
    client = browser()
    statuses = [
        sign_in(client, password="guess", headers={"X-Forwarded-For": f"203.0.113.{number}"}).status_code
        for number in range(int(ADDRESS[0]) + 1)
    ]
    assert statuses[-1] == 429
    assert "from 127.0.0.1" in running.audited[0][3]


def test_password_checks_run_off_the_event_loop_with_limited_concurrency(
    running: Running, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(passwords, "_MAX_WAITING", 1)
    begun, go_on = threading.Event(), threading.Event()

    def slow(password: str, stored: str) -> bool:
        begun.set()
        return go_on.wait(20) and password == PASSWORD

    monkeypatch.setattr(passwords, "is_password", slow)
    answers: list[httpx.Response] = []
    first = threading.Thread(target=lambda: answers.append(sign_in(browser())))
    first.start()
    assert begun.wait(20)
    assert browser().get("/healthz").status_code == 200
    assert sign_in(browser()).status_code == 503
    go_on.set()
    first.join(20)
    assert [answer.status_code for answer in answers] == [303]


# --- Roles -----------------------------------------------------------------------------------------------------------


def routes(client: httpx.Client) -> list[tuple[str, str]]:
    """Return every (method, path) in the served OpenAPI document."""
    paths = client.get("/api/v1/openapi.json", headers=BEARER).json()["paths"]
    return [(method, path) for path, methods in paths.items() for method in methods]


def test_viewer_can_read_fleet_data_but_not_send_commands(running: Running, browser: Browser) -> None:
    viewer = signed_in(browser(), VIEWER, VIEWER_PASSWORD)
    token = viewer.post("/api/v1/tokens", json={"name": "board"}, headers=OURS).json()["secret"]
    commands = [each for each in routes(viewer) if each[0] != "get" and each not in FOR_VIEWERS]
    assert len(commands) >= 9
    for method, path in commands:
        for headers in (OURS, {"Authorization": f"Bearer {token}"}):
            client = viewer if headers == OURS else browser()
            answer = client.request(method, re.sub(r"\{\w+\}", "1", path), json={}, headers=headers)
            assert wording.NEEDS_OPERATOR in problem(answer, 403), path
    assert running.operator.asked == []
    fleet = running.operator.view
    for path in ("fleet", "nodes", f"links/{fleet.pairs[0].name}", "events", "ledger", "why/fleet", "plans", "drills"):
        assert viewer.get(f"/api/v1/{path}").status_code == 200, path
    assert viewer.get("/metrics").status_code == 200
    assert viewer.get("/account").status_code == 200
    assert "only operators can list users" in problem(viewer.get("/api/v1/users"), 403)


def test_me_endpoint_returns_the_callers_identity_and_role(browser: Browser) -> None:
    assert signed_in(browser()).get("/api/v1/me").json() == {
        "name": "operator",
        "role": "operator",
        "origin": "password",
        "via": "session",
        "has_password": True,
        "manages": True,
    }
    viewer = signed_in(browser(), VIEWER, VIEWER_PASSWORD)
    assert viewer.get("/api/v1/me").json()["role"] == "viewer"
    by_file = browser().get("/api/v1/me", headers=BEARER | {"X-Vagus-Who": "ines@desk"}).json()
    assert (by_file["name"], by_file["role"], by_file["via"]) == ("ines@desk", "operator", "file")


# --- Users -----------------------------------------------------------------------------------------------------------


def test_operator_can_create_update_and_remove_users(running: Running, browser: Browser, tmp_path: Path) -> None:
    operator = signed_in(browser())
    bob = {"name": "bob", "role": "viewer", "password": "bobs own password"}
    assert operator.post("/api/v1/users", json=bob, headers=OURS).status_code == 201
    assert [user["name"] for user in operator.get("/api/v1/users").json()] == ["bob", "operator", VIEWER]
    assert bob["password"] not in (tmp_path / "accounts.json").read_text()
    client = signed_in(browser(), "bob", bob["password"])
    asked = {"scope": "fleet", "for_s": 60}
    problem(client.post("/api/v1/pauses", json=asked, headers=OURS), 403)
    # A role change applies immediately to open sessions.
    assert operator.put("/api/v1/users/bob", json={"role": "operator"}, headers=OURS).json()["role"] == "operator"
    assert client.post("/api/v1/pauses", json=asked, headers=OURS).status_code == 201
    assert operator.put("/api/v1/users/bob", json={"password": "another one"}, headers=OURS).status_code == 200
    problem(client.get("/api/v1/me"), 401)
    client = signed_in(browser(), "bob", "another one")
    assert operator.delete("/api/v1/users/bob", headers=OURS).status_code == 204
    problem(client.get("/api/v1/me"), 401)
    assert sign_in(browser(), "bob", "another one").status_code == 403
    changes = [(who, subject, reason) for who, action, subject, reason, _ in running.audited if action == "accounts"]
    assert changes == [
        ("operator", "user bob", "created as viewer"),
        ("operator", "user bob", "role changed to operator (was viewer)"),
        ("operator", "user bob", wording.NEW_PASSWORD),
        ("operator", "user bob", f"removed, {wording.USER_REMOVED}"),
    ]


def test_invalid_user_changes_return_descriptive_errors(browser: Browser) -> None:
    operator = signed_in(browser())
    new = {"name": VIEWER, "role": "viewer", "password": "a long password"}
    assert "already" in problem(operator.post("/api/v1/users", json=new, headers=OURS), 409)
    assert "name" in problem(operator.post("/api/v1/users", json=new | {"name": "Bob"}, headers=OURS), 400)
    assert "password" in problem(operator.post("/api/v1/users", json=new | {"password": "short"}, headers=OURS), 400)
    easy = new | {"name": "bob", "password": "aaaaaaaaaaaa"}
    assert "too easy" in problem(operator.post("/api/v1/users", json=easy, headers=OURS), 409)
    assert "last operator" in problem(operator.delete("/api/v1/users/operator", headers=OURS), 409)
    assert "no user 'bob'" in problem(operator.delete("/api/v1/users/bob", headers=OURS), 404)
    assert "no user 'bob'" in problem(operator.put("/api/v1/users/bob", json={"role": "viewer"}, headers=OURS), 404)


def test_changing_own_password_ends_other_sessions(browser: Browser) -> None:
    here, there = (signed_in(browser(), VIEWER, VIEWER_PASSWORD) for _ in range(2))
    wrong = {"old": "not it", "new": "something else"}
    assert "wrong password" in problem(here.post("/api/v1/me/password", json=wrong, headers=OURS), 403)
    right = {"old": VIEWER_PASSWORD, "new": "something else"}
    assert here.post("/api/v1/me/password", json=right, headers=OURS).status_code == 204
    assert here.get("/api/v1/me").status_code == 200
    problem(there.get("/api/v1/me"), 401)
    assert sign_in(browser(), VIEWER, VIEWER_PASSWORD).status_code == 403
    signed_in(browser(), VIEWER, "something else")
    problem(browser().post("/api/v1/me/password", json=right, headers=BEARER), 403)


# --- API tokens -----------------------------------------------------------------------------------------------------


def test_api_token_is_shown_once_tracks_last_use_and_can_be_revoked(
    running: Running, browser: Browser, tmp_path: Path
) -> None:
    operator = signed_in(browser())
    made = operator.post("/api/v1/tokens", json={"name": "ci", "role": "operator"}, headers=OURS)
    assert made.status_code == 201
    secret, token = made.json()["secret"], made.json()["token"]
    assert (token["name"], token["role"], token["owner"], token["used_at"]) == ("ci", "operator", "operator", None)
    assert operator.get("/api/v1/tokens").json() == [token]
    bearer = {"Authorization": f"Bearer {secret}"}
    assert browser().post("/api/v1/pauses", json={"scope": "fleet", "for_s": 60}, headers=bearer).status_code == 201
    assert running.operator.asked[0][3] == "operator by token ci"
    [listed] = operator.get("/api/v1/tokens").json()
    assert listed["used_at"] == pytest.approx(token["made_at"], abs=60)
    assert secret not in operator.get("/api/v1/tokens").text
    assert operator.delete(f"/api/v1/tokens/{token['id']}", headers=OURS).status_code == 204
    problem(browser().get("/api/v1/fleet", headers=bearer), 401)
    problem(operator.delete(f"/api/v1/tokens/{token['id']}", headers=OURS), 404)
    running.stop()
    for file in (*tmp_path.glob("*.json"), *tmp_path.glob("vagus.db*")):
        assert secret.encode() not in file.read_bytes(), file
    assert [line[2:4] for line in running.audited if line[1] == "accounts"] == [
        ("token ci", "created as operator, until revoked"),
        ("token ci", "revoked"),
    ]


def test_api_token_stops_working_on_expiry_or_owner_removal(running: Running, browser: Browser) -> None:
    operator, viewer = signed_in(browser()), signed_in(browser(), VIEWER, VIEWER_PASSWORD)
    ask = {"name": "short", "expires_in_s": 3600}
    brief = {"Authorization": f"Bearer {viewer.post('/api/v1/tokens', json=ask, headers=OURS).json()['secret']}"}
    ask = {"name": "long"}
    lasting = {"Authorization": f"Bearer {viewer.post('/api/v1/tokens', json=ask, headers=OURS).json()['secret']}"}
    assert browser().get("/api/v1/me", headers=brief).status_code == 200
    running.later_s = 3601
    problem(browser().get("/api/v1/me", headers=brief), 401)
    assert browser().get("/api/v1/me", headers=lasting).status_code == 200
    operator.delete(f"/api/v1/users/{VIEWER}", headers=OURS)
    problem(browser().get("/api/v1/me", headers=lasting), 401)


def test_api_token_never_has_more_rights_than_its_owner(browser: Browser) -> None:
    operator, viewer = signed_in(browser()), signed_in(browser(), VIEWER, VIEWER_PASSWORD)
    ask = {"name": "mine", "role": "operator"}
    assert "with more rights than a viewer" in problem(viewer.post("/api/v1/tokens", json=ask, headers=OURS), 409)
    operator.put(f"/api/v1/users/{VIEWER}", json={"role": "operator"}, headers=OURS)
    bearer = {"Authorization": f"Bearer {viewer.post('/api/v1/tokens', json=ask, headers=OURS).json()['secret']}"}
    assert browser().get("/api/v1/me", headers=bearer).json()["role"] == "operator"
    operator.put(f"/api/v1/users/{VIEWER}", json={"role": "viewer"}, headers=OURS)
    assert browser().get("/api/v1/me", headers=bearer).json()["role"] == "viewer"


def test_only_operators_can_list_or_revoke_other_users_tokens(browser: Browser) -> None:
    operator, viewer = signed_in(browser()), signed_in(browser(), VIEWER, VIEWER_PASSWORD)
    theirs = operator.post("/api/v1/tokens", json={"name": "ci"}, headers=OURS).json()["token"]["id"]
    mine = viewer.post("/api/v1/tokens", json={"name": "board"}, headers=OURS).json()["token"]["id"]
    assert [token["id"] for token in viewer.get("/api/v1/tokens").json()] == [mine]
    problem(viewer.delete(f"/api/v1/tokens/{theirs}", headers=OURS), 404)
    assert [token["id"] for token in operator.get("/api/v1/tokens").json()] == [theirs, mine]
    assert operator.delete(f"/api/v1/tokens/{mine}", headers=OURS).status_code == 204


def test_api_token_cannot_manage_users_or_tokens(browser: Browser) -> None:
    made = browser().post("/api/v1/tokens", json={"name": "ci", "role": "operator"}, headers=BEARER).json()
    assert made["token"]["owner"] == "-"
    bearer, client = {"Authorization": f"Bearer {made['secret']}"}, browser()
    new = {"name": "bob", "role": "operator", "password": "a long password"}
    for answer in (
        client.post("/api/v1/tokens", json={"name": "more"}, headers=bearer),
        client.delete(f"/api/v1/tokens/{made['token']['id']}", headers=bearer),
        client.post("/api/v1/users", json=new, headers=bearer),
        client.put(f"/api/v1/users/{VIEWER}", json={"password": "a long password"}, headers=bearer),
        client.delete(f"/api/v1/users/{VIEWER}", headers=bearer),
    ):
        assert f"an API token {wording.TOKEN_FORBIDDEN}" in problem(answer, 403)


# --- Session lifetime ------------------------------------------------------------------------------------------------


def test_session_survives_restart_and_expires_at_maximum_age(
    browser: Browser, running: Running, tmp_path: Path
) -> None:
    client = signed_in(browser())
    cookie = copied(client)
    running.stop()
    assert client.cookies[COOKIE] not in (tmp_path / "sessions.json").read_text()
    assert stat.S_IMODE((tmp_path / "sessions.json").stat().st_mode) == 0o600
    with Running(tmp_path / "vagus.db") as again, httpx.Client(base_url=again.url, headers=cookie) as later:
        assert later.get("/api/v1/me").json()["name"] == "operator"
        for day in range(8):
            again.later_s = 0.9 * day * DAY
            assert later.get("/api/v1/me").status_code == 200
        again.later_s += 2 * DAY
        problem(later.get("/api/v1/me"), 401)


def test_idle_session_expires_after_a_day(browser: Browser, running: Running) -> None:
    client = signed_in(browser())
    running.later_s = DAY + 120
    problem(client.get("/api/v1/me"), 401)
    location = client.get("/events?subject=pi1").headers["location"]
    assert location == "/login?next=%2Fevents%3Fsubject%3Dpi1&over=1"
    assert "Your session has expired." in client.get(location).text


def test_event_stream_closes_when_its_session_ends(
    running: Running, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "PING_AFTER_S", 0.05)
    client = signed_in(browser(), VIEWER, VIEWER_PASSWORD)
    with client.stream("GET", "/api/v1/stream") as answer:
        lines = answer.iter_lines()
        read(lines, 1)
        signed_in(browser()).delete(f"/api/v1/users/{VIEWER}", headers=OURS)
        # The server closes the stream, so this loop terminates.
        assert [line for line in lines if line.startswith("event: fleet")] == []
    problem(client.get("/api/v1/stream"), 401)


def test_open_event_stream_keeps_its_session_alive(
    running: Running, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "PING_AFTER_S", 0.05)
    client = signed_in(browser())
    with client.stream("GET", "/api/v1/stream") as answer:
        lines = answer.iter_lines()
        read(lines, 1)
        for _ in range(3):
            running.later_s += DAY / 2
            for _ in range(4):
                next(line for line in lines if line == "event: ping")
    assert client.get("/api/v1/me").status_code == 200


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[None]:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "vagus-test", tmp_path], check=True)
    yield
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


@pytest.mark.usefixtures("small_disk")
def test_full_disk_is_reported_and_sessions_keep_working(running: Running, browser: Browser, tmp_path: Path) -> None:
    client = signed_in(browser())
    until((tmp_path / "sessions.json").exists, "the session is on disk")
    fill(tmp_path / "ballast")
    other = signed_in(browser())
    until(lambda: any("No space left" in each for each in running.access.problems), "the problem is told")
    new = {"name": "bob", "role": "viewer", "password": "a long password"}
    detail = problem(client.post("/api/v1/users", json=new, headers=OURS), 503)
    assert "nothing was changed: No space left" in detail
    assert client.get("/api/v1/me").status_code == other.get("/api/v1/me").status_code == 200
    assert len(client.get("/api/v1/users").json()) == 2
    (tmp_path / "ballast").unlink()
    assert client.post("/api/v1/users", json=new, headers=OURS).status_code == 201
    until(lambda: running.access.problems == [], "it is written again")


# --- First start and configuration -----------------------------------------------------------------------------------


def started(directory: Path, **http: Any) -> Access:
    access = Access(Http(token_file=str(directory / "token"), **http), TOKEN, no_audit)
    access.start()
    return access


def test_initial_password_is_logged_only_on_first_start(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.ERROR, "vagus")
    started(tmp_path)
    [told] = re.findall(rf"as operator with the password (\S+), which is {wording.FIRST_PASSWORD}", caplog.text)
    file = tmp_path / "accounts.json"
    assert told not in file.read_text()
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    caplog.clear()
    started(tmp_path)
    assert caplog.text == ""
    with Running(tmp_path / "vagus.db") as running, httpx.Client(base_url=running.url) as client:
        signed_in(client, "operator", told)


def test_password_file_sets_and_locks_the_operator_password(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    file = tmp_path / "password"
    file.touch(0o600)
    for password in ("the first one", "the second one"):
        file.write_text(password + "\n")
        with Running(tmp_path / "vagus.db", password_file=str(file)) as running:
            client = signed_in(httpx.Client(base_url=running.url), "operator", password)
            change = {"old": password, "new": "a third one"}
            detail = problem(client.post("/api/v1/me/password", json=change, headers=OURS), 409)
            assert "http.password_file" in detail
            assert "http.password_file" in problem(client.delete("/api/v1/users/operator", headers=OURS), 409)
            client.close()
    assert wording.FIRST_PASSWORD not in caplog.text
    file.write_text("short")
    with pytest.raises(ConfigError, match="10 to 200 characters") as error:
        started(tmp_path, password_file=str(file))
    assert "short" not in str(error.value)
    file.chmod(0o644)
    with pytest.raises(ConfigError, match="chmod 0640"):
        started(tmp_path, password_file=str(file))


@pytest.mark.parametrize("damage", ["", "{", '{"users":[{"name":1}]}', "\x00" * 100])
def test_corrupt_accounts_file_is_preserved_and_token_still_works(tmp_path: Path, damage: str) -> None:
    file = tmp_path / "accounts.json"
    file.touch(0o600)
    file.write_text(damage)
    with Running(tmp_path / "vagus.db") as running, httpx.Client(base_url=running.url) as client:
        assert sign_in(client).status_code == 403
        assert client.get("/api/v1/fleet", headers=BEARER).status_code == 200
        new = {"name": "bob", "role": "viewer", "password": "a long password"}
        detail = problem(client.post("/api/v1/users", json=new, headers=BEARER), 503)
        assert str(file) in detail
        [trouble] = running.access.problems
        assert str(file) in trouble
        assert "move" in trouble
    assert file.read_text() == damage


def test_accounts_from_newer_release_are_preserved_and_operator_can_sign_in(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Simulate a rollback, a restart and then the next upgrade."""
    with Running(tmp_path / "vagus.db") as running, httpx.Client(base_url=running.url) as client:
        signed_in(client)
    files = [tmp_path / name for name in ("accounts.json", "sessions.json")]
    for file in files:
        file.write_text(json.dumps(json.loads(file.read_text()) | {"v": 2, "groups": {"night": ["vera"]}}))
    untouched = [file.read_bytes() for file in files]
    access = started(tmp_path)
    password = re.search(r"as operator with the password (\S+),", caplog.text)
    assert password is not None
    [note] = access.notes
    assert f"{files[0]}: {wording.NEWER_FORMAT}" in note
    for _ in range(2):
        with Running(tmp_path / "vagus.db") as running, httpx.Client(base_url=running.url) as client:
            answer = sign_in(client, VIEWER, VIEWER_PASSWORD)
            assert (answer.status_code, "users can sign in" in answer.text) == (403, True)
            assert sign_in(client, "operator", password[1]).status_code == 303
            assert (running.access.problems, running.access.notes) == ([], [note])
    assert [file.read_bytes() for file in files] == untouched
    for file in files:
        file.write_text(json.dumps(json.loads(file.read_text()) | {"v": 1}))
    with Running(tmp_path / "vagus.db") as running, httpx.Client(base_url=running.url) as client:
        assert sign_in(client, VIEWER, VIEWER_PASSWORD).status_code == 303
        assert running.access.notes == []


def test_operator_account_exists_even_if_directory_is_unwritable(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    access = started(tmp_path / "nowhere")
    assert wording.FIRST_PASSWORD in caplog.text
    assert access.user("operator") is not None
    assert "users will be lost on restart" in access.problems[0]


def test_corrupt_sessions_file_is_replaced(tmp_path: Path) -> None:
    file = tmp_path / "sessions.json"
    file.touch(0o600)
    file.write_text("{")
    with Running(tmp_path / "vagus.db") as running, httpx.Client(base_url=running.url) as client:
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

    def console(*words: str, said: str = "") -> tuple[int, str]:
        source, sink = os.pipe()
        os.write(sink, f"{said}\n".encode())
        os.close(sink)
        with os.fdopen(source) as stream:
            monkeypatch.setattr("sys.stdin", stream)
            code = main(["users", *words, "--config", str(config)])
        captured = capsys.readouterr()
        return code, captured.out + captured.err

    return console


def test_users_command_changes_accounts_of_a_running_controller(
    running: Running, browser: Browser, console: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(accounts, "_LOOK_EVERY_S", 0.0)
    code, said = console("add", "bob", "--role", "viewer", said="bobs own password")
    assert (code, "bob created as viewer" in said) == (0, True)
    client = signed_in(browser(), "bob", "bobs own password")
    assert console("set-role", "bob", "--role", "operator")[0] == 0
    assert client.get("/api/v1/me").json()["role"] == "operator"
    token = client.post("/api/v1/tokens", json={"name": "ci"}, headers=OURS).json()
    _, listed = console("list")
    assert re.search(r"^bob +operator", listed, re.MULTILINE)
    assert token["token"]["id"] in listed
    told = json.loads(console("list", "--json")[1])
    assert [(user["name"], user["role"]) for user in told["users"] if user["name"] == "bob"] == [("bob", "operator")]
    assert told["tokens"] == [
        {"id": token["token"]["id"], "name": "ci", "role": "viewer", "owner": "bob"}
        | {"expires_at": told["tokens"][0]["expires_at"]}
    ]
    assert console("revoke-token", token["token"]["id"])[0] == 0
    problem(browser().get("/api/v1/me", headers={"Authorization": f"Bearer {token['secret']}"}), 401)
    assert console("set-password", "bob", said="a new password")[0] == 0
    problem(client.get("/api/v1/me"), 401)
    signed_in(browser(), "bob", "a new password")
    assert console("remove", "bob")[0] == 0
    assert sign_in(browser(), "bob", "a new password").status_code == 403
    told = [line[3] for line in running.audited if line[0] == "vagus-controller users"]
    assert [words.partition(",")[0] for words in told] == [
        "created as viewer",
        "role changed to operator (was viewer)",
        wording.NEW_PASSWORD,
        "removed",
    ]


@pytest.mark.parametrize(
    ("words", "typed", "told"),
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
    running: Running, console: Callable[..., Any], words: list[str], typed: str, told: str
) -> None:
    code, said = console(*words, said=typed)
    assert code == 1
    assert told in said
    assert "Traceback" not in said


def test_users_command_can_add_only_operators_before_first_start(console: Callable[..., Any], tmp_path: Path) -> None:
    assert "creates the first one when it starts" in console("list")[1]
    assert "start the controller once" in console("add", "bob", "--role", "viewer", said="a long password")[1]
    code, said = console("add", "ines", "--role", "operator", said="a long password")
    assert (code, "ines created" in said) == (0, True)
    with Running(tmp_path / "vagus.db") as running, httpx.Client(base_url=running.url) as client:
        signed_in(client, "ines", "a long password")


# --- Reverse proxies and security headers ----------------------------------------------------------------------------


def test_behind_proxy_cookie_is_secure_and_client_address_is_logged(tmp_path: Path) -> None:
    http = {"url": "https://vagus.example.org", "proxies": ("127.0.0.1",)}
    with Running(tmp_path / "vagus.db", **http) as running, httpx.Client(base_url=running.url) as client:
        by_proxy = {"X-Forwarded-Proto": "https", "X-Forwarded-For": "203.0.113.7"}
        answer = sign_in(client, headers=by_proxy | {"Origin": "https://vagus.example.org"})
        assert answer.status_code == 303
        assert all("secure" in cookie.lower() for cookie in answer.headers.get_list("set-cookie"))
        assert "from 203.0.113.7" in running.audited[0][3]
        # If the proxy omits `X-Forwarded-Proto`, the configured host name implies TLS.
        answer = sign_in(client, headers={"Host": "vagus.example.org"})
        assert "secure" in answer.headers["set-cookie"].lower()
        # A direct request, such as one through an SSH tunnel, has no TLS.
        assert "secure" not in sign_in(client).headers["set-cookie"].lower()


def test_every_route_sends_strict_security_headers(running: Running, browser: Browser) -> None:
    client = browser()
    client.headers.update(BEARER)
    places = [
        *(re.sub(r"\{\w+\}", "x", path) for method, path in routes(client) if method == "get" and "stream" not in path),
        *("/", "/account", "/login", "/logout", "/healthz", "/metrics", "/nothing", "/api/v1/openapi.json"),
        *(f"{assets().root}/{name}" for name in assets().files),
    ]
    for place in places:
        headers = client.get(place).headers
        policy = headers.get_list("content-security-policy", split_commas=True)
        assert policy == [
            "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; object-src 'none'"
        ], place
        assert headers["x-content-type-options"] == "nosniff", place
        assert headers["x-frame-options"] == "DENY", place
        assert headers["referrer-policy"] == "no-referrer", place
        assert headers["cross-origin-opener-policy"] == "same-origin", place
        assert "server" not in headers, place
        if not place.startswith("/static/"):
            assert headers["cache-control"] == "no-store", place


PAGES = Path(stream.__file__).parent


def test_page_sources_have_no_inline_or_external_content() -> None:
    """The content security policy would silently block such content."""
    for file in PAGES.rglob("*"):
        if file.suffix not in (".html", ".js", ".css", ".svg"):
            continue
        text = file.read_text().replace("http://www.w3.org/2000/svg", "")
        code = re.sub(r"(?ms)/\*.*?\*/|^\s*//.*?$", "", text)
        assert not re.search(r"(?:https?:)?//[a-z0-9.-]+\.[a-z]{2,}", code), file
        if file.suffix == ".html":
            assert not re.search(r"<script(?![^>]*\bsrc=)|<style|\sstyle=|\son[a-z]+=|javascript:", text), file
