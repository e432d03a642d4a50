"""Tests which callers may use each route, and that no route bypasses another route's restrictions."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import ExitStack

import httpx2
import pytest

from contract.api_harness import TOKEN, ApiServer
from contract.webhook_receiver import WebhookReceiver
from support.accounts_under_test import PASSWORD, VIEWER, VIEWER_PASSWORD
from vagus_lab.polling import DEFAULT_TIMEOUT_S

Callers = dict[str, httpx2.Client]
PEOPLE = {"viewer", "operator", "file"}
OPERATORS = {"operator token", "operator", "file"}
MANAGERS = {"operator", "file"}
EVERYBODY = {*PEOPLE, *OPERATORS, "viewer token"}
COMMANDS = (
    *("switchover", "failback", "pairs/1/approve", "plans", "drills", "pauses", "joining", "windows", "mutes"),
    *("upgrades", "upgrades/rollout", "upgrades/waiting", "restarts", "peers", "joining/1/failover"),
    *("incidents/1/acknowledge", "incidents/1/note", "incidents/1/resolve"),
    *("notifications/test", "heartbeat/test", "settings/restore", "checks", "check-trials"),
)
# The allowed callers of each route, and a body valid enough to reach the permission check. Every route that changes
# state must be listed.
PERMISSIONS = {
    **{f"post {path}": (OPERATORS, {}) for path in COMMANDS},
    **{f"delete {path}/1": (OPERATORS, None) for path in ("pauses", "windows", "joining", "checks")},
    "patch checks/1": (OPERATORS, {}),
    "post join-lines": (OPERATORS, {}),
    "delete join-lines/1": (OPERATORS, None),
    "delete upgrades/rollout": (OPERATORS, None),
    "delete upgrades/waiting": (OPERATORS, None),
    "delete upgrades/steps/1": (OPERATORS, None),
    "delete mutes": (OPERATORS, None),
    "delete guide": (OPERATORS, None),
    "put thresholds": (OPERATORS, {}),
    "patch nodes/1": (OPERATORS, {}),
    "post nodes/1/replace": (OPERATORS, {}),
    "patch thresholds": (OPERATORS, {}),
    "put health-rules": (OPERATORS, {}),
    "get users": (OPERATORS, None),
    "post users": (MANAGERS, {"name": "ines", "role": "viewer", "password": PASSWORD}),
    "put users/1": (MANAGERS, {}),
    "delete users/1": (MANAGERS, None),
    "post notifications": (MANAGERS, {"name": "ops", "url": "none"}),
    "put notifications/1": (MANAGERS, {}),
    "delete notifications/1": (MANAGERS, None),
    "put heartbeat": (MANAGERS, {}),
    "delete heartbeat": (MANAGERS, None),
    **{f"get {path}": (PEOPLE | OPERATORS, None) for path in ("sessions", "tokens")},
    "post tokens": (PEOPLE, {"name": "more"}),
    "delete sessions/1": (PEOPLE, None),
    "delete tokens/1": (PEOPLE, None),
    "post me/password": ({"operator"}, {"old": PASSWORD, "new": PASSWORD}),
}


@pytest.fixture
def callers(api_server: ApiServer) -> Iterator[Callers]:
    with ExitStack() as stack:
        options = {
            "base_url": f"{api_server.url}/api/v1",
            "headers": {"X-Vagus-Request": "page"},
            "timeout": DEFAULT_TIMEOUT_S,
        }
        clients = {name: stack.enter_context(httpx2.Client(**options)) for name in (*sorted(EVERYBODY), "nobody")}
        clients["file"].headers["Authorization"] = f"Bearer {TOKEN}"
        for role, user, password in (("operator", "operator", PASSWORD), ("viewer", VIEWER, VIEWER_PASSWORD)):
            clients[role].post(f"{api_server.url}/login", data={"user": user, "password": password})
            secret = clients[role].post("tokens", json={"name": role, "role": role}).json()["secret"]
            clients[f"{role} token"].headers["Authorization"] = f"Bearer {secret}"
        yield clients


def test_each_route_accepts_only_the_allowed_callers(callers: Callers) -> None:
    for path, methods in callers["file"].get("openapi.json").json()["paths"].items():
        url = re.sub(r"\{.*?\}", "1", path.removeprefix("/api/v1/"))
        for method in methods:
            route = f"{method} {url}"
            allowed, body = PERMISSIONS.get(route, (EVERYBODY, None)) if method == "get" else PERMISSIONS[route]
            for name, caller in callers.items():
                with caller.stream(method, url, json=body) as reply:
                    assert (reply.status_code not in (401, 403)) == (name in allowed), (route, name)


def test_api_token_cannot_change_notification_settings_by_restoring_an_old_version(
    callers: Callers, webhook: WebhookReceiver
) -> None:
    operator, token = callers["operator"], callers["operator token"]
    for method, path, body, status in (
        ("POST", "notifications", {"name": "ops", "url": webhook.url}, 403),
        ("PUT", "notifications/ops", {"severities": ["critical"]}, 403),
        ("PUT", "thresholds", {"disk_used": 0.9}, 200),
        ("DELETE", "notifications/ops", None, 403),
        ("PUT", "heartbeat", {"url": webhook.http_url}, 403),
        ("DELETE", "heartbeat", None, 403),
    ):
        undo = {"version": len(operator.get("settings/versions").json())}
        operator.request(method, path, json=body).raise_for_status()
        assert token.post("settings/restore", json=undo).status_code == status, (method, path)
    assert operator.post("settings/restore", json={"version": 1}).status_code == 200


def test_viewers_cannot_see_the_records_of_account_activity(api_server: ApiServer, callers: Callers) -> None:
    api_server.store.record_ledger(
        at=time.time(), who="ann", action="accounts", subject="user ines", reason="made", evidence=(), outcome="done"
    )
    api_server.record_decision("a--b")
    for name in EVERYBODY:
        assert ("user ines" in callers[name].get("ledger").text) == (name in OPERATORS)
        with callers[name].stream("GET", "stream", headers={"Last-Event-ID": "0-0"}) as stream:
            first = next(line for line in stream.iter_lines() if '"action"' in line)
        assert ("user ines" in first) == (name in OPERATORS)


def test_session_works_alongside_malformed_cookies_of_other_programs(callers: Callers, api_server: ApiServer) -> None:
    session_cookie = b"vagus_session=" + callers["viewer"].cookies["vagus_session"].encode()
    for foreign in (
        *(b'prefs={"a": [1, 2]}', b"nameless", b"a b=c d", b'quote="open', b"a[b]=c", b"path=/", b"$x=1", b"="),
        *("city=東京".encode(), b"raw=\xff", b"vagus_session=of-a-parent-domain"),
    ):
        for lines in (
            [foreign + b"; " + session_cookie],
            [session_cookie + b"; " + foreign],
            [foreign, session_cookie],
        ):
            assert callers["nobody"].get("me", headers=[(b"cookie", line) for line in lines]).status_code == 200, lines
    callers["nobody"].post(f"{api_server.url}/logout", headers={b"cookie": b"vagus_session=other; " + session_cookie})
    assert callers["viewer"].get("me").status_code == 401
