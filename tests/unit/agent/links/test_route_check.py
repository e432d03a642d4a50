"""Tests the check that notices when a path works, but the kernel sends real traffic somewhere else."""

from __future__ import annotations

import random
from collections.abc import Callable
from itertools import count

import pytest

from vagus_agent.config import ProbeConfig
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.route_check import RouteChecks


def simulate(passes: Callable[[bool, float], bool], seconds: int, interval_s: float = 0.25) -> tuple[list[float], int]:
    """Return the times at which traffic counts as lost, and the number of probes sent.

    `passes(pinned, now)` decides whether a probe is answered. `pinned` is True for a probe sent directly over the path,
    and False for one that follows the kernel's route.
    """
    checks, carriers = RouteChecks(), {"b": LinkMonitor("b", "overlay", interval_s, ProbeConfig(), 0.0, [])}
    now, lost, numbers = 0.0, [], count()
    while now < seconds:
        sent = {(next(numbers), 0): check for check in checks.poll(carriers, now)}
        for token, check in sent.items():
            checks.record_sent(check, token)
        for token, check in sent.items():
            if passes(check.pinned, now):
                checks.record_echo("b", token)
        lost += [now] * len(checks.lost)
        now = checks.deadline
    return lost, next(numbers)


def test_misrouted_traffic_is_reported_until_a_packet_gets_through_again() -> None:
    lost, _ = simulate(lambda pinned, now: pinned or not 15 < now < 60, 100)
    assert (lost[0], lost[-1]) == (26, 58)


@pytest.mark.parametrize("loss", [0.1, 0.5, 0.9, 1.0])
def test_packet_loss_is_not_mistaken_for_misrouted_traffic(loss: float) -> None:
    rng = random.Random(1)
    assert not simulate(lambda *_: rng.random() >= loss, 20_000)[0]


def test_repeated_short_outages_are_not_mistaken_for_misrouted_traffic() -> None:
    assert not simulate(lambda pinned, now: pinned or now % 14 >= 4, 1000)[0]


@pytest.mark.parametrize(("interval_s", "probes"), [(0.25, 360), (18.0, 12)])
def test_route_check_sends_few_probes_per_hour_on_a_healthy_path(interval_s: float, probes: int) -> None:
    assert simulate(lambda *_: True, 3600, interval_s) == ([], probes)
