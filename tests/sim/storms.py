"""Runs a fleet with the default settings through overlapping faults that last minutes, and judges its notifications.

PYTHONPATH=tests .venv/bin/python -m sim.storms --schedules 100     prints the failures of 100 seeds
PYTHONPATH=tests .venv/bin/python -m sim.storms --seed 7            prints one run's true states and notifications
"""

from __future__ import annotations

import argparse
import random
import sys
from collections import Counter
from collections.abc import Sequence
from itertools import combinations
from typing import Any, Final

from msgspec.structs import replace

from sim import settings
from sim.agent import NullObserver, SimAgent
from sim.broker import SimBroker
from sim.controller import SimController
from sim.etcd import SimEtcd
from sim.faults import Faults
from sim.host import SimHost
from sim.links import CoarseLinks
from sim.network import SimNetwork
from sim.scheduler import Scheduler
from vagus_controller import config
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import Severity
from vagus_lab.soak import schedule
from vagus_lab.soak.judge import FailedCheck, RunRecord, SentNotification, TrueState, judge
from vagus_lab.soak.schedule import NO_AGENT, OFFLINE, POWERED_OFF, SHORT, FaultChoice, TimedFault, nodes_with

# The judge finds node names in sentences, so "a" cannot be one.
NODES: Final = settings.NODES[1:]
_PAIRS: Final = tuple(combinations(NODES, 2))
_ANY: Final = [(node,) for node in NODES]
CHOICES: Final = (
    *schedule.network_faults(NODES),
    FaultChoice("tailscaled-stop", 1, _ANY),
    FaultChoice("agent-stop", 2, _ANY),
    FaultChoice("agent-stop", 2, _ANY, SHORT),
    FaultChoice("agent-kill", 2, _ANY, SHORT),
    FaultChoice("power-cut", 1, _ANY),
    FaultChoice("power-shutdown", 2, _ANY),
    FaultChoice("mqtt-cut", 1, _ANY),
    FaultChoice("etcd-stop", 1, _ANY[1:]),
    FaultChoice("controller-kill", 1, [()], SHORT),
    FaultChoice("broker-kill", 1, [()], SHORT),
)
# The faults start once the agents are calm. The run ends once the last fault's notification would have been sent.
_WARM_UP_S: Final = 45.0
_AFTERMATH_S: Final = 80.0
_SCHEDULE_S: Final = 360


class StormFleet(Faults):
    """Four nodes, and a controller and a broker elsewhere. With an odd seed, three of the nodes run etcd."""

    def __init__(self, seed: int, *, show_trace: bool = False) -> None:
        super().__init__()
        rng = random.Random(seed)
        self.scheduler = Scheduler()
        self.trace = lambda source, text: print(f"{self._now:8.2f} {source:<7} {text}") if show_trace else None
        self.network = SimNetwork(NODES, settings.PATHS, rng)
        self.broker = SimBroker(self.scheduler, rng, self.trace)
        self.etcd = SimEtcd(self.scheduler, self.network, NODES[1:] if seed % 2 else (), self._route, rng)
        links = CoarseLinks(self.scheduler, self.network, rng)
        observer: Any = NullObserver()
        observer.notification = self._record_notification
        self.agents = {}
        for node in NODES:
            agent = settings.agent_config(node, NODES, etcd=node in self.etcd.members)
            self.agents[node] = SimAgent(
                self.scheduler, self.broker, links, agent, self.etcd.facts, rng, observer, self.trace
            )
            SimHost(self.agents[node], self.network, rng)
        defaults = replace(
            settings.controller_config("north"),
            failover=config.FailoverConfig(),
            notify=config.NotifyConfig(channel=(config.Channel(name="owner"),)),
        )
        self.controller = SimController("north", self.scheduler, self.broker, defaults, rng, observer, self.trace)
        self._active: list[TimedFault] = []
        self._states: list[TrueState] = []
        self._sent: list[SentNotification] = []

    def play(self, faults: Sequence[TimedFault]) -> RunRecord:
        self._apply_faults()
        self.scheduler.at(_WARM_UP_S - 0.5, self._record_state)
        for fault in faults:
            self.scheduler.at(_WARM_UP_S + fault.start, self._inject, fault)
            self.scheduler.at(_WARM_UP_S + fault.end, self._repair, fault)
        self.scheduler.run(_WARM_UP_S + max((fault.end for fault in faults), default=0) + _AFTERMATH_S)
        return RunRecord({node: node for node in NODES}, self._states, self._sent, self.etcd.members)

    # --- faults ------------------------------------------------------------------------------------------------------

    def _inject(self, fault: TimedFault) -> None:
        self.trace("fault", str(fault))
        self._active.append(fault)
        for node in nodes_with([fault], NO_AGENT):
            agent = self.agents[node]
            if fault.kind in ("agent-stop", "power-shutdown"):
                agent.stop()
            if fault.kind.startswith(POWERED_OFF):
                agent.crash(reboot=True)
                agent.boot_id = f"boot-{fault.end}"
            else:
                agent.crash()
        self._apply_faults()

    def _repair(self, fault: TimedFault) -> None:
        self.trace("repair", str(fault))
        self._active.remove(fault)
        self._apply_faults()

    def _apply_faults(self) -> None:
        """Derive the state of each part from all active faults, so that a repair never ends another fault."""
        active, offline = self._active, nodes_with(self._active, OFFLINE)
        for wire, condition in self.network.wires.items():
            cut = not offline.isdisjoint(wire[:2]) or any(fault.drops(*wire) for fault in active)
            if cut != condition.cut:
                self.network.change(wire, cut=cut)
        for node, agent in self.agents.items():
            self._interface(node, "overlay", node not in nodes_with(active, "tailscaled-stop"))
            self.broker.set_cut(node, node in offline | nodes_with(active, "mqtt-cut"))
            if node not in nodes_with(active, NO_AGENT):
                agent.start()
        self.etcd.stopped = set(nodes_with(active, (*POWERED_OFF, "etcd-stop")))
        kinds = {fault.kind for fault in active}
        if "broker-kill" in kinds:
            self.broker_stops()
        else:
            self.broker_starts("kept")
        if "controller-kill" in kinds:
            self.controller.crash()
        else:
            self.controller.start()

    # --- the record --------------------------------------------------------------------------------------------------

    @property
    def _now(self) -> float:
        return self.scheduler.now - _WARM_UP_S

    def _route(self, node: str, peer: str) -> str:
        """Return the path of the node's packets to the peer. Without a route from vagus, Tailscale's route applies."""
        return self.agents[node].paths()[peer] or "overlay"

    def _delivers(self, node: str, peer: str) -> bool:
        return self.network.carries(node, peer, self._route(node, peer))

    def _record_state(self) -> None:
        links = ((pair, path) for pair in _PAIRS for path in settings.PATHS)
        state = TrueState(
            at=self._now,
            faults=tuple(map(str, self._active)),
            culprits=schedule.culprits(self._active),
            unreachable=nodes_with(self._active, OFFLINE),
            silent=nodes_with(self._active, NO_AGENT) | self.broker.cut,
            dead_links=frozenset((pair, path) for pair, path in links if not self.network.both_ways(*pair, path)),
            interrupted=frozenset((a, b) for a, b in _PAIRS if not (self._delivers(a, b) and self._delivers(b, a))),
            quorum_lost=bool(self.etcd.members) and not any(map(self.etcd._has_majority, self.etcd.members)),
            controller_down=not self.controller.process.running,
            broker_down=not self.broker.up,
        )
        self._states.append(state)
        self.scheduler.after(1.0, self._record_state)

    def _record_notification(self, _: SimController, sent: Notification) -> None:
        critical = sent.severity is Severity.CRITICAL
        self._sent.append(SentNotification(self._now, sent.incident, critical, sent.title, sent.text))


