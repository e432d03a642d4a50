"""Tests the API over loopback, with the real application, server and store and a fake controller behind them."""

from __future__ import annotations

import asyncio
import gc
import json
import random
import signal
import socket
import zlib
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import httpx2
import msgspec
import pytest
from prometheus_client.parser import text_string_to_metric_families

from browser import samples
from browser.samples import OSAKA
from contract.api_harness import PAIR, TOKEN, ApiServer, MemoryOperator
from contract.clients import assert_problem, read_events
from support import wording
from support.partial_app import create_app
from support.static_snapshot import StaticSnapshot
from vagus_controller.api import auth, stream
from vagus_controller.api.app import serve
from vagus_controller.api.auth import load_token
from vagus_controller.api.metrics import MAX_PAIRS, render_metrics
from vagus_controller.api.stream import ChangeFeed, StreamSubscriber, parse_marks
from vagus_controller.config import HttpConfig
from vagus_controller.models.records import DrillRequest, PlanRequest, Severity
from vagus_controller.models.views import EventEntry, FleetView, HistoryUpdate, NodeView
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_runtime.settings import ConfigError

BEARER = {"Authorization": f"Bearer {TOKEN}"}


@pytest.fixture
def anonymous(api_server: ApiServer) -> Iterator[httpx2.Client]:
    with httpx2.Client(base_url=api_server.url, timeout=DEFAULT_TIMEOUT_S) as client:
        yield client


def test_get_routes_also_answer_head_requests(
    api_server: ApiServer, client: httpx2.Client, anonymous: httpx2.Client
) -> None:
    """Uptime monitors use HEAD. For the event stream, HEAD must return at once and leave the connection usable."""
    routes = client.get("/api/v1/openapi.json").json()["paths"]
    urls = [path for path, methods in routes.items() if "get" in methods and "{" not in path]
    assert "/api/v1/fleet" in urls
    for path in (*urls, "/healthz", "/metrics", "/", "/login", f"/api/v1/links/{PAIR}"):
        head = client.head(path)
        assert head.status_code == 200, path
        assert head.content == b"", path
        if "stream" not in path:
            assert head.headers["content-type"] == client.get(path).headers["content-type"]
    until(lambda: api_server.changes.subscribers == 0, "the stream's place is free")
    assert anonymous.head("/healthz").status_code == 200
    assert anonymous.head("/api/v1/fleet").status_code == 401
    assert client.head("/api/v1/nodes/nobody").status_code == 404
    api_server.problems.append("no broker")
    assert anonymous.head("/healthz").status_code == 503


# --- Read-only endpoints ---------------------------------------------------------------------------------------------


def test_fleet_endpoint_returns_the_fleets_state_unchanged(api_server: ApiServer, client: httpx2.Client) -> None:
    response = client.get("/api/v1/fleet")
    assert msgspec.json.decode(response.content, type=FleetView) == api_server.operator.view


def test_node_link_and_quorum_endpoints_agree_with_the_fleet_endpoint(
    api_server: ApiServer, client: httpx2.Client
) -> None:
    view = api_server.operator.view
    document = json.loads(msgspec.json.encode(view))
    for path, expected in (
        ("nodes", document["nodes"]),
        (f"nodes/{view.nodes[0].name}", document["nodes"][0]),
        ("links", document["pairs"]),
        (f"nodes/{OSAKA}/agent", json.loads(msgspec.json.encode(api_server.operator.agent(OSAKA)))),
        (f"links/{PAIR}", document["pairs"][0]),
        (f"links/{'--'.join(reversed(view.pairs[0].nodes))}", document["pairs"][0]),
        ("quorum", document["quorum"]),
        ("pauses", document["pauses"]),
    ):
        response = client.get(f"/api/v1/{path}")
        assert response.status_code == 200, path
        assert response.json() == expected


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("nodes/pi-berln", "did you mean pi-berlin"),
        ("nodes/pi-berln/agent", "did you mean pi-berlin"),
        ("nodes/zzz", "available: pi-berlin, pi-lisbon, pi-osaka, vps-fra"),
        ("links/pi-berlin--pi-osak", "did you mean pi-berlin--pi-osaka"),
        ("why/nobody", "no node 'nobody'"),
        (f"why/{PAIR}/carrier-pigeon", "no path 'carrier-pigeon'; available: backup, overlay"),
    ],
)
def test_unknown_names_return_404_with_suggestions(client: httpx2.Client, path: str, expected: str) -> None:
    assert expected in assert_problem(client.get(f"/api/v1/{path}"), 404)


def test_events_can_be_paginated_and_filtered_by_subject(api_server: ApiServer, client: httpx2.Client) -> None:
    entries = [api_server.record_event(f"pi-{number % 2}", f"event {number}") for number in range(7)]
    first = client.get("/api/v1/events", params={"limit": 3}).json()
    assert [entry["id"] for entry in first] == [entry.id for entry in entries[:-4:-1]]
    rest = client.get("/api/v1/events", params={"before": first[-1]["id"]}).json()
    assert [entry["id"] for entry in rest] == [entry.id for entry in entries[3::-1]]
    pages, url = [], "/api/v1/events?limit=3&subject=pi-0"
    while url:
        response = client.get(url)
        pages.append([entry["text"] for entry in response.json()])
        url = response.links.get("next", {}).get("url", "")
    assert pages == [["event 6", "event 4", "event 2"], ["event 0"]]
    filtered = client.get("/api/v1/events", params={"subject": "pi-1"}).json()
    assert {entry["subject"] for entry in filtered} == {"pi-1"}
    decision = api_server.record_decision(PAIR)
    assert client.get("/api/v1/ledger").json()[0]["id"] == decision.id
    timeline = client.get("/api/v1/timeline", params={"subject": "pi-1"}).json()
    assert [row["text"] for entry in timeline for row in entry["events"]] == ["event 5", "event 3", "event 1"]


