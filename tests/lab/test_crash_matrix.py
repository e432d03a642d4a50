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
    DEFAULT_TIMEOUT_S,
    THREE_HOSTS,
    LabMqttClient,
    ReceivedMessage,
    both_ends_use,
    describe_state,
    open_desired,
    pair,
    pair_name,
    routing_table,
    running_fleet,
    until,
    until_healthy,
    until_settled,
)
from vagus_lab.harness import Lab, TcpStream
from vagus_lab.harness.services import FLEET
from vagus_protocol import topics
from vagus_protocol.codec import decode
from vagus_protocol.messages import Observed

A, B = PAIR = ("pi1", "pi2")
# Seconds that a killed daemon stays down, like a restart by systemd.
DOWNTIME_S = 1.0

StepMatcher = Callable[[Lab, ReceivedMessage], bool]


def _desired(lab: Lab, message: ReceivedMessage, *, trial: bool) -> bool:
    topic = topics.parse(message.topic)
    if not isinstance(topic, topics.NodeTopic) or topic.leaf != "desired" or topic.node != A:
        return False
    assignment = open_desired(lab, A, message.payload).assignments[B]
    return assignment.path == "backup" and assignment.trial == trial


def _verification(message: ReceivedMessage, node: str, *states: str) -> bool:
    topic = topics.parse(message.topic)
    if not isinstance(topic, topics.NodeTopic) or topic.leaf != "observed" or topic.node != node:
        return False
    observed = decode(message.payload, Observed)
    assert isinstance(observed, Observed), observed
    verification = observed.verifications.get(B if node == A else A)
    return verification is not None and verification.path == "backup" and verification.state in states


def _confirmed(lab: Lab, message: ReceivedMessage) -> bool:
    return _desired(lab, message, trial=False)


def _trial_published(lab: Lab, message: ReceivedMessage) -> bool:
    return _desired(lab, message, trial=True)


STEPS: dict[str, StepMatcher] = {
    "when the trial is told": _trial_published,
    "when a has applied it": lambda lab, message: _verification(message, A, "pending", "verified"),
    "when a has verified it": lambda lab, message: _verification(message, A, "verified"),
    "when b has verified it": lambda lab, message: _verification(message, B, "verified"),
    "when it is confirmed": _confirmed,
}
VICTIMS = ("agent of a", "agent of b", "controller", "broker")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    # Every test case makes the overlay fail. Flap damping would penalize those repeated failures, so disable it to keep
    # the cases independent.
    quick = {"failback_hold_s": 0.5, "damping": {"half_life_s": 1.0, "suppress": 100_000.0, "longest_hold_s": 0.5}}
    with running_fleet(THREE_HOSTS, controller={"failover": quick}) as lab:
        yield lab


def _kill(lab: Lab, victim: str) -> None:
    if victim == "controller":
        lab.kill_controller()
    elif victim == "broker":
        lab.kill_broker()
    else:
        lab.process(A if victim == "agent of a" else B, "agent").kill()


def _restart(lab: Lab, victim: str) -> None:
    if victim == "controller":
        lab.start_controller()
    elif victim == "broker":
        lab.start_broker()
    else:
        lab.start_agents(A if victim == "agent of a" else B)


@pytest.mark.sampled
@pytest.mark.parametrize(("step", "victim"), list(product(STEPS, VICTIMS)))
def test_failover_completes_when_any_component_is_killed_midway(lab: Lab, step: str, victim: str) -> None:
    until_healthy(lab)
    before = (routing_table(lab, A), routing_table(lab, B))
    with TcpStream(lab, *PAIR) as stream:
        fired = _act_on_step(lab, STEPS[step], lambda: _kill(lab, victim), lambda: lab.cut("overlay", *PAIR))
        assert fired, f"the step was not reached: {describe_state(lab)}"
        time.sleep(DOWNTIME_S)
        _restart(lab, victim)
        until_settled(lab, "backup", [PAIR])
        moved = time.monotonic()
        until(lambda: stream.receipts()[-1].sent > moved, "the TCP stream continues over the backup")
        lab.restore("overlay", *PAIR)
        until_settled(lab, "overlay", [PAIR])
        moved = time.monotonic()
        until(lambda: stream.receipts()[-1].sent > moved, "the TCP stream continues on the primary")
        assert stream.alive, stream.ended()
        assert stream.connections() == 1
    assert both_ends_use(lab, "overlay", [PAIR])
    assert (routing_table(lab, A), routing_table(lab, B)) == before, "stale state remains"
    assert pair(lab, *PAIR)["name"] == pair_name(*PAIR)


def _act_on_step(lab: Lab, step: StepMatcher, act: Callable[[], object], start: Callable[[], object]) -> bool:
    """Call `start`, then call `act` as soon as an MQTT message shows that the failover has reached `step`.

    Return whether such a message arrived in time.
    """
    fired = threading.Event()

    def on_message(message: ReceivedMessage) -> None:
        if not message.retained and not fired.is_set() and step(lab, message):
            fired.set()
            act()

    names = ("desired", "observed")
    with LabMqttClient(lab, "controller", *(f"{topics.ROOT}/{FLEET}/nodes/+/{leaf}" for leaf in names)) as client:
        client.on_received = on_message
        start()
        return fired.wait(DEFAULT_TIMEOUT_S)
