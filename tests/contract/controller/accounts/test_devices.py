"""Tests "Stay signed in" and the list of signed-in devices, against the real server and account files."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from contract.api_harness import TOKEN, ApiServer
from contract.clients import PAGE_HEADERS, anonymous_client, assert_problem, signed_in
from support.accounts_under_test import PASSWORD, VIEWER, VIEWER_PASSWORD, make_access
from vagus_controller.accounts.model import digest
from vagus_controller.api.auth import SESSION_COOKIE
from vagus_controller.storage.state_file import StateFile
from vagus_lab.polling import until

DAY_S = 86_400
ANDROID = "Mozilla/5.0 (Linux; Android 10; K) AppleWebKit/537.36 Chrome/130.0.0.0 Mobile Safari/537.36"


@pytest.fixture
def server(tmp_path: Path) -> Iterator[ApiServer]:
    with ApiServer(tmp_path / "vagus.db") as server:
        yield server


def stay_signed_in(server: ApiServer) -> str:
    """Sign the viewer in on a phone, and return the session's cookie."""
    with anonymous_client(server) as phone:
        form = {"user": VIEWER, "password": VIEWER_PASSWORD, "stay": "on"}
        response = phone.post("/login", data=form, headers={"User-Agent": ANDROID})
        assert f"Max-Age={365 * DAY_S}" in response.headers["set-cookie"]
        return phone.cookies[SESSION_COOKIE]


def link_opens(server: ApiServer, cookie: str) -> bool:
    headers = {"Cookie": f"{SESSION_COOKIE}={cookie}", "Sec-Fetch-Site": "cross-site"}
    with anonymous_client(server) as phone:
        return phone.get("/incidents/1", headers=headers).status_code == 200


def test_idle_device_stays_signed_in_for_a_year_across_restarts(tmp_path: Path) -> None:
    with ApiServer(tmp_path / "vagus.db") as server:
        cookie = stay_signed_in(server)
    with ApiServer(tmp_path / "vagus.db") as server:
        server.clock_offset_s = 364 * DAY_S
        assert link_opens(server, cookie)
        server.clock_offset_s = 366 * DAY_S
        assert not link_opens(server, cookie)


def test_viewer_signs_out_one_device_and_only_an_own_one(server: ApiServer) -> None:
    cookie = stay_signed_in(server)
    with anonymous_client(server) as viewer, anonymous_client(server) as operator:
        foreign, _ = signed_in(operator).get("/api/v1/sessions").json()
        laptop, phone = signed_in(viewer, VIEWER, VIEWER_PASSWORD).get("/api/v1/sessions").json()
        assert (phone["browser"], phone["stays"], laptop["stays"]) == ("Chrome on Android", True, False)
        assert not link_opens(server, phone["id"])
        assert_problem(viewer.delete(f"/api/v1/sessions/{foreign['id']}", headers=PAGE_HEADERS), 404)
        viewer.delete(f"/api/v1/sessions/{phone['id']}", headers=PAGE_HEADERS).raise_for_status()
        assert not link_opens(server, cookie)
        assert [each["id"] for each in viewer.get("/api/v1/sessions").json()] == [laptop["id"]]


@pytest.mark.parametrize("by", ["another device", "itself"])
def test_sign_out_that_cannot_be_saved_says_so_and_is_saved_later(tmp_path: Path, monkeypatch, by: str) -> None:
    monkeypatch.setattr("vagus_controller.accounts.access._RETRY_S", 0.05)
    with ApiServer(tmp_path / "vagus.db") as server, anonymous_client(server) as client:
        cookie = stay_signed_in(server)
        key, operator = digest(cookie), {"Authorization": f"Bearer {TOKEN}"}
        until(lambda: any(key in file.read_text() for file in tmp_path.rglob("sessions.json")), "the session is saved")
        with monkeypatch.context() as patch:
            for method in ("write", "delete"):
                patch.setattr(StateFile, method, Mock(side_effect=OSError(errno.EROFS, "Read-only file system")))
            if by == "itself":
                response = client.post("/logout", headers={"Cookie": f"{SESSION_COOKIE}={cookie}"})
                assert "Max-Age=0" in response.headers["set-cookie"]
            else:
                response = client.delete(f"/api/v1/sessions/{key}", headers=operator)
        assert response.status_code == 503
        assert "a restart of the controller would undo that" in response.text
        assert not link_opens(server, cookie)
        until(lambda: not server.access.problems, "the sign-out is saved")
        assert key not in (tmp_path / "sessions.json").read_text()


@pytest.mark.parametrize(("method", "body"), [("PUT", {"password": PASSWORD}), ("DELETE", None)])
def test_new_password_or_removal_signs_the_device_out(server: ApiServer, method: str, body: object) -> None:
    cookie = stay_signed_in(server)
    with anonymous_client(server) as client:
        client.headers["Authorization"] = f"Bearer {TOKEN}"
        client.request(method, f"/api/v1/users/{VIEWER}", json=body).raise_for_status()
        assert client.get("/api/v1/sessions").json() == []
    assert not link_opens(server, cookie)


@pytest.mark.parametrize("limit", ["session_idle_s", "session_s"])
def test_shortened_limit_turns_the_offer_off(tmp_path: Path, limit: str) -> None:
    access, _ = make_access(tmp_path, TOKEN, **{limit: 3600})
    assert not access.may_stay