def draw(seed: int) -> list[TimedFault]:
    return schedule.draw(seed, _SCHEDULE_S, [choice for choice in CHOICES if seed % 2 or choice.kind != "etcd-stop"])


def find_failures(seed: int, faults: Sequence[TimedFault]) -> list[FailedCheck]:
    return judge(StormFleet(seed).play(faults))


def explain(seed: int, faults: Sequence[TimedFault], failure: FailedCheck) -> str:
    replay = f"PYTHONPATH=tests .venv/bin/python -m sim.storms --seed {seed} --faults '{schedule.to_text(faults)}'"
    return f"{replay}\n  {failure}"


def shrink(seed: int, faults: Sequence[TimedFault], failure: FailedCheck) -> tuple[Sequence[TimedFault], FailedCheck]:
    """Remove every fault without which the same check still fails."""
    later = [fault for fault in faults if fault.start > failure.state.at]
    for removed in (later, *([fault] for fault in faults if fault not in later)):
        fewer = [fault for fault in faults if fault not in removed]
        if same := [other for other in find_failures(seed, fewer) if other.check == failure.check]:
            faults, failure = fewer, same[0]
    return faults, failure


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first schedule")
    parser.add_argument("--schedules", type=int, default=1, help="the number of schedules")
    parser.add_argument("--faults", default="", help="run these faults instead: 'KIND:NODES:START:SECONDS …'")
    parser.add_argument("--shrink", action="store_true", help="remove the faults that a failure does not need")
    parser.add_argument("--show-trace", action="store_true", help="print every event")
    options = parser.parse_args()
    try:
        given = schedule.parse(options.faults, CHOICES)
    except ValueError as error:
        parser.error(f"--faults {error}")
    failed: Counter[str] = Counter()
    injected = sent = 0
    for seed in range(options.seed, options.seed + options.schedules):
        faults = given or draw(seed)
        record = StormFleet(seed, show_trace=options.show_trace).play(faults)
        injected, sent = injected + len(faults), sent + len(record.notifications)
        if options.schedules == 1:
            print(record.timeline())
        for failure in judge(record):
            failed[failure.check] += 1
            print(explain(seed, *(shrink(seed, faults, failure) if options.shrink else (faults, failure))), flush=True)
    print(f"{injected} faults, {sent} notifications ({sent / max(injected, 1):.2f} per fault), failed: {dict(failed)}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
