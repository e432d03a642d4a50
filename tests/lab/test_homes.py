"""Tests a VPS and four Pis from their first start until they have lost Tailscale, controller, broker and VPS.

This is one test, because each step removes one more component. Every outcome must match the controller's forecast. The
benchmark in bench/homes measures how long each step takes.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable

import pytest

from lab.survival import assert_forecast_holds, predicted
from vagus_controller.core.incidents.lifecycle import SETTLE_S
from vagus_lab.fleet import (
    HistorySince,
    assert_holds,
    describe_state,
    fleet,
    pairs,
    until,
    until_healthy,
    until_settled,
)
from vagus_lab.harness import EtcdWatch, TcpStream
from vagus_lab.tailscale.reference import ReferenceLab

LAN, DIRECT, RELAYED = ("a1", "a2"), ("a1", "b1"), ("b1", "c1")


@pytest.mark.large
def test_controller_correctly_predicts_what_survives_each_of_several_failures() -> None:
    with ReferenceLab() as lab, contextlib.ExitStack() as stack:
        assert_starts_without_incident(lab)
        streams = [stack.enter_context(TcpStream(lab, *pair, interval_s=0.25)) for pair in (LAN, DIRECT, RELAYED)]
        etcd = stack.enter_context(EtcdWatch(lab, interval_s=1.0, timeout_s=10.0))

        without_tailscale = predicted(lab, "overlay")
        lab.cut_tailscale()
        until_settled(lab, "backup")
        assert_traffic_flows(streams, etcd)
        assert_forecast_holds(lab, without_tailscale, etcd)
        without_home, without_vps = predicted(lab, "c"), predicted(lab, "vps", "a1--c1", "a2--c1", "b1--c1")

        lab.kill_controller()
        lab.kill_broker()
        lab.router("c").fail()
        assert_forecast_holds(lab, without_home, etcd)
        lab.router("c").reboot()
        lab.router("a").reboot(new_address=True)
        assert_traffic_flows(streams, etcd)
        until_best_transports(lab)

        lab.router("a").block(lab.router("b"))
        assert_traffic_flows(streams, etcd)
        until(lambda: lab.transports()[DIRECT] == "relayed", lab.transports)
        lab.router("a").unblock(lab.router("b"))
        until_best_transports(lab)

        lab.kill_host("vps")
        assert_traffic_flows(streams[:2], etcd, ("a1", "b1"))
        # Watch for 3 s, which is long enough for the agents to notice that the relay on the VPS is gone.
        assert_holds(lambda: lab.transports()[DIRECT] == "direct", 3.0, "a direct pair lost its path without the VPS")
        assert_traffic_flows(streams[:2], etcd, ("a1", "b1"))
        assert_forecast_holds(lab, without_vps, etcd)


def assert_starts_without_incident(lab: ReferenceLab) -> None:
    """Start four nodes at once, add the fifth to the running fleet, and assert that no incident opens."""
    lab.start("vps", "a1", "b1", "c1")
    since = HistorySince(lab)
    until(lambda: len(lab.proven("backup")) == 6, lambda: describe_state(lab))
    lab.start_agents("a2")
    until_healthy(lab)
    until_best_transports(lab)
    best = {pair: lab.best_transport(*pair) for pair in pairs(lab)}
    assert sorted(best.values()) == ["direct"] * 6 + ["lan"] + ["relayed"] * 3
    expected = {pair: (transport, "vps" if transport == "relayed" else "") for pair, transport in best.items()}

    def reported_transports() -> dict[tuple[str, str], tuple[str, str]]:
        backups = {tuple(pair["nodes"]): pair["paths"][1] for pair in fleet(lab)["pairs"]}
        return {pair: (path["transport"], path["relayed_by"]) for pair, path in backups.items()}

    until(lambda: reported_transports() == expected, reported_transports)
    time.sleep(SETTLE_S + 1)
    # Ignore disk and temperature incidents, which come from the machine that runs the test.
    incidents = [incident for incident in lab.api("/api/v1/incidents") if incident["cause"]["kind"] != "machine"]
    assert not incidents, (
        f"{[(incident['title'], incident['timeline']) for incident in incidents]}\n{describe_state(lab)}"
    )
    assert not since.moves()


def until_best_transports(lab: ReferenceLab) -> None:
    until(lambda: not lab.detours(), lambda: f"every pair on its best transport: {lab.detours()}", every_s=0.5)


def assert_traffic_flows(
    streams: Iterable[TcpStream], etcd: EtcdWatch, members: Iterable[str] = ("a1", "b1", "c1")
) -> None:
    """Wait until each stream delivers new data on its original connection and the etcd members serve reads."""
    now = time.monotonic()
    for stream in streams:
        until(
            lambda item=stream: item.receipts()[-1].sent > now or not item.alive, f"TCP {stream.four_tuple} continues"
        )
        assert stream.alive, stream.ended()
    until(
        lambda: {item.member for item in etcd.readings(now) if item.read_s is not None} >= set(members),
        lambda: f"etcd serves reads: {etcd.readings(now)[-3:]}",
    )
