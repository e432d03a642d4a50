"""Tests that copies of packets carry a fleet's traffic while its path is dead and no route has moved.

Most tests freeze the agents and the controller before they cut a path. Whatever still arrives then is a copy. Pods and
relayed backups are covered by test_cluster.py, and LANs and metered paths by test_paths.py. tests/tailscale covers
ACLs, containers and peers that run the previous release.
"""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Callable, Iterator
from itertools import pairwise

import pytest

from lab.copies import assert_arrives, assert_blocked, copies_of, frozen
from vagus_lab.fleet import (
    THREE_HOSTS,
    pair,
    pair_name,
    running_fleet,
    start_operation,
    until,
    until_healthy,
    until_settled,
    verdict,
)
from vagus_lab.harness import Lab, TcpStream, UdpStream
from vagus_lab.harness.services import Settings

PAIR = ("pi1", "pi2")
ALWAYS_PORT = 14000
INTERVAL_S = 0.05
# The receiver recognizes a packet's second arrival for three seconds, and kernel timers are slightly coarse.
DUPLICATE_WINDOW_S = 2.9


@pytest.fixture(scope="module")
def shared() -> Iterator[Lab]:
    with running_fleet(THREE_HOSTS, agent={"copies": {"always_ports": [ALWAYS_PORT]}}) as lab:
        yield lab


@contextlib.contextmanager
def traffic(lab: Lab, port: int = 0) -> Iterator[list[TcpStream | UdpStream]]:
    """Run TCP and UDP over IPv4 and IPv6. Each protocol has one stream in each direction."""
    with (
        TcpStream(lab, *PAIR, port=port) as tcp4,
        TcpStream(lab, *PAIR[::-1], port=port, ipv6=True) as tcp6,
        UdpStream(lab, *PAIR[::-1], interval_s=INTERVAL_S, port=port) as udp4,
        UdpStream(lab, *PAIR, interval_s=INTERVAL_S, port=port, ipv6=True) as udp6,
    ):
        yield [tcp4, tcp6, udp4, udp6]


def switch_to_backup(lab: Lab) -> None:
    start_operation(lab, "switchover", {"pair": pair_name(*PAIR), "path": "backup", "reason": "a test"})
    until_settled(lab, "backup", [PAIR])


def test_copies_carry_tcp_and_udp_for_as_long_as_the_overlay_is_dead(lab: Lab) -> None:
    # Traffic from a third node keeps arriving over the overlay. It must not be taken as a sign that the pair's path
    # works, which would end the copies after about four seconds.
    with frozen(lab), traffic(lab) as streams, TcpStream(lab, "vps", "pi2"), TcpStream(lab, "vps", "pi1", ipv6=True):
        lab.cut("overlay", *PAIR)
        assert_arrives(*streams, for_s=6.0)
        lab.restore("overlay")


def test_copies_carry_traffic_when_only_one_direction_is_cut(lab: Lab) -> None:
    """The sender still hears its peer, so it copies only because the peer asks for copies."""
    with frozen(lab), traffic(lab) as streams:
        lab.cut("overlay", *PAIR, one_way=True)
        assert_arrives(*streams)
        lab.restore("overlay")


def test_copies_use_the_overlay_when_the_backup_fails_while_it_carries_traffic(lab: Lab) -> None:
    switch_to_backup(lab)
    with frozen(lab, [PAIR], "backup"), traffic(lab) as streams:
        lab.cut("backup", *PAIR)
        assert_arrives(*streams)
        lab.restore("backup")


def assert_each_datagram_arrives_once(stream: UdpStream, first: int) -> None:
    expected = set(range(first, stream.arrivals()[-1].seq))

    def missing() -> set[int]:
        return expected - {arrival.seq for arrival in stream.arrivals()}

    until(lambda: not missing(), missing)
    twins = [(a, b) for a, b in pairwise(sorted(stream.arrivals())) if a.seq == b.seq]
    assert [a.seq for a, b in twins if b.arrived - a.arrived < DUPLICATE_WINDOW_S] == []


def test_port_that_is_always_copied_neither_loses_nor_duplicates_datagrams(lab: Lab) -> None:
    with (
        frozen(lab),
        UdpStream(lab, *PAIR, interval_s=0.02, port=ALWAYS_PORT) as udp4,
        UdpStream(lab, *PAIR, interval_s=0.02, port=ALWAYS_PORT, ipv6=True) as udp6,
    ):
        first = {stream: stream.arrivals()[-1].seq for stream in (udp4, udp6)}
        assert_arrives(udp4, udp6)
        for change in (lab.cut, lab.restore):
            change("overlay", *PAIR)
            assert_arrives(udp4, udp6)
        for stream, number in first.items():
            assert_each_datagram_arrives_once(stream, number)


