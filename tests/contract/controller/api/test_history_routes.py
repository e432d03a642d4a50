"""Tests the API's chart data and its errors for invalid queries."""

from __future__ import annotations

import contextlib
import csv
import threading
import time
from datetime import datetime
from pathlib import Path
from typing import Any

import httpx2
import pytest

from contract.api_harness import PAIR, TOKEN, ApiServer
from contract.clients import assert_problem
from contract.controller_process import TOKEN as PROCESS_TOKEN
from contract.controller_process import ControllerProcess
from support import wording
from vagus_controller.core.fleet.fleet import Fleet
from vagus_lab.mosquitto import Mosquitto, MqttRecorder
from vagus_lab.offline.messages import config, link, observed, report, system
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_protocol import topics
from vagus_protocol.codec import encode

A, B = PAIR.split("--")


def archive_reports(api_server: ApiServer, started_at: float, seconds: int) -> None:
    """Archive one report per second from both nodes of `PAIR`, starting at Unix time `started_at`."""
    fleet = Fleet(config())
    for second in range(seconds):
        for node, peer in ((A, B), (B, A)):
            links = (link(peer, "overlay", rtt_s=0.01, loss_10s=0.0), link(peer, "backup", rtt_s=0.02, loss_10s=0.5))
            message = report(node, second, system=system(load1=2.0, temperature_c=None), links=links)
            fleet.on_report(message, float(second))
            fleet.on_observed(observed(node, paths={peer: "overlay"}), float(second))
        api_server.archive.collect(fleet.nodes, float(second), started_at + second)
    until(lambda: not api_server.archive._queue, "the writer has taken all in")


def get_json(client: httpx2.Client, path: str, **params: Any) -> Any:
    response = client.get(f"/api/v1/{path}", params=params)
    assert response.status_code == 200, response.text
    return response.json()


def test_node_history_returns_reported_metrics_and_links(api_server: ApiServer, client: httpx2.Client) -> None:
    started_at = time.time() - 300
    archive_reports(api_server, started_at, 300)
    body = get_json(client, f"nodes/{A}/history", range="1h")
    assert body["step_s"] == 10
    assert 28 <= len(body["at"]) <= 31
    assert body["at"][0] % 10 == 0
    columns = {(series["metric"], series["of"]): series for series in body["columns"]}
    assert "temperature" not in {metric for metric, _ in columns}, "what it lacks is absent"
    load = columns["load", ""]
    assert set(load["mean"]) <= {0.5, None}
    assert len(load["low"]) == len(load["mean"]) == len(load["high"]) == len(body["at"])
    assert body["links"] == []
    full = get_json(client, f"nodes/{A}/history", links="true", step=60, since=started_at, until=started_at + 300)
    assert full["step_s"] == 60
    assert [(series["peer"], series["path"]) for series in full["links"]] == [(B, "backup"), (B, "overlay")]
    assert full["links"][0]["loss"]["mean"][0] == 0.5
    assert full["links"][0]["jitter_s"] is None
    for peers, expected in (([B], full["links"]), (["nobody"], []), ([B, "nobody"], full["links"])):
        filtered = get_json(client, f"nodes/{A}/history", peer=peers, step=60, since=started_at, until=started_at + 300)
        assert (filtered["links"], filtered["columns"]) == (expected, full["columns"])


def get_csv(client: httpx2.Client, path: str, **params: Any) -> list[dict[str, str]]:
    response = client.get(f"/api/v1/{path}", params=params)
    assert response.status_code == 200, response.text
    assert response.headers["content-type"].startswith("text/csv")
    return list(csv.DictReader(response.text.splitlines()))


def test_history_can_be_exported_as_csv(api_server: ApiServer, client: httpx2.Client) -> None:
    started_at = time.time() - 300
    archive_reports(api_server, started_at, 300)
    params = {"since": started_at, "until": started_at + 300, "step": 60}
    rows = get_csv(client, f"nodes/{A}/history.csv", links="true", **params)
    body = get_json(client, f"nodes/{A}/history", links="true", **params)
    assert [datetime.fromisoformat(f"{row['time']}+00:00").timestamp() for row in rows] == body["at"]
    assert (rows[1]["load"], rows[1]["load low"], rows[1]["load high"]) == ("0.5", "0.5", "0.5")
    assert rows[1][f"loss {B} backup"] == "0.5"
    rows = get_csv(client, f"links/{PAIR}/history.csv", **params)
    assert rows[1][f"rtt {A} {B} overlay"] == "0.01"
    assert rows[1][f"direct {A}"] == "1.0"


def test_pair_history_accepts_node_names_in_either_order(api_server: ApiServer, client: httpx2.Client) -> None:
    archive_reports(api_server, time.time() - 120, 120)
    body = get_json(client, f"links/{PAIR}/history", range="1h")
    assert body["pair"] == PAIR
    assert [end["node"] for end in body["ends"]] == [A, B]
    assert body["ends"][0]["shares"] == {"direct": 1.0, "relayed": 0.0, "backup": 0.0}
    assert len(body["ends"][0]["ways"]["direct"]) == len(body["at"])
    assert {path["path"] for path in body["ends"][1]["paths"]} == {"overlay", "backup"}
    reversed_body = get_json(client, f"links/{B}--{A}/history", range="1h")
    assert reversed_body["ends"] == body["ends"]