@pytest.mark.parametrize(("path", "part"), [("nodes", "nodes"), ("links", "pairs")])
def test_node_and_link_lists_are_paginated(api_server: ApiServer, client: httpx2.Client, path: str, part: str) -> None:
    document = json.loads(msgspec.json.encode(api_server.operator.view))[part]
    pages, url = [], f"/api/v1/{path}?limit=3"
    while url:
        response = client.get(url)
        pages.append(response.json())
        url = response.links.get("next", {}).get("url", "")
    assert [entry for page in pages for entry in page] == document
    assert [len(page) for page in pages] == [3] * (len(document) // 3) + [1] * (len(document) % 3 == 1)
    rest = client.get(f"/api/v1/{path}", params={"after": document[0]["name"]})
    assert rest.json() == document[1:]
    assert "link" not in rest.headers
    assert client.get(f"/api/v1/{path}", params={"after": "zzz"}).json() == []
    for query in ("limit=0", "limit=1001", "after=" + "x" * 201):
        assert query.partition("=")[0] in assert_problem(client.get(f"/api/v1/{path}?{query}"), 400)


def test_why_endpoint_returns_the_current_state_with_related_decisions_and_events(
    api_server: ApiServer, client: httpx2.Client
) -> None:
    api_server.record_decision(PAIR)
    api_server.record_event(f"{PAIR}/overlay", "the overlay is down")
    api_server.record_event("someone-else", "unrelated")
    api_server.store.record_ledger(
        at=1.0, who="ines", action="sign-in", subject="user ines", reason="by password", evidence=(), outcome="done"
    )
    node = api_server.operator.view.pairs[0].nodes[0]
    for subject, verdicts in ((PAIR, 2), (f"{PAIR}/overlay", 1), (node, 2)):
        why = client.get(f"/api/v1/why/{subject}").json()
        assert len(why["verdicts"]) == verdicts, subject
        assert [entry["action"] for entry in why["ledger"]] == ["failover"], subject
        assert [entry["text"] for entry in why["events"]] == ["the overlay is down"], subject
        assert PAIR in [pair["name"] for pair in why["pairs"]]
        checked = [check["what"] for check in why["checks"]]
        assert checked == ([] if subject == node else ["assigned", "overlay proven", "backup proven"]), subject
    # Sign-ins are left out, because they do not explain the fleet's state.
    assert [entry["action"] for entry in client.get("/api/v1/why/fleet").json()["ledger"]] == ["failover"]
    assert client.get("/api/v1/why/quorum").json()["verdicts"][0]["kind"] == "quorum"
    assert [verdict["kind"] for verdict in client.get("/api/v1/why/fleet").json()["verdicts"]] == [
        "controller",
        "quorum",
    ]


@pytest.mark.parametrize(
    "query", ["limit=0", "limit=1001", "limit=x", "limit=nan", "before=-1", "before=1.5", "limit="]
)
def test_invalid_query_error_names_the_parameter(client: httpx2.Client, query: str) -> None:
    assert query.partition("=")[0] in assert_problem(client.get(f"/api/v1/events?{query}"), 400)


def test_openapi_document_lists_routes_and_no_external_urls(client: httpx2.Client) -> None:
    response = client.get("/api/v1/openapi.json")
    paths = response.json()["paths"]
    expected = "fleet nodes nodes/{name} links links/{pair} quorum events ledger pauses pauses/{pause_id} switchover"
    for path in [
        *expected.split(),
        "nodes/{name}/agent",
        "plans",
        "drills",
        "pairs/{pair}/approve",
        "failback",
        "stream",
        "why/{subject}",
    ]:
        assert f"/api/v1/{path}" in paths
    assert "http://" not in response.text
    assert "https://" not in response.text
    for page in ("/api/v1", "/api/v1/swagger", "/api/v1/redoc", "/schema"):
        assert client.get(page).status_code == 404


# --- Commands --------------------------------------------------------------------------------------------------------


def test_requests_to_move_traffic_and_move_it_back_reach_the_controller(
    api_server: ApiServer, client: httpx2.Client
) -> None:
    body = {"pair": PAIR, "path": "backup", "reason": "new router", "force": True}
    response = client.post("/api/v1/switchover", json=body, headers={"X-Vagus-Who": "ines@desk\x1b[31m" + "x" * 99})
    assert response.status_code == 202
    assert response.json()["action"] == "switchover"
    reversed_pair = "--".join(reversed(PAIR.split("--")))
    assert client.post("/api/v1/failback", json={"pair": reversed_pair}).status_code == 202
    (kind, pair, path, author, reason, force), failback = api_server.operator.calls
    assert (kind, pair, path, reason, force) == ("switchover", PAIR, "backup", "new router", True)
    assert author.startswith("ines@desk[31mx")
    assert len(author) == 64
    assert failback == ("failback", PAIR, "the API", "")


def test_move_of_many_pairs_can_be_started_or_previewed(api_server: ApiServer, client: httpx2.Client) -> None:
    reversed_pair = "--".join(reversed(PAIR.split("--")))
    body = {"path": "backup", "pairs": [reversed_pair], "reason": "router", "dry_run": True}
    response = client.post("/api/v1/plans", json=body)
    assert response.status_code == 202
    assert response.json()["state"] == "dry run"
    assert response.json()["stages"][0]["steps"][0]["state"] == "on trial"
    assert client.post("/api/v1/plans", json={"path": "", "scope": "node", "target": "pi-osaka"}).status_code == 202
    (_, dry_run, author), (_, real, _) = api_server.operator.calls
    assert dry_run == PlanRequest(path="backup", pairs=(PAIR,), reason="router", dry_run=True)
    assert real == PlanRequest(scope="node", target="pi-osaka")
    assert author == "the API"
    assert [plan["id"] for plan in client.get("/api/v1/plans").json()] == [7]
    unknown = {"path": "backup", "scope": "node", "target": "pi-osakka"}
    assert f"{wording.SUGGESTION} pi-osaka" in assert_problem(client.post("/api/v1/plans", json=unknown), 404)
    assert "no pair 'a--b'" in assert_problem(
        client.post("/api/v1/plans", json={"path": "backup", "pairs": ["a--b"]}), 404
    )
    assert "path" in assert_problem(client.post("/api/v1/plans", json={"scope": "fleet"}), 400)


def test_drill_can_target_a_pair_a_site_or_the_fleet(api_server: ApiServer, client: httpx2.Client) -> None:
    reversed_pair = "--".join(reversed(PAIR.split("--")))
    response = client.post("/api/v1/drills", json={"scope": "pair", "target": reversed_pair, "reason": "to know"})
    assert response.status_code == 202
    assert response.json()["pairs"][0]["gap_s"] == 0.04
    assert client.post("/api/v1/drills", json={"scope": "site", "target": "osaka"}).status_code == 202
    assert client.post("/api/v1/drills", json={"scope": "fleet"}).status_code == 202
    assert [request for _, request, _ in api_server.operator.calls] == [
        DrillRequest(scope="pair", target=PAIR, reason="to know"),
        DrillRequest(scope="site", target="osaka"),
        DrillRequest(scope="fleet"),
    ]
    assert [drill["id"] for drill in client.get("/api/v1/drills").json()] == [3]
    assert "no pair" in assert_problem(client.post("/api/v1/drills", json={"scope": "pair", "target": "a--b"}), 404)
    assert f"{wording.SUGGESTION} osaka" in assert_problem(
        client.post("/api/v1/drills", json={"scope": "site", "target": "osakka"}), 404
    )
    assert "target" in assert_problem(client.post("/api/v1/drills", json={"scope": "fleet", "target": "osaka"}), 409)
    api_server.operator.refusal = "cannot start a drill: an incident"
    assert "an incident" in assert_problem(client.post("/api/v1/drills", json={"scope": "fleet"}), 409)


def test_approve_endpoint_approves_a_recommended_move(api_server: ApiServer, client: httpx2.Client) -> None:
    reversed_pair = "--".join(reversed(PAIR.split("--")))
    response = client.post(f"/api/v1/pairs/{reversed_pair}/approve", json={"reason": "seen"})
    assert response.status_code == 202
    assert api_server.operator.calls == [("approve", PAIR, "the API", "seen")]


def test_pause_can_be_created_listed_and_deleted(api_server: ApiServer, client: httpx2.Client) -> None:
    created = client.post("/api/v1/pauses", json={"scope": "node", "target": "pi-osaka", "reason": "disk", "for_s": 60})
    assert created.status_code == 201
    assert api_server.operator.calls == [("pause", "node", "pi-osaka", "the API", "disk", 60.0)]
    pause_id = created.json()["id"]
    assert client.get("/api/v1/pauses").json()[-1]["id"] == pause_id
    assert client.delete(f"/api/v1/pauses/{pause_id}").status_code == 204
    assert f"no pause {pause_id}; active pauses: " in assert_problem(client.delete(f"/api/v1/pauses/{pause_id}"), 404)
    assert f"{wording.SUGGESTION} pi-osaka" in assert_problem(
        client.post("/api/v1/pauses", json={"scope": "node", "target": "pi-osakka", "for_s": 60}), 404
    )
    assert "target" in assert_problem(
        client.post("/api/v1/pauses", json={"scope": "fleet", "target": "x", "for_s": 60}), 409
    )


def test_refused_command_returns_409_with_the_reason(api_server: ApiServer, client: httpx2.Client) -> None:
    api_server.operator.refusal = "the backup of this pair is not proven; fix it, or force the move"
    response = client.post("/api/v1/switchover", json={"pair": PAIR, "path": "backup"})
    assert assert_problem(response, 409) == api_server.operator.refusal


@pytest.mark.parametrize(
    ("path", "body", "expected"),
    [
        (
            "pauses",
            {"scope": "fleet", "for_s": 86_400_000},
            "for_s: must be at most 2592000 (30 d), not 86400000 (1000 d)",
        ),
        ("pauses", {"scope": "fleet"}, "for_s: is missing"),
        ("pauses", {"scope": "city", "for_s": 5}, 'scope: must be one of fleet, site, node, not "city"'),
        ("pauses", {"scope": "fleet", "for_s": 5, "reasn": ""}, "reasn: unknown field; did you mean reason?"),
        ("plans", {"path": "x", "pairs": ["a--b", 5]}, "pairs[1]: must be text, not 5"),
        (
            "switchover",
            {"pair": "a--b", "path": "x", "reason": "x" * 1001},
            "reason: must have at most 1000 characters, not 1001",
        ),
        (
            "switchover",
            {"pair": "a--b", "path": "A B"},
            'path: "A B" is not a valid name: use 1 to 63 characters from a-z',
        ),
        ("events?limit=0", None, "limit: must be at least 1, not 0"),
        ("incidents?show=none", None, 'show: must be one of open, all, not "none"'),
        ("nodes/pi-osaka/history?range=2h", None, 'range: must be one of 1h, 24h, 7d, 30d, not "2h"'),
    ],
)
def test_validation_error_shows_allowed_and_given_values(
    client: httpx2.Client, path: str, body: dict[str, Any] | None, expected: str
) -> None:
    response = client.get(f"/api/v1/{path}") if body is None else client.post(f"/api/v1/{path}", json=body)
    assert expected in assert_problem(response, 400)


@pytest.mark.parametrize(
    ("path", "body", "field"),
    [
        ("switchover", "{", "JSON|truncated"),
        ("switchover", "", "body|truncated"),
        ("switchover", "[]", "object"),
        ("switchover", "null", "object"),
        ("switchover", '{"pair":"a--b"}', "path"),
        ("switchover", '{"pair":1,"path":"backup"}', "pair"),
        ("switchover", '{"pair":"a--b","path":"../etc"}', "path"),
        ("switchover", '{"pair":"a--b","path":"backup","force":"yes"}', "force"),
        ("switchover", '{"pair":"a--b","path":"backup","sudo":true}', "sudo"),
        ("switchover", '{"pair":"a--b","path":"backup","reason":"' + "x" * 1001 + '"}', "reason"),
        ("switchover", '{"pair":"\\ud800","path":"backup"}', "JSON"),
        ("failback", '{"pair":""}', "pair"),
        ("pauses", '{"scope":"galaxy","for_s":1}', "scope"),
        ("pauses", '{"scope":"fleet","for_s":NaN}', "JSON"),
        ("pauses", '{"scope":"fleet","for_s":Infinity}', "JSON"),
        ("pauses", '{"scope":"fleet","for_s":1e999}', "for_s|range"),
        ("pauses", '{"scope":"fleet","for_s":1e300}', "for_s"),
        ("pauses", '{"scope":"fleet","for_s":-1}', "for_s"),
        ("pauses", '{"scope":"fleet","for_s":0}', "for_s"),
        ("pauses", '{"scope":"fleet","for_s":"soon"}', "for_s"),
        ("pauses", '{"scope":"fleet","for_s":' + "9" * 400 + "}", "for_s|range"),
        ("pauses", "[" * 10_000, ""),
        ("pauses", b"\xff\xfe{}", ""),
    ],
)
def test_invalid_request_body_returns_400_naming_the_problem(
    api_server: ApiServer, client: httpx2.Client, path: str, body: str | bytes, field: str
) -> None:
    response = client.post(f"/api/v1/{path}", content=body, headers={"Content-Type": "application/json"})
    detail = assert_problem(response, 400)
    assert any(phrase in detail for phrase in field.split("|")), detail
    assert api_server.operator.calls == []


def test_a_large_body_is_refused(client: httpx2.Client) -> None:
    response = client.post("/api/v1/failback", content=b'{"pair":"' + b"x" * 20_000 + b'"}')
    assert "limited to 16384 bytes" in assert_problem(response, 413)


def test_request_to_move_many_pairs_accepts_up_to_4000_names(api_server: ApiServer, client: httpx2.Client) -> None:
    long = f"{'x' * 63}--{'y' * 63}"
    response = client.post("/api/v1/plans", json={"path": "backup", "pairs": [PAIR] * 2000 + [long] * 2000})
    assert "no pair 'xxx" in assert_problem(response, 404)
    assert "pairs" in assert_problem(client.post("/api/v1/plans", json={"path": "backup", "pairs": [long] * 4001}), 400)
    assert "limited to 1120000 bytes" in assert_problem(client.post("/api/v1/plans", content=b"x" * 1_120_001), 413)
    assert api_server.operator.calls == []


def test_unsupported_http_method_returns_405_and_lists_the_allowed_methods(client: httpx2.Client) -> None:
    response = client.put("/api/v1/pauses")
    assert "openapi.json" in assert_problem(response, 405)
    assert set(response.headers["allow"].split(", ")) == {"GET", "POST", "OPTIONS"}
    assert "openapi.json" in assert_problem(client.get("/api/v1/nothing"), 404)


def test_internal_error_is_logged_but_hidden_from_the_client(
    api_server: ApiServer, client: httpx2.Client, caplog: pytest.LogCaptureFixture
) -> None:
    api_server.operator.fleet = lambda: 1 / 0  # type: ignore[assignment, method-assign, return-value]
    assert assert_problem(client.get("/api/v1/fleet"), 500) == "internal error; see the controller's log"
    assert "ZeroDivisionError" in caplog.text


# --- Authentication --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"Authorization": "Bearer wrong"},
        {"Authorization": "Bearer"},
        {"Authorization": f"Basic {TOKEN}"},
        {"Authorization": TOKEN},
        {"Authorization": f"Bearer {TOKEN}x"},
        {"Authorization": "Bearer \xff".encode("latin-1")},
        {"Cookie": f"{auth.SESSION_COOKIE}={TOKEN}"},
        {"Cookie": f"{auth.SESSION_COOKIE}={'0' * 64}"},
        {"Cookie": f"{auth.SESSION_COOKIE}=\xff.\xfe".encode("latin-1")},
    ],
)
def test_requests_without_valid_credentials_are_rejected(
    api_server: ApiServer, anonymous: httpx2.Client, headers: dict[str, Any]
) -> None:
    for method, path in (
        *(
            ("GET", f"/api/v1/{endpoint}")
            for endpoint in ("fleet", "nodes", "events", "openapi.json", "stream", "why/fleet")
        ),
        *(
            ("POST", f"/api/v1/{endpoint}")
            for endpoint in ("switchover", "failback", "plans", "drills", "pairs/a--b/approve", "pauses")
        ),
        ("DELETE", "/api/v1/pauses/1"),
        ("GET", "/metrics"),
    ):
        response = anonymous.request(method, path, headers=headers)
        assert "Bearer" in assert_problem(response, 401), path
        assert response.headers["www-authenticate"] == "Bearer"
        assert TOKEN not in response.text
    # An invalid cookie is treated as an expired session.
    expired = {"over": ["1"]} if "Cookie" in headers else {}
    for path, query in (("/", {}), ("/account?x=1", {"next": ["/account?x=1"]})):
        page = anonymous.get(path, headers=headers)
        location = urlsplit(page.headers["location"])
        assert (page.status_code, location.path, parse_qs(location.query)) == (303, "/login", query | expired)
    assert api_server.operator.calls == []


