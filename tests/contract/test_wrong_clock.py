"""Tests `vagus-controller` on a machine whose wall clock is hours or decades off and is later corrected."""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path

import httpx
import pytest

from contract.controller import TOKEN, Controller
from vagus_controller.api.auth import COOKIE
from vagus_lab import polling
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import PATIENCE_S


def faked(clock: Path) -> dict[str, str]:
    """Return environment variables that offset the wall clock by the amount in the file `clock`.

    Monotonic clocks stay correct, as on a Raspberry Pi that booted with the wrong time.
    """
    [library] = Path("/usr/lib").glob("*/faketime/libfaketime.so.1")
    return {
        "LD_PRELOAD": str(library),
        "FAKETIME_TIMESTAMP_FILE": str(clock),
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        # Disable this libfaketime workaround, because it makes threads spin while they wait for the GIL.
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
    }


until = partial(polling.until, every_s=0.2, despite=(httpx.TransportError,))


@pytest.mark.parametrize("off", ["+43y", "+5h"])
def test_history_tokens_and_sessions_survive_a_wrong_clock(tmp_path: Path, off: str) -> None:
    clock = tmp_path / "clock"
    clock.write_text("+0\n")
    with (
        Mosquitto() as broker,
        httpx.Client(headers={"Authorization": f"Bearer {TOKEN}"}, timeout=PATIENCE_S) as client,
    ):
        controller = Controller(broker, tmp_path)
        controller.write("")
        client.base_url = f"http://127.0.0.1:{controller.port}"  # type: ignore[assignment]
        get = lambda path: client.get(f"/api/v1/{path}").raise_for_status().json()  # noqa: E731
        controller.start(faked(clock))
        try:
            # Retry, because accounts load in the background during startup.
            asked = {"name": "x", "role": "viewer", "expires_in_s": 86400}
            made = until(lambda: (one := client.post("/api/v1/tokens", json=asked)).is_success and one.json())
            password = controller.log.partition("with the password ")[2].partition(",")[0]
            came = client.post("/login", data={"user": "operator", "password": password})
            session = came.headers["set-cookie"].partition(f"{COOKIE}=")[2].partition(";")[0]
            before = until(lambda: get("events"))
            decided = get("ledger")
            controller.stop()

            clock.write_text(off + "\n")
            controller.start(faked(clock))
            told = until(lambda: [each for each in get("events") if each["kind"] == "clock"])
            assert len(told) == 1
            # Retry until the controller has become the leader.
            pause = {"scope": "fleet", "for_s": 60, "reason": "x"}
            until(lambda: client.post("/api/v1/pauses", json=pause).is_success)

            clock.write_text("+0\n")
            until(lambda: len([each for each in get("events") if each["kind"] == "clock"]) == 2)
            now = time.time()
            rows = lambda: [*get("events"), *get("ledger")]  # noqa: E731
            until(lambda: all(now - 300 < each["at"] < now + 60 for each in rows()))
            assert {each["text"] for each in before} <= {each["text"] for each in get("events")}
            assert {each["id"] for each in decided} < {each["id"] for each in get("ledger")}
            assert abs(get("fleet")["at"] - now) < 60
            for proof in ({"Authorization": f"Bearer {made['secret']}"}, {"Cookie": f"{COOKIE}={session}"}):
                answer = httpx.get(f"{client.base_url}/api/v1/me", headers=proof)
                assert answer.status_code == 200, answer.text
        finally:
            controller.stop()
        assert "Traceback" not in controller.log
