"""Tests `vagus-controller` on a machine whose wall clock is hours or decades off and is later corrected."""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path

import httpx2
import pytest

from contract.controller_process import TOKEN, ControllerProcess
from support.faketime import faketime_environment
from vagus_controller.api.auth import SESSION_COOKIE
from vagus_lab import polling
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import DEFAULT_TIMEOUT_S

until = partial(polling.until, every_s=0.2, ignoring=(httpx2.TransportError,))


@pytest.mark.parametrize("offset", ["+43y", "+5h"])
def test_history_tokens_and_sessions_survive_a_wrong_clock(tmp_path: Path, offset: str) -> None:
    clock = tmp_path / "clock"
    clock.write_text("+0\n")
    with (
        Mosquitto() as broker,
        httpx2.Client(headers={"Authorization": f"Bearer {TOKEN}"}, timeout=DEFAULT_TIMEOUT_S) as client,
    ):
        controller = ControllerProcess(broker, tmp_path)
        controller.write_settings("")
        client.base_url = f"http://127.0.0.1:{controller.port}"  # type: ignore[assignment]
        get = lambda path: client.get(f"/api/v1/{path}").raise_for_status().json()  # noqa: E731
        controller.start(faketime_environment(clock))
        try:
            # Retry until the controller listens, which it does only after it has loaded the accounts.
            body = {"name": "x", "role": "viewer", "expires_in_s": 86400}
            token = until(lambda: client.post("/api/v1/tokens", json=body).raise_for_status().json())
            password = (tmp_path / "first-password").read_text().strip()
            login = client.post("/login", data={"user": "operator", "password": password})
            session = login.headers["set-cookie"].partition(f"{SESSION_COOKIE}=")[2].partition(";")[0]
            before = until(lambda: get("events"))
            decisions = get("ledger")
            controller.stop()

            clock.write_text(offset + "\n")
            controller.start(faketime_environment(clock))
            clock_events = until(lambda: [entry for entry in get("events") if entry["kind"] == "clock"])
            assert len(clock_events) == 1
            # Retry until the controller has become the leader.
            pause = {"scope": "fleet", "for_s": 60, "reason": "x"}
            until(lambda: client.post("/api/v1/pauses", json=pause).is_success)

            clock.write_text("+0\n")
            until(lambda: len([entry for entry in get("events") if entry["kind"] == "clock"]) == 2)
            now = time.time()
            rows = lambda: [*get("events"), *get("ledger")]  # noqa: E731
            until(lambda: all(now - 300 < entry["at"] < now + 60 for entry in rows()))
            assert {entry["text"] for entry in before} <= {entry["text"] for entry in get("events")}
            assert {entry["id"] for entry in decisions} < {entry["id"] for entry in get("ledger")}
            assert abs(get("fleet")["at"] - now) < 60
            for credentials in (
                {"Authorization": f"Bearer {token['secret']}"},
                {"Cookie": f"{SESSION_COOKIE}={session}"},
            ):
                response = httpx2.get(f"{client.base_url}/api/v1/me", headers=credentials, timeout=DEFAULT_TIMEOUT_S)
                assert response.status_code == 200, response.text
        finally:
            controller.stop()
        assert "Traceback" not in controller.log