def test_healthz_names_problems_only_to_those_who_sign_in(
    api_server: ApiServer, anonymous: httpx2.Client, client: httpx2.Client
) -> None:
    response = anonymous.get("/healthz")
    assert (response.status_code, response.json()) == (200, {"status": "ok", "problems": [], "notes": []})
    api_server.notes.append("charts are kept elsewhere")
    assert anonymous.get("/healthz").status_code == 200
    api_server.problems.append("no broker session")
    for headers in ({}, {"Authorization": "Bearer wrong"}):
        response = anonymous.get("/healthz", headers=headers)
        assert (response.status_code, response.json()["status"], response.json()["notes"]) == (503, "trouble", [])
        assert response.json()["problems"] == ["sign in or send a token to see the problems"]
    response = client.get("/healthz")
    expected = {"status": "trouble", "problems": ["no broker session"], "notes": ["charts are kept elsewhere"]}
    assert (response.status_code, response.json()) == (503, expected)


def test_every_response_has_strict_security_headers(client: httpx2.Client) -> None:
    for path in (
        "/",
        "/login",
        "/static/any/fleet.js",
        "/healthz",
        "/metrics",
        "/api/v1/fleet",
        "/nothing",
        "/api/v1/nodes/x",
    ):
        headers = client.get(path).headers
        assert headers["content-security-policy"].startswith("default-src 'self';"), path
        assert "unsafe" not in headers["content-security-policy"]
        assert headers.get_list("content-security-policy", split_commas=True) == [headers["content-security-policy"]]
        assert headers["x-content-type-options"] == "nosniff"
        assert "server" not in headers


