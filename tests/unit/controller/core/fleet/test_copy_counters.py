"""Tests how the controller turns a node's counters of rescued packets into increases."""

from __future__ import annotations

import pytest

from vagus_controller.core.fleet.copies import CopyCounters
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Copies, PeerCopies


@pytest.mark.parametrize(
    ("reports", "increases"),
    [
        pytest.param([("s1", 0), ("s1", 5), ("s1", 5), ("s1", 7)], [5, 2], id="growth"),
        pytest.param([("s1", 90), ("s1", 93)], [3], id="the controller starts after the agent"),
        pytest.param([("s1", 90), ("s2", 0), ("s2", 95)], [95], id="the agent restarts"),
        pytest.param([("s1", 90), ("s2", 4), ("s1", 90)], [], id="two agents share a name"),
        pytest.param([("s1", 90), ("s1", None), ("s1", 91)], [1], id="off and on again"),
        pytest.param([("s1", 90), ("s1", None), ("s1", 4)], [4], id="off and on again, with a reset"),
        pytest.param([("s1", 90), ("s2", None), ("s2", 95)], [95], id="turned on after a restart"),
    ],
)
def test_each_rescued_packet_is_counted_once(reports: list[tuple[str, int | None]], increases: list[int]) -> None:
    counters, rescues = CopyCounters(), []
    for seq, (session, rescued) in enumerate(reports):
        copies = Copies(support="off") if rescued is None else Copies(peers=(PeerCopies(peer="a", rescued=rescued),))
        rescues += counters.observe(build.report("b", seq, session=session, copies=copies), 0.0)
    assert [(rescue.pair, rescue.packets) for rescue in rescues] == [(("a", "b"), packets) for packets in increases]
