"""Tests remote upgrades end to end: `vagusctl upgrade`, the controller, and the node code that asks it for work.

The real controller core runs in virtual time.
"""

from __future__ import annotations

from concurrent.futures import Future

import msgspec
import pytest

from sim.engine.engine_harness import NODES
from sim.engine.upgrade.rollout_harness import NEW, OLD, RolloutHarness
from vagus_agent.upgrade import UpgradeError, remote
from vagus_controller.ctl.client import CtlError
from vagus_controller.ctl.upgrade import RolloutRunner
from vagus_controller.models.records import Refused
from vagus_controller.upgrade.orders import ORDER_TTL_S, OfferedRelease, Upgrades
from vagus_protocol import upgrades
from vagus_protocol.signing import node_key
from vagus_protocol.upgrades import TRIAL_S, Order, Status, UpgradeAnswer

KEY, OFFER = b"k" * 32, OfferedRelease(NEW, "ab")


class InlineExecutor:
    """Replaces the thread pool in which a node runs its upgrades, and runs each job immediately."""

    def __init__(self, _workers):
        pass

    def submit(self, function, *arguments):
        future = Future()
        future.set_result(function(*arguments))
        return future


class FakeInstallation:
    """A fake node installation and its connection to the controller.

    `fault` is "refused" if the upgrade fails, "silent" if the new release stops reporting, or "" if the upgrade works.
    """

    def __init__(self, name, harness):
        self.name, self.harness = name, harness
        self.active, self.previous, self.on_trial, self.fault = OLD, "", False, ""

    def query(self, state):
        key, controller, now = node_key(KEY, self.name), self.harness.controller, self.harness.fleet.now
        status = controller.receive_status(self.name, upgrades.seal(Status(nonce="1", state=state), key), now)
        return upgrades.open_sealed(controller.answer(self.name, status, OFFER, now), UpgradeAnswer, key)

    def upgrade(self, _source, offer, *, trial):
        if self.fault == "refused":
            raise UpgradeError("the disk is full")
        if self.active != offer.version:
            self.active, self.previous, self.on_trial = offer.version, self.active, trial
            self.harness.fleet.upgrade(self.name)
            if self.fault == "silent":
                self.harness.fleet.stop(self.name)

    def confirm(self):
        self.on_trial = False

    def roll_back(self):
        self.active, self.on_trial = self.previous, False
        self.harness.fleet.upgrade(self.name, version=self.active)


class UpgradeHarness:
    """A fleet with its controller, which also acts as the API client of `vagusctl`.

    `sleep` raises `KeyboardInterrupt` as soon as `interrupt()` returns true.
    """

    def __init__(self):
        self.fleet, self.output, self.ledger, self.notes = RolloutHarness(), [], [], []
        self.restart_controller()
        self.nodes = {name: FakeInstallation(name, self) for name in NODES}
        self.followers = {
            name: remote.OrderPoller(lambda node=node: node, node, lambda _: None, self.fleet.now)
            for name, node in self.nodes.items()
        }
        self.interrupt = lambda: False
        self.sleep(1)

    def restart_controller(self):
        self.controller = Upgrades(None, KEY, lambda: NODES, lambda *entry: self.ledger.append(entry), self.fleet.now)

    def sleep(self, seconds):
        self.fleet.run(seconds)
        for follower in self.followers.values():
            follower.poll(self.fleet.now)
        if self.interrupt():
            self.interrupt = lambda: False
            raise KeyboardInterrupt

    def request(self, method, path, body=None):
        if path == "/upgrades" and method == "POST":
            try:
                self.controller.order(body["node"], Order(id=body["id"], action=body["action"]), "ann", self.fleet.now)
            except Refused as refused:
                raise CtlError(str(refused)) from None
        elif path == "/upgrades":
            return msgspec.json.encode(self.controller.view(OFFER, self.fleet.now))
        elif method == "DELETE":
            self.controller.cancel_waiting()
        elif path == "/joining":
            added = {"name": "b", "site": "", "addresses": [], "joined_at": 1, "line_ends_in_s": None, "who": "ann"}
            return msgspec.json.encode({"possible": True, "nodes": [added]})
        elif method == "POST":
            self.notes.append(body["text"])
        else:
            response = self.fleet.api_snapshot[path[1:]]
            return msgspec.json.encode(response | {"version": NEW} if path == "/fleet" else response)
        return b""

    def run(self, *names, force="", **options):
        rollout = RolloutRunner(
            self, self.output.append, 4, 10, force=force, clock=lambda: self.fleet.now, sleep=self.sleep
        )
        rollout.run(names, **options)

    @property
    def versions(self):
        return [node.active + "?" * node.on_trial for node in self.nodes.values()]


