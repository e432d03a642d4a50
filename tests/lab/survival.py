"""Compares the controller's survival forecast with real traffic after the failure has happened."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from vagus_lab.fleet import pairs, until
from vagus_lab.harness import EtcdWatch, Lab


def predicted(lab: Lab, name: str, *lost: str) -> Any:
    """Wait until the forecast for the failure of `name` loses exactly the pairs `lost`, and return it.

    Waiting is needed because paths are occasionally unproven on a busy machine.
    """
    found: list[Any] = []

    def settled() -> bool:
        found[:] = [one for one in lab.api("/api/v1/survival")["scenarios"] if one["name"] == name]
        return bool(found) and found[0]["lost_pairs"] == list(lost) and found[0]["quorum_kept"] is not None

    until(settled, lambda: f"without {name}, {lost} are lost: {found}")
    return found[0]


def comes_true(lab: Lab, scenario: Any, etcd: EtcdWatch) -> None:
    """Assert that exactly the predicted pairs respond and the predicted number of etcd members serve reads."""
    since = time.monotonic()
    left = [pair for pair in pairs(lab) if not set(pair) & set(scenario["nodes"])]
    kept = [pair for pair in left if "--".join(pair) not in scenario["lost_pairs"]]
    assert (len(kept), len(left)) == (scenario["pairs"]["left"], scenario["pairs"]["total"])

    def answers(pair: tuple[str, str]) -> bool:
        return lab[pair[0]].ping(lab[pair[1]].service, timeout_s=1.0).answered > 0

    def reading() -> set[str]:
        return {one.member for one in etcd.readings(since) if one.read_s is not None} - set(scenario["nodes"])

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda pair: until(lambda: answers(pair), f"{pair} answers"), kept))
        lost = [pair for pair in left if pair not in kept]
        assert not any(pool.map(answers, lost)), f"one of {lost} answers"
    assert scenario["quorum_kept"]
    until(lambda: len(reading()) == scenario["quorum"]["left"], lambda: f"{scenario['quorum']} read: {reading()}")
