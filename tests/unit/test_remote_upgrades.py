"""Tests `vagusctl upgrade`, the controller's upgrade orders and the nodes' followers together, against the real
controller core in virtual time.
"""

from __future__ import annotations

from concurrent.futures import Future

import msgspec
import pytest

from unit.brain_world import NODES
from unit.rollout_world import NEW, OLD, Fleet
from vagus_agent.upgrade import UpgradeError, remote
from vagus_controller.ctl.client import CtlError
from vagus_controller.ctl.upgrade import Rollout
from vagus_controller.models.records import Refused
from vagus_controller.upgrade.orders import ORDER_S, Offer, Upgrades
from vagus_protocol import upgrades
from vagus_protocol.signing import node_key
from vagus_protocol.upgrades import TRIAL_S, Answer, Order, Status

KEY, OFFER = b"k" * 32, Offer(NEW, "ab")


class AtOnce:
    """Replaces the follower's thread pool and runs each job immediately."""

    def __init__(self, _workers):
        pass

    def submit(self, work, *arguments):
        future = Future()
        future.set_result(work(*arguments))
        return future


class Node:
    """A fake node installation and its connection to the controller.

    `fault` is "refused" if the upgrade fails, "silent" if the new release stops reporting, or "" if the upgrade works.
    """

    def __init__(self, name, world):
        self.name, self.world = name, world
        self.active, self.previous, self.on_trial, self.fault = OLD, "", False, ""

    def ask(self, state):
        key, controller, now = node_key(KEY, self.name), self.world.controller, self.world.fleet.now
        status = controller.hear(self.name, upgrades.seal(Status(nonce="1", state=state), key), now)
        return upgrades.open_sealed(controller.answer(self.name, status, OFFER, now), Answer, key)

    def upgrade(self, _source, offer, *, trial):
        if self.fault == "refused":
            raise UpgradeError("the disk is full")
        if self.active != offer.version:
            self.active, self.previous, self.on_trial = offer.version, self.active, trial
            self.world.fleet.upgrade(self.name)
            if self.fault == "silent":
                self.world.fleet.stop(self.name)

    def keep(self):
        self.on_trial = False

    def roll_back(self):
        self.active, self.on_trial = self.previous, False
        self.world.fleet.upgrade(self.name, version=self.active)


class World:
    """A fleet with its controller, which also acts as the API client of `vagusctl`.

    `sleep` raises `KeyboardInterrupt` as soon as `interrupt()` returns true.
    """

    def __init__(self):
        self.fleet, self.said, self.ledger, self.notes = Fleet(), [], [], []
        self.restart_controller()
        self.nodes = {name: Node(name, self) for name in NODES}
        self.followers = {
            name: remote.Follower(lambda node=node: node, node, lambda _: None, self.fleet.now)
            for name, node in self.nodes.items()
        }
        self.interrupt = lambda: False
        self.sleep(1)

    def restart_controller(self):
        self.controller = Upgrades(None, KEY, lambda: NODES, lambda *entry: self.ledger.append(entry), self.fleet.now)

    def sleep(self, seconds):
        self.fleet.run(seconds)
        for follower in self.followers.values():
            follower.turn(self.fleet.now)
        if self.interrupt():
            self.interrupt = lambda: False
            raise KeyboardInterrupt

    def ask(self, method, path, body=None):
        if path == "/upgrades" and method == "POST":
            try:
                self.controller.order(body["node"], Order(id=body["id"], action=body["action"]), "ann", self.fleet.now)
            except Refused as refused:
                raise CtlError(str(refused)) from None
        elif path == "/upgrades":
            return msgspec.json.encode(self.controller.view(OFFER, self.fleet.now))
        elif method == "POST":
            self.notes.append(body["text"])
        else:
            found = self.fleet.picture[path[1:]]
            return msgspec.json.encode(found | {"version": NEW} if path == "/fleet" else found)
        return b""

    def run(self, *names, force="", **options):
        rollout = Rollout(self, self.said.append, 4, 10, force=force, clock=lambda: self.fleet.now, sleep=self.sleep)
        rollout.run(names, **options)

    @property
    def versions(self):
        return [node.active + "?" * node.on_trial for node in self.nodes.values()]


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(remote, "ThreadPoolExecutor", AtOnce)
    return World()


def test_the_fleet_is_upgraded_node_by_node_and_back(world):
    world.run(dry_run=True)
    assert (world.versions, world.ledger) == ([OLD] * 3, [])
    world.run()
    assert world.versions == [NEW] * 3
    assert [node for _, _, node, _ in world.ledger] == ["a", "a", "b", "b", "c", "c"]
    world.run()
    assert len(world.ledger) == 6
    world.run("b", rollback=True)
    assert world.versions == [NEW, OLD, NEW]


@pytest.mark.parametrize("fault", ["silent", "refused"])
def test_a_node_that_fails_is_rolled_back_and_the_rollout_stops(world, fault):
    world.nodes["b"].fault = fault
    with pytest.raises(CtlError, match=f"failed on b, which has {OLD} now"):
        world.run()
    assert world.versions == [NEW, OLD, OLD]
    assert not world.fleet.gone


def test_node_that_disallows_remote_upgrades_is_skipped_and_named(world):
    del world.followers["b"]
    # After the restart, the controller has not heard from the other nodes either.
    world.restart_controller()
    with pytest.raises(CtlError, match=r"left out.*: b\."):
        world.run()
    assert world.versions == [NEW, OLD, NEW]
    with pytest.raises(Refused, match="--allow-remote"):
        world.controller.order("b", Order(id="1", action="upgrade"), "ann", world.fleet.now)


def test_upgrade_during_open_incident_needs_a_recorded_reason(world):
    world.fleet.opens(7, "c is hot")
    with pytest.raises(CtlError, match="incident 7 is open"):
        world.run()
    assert world.versions == [OLD] * 3
    world.run("a", "b", force="this fixes it")
    assert world.versions == [NEW, NEW, OLD]
    assert ["this fixes it" in note for note in world.notes] == [True]


@pytest.mark.parametrize(("again", "versions"), [(True, [NEW] * 3), (False, [NEW, OLD, OLD])])
def test_an_interrupted_rollout_continues_or_its_node_rolls_back(world, again, versions):
    world.interrupt = lambda: world.nodes["b"].on_trial
    with pytest.raises(KeyboardInterrupt):
        world.run()
    assert world.versions == [NEW, f"{NEW}?", OLD]
    if again:
        world.run()
    world.sleep(ORDER_S)
    world.followers["b"].turn(world.fleet.now + TRIAL_S)
    assert world.versions == versions


def test_rollout_survives_a_controller_restart(world):
    first = world.controller
    world.interrupt = lambda: world.nodes["a"].on_trial and world.controller is first and world.restart_controller()
    world.run("a")
    assert world.controller is not first
    assert world.versions == [NEW, OLD, OLD]


@pytest.mark.parametrize(
    ("version", "other", "older"),
    [("0.3.1", "0.10.0", True), ("0.3.0", "0.3.0", False), ("1.0", "0.9.9", False), ("0.3.0rc1", "0.3.1", True)],
)
def test_versions_are_compared_by_their_numbers(version, other, older):
    assert upgrades.is_older(version, other) is older
