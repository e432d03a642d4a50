"""Tests which callers may use each route, and that no route bypasses another route's restrictions."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import ExitStack

import httpx
import pytest

from contract.fleet_samples import TOKEN, Running
from contract.hook import Hook
from door import PASSWORD, VIEWER, VIEWER_PASSWORD
from vagus_lab.polling import PATIENCE_S

Callers = dict[str, httpx.Client]
PEOPLE = {"viewer", "operator", "file"}
OPERATORS = {"operator token", "operator", "file"}
MANAGERS = {"operator", "file"}
EVERYBODY = {*PEOPLE, *OPERATORS, "viewer token"}
COMMANDS = (
    *("switchover", "failback", "pairs/1/approve", "plans", "drills", "pauses", "joining", "windows"),
    *("upgrades", "upgrades/rollout"),
    *("incidents/1/acknowledge", "incidents/1/note", "incidents/1/resolve"),
    *("notifications/test", "heartbeat/test", "settings/restore"),
)
# The allowed callers of each route, and a body valid enough to reach the permission check. Every route that changes
# state must be listed.
RIGHTS = {
    **{f"post {path}": (OPERATORS, {}) for path in COMMANDS},
    **{f"delete {path}/1": (OPERATORS, None) for path in ("pauses", "windows", "joining")},
    "delete upgrades/rollout": (OPERATORS, None),
    "put thresholds": (OPERATORS, {}),
    "get users": (OPERATORS, None),
    "post users": (MANAGERS, {"name": "ines", "role": "viewer", "password": PASSWORD}),
    "put users/1": (MANAGERS, {}),
    "delete users/1": (MANAGERS, None),
    "post notifications": (MANAGERS, {"name": "ops", "url": "none"}),
    "put notifications/1": (MANAGERS, {}),
    "delete notifications/1": (MANAGERS, None),
    "put heartbeat": (MANAGERS, {}),
    "delete heartbeat": (MANAGERS, None),
    "post tokens": (PEOPLE, {"name": "more"}),
    "delete tokens/1": (PEOPLE, None),
    "post me/password": ({"operator"}, {"old": PASSWORD, "new": PASSWORD}),
}


@pytest.fixture
def callers(running: Running) -> Iterator[Callers]:
    with ExitStack() as stack:
        options = {"base_url": f"{running.url}/api/v1", "headers": {"X-Vagus-Request": "page"}, "timeout": PATIENCE_S}
        found = {name: stack.enter_context(httpx.Client(**options)) for name in (*sorted(EVERYBODY), "nobody")}
        found["file"].headers["Authorization"] = f"Bearer {TOKEN}"
        for role, user, password in (("operator", "operator", PASSWORD), ("viewer", VIEWER, VIEWER_PASSWORD)):
            found[role].post(f"{running.url}/login", data={"user": user, "password": password})
            secret = found[role].post("tokens", json={"name": role, "role": role}).json()["secret"]
            found[f"{role} token"].headers["Authorization"] = f"Bearer {secret}"
        yield found


def test_every_route_admits_only_its_callers(callers: Callers) -> None:
    for path, methods in callers["file"].get("openapi.json").json()["paths"].items():
        place = re.sub(r"\{.*?\}", "1", path.removeprefix("/api/v1/"))
        for method in methods:
            route = f"{method} {place}"
            allowed, body = RIGHTS.get(route, (EVERYBODY, None)) if method == "get" else RIGHTS[route]
            for name, caller in callers.items():
                with caller.stream(method, place, json=body) as reply:
                    assert (reply.status_code not in (401, 403)) == (name in allowed), (route, name)


def test_api_token_can_restore_only_settings_it_may_change(callers: Callers, hook: Hook) -> None:
    operator, token = callers["operator"], callers["operator token"]
    for method, path, body, status in (
        ("POST", "notifications", {"name": "ops", "url": hook.url}, 403),
        ("PUT", "notifications/ops", {"severities": ["critical"]}, 403),
        ("PUT", "thresholds", {"disk_used": 0.9}, 200),
        ("DELETE", "notifications/ops", None, 403),
        ("PUT", "heartbeat", {"url": hook.http_url}, 403),
        ("DELETE", "heartbeat", None, 403),
    ):
        undo = {"version": len(operator.get("settings/versions").json())}
        operator.request(method, path, json=body).raise_for_status()
        assert token.post("settings/restore", json=undo).status_code == status, (method, path)
    assert operator.post("settings/restore", json={"version": 1}).status_code == 200


def test_account_entries_in_ledger_and_stream_are_hidden_from_viewers(running: Running, callers: Callers) -> None:
    running.store.record_ledger(
        at=time.time(), who="ann", action="accounts", subject="user ines", reason="made", evidence=(), outcome="done"
    )
    running.decision("a--b")
    for name in EVERYBODY:
        assert ("user ines" in callers[name].get("ledger").text) == (name in OPERATORS)
        with callers[name].stream("GET", "stream", headers={"Last-Event-ID": "0-0"}) as stream:
            first = next(line for line in stream.iter_lines() if '"action"' in line)
        assert ("user ines" in first) == (name in OPERATORS)


def test_session_works_alongside_malformed_foreign_cookies(callers: Callers, running: Running) -> None:
    ours = b"vagus_session=" + callers["viewer"].cookies["vagus_session"].encode()
    for foreign in (
        *(b'prefs={"a": [1, 2]}', b"nameless", b"a b=c d", b'quote="open', b"a[b]=c", b"path=/", b"$x=1", b"="),
        *("city=東京".encode(), b"raw=\xff", b"vagus_session=of-a-parent-domain"),
    ):
        for lines in ([foreign + b"; " + ours], [ours + b"; " + foreign], [foreign, ours]):
            assert callers["nobody"].get("me", headers=[(b"cookie", line) for line in lines]).status_code == 200, lines
    callers["nobody"].post(f"{running.url}/logout", headers={b"cookie": b"vagus_session=other; " + ours})
    assert callers["viewer"].get("me").status_code == 401
