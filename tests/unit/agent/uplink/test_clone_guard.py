"""Tests how an agent tells a copy of its disk from a new login."""

from __future__ import annotations

import asyncio
from ipaddress import ip_address, ip_network
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from support.access_samples import PI, settings
from vagus_agent.overlay import localapi
from vagus_agent.overlay.checks import TailscaleSelf
from vagus_agent.uplink.clone_guard import CloneGuard

USUAL = TailscaleSelf("Running", allowed=tuple(map(ip_network, PI.values())))
NEW_LOGIN = TailscaleSelf("Running", allowed=(ip_network("100.64.0.9"),))
CASES = {
    "new login": ("same", NEW_LOGIN, False, False),
    "expired key": ("same", TailscaleSelf("NeedsLogin"), False, False),
    "new machine ID": ("other", USUAL, False, False),
    "new machine ID in an outage": ("other", TailscaleSelf("NoState"), False, False),
    "new machine ID without tailscaled": ("other", None, False, False),
    "clone before its login": ("other", TailscaleSelf("NeedsLogin"), False, True),
    "clone while the original is off": ("other", NEW_LOGIN, False, True),
    "clone with the same machine ID": ("same", NEW_LOGIN, True, True),
}


@pytest.mark.parametrize(("machine", "status", "original_answers", "is_clone"), CASES.values(), ids=CASES)
def test_only_a_clone_runs_without_peers(tmp_path, monkeypatch, machine, status, original_answers, is_clone):
    monkeypatch.setattr(localapi, "read_self", AsyncMock(return_value=status))
    monkeypatch.setattr(localapi, "answers_ping", AsyncMock(return_value=original_answers))
    (tmp_path / "machine.json").write_text('{"id": "same"}')
    config = settings(state_dir=str(tmp_path))
    guard = CloneGuard(config, machine, lambda: None)
    asyncio.run(guard.start())
    assert guard.without_peers_if_clone(config).peers == (() if is_clone else config.peers)


@pytest.mark.parametrize(
    ("machine", "routes", "is_clone"), [("other", [], True), ("other", ["10.99.0.1"], False), ("same", [], False)]
)
def test_clone_with_an_advertised_service_address_lacks_the_approved_route(
    tmp_path, monkeypatch, machine, routes, is_clone
):
    status = TailscaleSelf("Running", allowed=(*NEW_LOGIN.allowed, *map(ip_network, routes)))
    monkeypatch.setattr(localapi, "read_self", AsyncMock(return_value=status))
    (tmp_path / "machine.json").write_text('{"id": "same"}')
    config = replace(settings(state_dir=str(tmp_path)), addresses=(ip_address("10.99.0.1"),))
    guard = CloneGuard(config, machine, lambda: None)
    asyncio.run(guard.start())
    assert guard.without_peers_if_clone(config).peers == (() if is_clone else config.peers)


def test_clone_that_lacks_the_addresses_stays_without_peers_when_the_original_goes_off(tmp_path, monkeypatch):
    monkeypatch.setattr("vagus_agent.uplink.clone_guard._WAITING_CHECK_S", 0.0)
    monkeypatch.setattr(localapi, "read_self", AsyncMock(return_value=NEW_LOGIN))
    monkeypatch.setattr(localapi, "answers_ping", AsyncMock(side_effect=[False, True, False]))
    config = settings(state_dir=str(tmp_path))
    guard = CloneGuard(config, "same", lambda: None)
    asyncio.run(guard.wait_until_clone())
    for missing, peers in ((config.addresses, ()), ((), config.peers)):
        monkeypatch.setattr("vagus_agent.uplink.clone_guard.missing_addresses", lambda _, missing=missing: missing)
        asyncio.run(guard.start())
        assert guard.without_peers_if_clone(config).peers == peers
