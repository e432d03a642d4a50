"""Tests when the controller upgrades a node by itself."""

from __future__ import annotations

import asyncio
import sys
from types import SimpleNamespace

import pytest

from vagus_controller.config import HttpConfig
from vagus_controller.upgrade import catch_up, orders, rollout
from vagus_controller.upgrade.backlog import MAX_ATTEMPTS, RETRY_S, UpgradeBacklog
from vagus_protocol.signing import node_key
from vagus_protocol.upgrades import Order, State, Status, seal


@pytest.fixture
def backlog():
    backlog = UpgradeBacklog()
    backlog.add("abc", "2")
    return backlog


def test_only_the_approved_release_is_installed(backlog):
    assert backlog.take_due("3", "abc", 0.0) == []
    assert backlog.take_due("2", "ad", 0.0) == ["a"]


def test_attempts_are_spaced_and_limited(backlog):
    for attempt in range(MAX_ATTEMPTS):
        assert backlog.take_due("2", "a", attempt * RETRY_S) == ["a"]
        for _ in range(5):
            backlog.on_order("a", Order(id=str(attempt), action="upgrade"))
        backlog.add("a", "2")
        assert backlog.take_due("2", "a", attempt * RETRY_S + 1) == []
    assert backlog.waiting("2") == ["b", "c"]


def test_release_that_fails_on_two_returning_nodes_reaches_no_third(backlog):
    backlog.on_order("a", Order(id="1", action="rollback"))
    assert backlog.waiting("2") == ["b", "c"]
    backlog.on_order("b", Order(id="2", action="rollback"))
    assert backlog.waiting("2") == []


@pytest.mark.parametrize(("previous", "lost"), [("", {"a": "2"}), ("0", {"a": "2"}), ("1", {}), ("2", {})])
def test_rollback_or_downgrade_is_no_lost_upgrade(backlog, previous, lost):
    backlog.on_state("a", State(active="2", previous="1"))
    backlog.on_state("a", State(active="1", previous=previous))
    assert (backlog.lost_upgrades, backlog.waiting("2")) == (lost, ["b", "c"])


def test_daemon_starts_the_upgrade_command_for_a_node_that_is_back(monkeypatch):
    monkeypatch.setattr(rollout, "_VAGUSCTL", (sys.executable, "-S", "-c", "import sys; print(*sys.argv[5:])"))
    monkeypatch.setattr(catch_up, "monotonic", lambda: orders.SETTLE_S)
    upgrades, process = orders.Upgrades(None, b"k", lambda: "ab"), rollout.RolloutProcess(HttpConfig())
    upgrades.wait_for("ab", "2", "owner")
    for now in range(0, int(orders.SETTLE_S), 10):
        upgrades.receive_status("a", seal(Status(nonce="1", state=State(active="1")), node_key(b"k", "a")), now)

    async def run():
        task = asyncio.create_task(catch_up.keep_catching_up(upgrades, process, SimpleNamespace(version="2"), tuple))
        await asyncio.sleep(0)
        await process._task
        task.cancel()

    asyncio.run(run())
    assert process.view().lines == ("upgrade -- a",)
