"""Tests a controller crash in the middle of an operator's command.

The next leader must finish a plan, keep a pause and abort a drill, and report each outcome.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from itertools import product
from typing import Any

import pytest

import wording
from lab.second_controller import asking, second, told
from vagus_lab.fleet import (
    FOUR,
    PATIENCE_S,
    Since,
    Wire,
    begin,
    desired_of,
    ends_go,
    fleet,
    heal,
    holds,
    pair,
    pair_name,
    pairs,
    running,
    settled_on,
    state,
    until,
    until_settled,
    until_well,
)
from vagus_lab.harness import Lab
from vagus_lab.harness.services import FLEET
from vagus_protocol import topics

PAIR = ("pi1", "pi2")
AWAY_S = 1.0
REASON = "the overlay gets new keys"
HOW = ("again", "without its database", "standby")
PLAN = {"path": "backup", "scope": "fleet", "reason": REASON}


@pytest.fixture(scope="module")
def fleet_of_four() -> Iterator[Lab]:
    with running(FOUR) as lab:
        yield lab


def on_trial(lab: Lab, desireds: dict[str, bytes], path: str) -> set[str]:
    """Return the pairs that the given `Desired` messages put on trial for `path`."""
    found = set()
    for node, payload in desireds.items():
        words = desired_of(lab, node, payload).assignments.items()
        found |= {pair_name(node, peer) for peer, word in words if word.trial and word.path == path}
    return found


def killed_once(lab: Lab, many: bool, start: Callable[[], object]) -> bool:
    """Call `start`, then kill the controller as soon as it puts pairs on trial for the backup.

    The kill comes at the canary pair, or at the second pair if `many` is true. Return whether it happened in time.
    """
    fired = threading.Event()
    desireds: dict[str, bytes] = {}

    with Wire(lab, "controller", f"{topics.ROOT}/{FLEET}/nodes/+/desired") as wire:

        def look(heard: Any) -> None:
            where = topics.parse(heard.topic)
            if fired.is_set() or not isinstance(where, topics.NodeTopic) or not heard.payload:
                return
            desireds[where.node] = heard.payload
            if not heard.retained and len(on_trial(lab, desireds, "backup")) >= (2 if many else 1):
                fired.set()
                lab.kill_controller()

        wire.on_heard = look
        start()
        return fired.wait(PATIENCE_S)


@contextlib.contextmanager
def next_leader(lab: Lab, how: str, epoch: int) -> Iterator[None]:
    """Replace the dead leader of `epoch`, and wait until the new controller leads.

    `how` is "again" to restart the controller, "without its database" to restart it with its database deleted, or
    "standby" to direct API calls to the standby controller.
    """
    if how == "standby":
        # `standing_by` has already started the standby controller.
        with asking(lab, lab.urls["second"]):
            until(lambda: fleet(lab)["epoch"] > epoch, "the standby leads")
            yield
        return
    time.sleep(AWAY_S)
    if how == "without its database":
        for file in (lab["vps"].directory / "controller").glob("vagus.db*"):
            file.unlink()
    lab.start_controller()
    until(lambda: fleet(lab)["epoch"] > epoch, "it leads")
    yield


@contextlib.contextmanager
def standing_by(lab: Lab, how: str) -> Iterator[None]:
    """Run a standby controller if `how` is "standby", and restore the first controller as leader afterwards."""
    if how != "standby":
        yield
        return
    with second(lab, "second-brain") as url:
        until(lambda: told(lab, url, "connected"), "the second one is connected")
        yield
        with asking(lab, url):
            epoch = fleet(lab)["epoch"]
    lab.start_controller()
    until(lambda: fleet(lab)["epoch"] > epoch, "the first one leads again")


@pytest.mark.parametrize(("when", "how"), list(product(("canary", "rest"), HOW)))
def test_next_leader_finishes_interrupted_fleet_switchover(fleet_of_four: Lab, when: str, how: str) -> None:
    lab = fleet_of_four
    until_well(lab)
    every, epoch = pairs(lab), fleet(lab)["epoch"]
    with standing_by(lab, how):
        assert killed_once(lab, when == "rest", lambda: begin(lab, "plans", PLAN)), (
            f"nothing was put on trial: {state(lab)}"
        )
        with next_leader(lab, how, epoch):
            until_settled(lab, "backup", every)
            assert {one["status"] for one in fleet(lab)["pairs"]} == {"held"}, "what a person asked for is held"
            if when == "canary":
                done = until(lambda: [one for one in lab.api("/api/v1/plans") if one["state"] == "done"], "it is told")
                assert REASON in done[0]["reason"]
                line = next(one for one in lab.api("/api/v1/ledger?limit=200") if one["action"] == "plan")
                assert [one for one in lab.api("/api/v1/ledger?limit=200") if one["outcome"] == "under way"] == []
                assert line["outcome"] == f"done: {len(every)} of {len(every)} pairs moved"
            heal(lab)
    until_well(lab)


@pytest.mark.parametrize("how", HOW)
def test_pause_still_blocks_failover_after_controller_takeover(fleet_of_four: Lab, how: str) -> None:
    lab = fleet_of_four
    until_well(lab)
    epoch = fleet(lab)["epoch"]
    with standing_by(lab, how):
        body = {"scope": "fleet", "reason": "somebody is in the rack", "for_s": 3600}
        lab.api("/api/v1/pauses", method="POST", body=body)
        lab.kill_controller()
        with next_leader(lab, how, epoch):
            until_well(lab)
            [pause] = fleet(lab)["pauses"]
            assert pause["reason"] == "somebody is in the rack"
            assert 3500 < pause["expires_s"] <= 3600
            since = Since(lab)
            lab.cut("overlay", *PAIR)
            until(lambda: pair(lab, *PAIR)["status"] == "waiting", lambda: f"it waits: {state(lab)}")
            assert "somebody is in the rack" in pair(lab, *PAIR)["reason"]
            holds(lambda: ends_go(lab, "overlay", [PAIR]), 3.0, "nothing moves while paused")
            assert since.moves(PAIR) == set()
            lab.api(f"/api/v1/pauses/{pause['id']}", method="DELETE")
            until_settled(lab, "backup", [PAIR])
            heal(lab)
            assert fleet(lab)["pauses"] == []
    until_well(lab)


@pytest.mark.parametrize("how", ["again", "without its database"])
def test_drill_interrupted_by_controller_crash_is_undone_and_reported_aborted(fleet_of_four: Lab, how: str) -> None:
    lab = fleet_of_four
    until_well(lab)
    epoch = fleet(lab)["epoch"]
    assert killed_once(
        lab, False, lambda: begin(lab, "drills", {"scope": "pair", "target": pair_name(*PAIR), "reason": "a test"})
    ), state(lab)
    with next_leader(lab, how, epoch):
        until(lambda: settled_on(lab, "overlay"), lambda: f"all at home: {state(lab)}")
        last = pair(lab, *PAIR)["drill"]
        assert last is not None
        assert not last["ok"]
        assert wording.DRILL_ABORTED in last["words"]
        lines = [one for one in lab.api("/api/v1/ledger?limit=200") if one["action"] == "drill"]
        assert lines[0]["outcome"] == "aborted"
        assert not [one for one in lines if one["outcome"] == "under way"]
        assert lab.api("/api/v1/drills")[0]["state"] == "stopped"
    until_well(lab)
