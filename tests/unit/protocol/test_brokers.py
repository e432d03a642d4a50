"""Tests in virtual time how the agent chooses among its MQTT brokers.

Covers which broker it tries next, when it gives up on one, and when it returns to a broker that it prefers.
"""

import random
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vagus_protocol.brokers import (
    BACKOFF_CAP_S,
    CONNECT_S,
    PING_AFTER_S,
    PING_WAIT_S,
    REFUSED_CAP_S,
    REFUSED_FIRST_S,
    RESTART_S,
    RETURN_CAP_S,
    RETURN_S,
    SPREAD_S,
    STABLE_S,
    BrokerWatchdog,
    Rotation,
)


def connect_to_any(rotation: Rotation, now: float, answering: set[int], *, roll: float = 1.0, limit: int = 50) -> float:
    """Try brokers in the order of `rotation`, and return the time at which one of `answering` connects.

    Each dead broker costs the full connect timeout.
    """
    for _ in range(limit):
        broker, wait_s = rotation.next(now)
        now += max(wait_s, 0.0)
        if broker in answering:
            rotation.on_connected(now, broker, roll)
            return now
        now += CONNECT_S
        rotation.on_failed(now, broker, roll)
    raise AssertionError("no broker found")


def test_brokers_are_tried_in_order() -> None:
    rotation = Rotation(3)
    assert connect_to_any(rotation, 0.0, {1, 2}) == CONNECT_S
    assert rotation.current == 1


def test_silent_broker_is_replaced_within_5_s_even_if_the_next_one_is_dead() -> None:
    rotation, silence = Rotation(3), BrokerWatchdog(100.0)
    connect_to_any(rotation, 100.0 - 2 * STABLE_S, {0})
    cut_at = 100.0
    ping_at = silence.deadline()
    assert silence.check(ping_at) == "ping"
    silent_at = silence.deadline()
    assert silence.check(silent_at) == "silent"
    assert silent_at - cut_at == pytest.approx(PING_AFTER_S + PING_WAIT_S)
    rotation.on_lost(silent_at, roll=1.0)
    assert connect_to_any(rotation, silent_at, {2}) - cut_at <= 5.0 - 0.25
    assert rotation.current == 2


def test_after_disconnect_the_next_broker_is_tried_first() -> None:
    rotation = Rotation(3)
    connect_to_any(rotation, 0.0, {1})
    rotation.on_lost(100.0, 1.0)
    tried = []
    now = 100.0
    for _ in range(3):
        broker, wait_s = rotation.next(now)
        now += max(wait_s, 0.0)
        tried.append(broker)
        rotation.on_failed(now, broker, 0.0)
    assert tried == [2, 0, 1]


def test_agent_reconnects_without_a_random_delay_if_it_knows_that_the_path_is_down() -> None:
    for hinted, roll, wait in ((True, 1.0, 0.0), (False, 1.0, SPREAD_S), (False, 0.0, 0.0)):
        rotation = Rotation(2)
        connect_to_any(rotation, 0.0, {0})
        rotation.on_lost(100.0, roll, hinted=hinted)
        broker, wait_s = rotation.next(100.0)
        assert broker == 1
        assert wait_s == pytest.approx(wait)


def test_retries_back_off_with_jitter_when_no_broker_works() -> None:
    waits = []
    for roll in (0.0, 1.0):
        rotation, now, row = Rotation(2), 0.0, []
        for _ in range(6):
            for _ in range(2):
                broker, wait_s = rotation.next(now)
                now += max(wait_s, 0.0)
                rotation.on_failed(now, broker, roll)
            row.append(rotation.next(now)[1])
        waits.append(row)
    assert waits[1] == pytest.approx([0.5, 1.0, 2.0, 4.0, 5.0, 5.0])
    assert waits[0] == pytest.approx([wait / 2 for wait in waits[1]])
    assert max(waits[1]) <= BACKOFF_CAP_S


def test_broker_that_refuses_the_login_is_retried_slowly_without_delaying_the_others() -> None:
    rotation = Rotation(2)
    rotation.on_failed(0.0, 0, 1.0, refused=True)
    assert rotation.next(0.0) == (1, 0.0)
    rotation.on_failed(0.0, 1, 1.0)
    broker, wait_s = rotation.next(0.0)
    assert broker == 1
    assert wait_s == pytest.approx(0.5)
    alone = Rotation(1)
    waits = []
    now = 0.0
    for _ in range(4):
        alone.on_failed(now, 0, 1.0, refused=True)
        _, wait_s = alone.next(now)
        waits.append(wait_s)
        now += wait_s
    assert waits == pytest.approx([REFUSED_FIRST_S, 2 * REFUSED_FIRST_S, REFUSED_CAP_S, REFUSED_CAP_S])


def test_agent_backs_off_from_a_broker_that_drops_each_connection_immediately() -> None:
    rotation, now, attempts = Rotation(1), 0.0, 0
    while now < 60.0:
        broker, wait_s = rotation.next(now)
        now += max(wait_s, 0.0)
        rotation.on_connected(now, broker, 1.0)
        now += 0.01
        rotation.on_lost(now, 1.0)
        attempts += 1
    assert attempts <= 60.0 / BACKOFF_CAP_S + 5


