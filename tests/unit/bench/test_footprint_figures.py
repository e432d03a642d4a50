"""Tests that the footprint benchmark turns its samples into the right figures."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

import footprint
from footprint import EXPORTER, HostRecord, Sample
from unit.bench.printed_tables import cells
from usage import DAY_S, KINDS, WIRE, Usage

HALF_S = 300.0


def host(role: Any, mb_per_day: float, percents: Mapping[str, tuple[float, float]], **fields: Any) -> HostRecord:
    """Return the record of a host whose units use these percents of a core in the two halves, and 10 MB each."""
    record = HostRecord(role, **fields)
    for number in range(3):
        at = number * HALF_S
        used = {unit: sum(halves[:number]) / 100 * HALF_S for unit, halves in percents.items()}
        # A unit that has never run has no cgroup yet.
        units = {unit: Usage(at, cpu_s, {}, 10.0, 5.0) for unit, cpu_s in used.items() if cpu_s}
        traffic = {kind.name: 0 for kind in KINDS} | {WIRE: round(mb_per_day * 1e6 * at / DAY_S)}
        record.samples.append(Sample(at, units, traffic))
    return record


def fleet(nodes: int, mb_per_day: float) -> footprint.Figures:
    helpers = {"vagus-names": (0.05, 0.05), "vagus-tunnel": (1, 1), "tailscaled": (2, 2), EXPORTER: (0.1, 0.1)}
    rare = {"vagus-discover": 0.05}
    records = [
        host("controller", 900, {"vagus-controller": (0.7, 0.9), "vagus-broker": (0.2, 0.2)}),
        host("bare", 7, {"tailscaled": (0.3, 0.3)}),
    ]
    for number in range(nodes - 1):
        agent = {"vagus-agent": (0.4, 0.5) if number % 2 else (0.5, 0.4)}
        records.append(host("node", mb_per_day, agent | helpers, busy_half=number % 2, rare_percent=rare))
    state = {"active_peers": 3.0, "asleep": 20, "unproven": 0, "incidents": []}
    return footprint.summarize(records) | {"seconds": 2 * HALF_S, "events": 0, "load": 0.5, "states": [state, state]}


@pytest.mark.parametrize(
    ("row", "small", "large"),
    [
        ("a node's traffic a day, with Tailscale's pings", "100 MB", "136 MB"),
        ("of Tailscale without vagus", "7 MB", "7 MB"),
        ("for each further idle peer", "-", "4.0 MB"),
        # The agent's idle half, the names and the rare jobs count. wireguard-go and tailscaled do not.
        ("a node's CPU, against node_exporter", "5.0 × (0.50 %)", "5.0 × (0.50 %)"),
        ("added to the agent by a local connection every 2 s", "+25 %", "+25 %"),
        ("the controller's CPU, against node_exporter", "8.0 × (0.80 %)", "8.0 × (0.80 %)"),
        ("memory of all of vagus on a node", "20.0 MB", "20.0 MB"),
    ],
)
def test_headline_figures(row: str, small: str, large: str, capsys: pytest.CaptureFixture[str]) -> None:
    footprint.show([fleet(18, 136), fleet(9, 100)])
    assert cells(capsys.readouterr().out, "An idle fleet", row) == [small, large]
