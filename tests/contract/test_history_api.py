"""Tests the API's chart data and its errors for invalid queries."""

from __future__ import annotations

import contextlib
import csv
import threading
import time
from datetime import datetime
from pathlib import Path
from typing import Any

import httpx
import pytest

import wording
from contract.clients import problem
from contract.controller import TOKEN as ITS_TOKEN
from contract.controller import Controller
from contract.fleet_samples import PAIR, TOKEN, Running
from vagus_controller.core.fleet.fleet import Fleet
from vagus_lab.mosquitto import Mosquitto, Watcher
from vagus_lab.offline.messages import config, link, observed, report, system
from vagus_lab.polling import PATIENCE_S, until
from vagus_protocol import topics
from vagus_protocol.codec import encode

A, B = PAIR.split("--")


def history(running: Running, began: float, seconds: int) -> None:
    """Archive one report per second from both nodes of `PAIR`, starting at Unix time `began`."""
    fleet = Fleet(config())
    for second in range(seconds):
        for node, peer in ((A, B), (B, A)):
            links = (link(peer, "overlay", rtt_s=0.01, loss_10s=0.0), link(peer, "backup", rtt_s=0.02, loss_10s=0.5))
            said = report(node, second, system=system(load1=2.0, temperature_c=None), links=links)
            fleet.on_report(said, float(second), encode(said))
            fleet.on_observed(observed(node, paths={peer: "overlay"}), float(second))
        running.archive.take(fleet.nodes, float(second), began + second)
    until(lambda: not running.archive._queue, "the writer has taken all in")


def get(client: httpx.Client, path: str, **asked: Any) -> Any:
    answer = client.get(f"/api/v1/{path}", params=asked)
    assert answer.status_code == 200, answer.text
    return answer.json()


def test_node_history_returns_reported_metrics_and_links(running: Running, client: httpx.Client) -> None:
    began = time.time() - 300
    history(running, began, 300)
    body = get(client, f"nodes/{A}/history", range="1h")
    assert body["step_s"] == 10
    assert 28 <= len(body["at"]) <= 31
    assert body["at"][0] % 10 == 0
    columns = {(each["metric"], each["of"]): each for each in body["columns"]}
    assert "temperature" not in {metric for metric, _ in columns}, "what it lacks is absent"
    load = columns["load", ""]
    assert set(load["mean"]) <= {0.5, None}
    assert len(load["low"]) == len(load["mean"]) == len(load["high"]) == len(body["at"])
    assert body["links"] == []
    full = get(client, f"nodes/{A}/history", links="true", step=60, since=began, until=began + 300)
    assert full["step_s"] == 60
    assert [(each["peer"], each["path"]) for each in full["links"]] == [(B, "backup"), (B, "overlay")]
    assert full["links"][0]["loss"]["mean"][0] == 0.5
    assert full["links"][0]["jitter_s"] is None
    for peers, found in (([B], full["links"]), (["nobody"], []), ([B, "nobody"], full["links"])):
        some = get(client, f"nodes/{A}/history", peer=peers, step=60, since=began, until=began + 300)
        assert (some["links"], some["columns"]) == (found, full["columns"])


def table(client: httpx.Client, path: str, **asked: Any) -> list[dict[str, str]]:
    answer = client.get(f"/api/v1/{path}", params=asked)
    assert answer.status_code == 200, answer.text
    assert answer.headers["content-type"].startswith("text/csv")
    return list(csv.DictReader(answer.text.splitlines()))


def test_history_can_be_exported_as_csv(running: Running, client: httpx.Client) -> None:
    began = time.time() - 300
    history(running, began, 300)
    asked = {"since": began, "until": began + 300, "step": 60}
    rows = table(client, f"nodes/{A}/history.csv", links="true", **asked)
    body = get(client, f"nodes/{A}/history", links="true", **asked)
    assert [datetime.fromisoformat(f"{row['time']}+00:00").timestamp() for row in rows] == body["at"]
    assert (rows[1]["load"], rows[1]["load low"], rows[1]["load high"]) == ("0.5", "0.5", "0.5")
    assert rows[1][f"loss {B} backup"] == "0.5"
    rows = table(client, f"links/{PAIR}/history.csv", **asked)
    assert rows[1][f"rtt {A} {B} overlay"] == "0.01"
    assert rows[1][f"direct {A}"] == "1.0"


def test_pair_history_accepts_node_names_in_either_order(running: Running, client: httpx.Client) -> None:
    history(running, time.time() - 120, 120)
    body = get(client, f"links/{PAIR}/history", range="1h")
    assert body["pair"] == PAIR
    assert [end["node"] for end in body["ends"]] == [A, B]
    assert body["ends"][0]["shares"] == {"direct": 1.0, "relayed": 0.0, "backup": 0.0}
    assert len(body["ends"][0]["ways"]["direct"]) == len(body["at"])
    assert {path["path"] for path in body["ends"][1]["paths"]} == {"overlay", "backup"}
    turned = get(client, f"links/{B}--{A}/history", range="1h")
    assert turned["ends"] == body["ends"]


