"""Tests listing, showing and acting on incidents through the API and `vagusctl`."""

from __future__ import annotations

from collections.abc import Iterator

import httpx2
import msgspec
import pytest

from browser import incident_samples
from contract.api_harness import TOKEN, ApiServer
from contract.clients import CtlRunner, assert_ctl_error, assert_problem
from support import wording
from vagus_controller.models.records import IncidentView, Severity
from vagus_controller.models.views import ChannelView, HistoryQuery
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until

OPEN_ID = 12


@pytest.fixture
def client(api_server: ApiServer) -> Iterator[httpx2.Client]:
    headers = {"Authorization": f"Bearer {TOKEN}", "X-Vagus-Who": "ines"}
    with httpx2.Client(base_url=api_server.url, headers=headers, timeout=DEFAULT_TIMEOUT_S) as client:
        yield client


def incident_ids(response: httpx2.Response) -> list[int]:
    assert response.status_code == 200, response.text
    return [incident["id"] for incident in response.json()]


def test_incident_list_supports_filters_and_pagination(api_server: ApiServer, client: httpx2.Client) -> None:
    for number in range(1, 8):
        api_server.store.record_incident(incident_samples.past_spike_incident(number))
    current = incident_samples.osaka_overlay_incident()
    stale = msgspec.structs.replace(current, title="an outdated title")
    api_server.store.record_incident(stale)
    assert incident_ids(client.get("/api/v1/incidents")) == [OPEN_ID]
    assert incident_ids(client.get("/api/v1/incidents?show=all&limit=3")) == [OPEN_ID, 7, 6]
    assert incident_ids(client.get("/api/v1/incidents?show=all&before=6")) == [5, 4, 3, 2, 1]
    assert incident_ids(client.get("/api/v1/incidents?show=all&subject=pi-berlin&limit=2")) == [OPEN_ID, 7]
    assert incident_ids(client.get("/api/v1/incidents?subject=pi-berlin")) == [OPEN_ID]
    assert incident_ids(client.get("/api/v1/incidents?subject=pi-berlin--pi-lisbon")) == []
    # The controller's current version of an open incident takes precedence over the stored one.
    assert client.get("/api/v1/incidents?show=all").json()[0]["title"] == current.title
    assert "show" in assert_problem(client.get("/api/v1/incidents?show=closed"), 400)
    assert "limit" in assert_problem(client.get("/api/v1/incidents?limit=0"), 400)


def test_incident_endpoint_returns_open_and_stored_incidents(api_server: ApiServer, client: httpx2.Client) -> None:
    api_server.store.record_incident(incident_samples.past_spike_incident())
    response = client.get(f"/api/v1/incidents/{OPEN_ID}")
    assert msgspec.json.decode(response.content, type=IncidentView) == incident_samples.osaka_overlay_incident()
    response = client.get("/api/v1/incidents/7")
    assert msgspec.json.decode(response.content, type=IncidentView) == incident_samples.past_spike_incident()
    assert "no open or recent incident 99" in assert_problem(client.get("/api/v1/incidents/99"), 404)
    assert "open incidents: 12" in assert_problem(client.get("/api/v1/incidents/0"), 404)
    assert_problem(client.get("/api/v1/incidents/x"), 404)


def test_incident_can_be_acknowledged_annotated_and_resolved(api_server: ApiServer, client: httpx2.Client) -> None:
    url = f"/api/v1/incidents/{OPEN_ID}"
    assert client.post(f"{url}/acknowledge").json()["acknowledged_by"] == "ines"
    assert client.post(f"{url}/note", json={"text": "the provider knows"}).status_code == 200
    assert client.post(f"{url}/resolve", json={"note": "replaced"}).json()["state"] == "resolved"
    assert api_server.operator.calls == [
        ("acknowledge", OPEN_ID, "ines"),
        ("note", OPEN_ID, "the provider knows", "ines"),
        ("resolve", OPEN_ID, "replaced", "ines"),
    ]
    for path, body, expected in (
        (f"{url}/note", {"text": ""}, "text"),
        (f"{url}/note", {}, "text"),
        (f"{url}/resolve", {"note": "x" * 1001}, "note"),
        (f"{url}/resolve", {"text": "x"}, "text: unknown field"),
    ):
        assert expected in assert_problem(client.post(path, json=body), 400)
    for action, payload in (("acknowledge", None), ("note", {"text": "x"}), ("resolve", {"note": "x"})):
        assert "no open or recent incident 7" in assert_problem(
            client.post(f"/api/v1/incidents/7/{action}", json=payload), 404
        )
    api_server.operator.refusal = "incident 12 is over: no further action is possible"
    assert "is over" in assert_problem(client.post(f"{url}/acknowledge"), 409)


def test_incident_from_the_history_takes_a_note(api_server: ApiServer, client: httpx2.Client) -> None:
    api_server.store.record_incident(incident_samples.past_spike_incident())
    assert client.post("/api/v1/incidents/7/note", json={"text": "a backup"}).json()["id"] == 7
    assert api_server.operator.calls == [("note_archived", 7, "a backup", "ines")]