def test_token_file_is_created_once_and_refused_if_it_is_insecure(tmp_path: Path) -> None:
    file = tmp_path / "token"
    token = load_token(str(file))
    assert len(token) >= 32
    assert file.stat().st_mode & 0o777 == 0o600
    assert load_token(str(file)) == token
    file.chmod(0o644)
    with pytest.raises(ConfigError, match="chmod 0640"):
        load_token(str(file))
    file.chmod(0o600)
    for damaged in (b"", bytes(44)):
        file.write_bytes(damaged)
        assert load_token(str(file)) == file.read_text().strip() != token
    for bad in ("short", "two words in a token file", "ümläut-ümläut-ümläut"):
        file.write_text(bad)
        with pytest.raises(ConfigError, match="must be at least 16 ASCII characters"):
            load_token(str(file))
    with pytest.raises(ConfigError, match=r"cannot create http\.token_file"):
        load_token(str(tmp_path / "nowhere" / "token"))


# --- Metrics ---------------------------------------------------------------------------------------------------------


def test_metrics_parse_with_the_official_prometheus_parser(api_server: ApiServer, client: httpx2.Client) -> None:
    api_server.operator.view = samples.hostile()
    assert list(text_string_to_metric_families(client.get("/metrics").text))
    api_server.operator.view = samples.troubled()
    families = {family.name: family for family in text_string_to_metric_families(client.get("/metrics").text)}
    view = samples.troubled()
    assert len(families["vagus_node_online"].samples) == len(view.nodes)
    assert sum(sample.value for sample in families["vagus_pairs"].samples) == len(view.pairs)
    assert families["vagus_quorum_voters"].samples[0].value == view.quorum.voters
    with_temperature = [
        node for node in view.nodes if node.report and node.report.system and node.report.system.temperature_c
    ]
    assert len(families["vagus_node_temperature_celsius"].samples) == len(with_temperature)


