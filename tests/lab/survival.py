"""Compares the controller's forecast of what would survive a failure with real traffic after that failure."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from vagus_lab.fleet import pairs, until
from vagus_lab.harness import EtcdWatch, Lab


def predicted(lab: Lab, name: str, *lost: str) -> Any:
    """Wait until the controller predicts that a failure of `name` would cut off exactly the pairs `lost`.

    Return that forecast. Waiting is needed because on a busy machine a path occasionally counts as unusable for a
    moment, which changes the forecast.
    """
    scenarios: list[Any] = []

    def settled() -> bool:
        scenarios[:] = [scenario for scenario in lab.api("/api/v1/survival")["scenarios"] if scenario["name"] == name]
        return bool(scenarios) and scenarios[0]["lost_pairs"] == list(lost) and scenarios[0]["quorum_kept"] is not None

    until(settled, lambda: f"without {name}, {lost} are lost: {scenarios}")
    return scenarios[0]


def assert_forecast_holds(lab: Lab, scenario: Any, etcd: EtcdWatch) -> None:
    """Assert that exactly the predicted pairs respond and the predicted number of etcd members serve reads."""
    since = time.monotonic()
    remaining = [pair for pair in pairs(lab) if not set(pair) & set(scenario["nodes"])]
    surviving = [pair for pair in remaining if "--".join(pair) not in scenario["lost_pairs"]]
    assert (len(surviving), len(remaining)) == (scenario["pairs"]["left"], scenario["pairs"]["total"])

    def answers(pair: tuple[str, str]) -> bool:
        return lab[pair[0]].ping(lab[pair[1]].service, timeout_s=1.0).answered > 0

    def serving_members() -> set[str]:
        return {result.member for result in etcd.readings(since) if result.read_s is not None} - set(scenario["nodes"])

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda pair: until(lambda: answers(pair), f"{pair} answers"), surviving))
        lost = [pair for pair in remaining if pair not in surviving]
        assert not any(pool.map(answers, lost)), f"one of {lost} answers"
    assert scenario["quorum_kept"]
    until(
        lambda: len(serving_members()) == scenario["quorum"]["left"],
        lambda: f"{scenario['quorum']} read: {serving_members()}",
    )
