"""Tests a fleet of ten nodes with the default settings, including failover and failback of one node.

tests/unit/agent/links/test_pace.py and test_failover.py cover larger fleets in virtual time.
"""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from vagus_agent.links.pace import PROTECTED_S
from vagus_lab.fleet import SHARED_KERNEL, LabMqttClient, describe_state, fleet, pairs, settled_on, until, until_healthy
from vagus_lab.harness import HostSpec, Lab
from vagus_lab.harness.measure import TcpStream
from vagus_protocol import topics

# These tests run alone, because a tunnel can stall for seconds when other tests compete for the CPU. That causes an
# extra failover, and flap damping then delays the failback that the test waits for by about ten minutes.
pytestmark = pytest.mark.alone

NAMES = [f"pi{number:02}" for number in range(1, 10)]
SPECS = [
    HostSpec("vps", "cloud", frozenset({"broker", "controller"})),
    *(HostSpec(name, f"site{number % 4}") for number, name in enumerate(NAMES)),
]


@pytest.fixture(scope="module")
def ten() -> Iterator[Lab]:
    with Lab(SPECS, controller=SHARED_KERNEL) as lab:
        # A user's overlay is up before vagus starts. A slow first handshake would count as a flap, and delay failback.
        for peer in lab.hosts.values():
            until(lambda peer=peer: lab["pi01"].ping(peer.overlay, count=1, timeout_s=1.0).answered, "the overlay")
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until_healthy(lab)
        yield lab


def watched(lab: Lab) -> set[str]:
    """Return the pairs that are probed every few seconds or more often, as agents do for pairs with traffic."""
    return {pair["name"] for pair in fleet(lab)["pairs"] if pair["paths"][0]["idle_interval_s"] <= PROTECTED_S}


def test_all_pairs_of_a_node_fail_over_even_if_only_one_of_them_carries_traffic(ten: Lab) -> None:
    until(lambda: not watched(ten), lambda: f"no pair is in use: {watched(ten)}")
    with TcpStream(ten, "pi01", "pi02") as stream:
        until(lambda: watched(ten) == {"pi01--pi02"}, lambda: f"the one in use is watched: {watched(ten)}")
        ten.cut("overlay", "pi01")
        pi01_pairs = [pair for pair in pairs(ten) if "pi01" in pair]
        assert len(pi01_pairs) == 9
        until(lambda: settled_on(ten, "backup", pi01_pairs), lambda: f"all on the backup: {describe_state(ten)}")
        ten.restore("overlay")
        until(
            lambda: settled_on(ten, "overlay", pi01_pairs),
            lambda: f"all fail back: {describe_state(ten)}",
            300,
            every_s=2,
        )
        assert stream.alive
        assert stream.connections() == 1


def test_compression_halves_the_reports_and_loses_none(ten: Lab) -> None:
    plain, compressed = topics.node("lab", "pi03", "report"), topics.compressed("lab", "pi03")
    with LabMqttClient(ten, "controller", plain, compressed) as client:

        def payloads(topic: str) -> list[bytes]:
            return [message.payload for message in client.received if message.topic == topic]

        until(lambda: min(len(payloads(compressed)), len(payloads(plain))) >= 3, "three reports, in both forms")
    reports = [json.loads(payload) for payload in payloads(plain)]
    assert [report["seq"] - reports[0]["seq"] for report in reports] == list(range(len(reports)))
    assert {len(report["links"]) for report in reports} == {18}
    assert max(map(len, payloads(compressed))) < min(map(len, payloads(plain))) / 2