def test_a_node_without_history_has_an_empty_chart(client: httpx2.Client) -> None:
    body = get_json(client, f"nodes/{A}/history", range="30d")
    assert (body["at"], body["columns"]) == ([], [])
    assert get_json(client, f"links/{PAIR}/history")["ends"][0]["shares"]["direct"] is None


def test_sparklines_endpoint_returns_data_for_every_node_that_sends_reports(
    api_server: ApiServer, client: httpx2.Client
) -> None:
    assert get_json(client, "sparklines")["nodes"] == {}
    last = time.time()
    archive_reports(api_server, last - 239, 240)
    body = get_json(client, "sparklines")
    assert set(body["nodes"]) == {A, B}
    assert len(body["nodes"][A]) == 30
    assert body["nodes"][A][-2] == 0.5
    assert 0 < body["end"] - last <= body["step_s"]


@pytest.mark.parametrize(
    ("params", "expected"),
    [
        ({"range": "2h"}, "range"),
        ({"range": "1h", "since": 5}, "omit one"),
        ({"since": 100, "until": 100}, "since: must be earlier than until"),
        ({"since": 9e9}, "since"),
        ({"since": 8e9}, "must be earlier than"),
        ({"since": "nan"}, "since"),
        ({"since": "yesterday"}, "since"),
        ({"until": -1}, "until"),
        ({"range": "30d", "step": 60}, "step: yields more than 1500 points; use 1728 or more"),
        ({"step": 0}, "step"),
        ({"step": 9}, "step"),
        ({"step": 10**30}, "step"),
    ],
)
@pytest.mark.parametrize("path", [f"nodes/{A}/history", f"links/{PAIR}/history"])
def test_invalid_history_query_returns_400_with_explanation(
    client: httpx2.Client, path: str, params: dict[str, Any], expected: str
) -> None:
    assert expected in assert_problem(client.get(f"/api/v1/{path}", params=params), 400)


def test_history_query_since_time_zero_is_accepted(client: httpx2.Client) -> None:
    assert get_json(client, f"nodes/{A}/history", since=0)["at"] == []


def test_history_rejects_unknown_names_and_anonymous_clients(api_server: ApiServer, client: httpx2.Client) -> None:
    assert wording.SUGGESTION in assert_problem(client.get(f"/api/v1/nodes/{A}x/history"), 404)
    assert "no pair" in assert_problem(client.get("/api/v1/links/a--b/history"), 404)
    with httpx2.Client(base_url=api_server.url, timeout=DEFAULT_TIMEOUT_S) as anonymous:
        for path in (f"nodes/{A}/history", f"links/{PAIR}/history", "sparklines"):
            assert_problem(anonymous.get(f"/api/v1/{path}"), 401)
    assert TOKEN


def test_events_and_decisions_can_be_filtered_by_time(api_server: ApiServer, client: httpx2.Client) -> None:
    first, second = api_server.record_event(A, "one"), api_server.record_event(A, "two")
    decision = api_server.record_decision(PAIR)
    at = second.at
    assert [entry["id"] for entry in get_json(client, "events", since=at)] == [second.id]
    assert [entry["id"] for entry in get_json(client, "events", until=at)] == [first.id]
    assert get_json(client, "ledger", until=decision.at) == []
    assert [entry["id"] for entry in get_json(client, "ledger", since=decision.at, until=decision.at + 1)] == [
        decision.id
    ]
    until(lambda: not api_server.store._events.waiting, "the rows are on disk")
    assert [entry["id"] for entry in get_json(client, "events", since=first.at, until=at)] == [first.id]
    assert "since" in assert_problem(client.get("/api/v1/events", params={"since": "soon"}), 400)


def test_chart_data_from_agents_reports_survives_a_controller_restart(tmp_path: Path) -> None:
    def chart() -> Any:
        with contextlib.suppress(httpx2.TransportError):
            url = f"http://127.0.0.1:{controller.port}/api/v1/nodes/pi/history?range=1h"
            response = httpx2.get(url, headers={"Authorization": f"Bearer {PROCESS_TOKEN}"}, timeout=10)
            if response.status_code == 200 and response.json()["at"]:
                return response.json()
        return None

    def wait_for_chart() -> Any:
        deadline = time.monotonic() + 60
        while (data := chart()) is None:
            assert time.monotonic() < deadline, "nothing is charted within 60 s"
            time.sleep(0.2)
        return data

    with Mosquitto() as broker, MqttRecorder(broker.port) as node:
        controller = ControllerProcess(broker, tmp_path)
        controller.write_settings('nodes = ["pi"]\n')
        try:
            controller.start()
            stop = threading.Event()

            def keep_reporting() -> None:
                seq = 0
                while not stop.wait(0.2):
                    seq += 1
                    node.send(topics.node("lab", "pi", "report"), encode(report("pi", seq, system=system(load1=2.0))))

            reporter = threading.Thread(target=keep_reporting)
            reporter.start()
            try:
                data = wait_for_chart()
            finally:
                stop.set()
                reporter.join()
            controller.stop()
            controller.start()
            after_restart = wait_for_chart()
        finally:
            controller.stop(crash=True)
    assert data["columns"][0]["metric"] == after_restart["columns"][0]["metric"] == "load"
    assert set(after_restart["columns"][0]["mean"]) <= {0.5, None}
    assert set(data["at"]) <= set(after_restart["at"])
