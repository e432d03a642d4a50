"""Plays one fault of a cluster, with or without etcd: alone, and beside idle monitored nodes that fail at random.

The cluster must get the same moves and the same notifications in both runs. To try more seeds than the tests do:

    PYTHONPATH=tests .venv/bin/python -m sim.bystanders FIRST_SEED COUNT
"""

from __future__ import annotations

import random
import sys
import tempfile
from functools import cache, partial
from pathlib import Path
from typing import Final, NamedTuple

from vagus_controller.core.assessment.problem import nodes_of
from vagus_controller.core.detect.subject import parse_key_name
from vagus_controller.models.profiles import NodeProfile
from vagus_lab.offline.modelled_fleet import HUB, ModelledFleet

CLUSTER: Final = (HUB, "berlin", "tokyo")
# Monitored nodes may shift a move or a notification of the cluster by at most this many seconds.
MOVE_BOUND_S, NOTIFICATION_BOUND_S = 2.0, 35.0
_BEGINS_S, _ENDS_S, _RUN_S = 160.0, 320.0, 440.0
# Each fault names what its nodes lose. No nodes means all, including the monitored ones.
_CLUSTER_FAULTS: Final = (
    ("has_overlay", ("tokyo",)),
    ("has_power", ("tokyo",)),
    ("is_running", ("berlin",)),
    ("has_overlay", ()),
)


class ClusterOutcome(NamedTuple):
    """Each entry has a description and a time."""

    moves: list[tuple[str, float]]
    notifications: list[tuple[str, float]]


def differences(seed: int) -> list[str]:
    turn, fault = divmod(seed, len(_CLUSTER_FAULTS))
    play = partial(_play, fault, has_etcd=turn % 2 == 1)
    found = []
    for alone, mixed, bound_s in zip(play(None), play(seed), (MOVE_BOUND_S, NOTIFICATION_BOUND_S), strict=True):
        if len(alone) != len(mixed) or any(
            a[0] != b[0] or abs(a[1] - b[1]) > bound_s for a, b in zip(alone, mixed, strict=True)
        ):
            found.append(f"seed {seed}: {alone} alone, but {mixed} beside monitored nodes")
    return found


@cache
def _play(fault: int, seed: int | None, *, has_etcd: bool) -> ClusterOutcome:
    with tempfile.TemporaryDirectory() as folder:
        fleet = ModelledFleet(Path(folder), monitor_only=False)
        fleet.delivers_assignments = True
        for name in CLUSTER[1:]:
            fleet.join(name, name, monitor_only=False)
        for agent in fleet.agents.values():
            agent.etcd_members = CLUSTER if has_etcd else ()
        if seed is not None:
            _add_monitored_nodes(fleet, random.Random(seed))
    lost, nodes = _CLUSTER_FAULTS[fault]
    for name in nodes or fleet.agents:
        _schedule(fleet, name, lost, _BEGINS_S, _ENDS_S)
    fleet.after(_BEGINS_S - 30, fleet.restart_broker)
    moves, paths = [], {}
    while fleet.now < _RUN_S:
        fleet.run(0.5)
        for pair, intent in fleet.engine.failover.intents.items():
            if paths.get(pair, "overlay") != intent.path:
                paths[pair] = intent.path
                moves.append((f"{'--'.join(pair)} to {intent.path}", fleet.now))
    notifications = _cluster_notifications(fleet)
    assert notifications or seed is not None
    return ClusterOutcome(sorted(moves), notifications)


def _add_monitored_nodes(fleet: ModelledFleet, chance: random.Random) -> None:
    shared_at = chance.uniform(40, _ENDS_S)
    for number in range(chance.choice((1, 2, 2, 3, 3, 5, 5, 19))):
        agent = fleet.join(f"kiosk-{number}", f"shop-{chance.randrange(4)}")
        if chance.random() < 0.25:
            agent.report_s = chance.choice((60.0, 300.0, 1800.0))
        if chance.random() < 0.7:
            begins = chance.choice((shared_at, chance.uniform(40, _ENDS_S), _BEGINS_S + chance.uniform(-10, 10)))
            lost = chance.choice(("has_overlay", "has_power", "is_running"))
            _schedule(fleet, agent.name, lost, begins, begins + chance.choice((20, 120, _RUN_S)))
    frugal = [name for name in fleet.agents if name not in CLUSTER and chance.random() < 0.4]
    fleet.engine.set_profiles(dict.fromkeys(frugal, NodeProfile(frugal=True)))


def _schedule(fleet: ModelledFleet, name: str, lost: str, begins_s: float, ends_s: float) -> None:
    fleet.after(begins_s, setattr, fleet.agents[name], lost, False)
    if lost == "has_overlay":
        fleet.after(ends_s, setattr, fleet.agents[name], lost, True)
    else:
        fleet.after(ends_s, fleet.resume, name)


def _cluster_notifications(fleet: ModelledFleet) -> list[tuple[str, float]]:
    """Return all notifications of the incidents that blame a node of the cluster, or include one of its faults."""
    incidents = {
        sent.incident
        for _, sent in fleet.delivered
        for key in sent.faults
        if set(nodes_of(parse_key_name(key))) <= set(CLUSTER) or sent.cause.target in CLUSTER
    }
    return [
        (f"{sent.what} {sent.severity.value} {sent.cause.kind}", at)
        for at, sent in fleet.delivered
        if sent.incident in incidents
    ]


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:])
    sys.exit("\n".join(line for seed in range(first, first + count) for line in differences(seed)) or 0)
