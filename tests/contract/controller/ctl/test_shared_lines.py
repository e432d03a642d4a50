"""Tests `vagusctl nodes lines` against the real API."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import httpx2
import pytest

from contract.api_harness import ApiServer
from contract.clients import CtlRunner, assert_ctl_error
from contract.controller.joining.shared_line_harness import Controller, machine, secret_of
from vagus_controller.models.shared_lines import DAY_S


@pytest.fixture
def controller(tmp_path: Path) -> Controller:
    return Controller(tmp_path / "joining")


@pytest.fixture
def api_server(controller: Controller, tmp_path: Path) -> Iterator[ApiServer]:
    with ApiServer(tmp_path / "vagus.db", shared_lines=controller.shared) as server:
        yield server


def test_line_is_created_listed_with_its_use_and_revoked(controller: Controller, ctl: CtlRunner) -> None:
    secret = secret_of(ctl("nodes", "lines", "create", "--site", "Shops").stdout)
    name = controller.join(secret, machine(1))
    listing = ctl("nodes", "lines", "--json").stdout
    [line] = json.loads(listing)
    assert (line["state"], line["count"], line["nodes"], line["site"]) == ("valid", 10, [name], "Shops")
    assert line["ends_at"] - line["created_at"] == 7 * DAY_S
    assert secret not in listing
    assert "1 of 10" in ctl("nodes", "lines").stdout
    assert line["id"] in assert_ctl_error(ctl("nodes", "lines", "revoke", "0"), 1)
    assert ctl("nodes", "lines", "revoke", line["id"]).returncode == 0
    assert controller.states() == [("revoked", 1)]


def test_values_beyond_the_limits_create_no_line(controller: Controller, ctl: CtlRunner, client: httpx2.Client) -> None:
    for option, value in (("--count", "501"), ("--expires", "366d"), ("--expires", "0s")):
        assert ctl("nodes", "lines", "create", option, value).returncode == 2
    for body in ({"count": 0}, {"count": 501}, {"expires_in_s": 366 * DAY_S}, {"monitored": False}, {"site": "a\nb"}):
        assert client.post("/api/v1/join-lines", json=body).status_code in (400, 409)
    assert controller.states() == []
