"""Tests how the demo and the benchmarks count lost datagrams, and decide that the agents are ready to copy."""

from __future__ import annotations

import pytest

from vagus_lab.copies import DatagramCounts, copies_match, count_between
from vagus_lab.demo import judge_etcd_losses
from vagus_lab.harness.measure import DatagramArrival
from vagus_lab.harness.services import Settings
from vagus_protocol.messages import Copies, CopyState, CopySupport, PeerCopies


@pytest.mark.parametrize(
    ("numbers", "expected"),
    [
        pytest.param([1, 2, 3, 4, 5, 6, 7], DatagramCounts(4, 0, 0), id="no pause"),
        pytest.param([1, 2, 5, 6, 7, 3, 4], DatagramCounts(4, 0, 0), id="overtaken"),
        pytest.param([1, 2, 4, 6, 7], DatagramCounts(4, 2, 0), id="two gaps"),
        pytest.param([1, 2, 3, 3, 5, 6, 7], DatagramCounts(4, 1, 1), id="a duplicate hides no loss"),
        pytest.param([0, 2, 3, 4, 5, 6, 7, 9], DatagramCounts(4, 0, 0), id="gaps outside the interval"),
        pytest.param([1, 8], DatagramCounts(6, 6, 0), id="a gap that spans the interval"),
    ],
)
def test_datagrams_are_counted_by_their_numbers(numbers: list[int], expected: DatagramCounts) -> None:
    arrivals = [DatagramArrival(seq, arrived=10.0 + position, sent=seq) for position, seq in enumerate(numbers)]
    assert count_between(arrivals, 2.5, 6.5) == expected


def report(peer: str, state: CopyState = CopyState.READY, ports: tuple[int, ...] = ()) -> Copies:
    return Copies(always_ports=ports, peers=(PeerCopies(peer=peer, state=state.value),))


@pytest.mark.parametrize(
    ("settings", "applied", "not_applied"),
    [
        ({}, report("a"), report("a", CopyState.NO_STANDBY)),
        ({}, report("a"), report("c")),
        ({}, report("a"), report("a", ports=(53,))),
        ({"always_ports": [53], "always_etcd": True}, report("a", ports=(53, 2380)), report("a", ports=(53,))),
        ({"enabled": False}, Copies(support=CopySupport.OFF.value), report("a")),
    ],
)
def test_both_ends_must_have_applied_the_settings(settings: Settings, applied: Copies, not_applied: Copies) -> None:
    own = Copies(support=applied.support, always_ports=applied.always_ports, peers=report("b").peers)
    assert copies_match({"a": own, "b": applied}, "a", "b", settings)
    assert not copies_match({"a": own, "b": not_applied}, "a", "b", settings)
    assert not copies_match({"b": applied}, "a", "b", settings)


@pytest.mark.parametrize(
    ("lost", "overflows", "backup_failed", "held"),
    [(0, 0, False, True), (1, 0, False, False), (3, 2, False, False), (3, 3, False, True), (3, 0, True, True)],
)
def test_demo_excuses_a_loss_on_etcds_port_only_with_evidence_of_overload(
    lost: int, overflows: int, backup_failed: bool, held: bool
) -> None:
    assert judge_etcd_losses(DatagramCounts(100, lost, 0), overflows, backup_failed=backup_failed)[1] is held
