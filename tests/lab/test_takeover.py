"""Tests a controller crash in the middle of an operator's command.

The next leader must finish a fleet-wide move, keep a pause and abort a drill (a rehearsed failover), and report each
outcome.
"""

from __future__ import annotations

import contextlib
import json
import threading
import time
from collections.abc import Callable, Iterator
from itertools import product
from typing import Any

import pytest

from lab.second_controller import has_event, run_second_controller, using_controller
from support import wording
from vagus_controller.core.moves.plans import OPEN
from vagus_controller.core.moves.plans_text import RESULT_UNKNOWN
from vagus_lab.fleet import (
    DEFAULT_TIMEOUT_S,
    FOUR_HOSTS,
    HistorySince,
    LabMqttClient,
    assert_holds,
    both_ends_use,
    describe_state,
    fleet,
    heal,
    open_desired,
    pair,
    pair_name,
    pairs,
    running_fleet,
    settled_on,
    start_operation,
    until,
    until_healthy,
    until_settled,
)
from vagus_lab.harness import Lab
from vagus_lab.harness.services import FLEET
from vagus_protocol import topics
from vagus_protocol.messages import Orders
from vagus_protocol.signing import open_orders, orders_key

PAIR = ("pi1", "pi2")
DOWNTIME_S = 1.0
REASON = "the overlay gets new keys"
TAKEOVER_MODES = ("again", "without its database", "standby")
PLAN = {"path": "backup", "scope": "fleet", "reason": REASON}
LEDGER = "/api/v1/ledger?limit=1000"


@pytest.fixture(scope="module")
def fleet_of_four() -> Iterator[Lab]:
    with running_fleet(FOUR_HOSTS) as lab:
        yield lab


def on_trial(lab: Lab, desireds: dict[str, bytes], path: str) -> set[str]:
    """Return the pairs that are ordered to move to `path` provisionally, until the controller confirms the move.

    `desireds` maps each node to the signed message in which the controller assigns its paths.
    """
    names = set()
    for node, payload in desireds.items():
        assignments = open_desired(lab, node, payload).assignments.items()
        names |= {
            pair_name(node, peer) for peer, assignment in assignments if assignment.trial and assignment.path == path
        }
    return names


def kill_on_trial(lab: Lab, many: bool, start: Callable[[], object]) -> bool:
    """Call `start`, then kill the controller as soon as it orders a pair to move to the backup provisionally.

    If `many` is true, wait until two pairs have such an order. Return whether the controller was killed in time.
    """
    fired = threading.Event()
    desireds: dict[str, bytes] = {}

    with LabMqttClient(lab, "controller", f"{topics.ROOT}/{FLEET}/nodes/+/desired") as client:

        def on_message(message: Any) -> None:
            topic = topics.parse(message.topic)
            if fired.is_set() or not isinstance(topic, topics.NodeTopic) or not message.payload:
                return
            desireds[topic.node] = message.payload
            if not message.retained and len(on_trial(lab, desireds, "backup")) >= (2 if many else 1):
                fired.set()
                lab.kill_controller()

        client.on_received = on_message
        start()
        return fired.wait(DEFAULT_TIMEOUT_S)


@contextlib.contextmanager
def watching_plans(lab: Lab) -> Iterator[Callable[[], bool]]:
    """Yield a function that waits for the first controller's death, and returns whether it left a plan behind."""
    name = fleet(lab)["controller"]
    orders_topic, presence_topic = topics.orders(FLEET, name), topics.controller(FLEET, name)
    with LabMqttClient(lab, "controller", orders_topic, presence_topic) as client:

        def left_a_plan() -> bool:
            # The broker publishes the last will after everything else that the controller has sent.
            until(
                lambda: any(
                    message.topic == presence_topic
                    and not message.retained
                    and not json.loads(message.payload)["online"]
                    for message in client.received
                ),
                "the controller's last will",
            )
            payload = [message.payload for message in client.received if message.topic == orders_topic][-1]
            orders = open_orders(payload, orders_key(lab.fleet_key), FLEET)
            assert isinstance(orders, Orders), orders
            return orders.plan is not None

        yield left_a_plan


def closed_ledger(lab: Lab) -> list[Any]:
    """Wait until every ledger entry has an outcome, check that none is unknown, and return the entries."""
    until(
        lambda: not any(entry["outcome"] in OPEN for entry in lab.api(LEDGER)),
        lambda: f"every entry has an outcome: {lab.api(LEDGER)}",
    )
    entries: list[Any] = lab.api(LEDGER)
    assert [entry for entry in entries if entry["outcome"] == RESULT_UNKNOWN] == []
    return entries


@contextlib.contextmanager
def next_leader(lab: Lab, mode: str, epoch: int) -> Iterator[None]:
    """Replace the controller that was killed, and wait until its successor leads.

    `epoch` is the killed controller's term of office; the successor has a higher one. `mode` is "again" to restart the
    controller, "without its database" to restart it with its database deleted, or "standby" to direct API calls to the
    standby controller.
    """
    if mode == "standby":
        # `standby_if_needed` has already started the standby controller.
        with using_controller(lab, lab.urls["second"]):
            until(lambda: fleet(lab)["epoch"] > epoch, "the standby leads")
            yield
        return
    time.sleep(DOWNTIME_S)
    if mode == "without its database":
        for file in (lab["vps"].directory / "controller").glob("vagus.db*"):
            file.unlink()
    lab.start_controller()
    until(lambda: fleet(lab)["epoch"] > epoch, "the restarted controller leads")
    yield