def test_prometheus_metrics_of_a_large_fleet_leave_out_the_series_for_each_pair() -> None:
    large = samples.large()
    assert len(large.pairs) > MAX_PAIRS
    text = render_metrics(large, 0, 0).decode()
    assert "vagus_pair_series_omitted 1.0" in text
    assert "vagus_link_rtt_seconds" not in text
    assert sum(1 for line in text.splitlines() if not line.startswith("#")) < 30 * len(large.nodes)


# --- Event stream ----------------------------------------------------------------------------------------------------


def test_stream_sends_full_fleet_first_and_then_changes(api_server: ApiServer, client: httpx2.Client) -> None:
    api_server.record_event("pi-1", "before")
    with client.stream("GET", "/api/v1/stream") as response:
        assert response.headers["content-type"].startswith("text/event-stream")
        lines = response.iter_lines()
        [(topic, _, data)] = read_events(lines, 1)
        assert (topic, data["summary"]) == ("fleet", samples.healthy().summary)
        api_server.publish("event", api_server.record_event("pi-1", "news\n\ndata: forged"))
        api_server.publish("ledger", api_server.record_decision(PAIR))
        api_server.publish("fleet", samples.troubled())
        messages = read_events(lines, 3)
    assert [topic for topic, _, _ in messages] == ["event", "ledger", "change"]
    assert messages[0][2]["text"] == "news\n\ndata: forged"
    change = messages[2][2]
    assert change["head"]["summary"] == samples.troubled().summary
    assert change["head"]["pairs"] == change["head"]["nodes"] == []
    assert {pair["name"] for pair in change["pairs"]} == {
        pair.name
        for pair, before in zip(samples.troubled().pairs, samples.healthy().pairs, strict=True)
        if pair != before
    }
    assert [node["name"] for node in change["nodes"]] == [samples.OSAKA]