@pytest.fixture
def harness(monkeypatch):
    monkeypatch.setattr(remote, "ThreadPoolExecutor", InlineExecutor)
    return UpgradeHarness()


def test_fleet_is_upgraded_one_node_at_a_time(harness):
    harness.run(dry_run=True)
    assert (harness.versions, harness.ledger) == ([OLD] * 3, [])
    harness.run()
    assert harness.versions == [NEW] * 3
    assert [node for _, _, node, _ in harness.ledger] == ["a", "a", "b", "b", "c", "c"]
    harness.run()
    assert len(harness.ledger) == 6
    harness.run("b", rollback=True)
    assert harness.versions == [NEW, OLD, NEW]


@pytest.mark.parametrize("fault", ["silent", "refused"])
def test_a_node_that_fails_is_rolled_back_and_the_rollout_stops(harness, fault):
    harness.nodes["b"].fault = fault
    with pytest.raises(CtlError, match=f"failed on b, which has {OLD} now"):
        harness.run()
    assert harness.versions == [NEW, OLD, OLD]
    assert not harness.fleet.stopped


def test_rollout_skips_a_node_that_disallows_remote_upgrades_and_names_it_in_the_error(harness):
    del harness.followers["b"]
    # Right after a restart the controller has heard from no node. It must still find out that only b does not accept
    # remote upgrades.
    harness.restart_controller()
    with pytest.raises(CtlError, match=r"left out.*: b\."):
        harness.run()
    assert harness.versions == [NEW, OLD, NEW]
    with pytest.raises(Refused, match="--allow-remote"):
        harness.controller.order("b", Order(id="1", action="upgrade"), "ann", harness.fleet.now)


def test_nodes_that_are_left_out_get_the_command_to_run_there(harness):
    harness.followers.clear()
    harness.restart_controller()
    with pytest.raises(CtlError, match="left out"):
        harness.run()
    assert "run `sudo vagus-agent upgrade`" in harness.output[-1]
    with pytest.raises(CtlError, match="left out"):
        harness.run(rollback=True)
    assert "vagus-agent rollback" in harness.output[-1]


def test_upgrade_during_open_incident_needs_a_recorded_reason(harness):
    harness.fleet.open_incident(7, "c is hot")
    with pytest.raises(CtlError, match="incident 7 is open"):
        harness.run()
    assert harness.versions == [OLD] * 3
    harness.run("a", "b", force="this fixes it")
    assert harness.versions == [NEW, NEW, OLD]
    assert ["this fixes it" in note for note in harness.notes] == [True]


@pytest.mark.parametrize(("resumed", "versions"), [(True, [NEW] * 3), (False, [NEW, OLD, OLD])])
def test_node_being_upgraded_rolls_back_unless_an_interrupted_rollout_is_resumed(harness, resumed, versions):
    harness.interrupt = lambda: harness.nodes["b"].on_trial
    with pytest.raises(KeyboardInterrupt):
        harness.run()
    assert harness.versions == [NEW, f"{NEW}?", OLD]
    if resumed:
        harness.run()
    harness.sleep(ORDER_TTL_S)
    harness.followers["b"].poll(harness.fleet.now + TRIAL_S)
    assert harness.versions == versions


def test_rollout_survives_a_controller_restart(harness):
    first = harness.controller
    harness.interrupt = lambda: (
        harness.nodes["a"].on_trial and harness.controller is first and harness.restart_controller()
    )
    harness.run("a")
    assert harness.controller is not first
    assert harness.versions == [NEW, OLD, OLD]


@pytest.mark.parametrize(
    ("version", "other", "older"),
    [("0.3.1", "0.10.0", True), ("0.3.0", "0.3.0", False), ("1.0", "0.9.9", False), ("0.3.0rc1", "0.3.1", True)],
)
def test_versions_are_compared_by_their_numbers(version, other, older):
    assert upgrades.is_older(version, other) is older