def test_a_node_without_history_has_an_empty_chart(client: httpx.Client) -> None:
    body = get(client, f"nodes/{A}/history", range="30d")
    assert (body["at"], body["columns"]) == ([], [])
    assert get(client, f"links/{PAIR}/history")["ends"][0]["shares"]["direct"] is None


def test_sparklines_cover_every_reporting_node(running: Running, client: httpx.Client) -> None:
    assert get(client, "sparklines")["nodes"] == {}
    last = time.time()
    history(running, last - 239, 240)
    body = get(client, "sparklines")
    assert set(body["nodes"]) == {A, B}
    assert len(body["nodes"][A]) == 30
    assert body["nodes"][A][-2] == 0.5
    assert 0 < body["end"] - last <= body["step_s"]


@pytest.mark.parametrize(
    ("asked", "words"),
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
@pytest.mark.parametrize("where", [f"nodes/{A}/history", f"links/{PAIR}/history"])
def test_invalid_history_query_returns_400_with_explanation(
    client: httpx.Client, where: str, asked: dict[str, Any], words: str
) -> None:
    assert words in problem(client.get(f"/api/v1/{where}", params=asked), 400)


def test_history_query_since_time_zero_is_accepted(client: httpx.Client) -> None:
    assert get(client, f"nodes/{A}/history", since=0)["at"] == []


def test_history_rejects_unknown_names_and_anonymous_clients(running: Running, client: httpx.Client) -> None:
    assert wording.SUGGESTION in problem(client.get(f"/api/v1/nodes/{A}x/history"), 404)
    assert "no pair" in problem(client.get("/api/v1/links/a--b/history"), 404)
    with httpx.Client(base_url=running.url, timeout=PATIENCE_S) as stranger:
        for path in (f"nodes/{A}/history", f"links/{PAIR}/history", "sparklines"):
            problem(stranger.get(f"/api/v1/{path}"), 401)
    assert TOKEN


def test_events_and_ledger_can_be_filtered_by_time(running: Running, client: httpx.Client) -> None:
    first, second = running.event(A, "one"), running.event(A, "two")
    decided = running.decision(PAIR)
    at = second.at
    assert [each["id"] for each in get(client, "events", since=at)] == [second.id]
    assert [each["id"] for each in get(client, "events", until=at)] == [first.id]
    assert get(client, "ledger", until=decided.at) == []
    assert [each["id"] for each in get(client, "ledger", since=decided.at, until=decided.at + 1)] == [decided.id]
    until(lambda: not running.store._events.waiting, "the rows are on disk")
    assert [each["id"] for each in get(client, "events", since=first.at, until=at)] == [first.id]
    assert "since" in problem(client.get("/api/v1/events", params={"since": "soon"}), 400)


def test_controller_charts_mqtt_reports_and_keeps_them_across_restart(tmp_path: Path) -> None:
    def chart() -> Any:
        with contextlib.suppress(httpx.TransportError):
            url = f"http://127.0.0.1:{controller.port}/api/v1/nodes/pi/history?range=1h"
            answer = httpx.get(url, headers={"Authorization": f"Bearer {ITS_TOKEN}"}, timeout=10)
            if answer.status_code == 200 and answer.json()["at"]:
                return answer.json()
        return None

    def until_charted() -> Any:
        deadline = time.monotonic() + 60
        while (found := chart()) is None:
            assert time.monotonic() < deadline, "nothing is charted within 60 s"
            time.sleep(0.2)
        return found

    with Mosquitto() as broker, Watcher(broker.port) as node:
        controller = Controller(broker, tmp_path)
        controller.write('nodes = ["pi"]\n')
        try:
            controller.start()
            said = threading.Event()

            def report_on() -> None:
                seq = 0
                while not said.wait(0.2):
                    seq += 1
                    node.send(topics.node("lab", "pi", "report"), encode(report("pi", seq, system=system(load1=2.0))))

            reporter = threading.Thread(target=report_on)
            reporter.start()
            try:
                found = until_charted()
            finally:
                said.set()
                reporter.join()
            controller.stop()
            controller.start()
            again = until_charted()
        finally:
            controller.stop(crash=True)
    assert found["columns"][0]["metric"] == again["columns"][0]["metric"] == "load"
    assert set(again["columns"][0]["mean"]) <= {0.5, None}
    assert set(found["at"]) <= set(again["at"])