def test_responses_are_gzipped_only_if_the_client_accepts_gzip(client: httpx2.Client) -> None:
    compressed = client.get("/api/v1/fleet", headers={"Accept-Encoding": "gzip"})
    assert compressed.headers["content-encoding"] == "gzip"
    plain = client.get("/api/v1/fleet", headers={"Accept-Encoding": "identity"})
    assert "content-encoding" not in plain.headers
    assert compressed.json() == plain.json()


def test_stream_is_gzipped_only_if_the_client_accepts_gzip(api_server: ApiServer, client: httpx2.Client) -> None:
    """Each message is compressed once for all clients; together the messages form one gzip stream."""
    for encoding in ("gzip, deflate", "identity"):
        with client.stream("GET", "/api/v1/stream", headers={"Accept-Encoding": encoding}) as response:
            assert response.headers.get("content-encoding") == ("gzip" if "gzip" in encoding else None)
            lines = response.iter_lines()
            assert read_events(lines, 1)[0][2]["fleet"] == "harbour"
            api_server.publish("event", api_server.record_event("pi-1", "news"))
            # The stream starts with the full state of the fleet, which may have been cached for the previous client.
            # Any changes since then can arrive before the event, so skip them.
            while (message := read_events(lines, 1)[0])[0] == "change":
                pass
            assert message[2]["text"] == "news"
            api_server.publish("fleet", samples.troubled())
            assert read_events(lines, 1)[0][0] == "change"
            api_server.publish("fleet", samples.healthy())
            assert read_events(lines, 1)[0][0] == "change"


def test_reconnecting_client_receives_missed_events_once_in_order(api_server: ApiServer, client: httpx2.Client) -> None:
    message = api_server.record_event("pi-1", "seen")
    missed = [api_server.record_event("pi-1", "missed 1"), api_server.record_event("pi-1", "missed 2")]
    decision = api_server.record_decision(PAIR)
    headers = {"Last-Event-ID": f"{message.id}-0"}
    with client.stream("GET", "/api/v1/stream", headers=headers) as response:
        lines = response.iter_lines()
        messages = read_events(lines, 4)
        assert [data.get("text", data.get("action")) for _, _, data in messages[:3]] == [
            "missed 1",
            "missed 2",
            "failover",
        ]
        assert messages[3][:2] == ("fleet", f"{missed[-1].id}-{decision.id}")
        api_server.publish("event", api_server.record_event("pi-1", "live"))
        assert read_events(lines, 1)[0][2]["text"] == "live"


@pytest.mark.parametrize("mark", ["", "x", "1", "-", "1-", "-1", "²-1", "1-2-3", "9" * 50 + "-1", "1 -2", "0x1-1"])
def test_malformed_last_event_id_is_ignored(mark: str) -> None:
    assert parse_marks(mark) is None


def test_idle_event_stream_sends_pings(
    api_server: ApiServer, client: httpx2.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "PING_AFTER_S", 0.05)
    with client.stream("GET", "/api/v1/stream") as response:
        lines = response.iter_lines()
        read_events(lines, 1)
        assert next(line for line in lines if line.startswith("event")) == "event: ping"


def test_number_of_open_event_streams_is_limited(
    api_server: ApiServer, client: httpx2.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "MAX_SUBSCRIBERS", 1)
    with client.stream("GET", "/api/v1/stream") as response:
        lines = response.iter_lines()
        read_events(lines, 1)
        assert api_server.changes.subscribers == 1
        assert "too many" in assert_problem(client.get("/api/v1/stream"), 503)
    until(lambda: api_server.changes.subscribers == 0, "the client that went is forgotten")


def test_stalled_stream_client_is_dropped_without_blocking_others(
    api_server: ApiServer, client: httpx2.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "SEND_TIMEOUT_S", 0.5)
    api_server.operator.view = samples.large()
    with socket.create_connection(("127.0.0.1", api_server.port)) as stuck:
        stuck.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        stuck.sendall(f"GET /api/v1/stream HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n\r\n".encode())
        until(lambda: api_server.changes.subscribers == 1, "the stuck client is in")
        with client.stream("GET", "/api/v1/stream") as response:
            lines = response.iter_lines(max_line_length=None)
            read_events(lines, 1)
            api_server.publish("event", api_server.record_event("pi-1", "for those who read"))
            assert read_events(lines, 1)[0][2]["text"] == "for those who read"
            until(lambda: api_server.changes.subscribers == 1, "the stuck client is dropped")
            api_server.publish("event", api_server.record_event("pi-1", "still here"))
            assert read_events(lines, 1)[0][2]["text"] == "still here"


def test_stopping_the_server_closes_open_streams(api_server: ApiServer, client: httpx2.Client) -> None:
    with client.stream("GET", "/api/v1/stream") as response:
        lines = response.iter_lines()
        read_events(lines, 1)
        api_server.stop()
        assert [line for line in lines if line.startswith("event: fleet")] == []


# --- The event stream's source (ChangeFeed), without a network -------------------------------------------------------


def sample_event(number: int) -> EventEntry:
    return samples.event(number, "pi-1", f"event {number}", Severity.INFO)


def run_with_fake_clock(run: Callable[[asyncio.AbstractEventLoop], Awaitable[None]]) -> None:
    """Run a coroutine on an event loop whose fake clock jumps straight to the next timer.

    The CPU time that the stream measures is also fixed at zero.
    """

    class FakeClockLoop(asyncio.SelectorEventLoop):
        jumped = 0.0

        def time(self) -> float:
            return self.jumped

        def _run_once(self) -> None:
            if not self._ready and self._scheduled:  # type: ignore[attr-defined]
                self.jumped += max(0.0, self._scheduled[0].when() - self.time())  # type: ignore[attr-defined]
            super()._run_once()  # type: ignore[misc]

    loop = FakeClockLoop()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(stream, "thread_time", lambda: 0.0)
            loop.run_until_complete(run(loop))
    finally:
        loop.close()


