"""Tests that lost state, former leaders, replayed messages and duplicate controllers cannot move traffic.

In each case, the two ends of a pair may use different paths only briefly, no old decision may be applied again, and the
events must show what happened.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import threading
import time

import pytest

from lab.second_controller import has_event, run_second_controller, using_controller
from support import wording
from vagus_lab.fleet import (
    HistorySince,
    LabMqttClient,
    assert_holds,
    both_ends_use,
    desired_topic,
    failback,
    fleet,
    node,
    open_desired,
    pair_name,
    retained,
    route,
    until,
    until_healthy,
    until_settled,
)
from vagus_lab.harness import Lab
from vagus_lab.harness.hosts import INTERFACE
from vagus_lab.harness.services import CONTROLLER

PAIR = ("pi1", "pi2")
# The longest time, in seconds, for which the two ends of a pair may use different paths. It is generous because the
# machine may be busy; tests/sim checks a tight limit in virtual time.
MAX_DISAGREEMENT_S = 9.0


class PathWatcher(contextlib.AbstractContextManager["PathWatcher"]):
    """Polls which path the kernel at each end of the pair uses, and records how long they disagree."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self._end = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.disagreed_s = 0.0
        self.seen: set[tuple[str, ...]] = set()

    def __enter__(self) -> PathWatcher:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._end.set()
        self._thread.join(10)

    def _run(self) -> None:
        disagreeing_since: float | None = None
        while not self._end.wait(0.2):
            paths = tuple(self._kernel_path(*ends) for ends in (PAIR, PAIR[::-1]))
            now = time.monotonic()
            if "" in paths:
                disagreeing_since = None  # a host is down
                continue
            self.seen.add(paths)
            disagreeing_since = None if paths[0] == paths[1] else disagreeing_since or now
            self.disagreed_s = max(self.disagreed_s, 0.0 if disagreeing_since is None else now - disagreeing_since)

    def _kernel_path(self, host: str, peer: str) -> str:
        with contextlib.suppress(Exception):
            devices = route(self._lab, host, peer)
            return next((path for path, device in INTERFACE.items() if devices == (device, device)), "")
        return ""


def is_leader(lab: Lab, url: str) -> bool:
    with using_controller(lab, url):
        return bool(lab.api("/api/v1/fleet")["leads"])


def move(lab: Lab, path: str) -> None:
    if path == "overlay":
        failback(lab, *PAIR)
    else:
        body = {"pair": pair_name(*PAIR), "path": path, "reason": "a test"}
        lab.api("/api/v1/switchover", method="POST", body=body)
        until_settled(lab, "backup", [PAIR])


def epochs(lab: Lab) -> set[int]:
    return {open_desired(lab, name, payload).epoch for name, payload in retained(lab, "desired").items()}


# --- Controllers -----------------------------------------------------------------------------------------------------


def test_two_controllers_with_same_name_elect_one_leader_and_warn(lab: Lab) -> None:
    first, since = lab.urls["controller"], HistorySince(lab)
    warning = f"another controller is also named {CONTROLLER}:"
    with PathWatcher(lab) as watch, run_second_controller(lab, CONTROLLER) as twin:
        for url in (first, twin):
            until(lambda url=url: has_event(lab, url, warning), f"{url} reports the conflict")  # type: ignore[misc]
        until(lambda: is_leader(lab, first) != is_leader(lab, twin), "exactly one controller leads")
        leader = first if is_leader(lab, first) else twin
        until(lambda: len(epochs(lab)) == 1, "all agents have assignments from one epoch")
        epoch = epochs(lab)
        assert_holds(lambda: is_leader(lab, leader), 6.0, "leadership flapped")
        assert epochs(lab) == epoch
        with using_controller(lab, leader):
            lab.cut("overlay", *PAIR)
            until_settled(lab, "backup", [PAIR])
        assert epochs(lab) == epoch
    until(lambda: is_leader(lab, first), "the remaining controller leads")
    assert both_ends_use(lab, "backup", [PAIR])
    until_settled(lab, "backup", [PAIR])
    assert watch.disagreed_s < MAX_DISAGREEMENT_S
    assert not since.events("reflex", wording.ORPHANED), "an agent acted as if there were no leader"