@contextlib.contextmanager
def standby_if_needed(lab: Lab, mode: str) -> Iterator[None]:
    """Run a standby controller if `mode` is "standby", and restore the first controller as leader afterwards."""
    if mode != "standby":
        yield
        return
    with run_second_controller(lab, "second-brain") as url:
        until(lambda: has_event(lab, url, "connected"), "the second controller is connected")
        yield
        with using_controller(lab, url):
            epoch = fleet(lab)["epoch"]
    lab.start_controller()
    until(lambda: fleet(lab)["epoch"] > epoch, "the first controller leads again")


@pytest.mark.sampled
@pytest.mark.parametrize(("stage", "mode"), list(product(("canary", "rest"), TAKEOVER_MODES)))
def test_new_controller_finishes_a_fleet_wide_move_that_a_crash_interrupted(
    fleet_of_four: Lab, stage: str, mode: str
) -> None:
    lab = fleet_of_four
    until_healthy(lab)
    all_pairs, epoch = pairs(lab), fleet(lab)["epoch"]
    with standby_if_needed(lab, mode):
        with watching_plans(lab) as left_a_plan:
            killed = kill_on_trial(lab, stage == "rest", lambda: start_operation(lab, "plans", PLAN))
            assert killed, f"no trial started: {describe_state(lab)}"
            # A whole plan takes only a fraction of a second, so it can end before the kill arrives. Only a controller
            # that still has its database can then report the plan.
            handed_over = left_a_plan()
        with next_leader(lab, mode, epoch):
            until_settled(lab, "backup", all_pairs)
            assert {entry["status"] for entry in fleet(lab)["pairs"]} == {"held"}, (
                "an operator's switchover must stay in effect"
            )
            if handed_over and mode != "again":
                done = until(
                    lambda: [entry for entry in lab.api("/api/v1/plans") if entry["state"] == "done"],
                    "the plan is reported as done",
                )
                assert REASON in done[0]["reason"]
            plans = [entry for entry in closed_ledger(lab) if entry["action"] == "plan"]
            if handed_over or mode == "again":
                assert plans[0]["outcome"] == f"done: {len(all_pairs)} of {len(all_pairs)} pairs moved"
            heal(lab)
    until_healthy(lab)
    closed_ledger(lab)


@pytest.mark.sampled
@pytest.mark.parametrize("mode", TAKEOVER_MODES)
def test_pause_still_blocks_failover_after_controller_takeover(fleet_of_four: Lab, mode: str) -> None:
    lab = fleet_of_four
    until_healthy(lab)
    epoch = fleet(lab)["epoch"]
    with standby_if_needed(lab, mode):
        body = {"scope": "fleet", "reason": "somebody is in the rack", "for_s": 3600}
        lab.api("/api/v1/pauses", method="POST", body=body)
        lab.kill_controller()
        with next_leader(lab, mode, epoch):
            until_healthy(lab)
            [pause] = fleet(lab)["pauses"]
            assert pause["reason"] == "somebody is in the rack"
            assert 3500 < pause["expires_s"] <= 3600
            since = HistorySince(lab)
            lab.cut("overlay", *PAIR)
            until(lambda: pair(lab, *PAIR)["status"] == "waiting", lambda: f"the pair waits: {describe_state(lab)}")
            assert "somebody is in the rack" in pair(lab, *PAIR)["reason"]
            assert_holds(lambda: both_ends_use(lab, "overlay", [PAIR]), 3.0, "a pair moved while paused")
            assert since.moves(PAIR) == set()
            lab.api(f"/api/v1/pauses/{pause['id']}", method="DELETE")
            until_settled(lab, "backup", [PAIR])
            heal(lab)
            assert fleet(lab)["pauses"] == []
    until_healthy(lab)


@pytest.mark.parametrize("mode", ["again", "without its database"])
def test_drill_is_rolled_back_and_reported_as_aborted_after_a_controller_crash(fleet_of_four: Lab, mode: str) -> None:
    lab = fleet_of_four
    until_healthy(lab)
    epoch = fleet(lab)["epoch"]
    assert kill_on_trial(
        lab,
        False,
        lambda: start_operation(lab, "drills", {"scope": "pair", "target": pair_name(*PAIR), "reason": "a test"}),
    ), describe_state(lab)
    with next_leader(lab, mode, epoch):
        until(lambda: settled_on(lab, "overlay"), lambda: f"all pairs are on the primary: {describe_state(lab)}")
        last = pair(lab, *PAIR)["drill"]
        assert last is not None
        assert not last["ok"]
        assert wording.DRILL_ABORTED in last["words"]
        lines = [entry for entry in closed_ledger(lab) if entry["action"] == "drill"]
        assert lines[0]["outcome"] == "aborted"
        assert lab.api("/api/v1/drills")[0]["state"] == "stopped"
    until_healthy(lab)