def numbered_fleet(number: int) -> FleetView:
    return msgspec.structs.replace(samples.healthy(), summary=f"picture {number}")


def fleet_summaries(data: bytes) -> list[tuple[str, str]]:
    """Return (topic, summary) for each message in `data` that holds the fleet's full state or a change to it."""
    summaries = []
    for message in data.decode().split("\n\n"):
        topic, _, body = message.partition("\ndata: ")
        if topic in ("event: fleet", "event: change"):
            fleet = json.loads(body)
            summaries.append((topic[7:], fleet.get("head", fleet)["summary"]))
    return summaries


def test_stream_limits_the_rate_of_fleet_updates_but_always_delivers_the_last_update() -> None:
    async def run(loop: asyncio.AbstractEventLoop) -> None:
        feed = ChangeFeed()
        clients = [StreamSubscriber() for _ in range(5)]
        for subscriber in clients:
            feed.subscribe(subscriber)
            assert fleet_summaries(
                await feed.initial_snapshot(subscriber, lambda: StaticSnapshot(samples.healthy()))
            ) == [("fleet", samples.healthy().summary)]
        for number in range(100):
            feed.schedule_poll(lambda number=number: StaticSnapshot(numbered_fleet(number)))  # type: ignore[misc]
            await asyncio.sleep(0.01)
        await asyncio.sleep(1)
        [first, *others] = [fleet_summaries(subscriber.drain()) for subscriber in clients]
        assert others == [first] * 4
        assert first[-1] == ("change", "picture 99") or first[-1][1] >= "picture 75"
        feed.schedule_poll(lambda: StaticSnapshot(numbered_fleet(100)))
        await asyncio.sleep(1)
        assert fleet_summaries(clients[0].drain()) == [("change", "picture 100")]
        # One second of updates yields one message at once, then one every 250 ms.
        assert 4 <= len(first) <= 6

    run_with_fake_clock(run)


def test_fleet_state_is_not_computed_while_no_client_is_listening() -> None:
    async def run(loop: asyncio.AbstractEventLoop) -> None:
        ChangeFeed().schedule_poll(lambda: pytest.fail("drawn for nobody"))
        await asyncio.sleep(1)

    run_with_fake_clock(run)


def test_fleet_state_stays_cached_for_a_while_after_the_last_client_leaves() -> None:
    class CountingSnapshot(StaticSnapshot):
        drawn = 0

        def node(self, name: str) -> NodeView:
            CountingSnapshot.drawn += 1
            return super().node(name)

    async def run(loop: asyncio.AbstractEventLoop) -> None:
        feed, first, second, third = ChangeFeed(), StreamSubscriber(), StreamSubscriber(), StreamSubscriber()
        feed.subscribe(first)
        await feed.initial_snapshot(first, lambda: CountingSnapshot(numbered_fleet(1)))
        feed.unsubscribe(first)
        feed.schedule_poll(lambda: CountingSnapshot(numbered_fleet(2)))
        await asyncio.sleep(stream.LINGER_S - 1)
        feed.subscribe(second)
        await asyncio.sleep(2)
        before = CountingSnapshot.drawn
        assert fleet_summaries(await feed.initial_snapshot(second, lambda: CountingSnapshot(numbered_fleet(2)))) == [
            ("fleet", "picture 2")
        ]
        assert CountingSnapshot.drawn == before, "every part was told before"
        feed.unsubscribe(second)
        await asyncio.sleep(stream.LINGER_S + 1)
        feed.schedule_poll(lambda: pytest.fail("drawn for nobody"))
        await asyncio.sleep(1)
        feed.subscribe(third)
        assert fleet_summaries(await feed.initial_snapshot(third, lambda: CountingSnapshot(numbered_fleet(3)))) == [
            ("fleet", "picture 3")
        ]
        assert CountingSnapshot.drawn == before + len(samples.healthy().nodes)

    run_with_fake_clock(run)


def test_changes_made_while_the_full_state_is_being_compressed_are_delivered_afterwards() -> None:
    summary = random.Random(1).randbytes(600_000).hex()

    async def run() -> None:
        feed, compressed, plain = ChangeFeed(), StreamSubscriber(accepts_gzip=True), StreamSubscriber()
        for subscriber in (compressed, plain):
            feed.subscribe(subscriber)
        large = msgspec.structs.replace(samples.healthy(), summary=summary)
        compressing = asyncio.create_task(feed.initial_snapshot(compressed, lambda: StaticSnapshot(large)))
        await asyncio.sleep(0)
        feed.schedule_poll(lambda: StaticSnapshot(numbered_fleet(2)))
        inflate = zlib.decompressobj(-zlib.MAX_WBITS)
        assert fleet_summaries(inflate.decompress(await compressing)) == [("fleet", summary)]
        assert fleet_summaries(await feed.initial_snapshot(plain, lambda: pytest.fail("drawn twice"))) == [
            ("fleet", summary)
        ]
        await asyncio.sleep(1)
        assert (
            fleet_summaries(inflate.decompress(compressed.drain()))
            == fleet_summaries(plain.drain())
            == [("change", "picture 2")]
        )
        feed.close()

    asyncio.run(run())


