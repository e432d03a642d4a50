"""Tests the five-node reference fleet from first start to the loss of Tailscale, controller, broker and VPS.

This is one test, because each step removes one more component. Every outcome must match the controller's forecast.
bench/homes measures the timing.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable

from lab.survival import comes_true, predicted
from vagus_controller.core.incidents.lifecycle import SETTLE_S
from vagus_lab.fleet import Since, fleet, holds, pairs, state, until, until_settled, until_well
from vagus_lab.harness import EtcdWatch, TcpStream
from vagus_lab.tailscale.reference import ReferenceLab

LAN, DIRECT, RELAYED = ("a1", "a2"), ("a1", "b1"), ("b1", "c1")


def test_backup_survives_successive_failures_as_forecast() -> None:
    with ReferenceLab() as lab, contextlib.ExitStack() as stack:
        starts_without_an_incident(lab)
        streams = [stack.enter_context(TcpStream(lab, *pair, interval_s=0.25)) for pair in (LAN, DIRECT, RELAYED)]
        etcd = stack.enter_context(EtcdWatch(lab, interval_s=1.0, timeout_s=10.0))

        without_tailscale = predicted(lab, "overlay")
        lab.tailscale_dies()
        until_settled(lab, "backup")
        traffic_flows(streams, etcd)
        comes_true(lab, without_tailscale, etcd)
        without_home, without_vps = predicted(lab, "c"), predicted(lab, "vps", "a1--c1", "a2--c1", "b1--c1")

        lab.kill_controller()
        lab.kill_broker()
        lab.router("c").fail()
        comes_true(lab, without_home, etcd)
        lab.router("c").reboot()
        lab.router("a").reboot(new_address=True)
        traffic_flows(streams, etcd)
        until_best_transports(lab)

        lab.router("a").block(lab.router("b"))
        traffic_flows(streams, etcd)
        until(lambda: lab.transports()[DIRECT] == "relayed", lab.transports)
        lab.router("a").unblock(lab.router("b"))
        until_best_transports(lab)

        lab.kill_host("vps")
        traffic_flows(streams[:2], etcd, ("a1", "b1"))
        # After this wait, the agents have given up on the relay.
        holds(lambda: lab.transports()[DIRECT] == "direct", 3.0, "a direct pair stays direct without the VPS")
        traffic_flows(streams[:2], etcd, ("a1", "b1"))
        comes_true(lab, without_vps, etcd)


def starts_without_an_incident(lab: ReferenceLab) -> None:
    """Start four nodes at once, add the fifth to the running fleet, and assert that no incident opens."""
    lab.start("vps", "a1", "b1", "c1")
    since = Since(lab)
    until(lambda: len(lab.proven("backup")) == 6, lambda: state(lab))
    lab.start_agents("a2")
    until_well(lab)
    until_best_transports(lab)
    best = {pair: lab.best_transport(*pair) for pair in pairs(lab)}
    assert sorted(best.values()) == ["direct"] * 6 + ["lan"] + ["relayed"] * 3
    expected = {pair: (transport, "vps" if transport == "relayed" else "") for pair, transport in best.items()}

    def shown() -> dict[tuple[str, str], tuple[str, str]]:
        backups = {tuple(pair["nodes"]): pair["paths"][1] for pair in fleet(lab)["pairs"]}
        return {pair: (path["transport"], path["relayed_by"]) for pair, path in backups.items()}

    until(lambda: shown() == expected, shown)
    time.sleep(SETTLE_S + 1)
    # Ignore disk and temperature incidents, which come from the machine that runs the test.
    incidents = [one for one in lab.api("/api/v1/incidents") if one["cause"]["kind"] != "machine"]
    assert not incidents, f"{[(one['title'], one['timeline']) for one in incidents]}\n{state(lab)}"
    assert not since.moves()


def until_best_transports(lab: ReferenceLab) -> None:
    until(lambda: not lab.detours(), lambda: f"every pair on its best transport: {lab.detours()}", every_s=0.5)


def traffic_flows(streams: Iterable[TcpStream], etcd: EtcdWatch, members: Iterable[str] = ("a1", "b1", "c1")) -> None:
    """Wait until each stream delivers new data on its original connection and the etcd members serve reads."""
    now = time.monotonic()
    for stream in streams:
        until(lambda one=stream: one.receipts()[-1].sent > now or not one.alive, f"TCP {stream.four_tuple} goes on")
        assert stream.alive, stream.ended()
    until(
        lambda: {one.member for one in etcd.readings(now) if one.read_s is not None} >= set(members),
        lambda: f"etcd serves reads: {etcd.readings(now)[-3:]}",
    )