def test_incident_endpoints_require_authentication(api_server: ApiServer) -> None:
    for path in ("", f"/{OPEN_ID}"):
        assert_problem(httpx2.get(f"{api_server.url}/api/v1/incidents{path}", timeout=DEFAULT_TIMEOUT_S), 401)
    assert_problem(
        httpx2.post(f"{api_server.url}/api/v1/incidents/{OPEN_ID}/acknowledge", timeout=DEFAULT_TIMEOUT_S), 401
    )


def test_event_stream_delivers_incident_updates(api_server: ApiServer, client: httpx2.Client) -> None:
    with client.stream("GET", "/api/v1/stream") as response:
        lines = response.iter_lines()
        assert next(line for line in lines if line.startswith("event:")) == "event: fleet"
        api_server.publish("incident", incident_samples.osaka_overlay_incident())
        assert next(line for line in lines if line.startswith("event: incident"))
        data = next(line for line in lines if line.startswith("data:")).removeprefix("data: ")
        assert msgspec.json.decode(data, type=IncidentView) == incident_samples.osaka_overlay_incident()


def test_metrics_count_open_incidents_by_severity(api_server: ApiServer, client: httpx2.Client) -> None:
    briefs = (incident_samples.brief(incident_samples.osaka_overlay_incident()),)
    api_server.operator.view = msgspec.structs.replace(api_server.operator.view, incidents=briefs)
    text = client.get("/metrics").text
    assert 'vagus_incidents{severity="critical"} 1.0' in text
    assert 'vagus_incidents{severity="warning"} 0.0' in text


def test_vagusctl_lists_shows_and_updates_incidents(api_server: ApiServer, ctl: CtlRunner) -> None:
    api_server.store.record_incident(incident_samples.past_spike_incident())
    listed = ctl("incidents")
    assert "overlay of pi-osaka is dead" in listed.stdout
    assert "load spike" not in listed.stdout
    assert f"{wording.LOAD_SPIKE} pi-berlin" in ctl("incidents", "--all").stdout
    output = ctl("incident", str(OPEN_ID), "--verbose").stdout
    for expected in (
        "Moved 3 pairs to backup.",
        "pi-berlin--pi-osaka/overlay",
        "failover: confirmed",
        "the provider knows",
    ):
        assert expected in output
    assert f"acknowledged incident {OPEN_ID}" in ctl("ack", str(OPEN_ID)).stdout
    assert ctl("note", str(OPEN_ID), "router ordered").returncode == 0
    assert f"Incident {OPEN_ID} is closed" in ctl("resolve", str(OPEN_ID), "--note", "replaced").stdout
    assert [call[0] for call in api_server.operator.calls] == ["acknowledge", "note", "resolve"]
    assert "no open or recent incident 99" in assert_ctl_error(ctl("incident", "99"), 1)
    assert msgspec.json.decode(ctl("incidents", "--json").stdout)[0]["id"] == OPEN_ID


def test_store_keeps_only_the_latest_version_of_each_incident(api_server: ApiServer) -> None:
    first = incident_samples.osaka_overlay_incident()
    later = msgspec.structs.replace(first, state="over", ended_at=5.0, severity=Severity.WARNING)
    api_server.store.record_incident(first)
    until(lambda: not api_server.store._incidents.waiting, "the first is written")
    api_server.store.record_incident(later)
    assert api_server.store.incident(OPEN_ID) == later
    until(lambda: not api_server.store._incidents.waiting, "the second is written")
    assert api_server.store.incident(OPEN_ID) == later
    assert api_server.store.incidents(HistoryQuery(10)) == [later]
    assert api_server.store.incident(11) is None
    number = api_server.store.new_incident_id()
    assert api_server.store.new_incident_id() == number + 1
    assert api_server.store.new_incident_id(number + 10) == number + 11


# --- Notifications ---------------------------------------------------------------------------------------------------


def test_notification_channels_can_be_listed_and_tested(api_server: ApiServer, client: httpx2.Client) -> None:
    response = client.get("/api/v1/notifications")
    assert msgspec.json.decode(response.content, type=tuple[ChannelView, ...]) == incident_samples.channels()
    assert client.post("/api/v1/notifications/test", json={"channel": "ops"}).json()["delivered"] is True
    assert client.post("/api/v1/notifications/test", json={"channel": "team"}).json()["delivered"] is False
    assert api_server.operator.calls == [("test", "ops", "ines"), ("test", "team", "ines")]
    unknown = client.post("/api/v1/notifications/test", json={"channel": "opps"})
    assert f"{wording.SUGGESTION} ops" in assert_problem(unknown, 404)
    text = client.get("/metrics").text
    assert 'vagus_notify_works{channel="team"} 0.0' in text
    assert 'vagus_notify_works{channel="ops"} 1.0' in text
    assert 'vagus_notify_waiting{channel="team"} 1.0' in text


def test_vagusctl_notify_lists_and_tests_channels(api_server: ApiServer, ctl: CtlRunner) -> None:
    output = ctl("notify", "channels").stdout
    assert "Telegram" in output
    assert "Failed to send Email" in output
    assert "ops: delivered in 0.2 s" in ctl("notify", "test", "ops").stdout
    assert "team failed: refused" in assert_ctl_error(ctl("notify", "test", "team"), 1)
