"""Kills each component with SIGKILL at each step of a failover.

In every case both ends must settle on the working path and connections must survive. After the overlay is restored, the
kernels must have their original routes.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from itertools import product

import pytest

from vagus_lab.fleet import (
    PATIENCE_S,
    THREE,
    Heard,
    Wire,
    desired_of,
    ends_go,
    pair,
    pair_name,
    running,
    state,
    table,
    until,
    until_settled,
    until_well,
)
from vagus_lab.harness import Lab, TcpStream
from vagus_lab.harness.services import FLEET
from vagus_protocol import topics
from vagus_protocol.codec import decode
from vagus_protocol.messages import Observed

A, B = PAIR = ("pi1", "pi2")
# Seconds that a killed daemon stays down, like a restart by systemd.
AWAY_S = 1.0

Step = Callable[[Lab, Heard], bool]


def _desired(lab: Lab, heard: Heard, *, trial: bool) -> bool:
    where = topics.parse(heard.topic)
    if not isinstance(where, topics.NodeTopic) or where.leaf != "desired" or where.node != A:
        return False
    word = desired_of(lab, A, heard.payload).assignments[B]
    return word.path == "backup" and word.trial == trial


def _verification(heard: Heard, node: str, *states: str) -> bool:
    where = topics.parse(heard.topic)
    if not isinstance(where, topics.NodeTopic) or where.leaf != "observed" or where.node != node:
        return False
    observed = decode(heard.payload, Observed)
    assert isinstance(observed, Observed), observed
    found = observed.verifications.get(B if node == A else A)
    return found is not None and found.path == "backup" and found.state in states


def _confirmed(lab: Lab, heard: Heard) -> bool:
    return _desired(lab, heard, trial=False)


def _trial_told(lab: Lab, heard: Heard) -> bool:
    return _desired(lab, heard, trial=True)


STEPS: dict[str, Step] = {
    "when the trial is told": _trial_told,
    "when a has applied it": lambda lab, heard: _verification(heard, A, "pending", "verified"),
    "when a has verified it": lambda lab, heard: _verification(heard, A, "verified"),
    "when b has verified it": lambda lab, heard: _verification(heard, B, "verified"),
    "when it is confirmed": _confirmed,
}
VICTIMS = ("agent of a", "agent of b", "controller", "broker")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    # The overlay fails in every case, so disable flap damping to keep the cases independent.
    quick = {"failback_hold_s": 0.5, "damping": {"half_life_s": 1.0, "suppress": 100_000.0, "longest_hold_s": 0.5}}
    with running(THREE, controller={"failover": quick}) as lab:
        yield lab


def _kill(lab: Lab, victim: str) -> None:
    if victim == "controller":
        lab.kill_controller()
    elif victim == "broker":
        lab.kill_broker()
    else:
        lab.process(A if victim == "agent of a" else B, "agent").kill()


def _start_again(lab: Lab, victim: str) -> None:
    if victim == "controller":
        lab.start_controller()
    elif victim == "broker":
        lab.start_broker()
    else:
        lab.start_agents(A if victim == "agent of a" else B)


@pytest.mark.parametrize(("step", "victim"), list(product(STEPS, VICTIMS)))
def test_failover_completes_when_any_component_is_killed_midway(lab: Lab, step: str, victim: str) -> None:
    until_well(lab)
    before = (table(lab, A), table(lab, B))
    with TcpStream(lab, *PAIR) as stream:
        fired = _when(lab, STEPS[step], lambda: _kill(lab, victim), lambda: lab.cut("overlay", *PAIR))
        assert fired, f"the step never came: {state(lab)}"
        time.sleep(AWAY_S)
        _start_again(lab, victim)
        until_settled(lab, "backup", [PAIR])
        moved = time.monotonic()
        until(lambda: stream.receipts()[-1].sent > moved, "the TCP stream goes on over the backup")
        lab.mend("overlay", *PAIR)
        until_settled(lab, "overlay", [PAIR])
        moved = time.monotonic()
        until(lambda: stream.receipts()[-1].sent > moved, "the TCP stream goes on at home")
        assert stream.alive, stream.ended()
        assert stream.connections() == 1
    assert ends_go(lab, "overlay", [PAIR])
    assert (table(lab, A), table(lab, B)) == before, "something was left over"
    assert pair(lab, *PAIR)["name"] == pair_name(*PAIR)


def _when(lab: Lab, step: Step, act: Callable[[], object], start: Callable[[], object]) -> bool:
    """Call `start`, then call `act` on the first message that matches `step`. Return whether one came in time."""
    fired = threading.Event()

    def look(heard: Heard) -> None:
        if not heard.retained and not fired.is_set() and step(lab, heard):
            fired.set()
            act()

    names = ("desired", "observed")
    with Wire(lab, "controller", *(f"{topics.ROOT}/{FLEET}/nodes/+/{leaf}" for leaf in names)) as wire:
        wire.on_heard = look
        start()
        return fired.wait(PATIENCE_S)
