"""Tests that withdrawn access stays withdrawn, also on a disk that is full or read-only."""

from __future__ import annotations

import shutil
import subprocess
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path

import httpx2
import pytest

from contract.api_harness import TOKEN, ApiServer
from contract.clients import PAGE_HEADERS, anonymous_client, assert_problem, signed_in
from support.accounts_under_test import PASSWORD, VIEWER, VIEWER_PASSWORD, make_access
from unit.controller.history.store_harness import fill_disk
from vagus_controller.accounts import console, model
from vagus_controller.accounts.files import AccountsFile
from vagus_controller.api.auth import SESSION_COOKIE
from vagus_controller.models.records import Refused
from vagus_lab.polling import until

OPERATOR = {"Authorization": f"Bearer {TOKEN}"}


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    (folder := tmp_path / "disk").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "vagus-test", folder], check=True)
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)


def after_power_cut(disk: Path) -> ApiServer:
    """Return a server that starts from the account files as they are now."""
    copy = shutil.copytree(disk, disk.with_name("copy"), ignore=shutil.ignore_patterns("*.db*", "ballast"))
    return ApiServer(copy / "vagus.db")


def saved_session(server: ApiServer, disk: Path) -> tuple[str, dict[str, str]]:
    with anonymous_client(server) as phone:
        cookie = signed_in(phone, VIEWER, VIEWER_PASSWORD).cookies[SESSION_COOKIE]
    key = model.digest(cookie)
    until(lambda: any(key in file.read_text() for file in disk.glob("sessions.json")), "the session is saved")
    return key, {"Cookie": f"{SESSION_COOKIE}={cookie}"}


def works(server: ApiServer, headers: dict[str, str]) -> bool:
    return httpx2.get(f"{server.url}/api/v1/me", headers=headers).is_success


@pytest.mark.parametrize("by", ["another device", "itself"])
def test_sign_out_on_a_full_disk_survives_a_power_cut(disk: Path, by: str) -> None:
    with ApiServer(disk / "vagus.db") as server, anonymous_client(server) as client:
        _, laptop = saved_session(server, disk)
        key, phone = saved_session(server, disk)
        fill_disk(disk / "ballast")
        if by == "itself":
            assert client.post("/logout", headers=phone).status_code == 303
        else:
            assert client.delete(f"/api/v1/sessions/{key}", headers=OPERATOR).status_code == 204
        assert [file for file in disk.glob("*sessions*") if key in file.read_text()] == []
        with after_power_cut(disk) as restarted:
            assert (works(restarted, phone), works(restarted, laptop)) == (False, True)


@pytest.mark.parametrize("what", ["user", "password", "role", "token"])
def test_account_change_on_a_full_disk_survives_a_power_cut(disk: Path, what: str) -> None:
    with ApiServer(disk / "vagus.db") as server, anonymous_client(server) as client:
        _, phone = saved_session(server, disk)
        made = client.post("/api/v1/tokens", json={"name": "ci"}, headers=phone | PAGE_HEADERS).json()
        method, path, body = {
            "user": ("DELETE", f"users/{VIEWER}", None),
            "password": ("PUT", f"users/{VIEWER}", {"password": PASSWORD}),
            "role": ("PUT", f"users/{VIEWER}", {"role": "operator"}),
            "token": ("DELETE", f"tokens/{made['token']['id']}", None),
        }[what]
        before = AccountsFile(disk).read()
        fill_disk(disk / "ballast")
        refused = client.post("/api/v1/tokens", json={"name": "new"}, headers=OPERATOR)
        assert "nothing was changed: No space left" in assert_problem(refused, 503)
        assert AccountsFile(disk).read() == before
        assert client.request(method, f"/api/v1/{path}", json=body, headers=OPERATOR).is_success
        with after_power_cut(disk) as restarted:
            assert works(restarted, phone) == (what in ("role", "token"))
            assert works(restarted, {"Authorization": f"Bearer {made['secret']}"}) == (what in ("role", "password"))
        assert AccountsFile(disk).read() != before


def test_users_command_removes_on_a_full_disk_and_reports_a_read_only_one(disk: Path) -> None:
    _, http = make_access(disk, TOKEN)
    fill_disk(disk / "ballast")
    subprocess.run(["mount", "-o", "remount,ro", disk], check=True)
    with pytest.raises(Refused, match="nothing was changed"):
        console.run(http, Namespace(what="remove", name=VIEWER), print)
    assert AccountsFile(disk).read().find_user(VIEWER)
    subprocess.run(["mount", "-o", "remount,rw", disk], check=True)
    console.run(http, Namespace(what="remove", name=VIEWER), print)
    assert AccountsFile(disk).read().find_user(VIEWER) is None


def test_new_password_file_on_a_full_disk_is_not_undone_by_the_next_change(disk: Path, tmp_path: Path) -> None:
    with ApiServer(disk / "vagus.db"):
        pass
    (file := tmp_path / "password").touch(0o600)
    file.write_text("a-new-password-in-a-file\n")
    fill_disk(disk / "ballast")
    server = ApiServer(disk / "vagus.db", password_file=str(file))
    (disk / "ballast").unlink()
    with server, anonymous_client(server) as client:
        client.post("/api/v1/tokens", json={"name": "ci"}, headers=OPERATOR).raise_for_status()
        assert client.post("/login", data={"user": "operator", "password": PASSWORD}).is_client_error
        signed_in(client, "operator", "a-new-password-in-a-file")


def test_refused_change_does_not_hide_a_removal_by_another_process(tmp_path: Path) -> None:
    with ApiServer(tmp_path / "vagus.db"):
        pass
    daemon = AccountsFile(tmp_path)
    daemon.read()
    AccountsFile(tmp_path).change(lambda accounts: model.remove_user(accounts, VIEWER))
    with pytest.raises(Refused):
        daemon.change(lambda accounts: model.remove_user(accounts, "operator"))
    assert daemon.has_changed()