def test_frozen_leader_that_resumes_after_takeover_changes_nothing(lab: Lab) -> None:
    first = lab.urls["controller"]
    before = max(epochs(lab))
    old_leader = lab.process("vps", "controller")
    with PathWatcher(lab) as watch, run_second_controller(lab, "second-brain") as other:
        until(lambda: has_event(lab, other, "session"), "the second controller is connected")
        old_leader.freeze()
        try:
            until(lambda: is_leader(lab, other), "the second controller takes over")
            with using_controller(lab, other):
                until_healthy(lab)
                move(lab, "backup")
        finally:
            old_leader.thaw()
        until(lambda: not is_leader(lab, first), "the former leader stands by")
        assert has_event(lab, first, f"is on standby: second-brain {wording.LEADER}")
        with using_controller(lab, other):
            assert_holds(lambda: both_ends_use(lab, "backup", [PAIR]), 6.0, "an old decision was applied")
            until_settled(lab, "backup", [PAIR])
            assert is_leader(lab, other)
        assert min(epochs(lab)) > before
    until(lambda: is_leader(lab, first), "the first controller takes over again")
    until_settled(lab, "backup", [PAIR])
    assert watch.disagreed_s < MAX_DISAGREEMENT_S


# --- Messages --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("while_nobody_leads", [False, True])
def test_replaying_old_decisions_to_both_ends_changes_nothing(lab: Lab, while_nobody_leads: bool) -> None:
    move(lab, "backup")
    old = retained(lab, "desired")
    move(lab, "overlay")
    started_at = time.time()
    with PathWatcher(lab) as watch:
        if while_nobody_leads:
            # Delete the database, so that the new controller knows only the retained messages and agents' reports.
            lab.kill_controller()
            for file in (lab["vps"].directory / "controller").glob("vagus.db*"):
                file.unlink()
        with LabMqttClient(lab) as client:
            for name in PAIR:
                client.publish(desired_topic(name), old[name], retain=True)
        if while_nobody_leads:
            for name in PAIR:
                lab.process(name, "agent").kill()
            lab.start_agents(*PAIR)
            lab.start_controller()

        def refused() -> set[str]:
            events = lab.api("/api/v1/events?limit=1000")
            return {entry["subject"] for entry in events if entry["at"] >= started_at and "a replay" in entry["text"]}

        until(lambda: refused() == set(PAIR), "both replays are reported")
        until(
            lambda: not set(retained(lab, "desired").values()) & {old[name] for name in PAIR},
            "the replayed messages are overwritten",
        )
        until_settled(lab, "overlay", [PAIR])
        assert_holds(lambda: both_ends_use(lab, "overlay", [PAIR]), 2.0, "an old decision was applied")
    assert watch.seen == {("overlay", "overlay")}
    assert not [entry for entry in lab.api("/api/v1/ledger?limit=1000") if entry["at"] >= started_at]


def _power_off(lab: Lab, name: str) -> None:
    lab.kill_host(name)
    until(lambda: node(lab, name)["liveness"]["state"] == "node down", "the node is reported as down")


# --- Agents ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("with_reflex", [True, False])
def test_agent_restored_from_an_old_disk_image_returns_to_the_current_path(lab: Lab, with_reflex: bool) -> None:
    file = lab["pi1"].directory / "agent-state" / "state.json"
    move(lab, "backup")
    image = json.loads(file.read_bytes())
    assert image["assignments"]["pi2"] == "backup"
    if with_reflex:
        image = {**image, "assignments": {**image["assignments"], "pi2": "overlay"}, "reflex": {"pi2": "backup"}}
    move(lab, "overlay")
    since = HistorySince(lab)
    with PathWatcher(lab) as watch:
        _power_off(lab, "pi1")
        file.write_text(json.dumps(image))
        lab.boot_host("pi1")
        until(
            lambda: since.events("fencing", "older than its last accepted", "pi1"),
            "the outdated state of pi1 is reported",
        )
        until_settled(lab, "overlay", [PAIR])
        until_healthy(lab)
    assert ("overlay", "backup") not in watch.seen, "the other end followed an old decision"
    assert ("backup", "backup") not in watch.seen
    assert watch.disagreed_s < MAX_DISAGREEMENT_S
    assert not since.moves(PAIR)


def test_agent_that_lost_its_state_file_returns_to_the_current_path(lab: Lab) -> None:
    move(lab, "backup")
    since = HistorySince(lab)
    with PathWatcher(lab) as watch:
        _power_off(lab, "pi1")
        shutil.rmtree(lab["pi1"].directory / "agent-state")
        lab.boot_host("pi1")
        until(lambda: since.events("fencing", "its saved state is lost", "pi1"), "the lost state of pi1 is reported")
        until_settled(lab, "backup", [PAIR])
        until(lambda: node(lab, "pi1")["liveness"]["state"] == "fresh", "the node reports again")
    assert watch.disagreed_s < MAX_DISAGREEMENT_S
    assert ("overlay", "overlay") not in watch.seen
    assert not since.moves(PAIR)
    assert fleet(lab)["observer"]["state"] == "connected"