def test_delivered_messages_are_freed_while_client_stays_connected() -> None:
    def messages():
        gc.collect()
        return {id(obj): obj for obj in gc.get_objects() if isinstance(obj, stream.StreamMessage)}

    async def run(loop: asyncio.AbstractEventLoop) -> None:
        of_other_tests = messages()
        feed, client = ChangeFeed(), StreamSubscriber()
        feed.subscribe(client)
        await feed.initial_snapshot(client, lambda: StaticSnapshot(samples.healthy()))
        for number in range(100):
            feed.schedule_poll(lambda number=number: StaticSnapshot(numbered_fleet(number)))  # type: ignore[misc]
            await asyncio.sleep(0.5)
            client.drain()
        assert len(messages().keys() - of_other_tests.keys()) <= 2

    run_with_fake_clock(run)


def test_client_that_falls_behind_gets_the_full_state_instead_of_each_change() -> None:
    async def run(loop: asyncio.AbstractEventLoop) -> None:
        feed, slow, quick = ChangeFeed(), StreamSubscriber(), StreamSubscriber()
        for subscriber in (slow, quick):
            feed.subscribe(subscriber)
            await feed.initial_snapshot(subscriber, lambda: StaticSnapshot(samples.healthy()))
        for number in range(stream.MAX_CHANGES + 1):
            feed.schedule_poll(lambda number=number: StaticSnapshot(numbered_fleet(number)))  # type: ignore[misc]
            await asyncio.sleep(0.3)
            assert fleet_summaries(quick.drain()) == [("change", f"picture {number}")]
        assert slow.needs_snapshot
        assert fleet_summaries(slow.drain()) == []
        assert fleet_summaries(await feed.initial_snapshot(slow, lambda: StaticSnapshot(numbered_fleet(77)))) == [
            ("fleet", "picture 77")
        ]
        assert not slow.needs_snapshot
        # Computing the full state for the slow client revealed new changes, which the quick client must get too.
        assert fleet_summaries(quick.drain()) == [("change", "picture 77")]

    run_with_fake_clock(run)


def test_full_state_is_computed_once_for_clients_that_connect_close_together() -> None:
    async def run(loop: asyncio.AbstractEventLoop) -> None:
        feed, first, second, later = ChangeFeed(), StreamSubscriber(), StreamSubscriber(), StreamSubscriber()
        for subscriber in (first, second, later):
            feed.subscribe(subscriber)
        await feed.initial_snapshot(first, lambda: StaticSnapshot(numbered_fleet(1)))
        feed.schedule_poll(lambda: StaticSnapshot(numbered_fleet(2)))
        await asyncio.sleep(0.5)
        assert fleet_summaries(await feed.initial_snapshot(second, lambda: pytest.fail("drawn twice"))) == [
            ("fleet", "picture 1")
        ]
        assert fleet_summaries(second.drain()) == fleet_summaries(first.drain()) == [("change", "picture 2")]
        await asyncio.sleep(3)
        assert fleet_summaries(await feed.initial_snapshot(later, lambda: StaticSnapshot(numbered_fleet(3)))) == [
            ("fleet", "picture 3")
        ]
        assert fleet_summaries(later.drain()) == []

    run_with_fake_clock(run)


def test_client_is_dropped_when_too_many_messages_are_waiting_for_it() -> None:
    async def run(loop: asyncio.AbstractEventLoop) -> None:
        feed, subscriber = ChangeFeed(), StreamSubscriber()
        feed.subscribe(subscriber)
        feed.publish(HistoryUpdate(1, "event", sample_event(1)))
        assert b"id: 1-0\n" in subscriber.drain()
        for number in range(2, stream.MAX_QUEUED + 10):
            feed.publish(HistoryUpdate(number, "event", sample_event(number)))
        assert subscriber.closed
        assert len(subscriber.entries) == 0
        assert subscriber.marks == (1, 0)

    run_with_fake_clock(run)


# --- HTTP server -----------------------------------------------------------------------------------------------------


def test_bind_errors_name_the_setting_to_change(api_server: ApiServer) -> None:
    app = create_app(
        MemoryOperator(),
        api_server.store,
        ChangeFeed(),
        api_server.access,
        list,
        api_server.archive,
        HttpConfig(),
        settings=api_server.settings,
    )
    with pytest.raises(
        OSError, match=f"127.0.0.1:{api_server.port}: {wording.PORT_TAKEN}; stop the other program, or set http.port"
    ):
        asyncio.run(serve(app, HttpConfig(host="127.0.0.1", port=api_server.port)))
    with pytest.raises(OSError, match=r"no such address; set http\.host"):
        asyncio.run(serve(app, HttpConfig(host="203.0.113.1", port=api_server.port)))


def test_http_server_installs_no_signal_handlers(api_server: ApiServer) -> None:
    """The daemon handles signals. If the server caught SIGTERM, the daemon could not shut down cleanly."""
    signals = (signal.SIGINT, signal.SIGTERM)
    app = create_app(
        MemoryOperator(),
        api_server.store,
        ChangeFeed(),
        api_server.access,
        list,
        api_server.archive,
        HttpConfig(),
        settings=api_server.settings,
    )
    handlers: dict[str, list[Any]] = {}

    async def run() -> None:
        serving = asyncio.ensure_future(serve(app, HttpConfig(host="127.0.0.2", port=api_server.port)))
        handlers["before"] = [signal.getsignal(signum) for signum in signals]
        async with httpx2.AsyncClient(
            base_url=f"http://127.0.0.2:{api_server.port}", timeout=DEFAULT_TIMEOUT_S
        ) as http:
            # The server starts listening as soon as its task first runs, so the request waits until it is served.
            await asyncio.sleep(0)
            assert (await http.get("/healthz")).status_code == 200
        handlers["serving"] = [signal.getsignal(signum) for signum in signals]
        serving.cancel()
        await asyncio.gather(serving, return_exceptions=True)

    asyncio.run(run())
    assert handlers["serving"] == handlers["before"]