def test_preferred_broker_is_retried_at_growing_intervals() -> None:
    rotation = Rotation(2)
    connect_to_any(rotation, 0.0, {1}, roll=0.5)
    retry_times, now = [], 0.0
    while now < 3600.0:
        now += 1.0
        if rotation.preferred_due(now) is not None:
            retry_times.append(now)
            rotation.on_return_failed(now, 0.5)
    gaps = [after - before for before, after in pairwise(retry_times)]
    assert gaps[0] >= 2 * RETURN_S
    assert gaps == sorted(gaps)
    assert gaps[-1] == pytest.approx(RETURN_CAP_S, abs=1.0)


def test_all_preferred_brokers_are_retried_in_turn() -> None:
    rotation = Rotation(3)
    connect_to_any(rotation, 0.0, {2}, roll=0.5)
    targets = []
    for now in range(1000):
        if (target := rotation.preferred_due(float(now))) is not None:
            targets.append(target)
            rotation.on_return_failed(float(now), 0.5)
    assert targets[:4] == [0, 1, 0, 1]


def test_preferred_broker_is_retried_less_often_if_it_keeps_dropping_the_connection() -> None:
    rotation = Rotation(2)
    now = connect_to_any(rotation, 0.0, {1}, roll=0.5)
    returns = []
    while now < 7200.0:
        now += 1.0
        if (target := rotation.preferred_due(now)) is not None:
            returns.append(now)
            rotation.on_connected(now, target, 0.5)
            rotation.on_lost(now + 2.0, 0.5)
            now = connect_to_any(rotation, now + 2.0, {1}, roll=0.5)
    assert len(returns) <= 16
    assert returns[-1] - returns[-2] >= RETURN_CAP_S


def test_agent_on_the_first_broker_never_tries_another() -> None:
    rotation = Rotation(2)
    connect_to_any(rotation, 0.0, {0})
    assert all(rotation.preferred_due(float(now)) is None for now in range(0, 10_000, 50))


@given(st.integers(1, 4), st.integers(0, 2**32), st.data())
def test_a_working_broker_is_always_found_again(count: int, seed: int, data: st.DataObject) -> None:
    rng, rotation, now = random.Random(seed), Rotation(count), 0.0
    for _ in range(data.draw(st.integers(0, 20))):
        broker, wait_s = rotation.next(now)
        assert 0 <= broker < count
        assert wait_s <= REFUSED_CAP_S
        now += max(wait_s, 0.0)
        match data.draw(st.sampled_from(["failed", "refused", "short", "long"])):
            case "failed":
                rotation.on_failed(now, broker, rng.random())
            case "refused":
                rotation.on_failed(now, broker, rng.random(), refused=True)
            case "short":
                rotation.on_connected(now, broker, rng.random())
                rotation.on_lost(now + 0.5, rng.random())
            case "long":
                rotation.on_connected(now, broker, rng.random())
                rotation.on_lost(now + 100.0, rng.random())
                now += 100.0
    working = data.draw(st.integers(0, count - 1))
    connected_at = connect_to_any(rotation, now, {working}, roll=rng.random())
    assert connected_at - now <= REFUSED_CAP_S + BACKOFF_CAP_S + count * CONNECT_S


def test_agent_stall_is_not_mistaken_for_broker_silence() -> None:
    silence = BrokerWatchdog(0.0)
    assert silence.check(60.0) == "ping"
    assert silence.check(60.0 + PING_WAIT_S - 0.1) is None
    silence.on_received(60.0 + PING_WAIT_S - 0.1)
    assert silence.check(60.0 + PING_WAIT_S) is None


def test_any_data_from_the_broker_resets_the_silence_timer() -> None:
    silence = BrokerWatchdog(0.0)
    assert silence.check(PING_AFTER_S - 0.1) is None
    assert silence.check(PING_AFTER_S) == "ping"
    silence.on_received(2.0)
    assert silence.deadline() == 2.0 + PING_AFTER_S


def test_outage_is_long_only_if_no_stable_session_interrupts_it() -> None:
    rotation = Rotation(1)
    rotation.on_failed(100.0, 0, 1.0)
    assert not rotation.is_outage_long(100.0)
    rotation.on_connected(100.0 + RESTART_S, 0, 1.0)
    rotation.on_lost(101.0 + RESTART_S, 1.0)
    assert rotation.is_outage_long(101.0 + RESTART_S)
    rotation.on_connected(200.0, 0, 1.0)
    rotation.on_lost(200.0 + STABLE_S, 1.0)
    assert not rotation.is_outage_long(200.0 + STABLE_S)


def test_calm_client_pings_only_with_its_reports_but_finds_a_silent_broker_at_its_next_event() -> None:
    watchdog = BrokerWatchdog(0.0)
    assert watchdog.on_published(10.0, calm=True)
    watchdog.on_received(10.1)
    assert watchdog.deadline() > 20.0
    assert watchdog.check(15.0) is None
    assert watchdog.on_published(15.0, calm=False)
    assert watchdog.check(15.1 + PING_WAIT_S) == "silent"