def test_dead_overlay_is_reported_and_left_and_the_api_shows_what_the_copies_carried(lab: Lab) -> None:
    def counts() -> tuple[int, ...]:
        sender, receiver = copies_of(lab, *PAIR), copies_of(lab, *PAIR[::-1])
        return sender["sent"], receiver["rescued"], pair(lab, *PAIR)["copies"]["rescued"]

    before = counts()
    with (
        traffic(lab, ALWAYS_PORT) as always_copied,
        TcpStream(lab, *PAIR),
        UdpStream(lab, *PAIR, interval_s=0.02) as udp,
    ):
        with frozen(lab):
            assert_arrives(udp, *always_copied, for_s=0.0)
            lab.cut("overlay", *PAIR)
            cut_at = time.monotonic()
            assert_arrives(udp, *always_copied)
            carried = sum(arrival.sent > cut_at for arrival in udp.arrivals())
        until(lambda: verdict(lab, *PAIR, "overlay")["state"] == "down", lambda: verdict(lab, *PAIR, "overlay"))
        until_settled(lab, "backup", [PAIR])
        assert_arrives(udp, *always_copied)
    until(
        lambda: all(new >= old + carried for old, new in zip(before, counts(), strict=True)),
        lambda: f"{counts()} to be {carried} more than {before}",
    )
    until(
        lambda: any(incident["rescued"] >= carried for incident in lab.api("/api/v1/incidents")),
        lambda: f"an incident with {carried} rescued packets: {lab.api('/api/v1/incidents')}",
    )


# --- what stops the copies -------------------------------------------------------------------------------------------


@contextlib.contextmanager
def pause(lab: Lab) -> Iterator[None]:
    body = {"scope": "node", "target": "pi1", "reason": "a test", "for_s": 600}
    entry = lab.api("/api/v1/pauses", method="POST", body=body)
    try:
        yield
    finally:
        lab.api(f"/api/v1/pauses/{entry['id']}", method="DELETE")


@contextlib.contextmanager
def recommend_mode(lab: Lab) -> Iterator[None]:
    def reload(settings: Settings) -> None:
        lab.write_controller(settings)
        lab.process("vps", "controller").signal(signal.SIGHUP)

    reload({"failover": {"mode": "recommend"}})
    try:
        yield
    finally:
        reload({})


@contextlib.contextmanager
def pi1_settings(lab: Lab, settings: Settings) -> Iterator[None]:
    def reload(overrides: Settings) -> None:
        lab.write_agent(lab["pi1"], overrides)
        lab.process("pi1", "agent").signal(signal.SIGHUP)

    reload(settings)
    try:
        yield
    finally:
        reload({})


@pytest.mark.parametrize(
    ("hold", "expected"),
    [
        (pause, ["not-allowed", "not-allowed"]),
        (recommend_mode, ["not-allowed", "not-allowed"]),
        (lambda lab: pi1_settings(lab, {"automatic": False}), ["not-allowed", "not-allowed"]),
        (lambda lab: pi1_settings(lab, {"copies": {"enabled": False}}), ["off", "peer-unsupported"]),
    ],
    ids=["pause", "recommend", "automatic = false", "copies.enabled = false"],
)
def test_operator_can_stop_the_copies_in_both_directions(
    lab: Lab, hold: Callable[[Lab], contextlib.AbstractContextManager[None]], expected: list[str]
) -> None:
    def states() -> list[str]:
        return [end["state"] for end in pair(lab, *PAIR)["copies"]["ends"]]

    until(lambda: states() == ["ready", "ready"], states)
    with hold(lab):
        until(lambda: states() == expected, states)
        with frozen(lab, copied=[]), traffic(lab) as streams, traffic(lab, ALWAYS_PORT) as always:
            lab.cut("overlay", *PAIR)
            assert_blocked(*streams, *always)
            lab.restore("overlay")


# --- other programs --------------------------------------------------------------------------------------------------


def test_copies_work_again_after_a_firewall_reload_has_deleted_all_tables(lab: Lab) -> None:
    for name in PAIR:
        lab[name].run(["nft", "flush", "ruleset"])
    # Restore Tailscale's rules, as tailscaled would.
    lab.set_cgnat_drop(True, *PAIR)
    with frozen(lab), traffic(lab) as streams:
        lab.cut("overlay", *PAIR)
        assert_arrives(*streams)
        lab.restore("overlay")


def test_copies_work_from_and_to_a_recreated_overlay_interface(lab: Lab) -> None:
    lab.kill_overlay("pi1")
    lab.restart_overlay("pi1")
    until(lambda: lab["pi1"].ping(lab["pi2"].overlay, count=1, timeout_s=1.0).answered, "the new tunnel works")
    until_healthy(lab)
    with frozen(lab), traffic(lab) as streams:
        lab.cut("overlay", *PAIR)
        assert_arrives(*streams)
        lab.restore("overlay")
    until_healthy(lab)
    switch_to_backup(lab)
    with frozen(lab, [PAIR], "backup"), traffic(lab) as streams:
        lab.cut("backup", *PAIR)
        assert_arrives(*streams)
        lab.restore("backup")
