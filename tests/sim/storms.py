"""Runs a fleet with the default settings through overlapping faults that last minutes, and judges its notifications.

PYTHONPATH=tests .venv/bin/python -m sim.storms --layout any --fast --schedules 100   prints the failures of 100 seeds
PYTHONPATH=tests .venv/bin/python -m sim.storms --seed 7       prints one run's true states and notifications
"""

from __future__ import annotations

import argparse
import dataclasses
import random
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import combinations, permutations, zip_longest
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from sim import layouts, settings
from sim.agent import NullObserver, SimAgent
from sim.broker import SimBroker
from sim.closed_incidents import ClosedIncidents
from sim.controller import SimController
from sim.etcd import SimEtcd
from sim.faults import Faults
from sim.host import SimHost
from sim.layouts import Layout
from sim.links import CoarseLinks
from sim.network import SimNetwork
from sim.scheduler import Scheduler
from sim.sessions import SessionLinks
from sim.titles import title_faults
from vagus_agent.overlay.checks import TailscaleConnection
from vagus_controller import config
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import IncidentView, Severity
from vagus_controller.views.faults import find_faults
from vagus_lab.soak import schedule
from vagus_lab.soak.judge import FailedCheck, RunRecord, SentNotification, TrueState, judge
from vagus_lab.soak.schedule import LINE_DOWN, NO_AGENT, OFFLINE, POWERED_OFF, TimedFault, nodes_with
from vagus_protocol.messages import Relay, Report, Tailscale, Transport

# The faults start once the agents are calm. The run ends once the last fault's notification would have been sent.
_WARM_UP_S: Final = 45.0
# By this time, the idle pairs of a large fleet sleep, and their keys have expired.
_ASLEEP_S: Final = 270.0
_AFTERMATH_S: Final = 80.0
_SCHEDULE_S: Final = 360
_FAST_TICK_S: Final = 2.0
# Seconds without the internet until an agent's next lookup has failed, and until tailscaled misses its server.
_NO_DNS_S: Final = (10.0, 70.0)
_NO_COORDINATION_S: Final = 120.0
# The one-way delays in a large fleet, within a home and between two sites.
_LAN_S, _WAN_S = 0.0005, 0.05


class StormFleet(Faults):
    """A fleet in a layout, by default the four nodes. If it `is_fast`, the controller ticks less often."""

    def __init__(
        self,
        seed: int,
        layout: Layout | None = None,
        *,
        is_fast: bool = False,
        show_trace: bool = False,
        keep_awake: bool = False,
        is_reversed: bool = False,
        rng: random.Random | None = None,
    ) -> None:
        super().__init__()
        rng = rng or random.Random(seed)
        self.layout = layout = layout or layouts.choose(seed)
        self.warm_up_s = _ASLEEP_S + rng.uniform(0.0, 54.0) if layout.sleeps else _WARM_UP_S
        self.scheduler = Scheduler()
        self.trace = lambda source, text: print(f"{self._now:8.2f} {source:<7} {text}") if show_trace else None
        self.network = SimNetwork(layout.nodes, settings.PATHS, rng)
        self.broker = SimBroker(self.scheduler, rng, self.trace)
        self.etcd = SimEtcd(self.scheduler, self.network, layout.etcd, self._route, rng)
        links = self.links = (SessionLinks if layout.sleeps else CoarseLinks)(self.scheduler, self.network, rng)
        observer: Any = NullObserver()
        observer.incident, observer.notification = self._record_incident, self._record_notification
        observer.notification_lost = partial(self._record_notification, is_delivered=False)
        self.agents = {}
        for node in layout.nodes:
            agent = settings.agent_config(node, layout.nodes, etcd=node in layout.etcd)
            if layout.host:
                mqtt = replace(agent.mqtt, brokers=(replace(agent.mqtt.brokers[0], peer=self._broker_peer(node)),))
                agent = replace(agent, site=layout.sites[node] * layout.is_named, mqtt=mqtt)
            if layout.sleeps:
                agent = replace(agent, checks=())
            self.agents[node] = SimAgent(
                self.scheduler, self.broker, links, agent, self.etcd.facts, rng, observer, self.trace
            )
            self.agents[node].boot_id = f"{node}-0"
            SimHost(self.agents[node], self.network, rng)
        defaults = replace(
            settings.controller_config(layout.host or "north"),
            mqtt=config.MqttConfig(brokers=(config.BrokerConfig(host="127.0.0.1" if layout.host else "broker"),)),
            failover=config.FailoverConfig(keep_awake=keep_awake),
            notify=config.NotifyConfig(channel=(config.Channel(name="owner"),)),
        )
        self.controller = SimController("north", self.scheduler, self.broker, defaults, rng, observer, self.trace)
        # With every fourth seed, the owner has only channels on the local network, so there is no such check.
        self.controller.checks_internet = bool(layout.host) and seed % 4 != 3
        if is_fast:
            self.controller.tick_s = _FAST_TICK_S
        self.controller.reverses_verdicts = is_reversed
        self.controller.on_written = self._compare_with_page
        # Each notification that named another place than the page did at that moment.
        self.disagreements: list[FailedCheck] = []
        self.incidents = ClosedIncidents()
        self.rewrites: list[FailedCheck] = []
        self.bad_titles: dict[str, FailedCheck] = {}
        self._active: list[TimedFault] = []
        self._states: list[TrueState] = []
        self._sent: list[SentNotification] = []
        self._began: dict[int, float] = {}
        # Maps each node without the internet to the time when it lost it.
        self._offline_since: dict[str, float] = {}
        if layout.host:
            self._connect_homes(rng)

    def play(self, faults: Sequence[TimedFault]) -> RunRecord:
        self._apply_faults()
        self.scheduler.at(self.warm_up_s - 0.5, self._record_state)
        for fault in faults:
            self.scheduler.at(self.warm_up_s + fault.start, self._inject, fault)
            self.scheduler.at(self.warm_up_s + fault.end, self._repair, fault)
        self.scheduler.run(self.warm_up_s + max((fault.end for fault in faults), default=0) + _AFTERMATH_S)
        if self.controller.engine is not None:
            # The API answers from the running controller, which must agree with the history.
            for report in self.controller.engine.incidents.tracker.reports(self.controller.process.now):
                self._record_rewrites(self.incidents.on_incident(report.view()))
        sent = sorted(self._sent, key=lambda each: each.at)
        return RunRecord(self.layout.sites, self._states, sent, self.etcd.members, self.layout.host)

    # --- homes -------------------------------------------------------------------------------------------------------

    def _broker_peer(self, node: str) -> str:
        return self.layout.host * (node != self.layout.host)

    def _connect_homes(self, rng: random.Random) -> None:
        sites = self.layout.sites
        for node, peer in permutations(sites, 2):
            transport = Transport.LAN if sites[node] == sites[peer] else Transport.DIRECT
            self.agents[node].relays[peer, "overlay"] = TailscaleConnection(Relay.DIRECT, transport)
            self.agents[node].relays[peer, "backup"] = TailscaleConnection(None, transport)
            if self.layout.sleeps:
                for path in settings.PATHS:
                    self.network.wires[node, peer, path].delay = _LAN_S if transport is Transport.LAN else _WAN_S
                if {node, peer} <= set(self.layout.etcd):
                    self.links.busy.add(frozenset((node, peer)))
        for agent in self.agents.values():
            agent.complete_report = partial(self._with_internet, rng.uniform(*_NO_DNS_S))

    def _with_internet(self, no_dns_s: float, report: Report) -> Report:
        """Add what a real agent reports about its connections to the broker and the internet."""
        offline_s = self._now - self._offline_since.get(report.node, self._now)
        tailscale = Tailscale(backend_state="Running", offline=offline_s > _NO_COORDINATION_S)
        if not self.network.interfaces[report.node, "overlay"]:
            tailscale = Tailscale(backend_state="", error="tailscaled is not running")
        broker = settings.address(self.layout.host) if self._broker_peer(report.node) else "127.0.0.1"
        return replace(report, broker=f"{broker}:8883", tailscale=tailscale, dns=offline_s <= no_dns_s)

    # --- faults ------------------------------------------------------------------------------------------------------

    def _inject(self, fault: TimedFault) -> None:
        self.trace("fault", str(fault))
        self._active.append(fault)
        if fault.kind == "power-shutdown" and self.layout.host in fault.nodes:
            self.controller.prepare_to_stop()
        for node in sorted(nodes_with([fault], NO_AGENT)):
            agent = self.agents[node]
            if fault.kind in ("agent-stop", "power-shutdown"):
                agent.stop()
            if fault.kind.startswith(POWERED_OFF):
                agent.crash(reboot=True)
                agent.boot_id = f"{node}-{fault.start}-{fault.end}"
            else:
                agent.crash()
        self._apply_faults()

    def _repair(self, fault: TimedFault) -> None:
        self.trace("repair", str(fault))
        self._active.remove(fault)
        self._apply_faults()

    def _apply_faults(self) -> None:
        """Derive the state of each part from all active faults, so that a repair never ends another fault."""
        active, host = self._active, self.layout.host
        offline, powered_off = nodes_with(active, OFFLINE), nodes_with(active, POWERED_OFF)
        for wire, condition in self.network.wires.items():
            cut = self._are_apart(*wire[:2]) or any(fault.drops(*wire) for fault in active)
            if cut != condition.cut:
                self.network.change(wire, cut=cut)
        for node, agent in self.agents.items():
            self._interface(node, "overlay", node not in nodes_with(active, "tailscaled-stop"))
            is_apart = self._are_apart(node, host) if host else node in offline
            self.broker.set_cut(node, is_apart or node in nodes_with(active, "mqtt-cut"))
            if node not in nodes_with(active, NO_AGENT):
                agent.start()
        without_internet = offline | nodes_with(active, LINE_DOWN)
        self._offline_since = {node: self._offline_since.get(node, self._now) for node in without_internet}
        self.etcd.stopped = set(powered_off | nodes_with(active, "etcd-stop"))
        kinds = {fault.kind for fault in active}
        if "broker-kill" in kinds or host in powered_off:
            self.broker_stops()
        else:
            self.broker_starts("kept")
        if "controller-kill" in kinds or host in powered_off:
            self.controller.crash()
        else:
            self.controller.boot = self.agents[host].boot_id if host else ""
            self.controller.start()
        self._connect_channel(is_online=host not in without_internet)

    def _connect_channel(self, *, is_online: bool) -> None:
        self.controller.set_online(is_online)

    def _are_apart(self, a: str, b: str) -> bool:
        """Return whether no network joins the two machines."""
        is_offline = not nodes_with(self._active, OFFLINE).isdisjoint((a, b))
        return a != b and (is_offline or self.layout.is_split(a, b, nodes_with(self._active, LINE_DOWN)))

    # --- the record --------------------------------------------------------------------------------------------------

    @property
    def _now(self) -> float:
        return self.scheduler.now - self.warm_up_s

    def _from_wall(self, wall: float) -> float:
        return self._now + wall - self.controller.clocks[1]

    def _route(self, node: str, peer: str) -> str:
        """Return the path of the node's packets to the peer. Without a route from vagus, Tailscale's route applies."""
        return self.agents[node].paths()[peer] or "overlay"

    def _delivers(self, node: str, peer: str) -> bool:
        return self.network.carries(node, peer, self._route(node, peer))

    def _record_state(self) -> None:
        self._states.append(self._true_state())
        self.scheduler.after(1.0, self._record_state)

    def _true_state(self) -> TrueState:
        active, pairs = self._active, list(combinations(self.layout.nodes, 2))
        links = ((pair, path) for pair in pairs for path in settings.PATHS)
        return TrueState(
            at=self._now,
            faults=tuple(map(str, active)),
            culprits=schedule.culprits(active),
            unreachable=schedule.unreachable(active, self.layout.host),
            silent=nodes_with(active, NO_AGENT) | self.broker.cut,
            dead_links=frozenset((pair, path) for pair, path in links if not self.network.both_ways(*pair, path)),
            interrupted=frozenset((a, b) for a, b in pairs if not (self._delivers(a, b) and self._delivers(b, a))),
            quorum_lost=bool(self.etcd.members) and not any(map(self.etcd._has_majority, self.etcd.members)),
            controller_down=not self.controller.process.running,
            controller_offline=self.layout.host in self._offline_since,
            broker_down=not self.broker.up,
        )

    def _record_incident(self, _: SimController, view: IncidentView) -> None:
        self._began[view.id] = self._from_wall(view.began_at or view.at)
        self._record_rewrites(self.incidents.on_incident(view))
        self.bad_titles |= {each: FailedCheck("bad-title", each, self._states[-1], None) for each in title_faults(view)}

    def _record_rewrites(self, reasons: Iterable[str]) -> None:
        self.rewrites += [FailedCheck("rewritten-incident", reason, self._states[-1], None) for reason in reasons]

    def _compare_with_page(self, sent: Notification) -> None:
        if self._states and (state := self._true_state()).faults != self._states[-1].faults:
            # A fault has begun or ended since the last sample, and the notification may already be about it.
            self._states.append(dataclasses.replace(state, at=max(state.at - 0.001, self._states[-1].at)))
        engine, cause = self.controller.engine, sent.cause
        if engine is None or cause is None or cause.kind not in ("link", "liveness") or sent.what == "over":
            return
        for line in find_faults(engine, self.controller.process.now):
            if line.incident != sent.incident or line.kind != cause.kind or line.scope == "pair":
                continue
            # A node may stand for its site, as when the site's other nodes are back or silent in another way.
            sites = {engine.fleet.homes.of(node) for node in line.nodes} if cause.scope == "site" else set()
            if cause.scope == "apart" and line.scope == "node" and set(cause.target.split(",")) & set(line.targets):
                continue
            if not (cause.target in sites or (line.scope == cause.scope and cause.target in (line.targets or ("",)))):
                written = SentNotification(self._now, sent.incident, False, sent.title, sent.text)
                reason = f"the page says '{line.title}'"
                self.disagreements.append(FailedCheck("page-disagrees", reason, self._states[-1], written))

    def _record_notification(self, _: SimController, sent: Notification, *, is_delivered: bool = True) -> None:
        """Record a notification with the time at which it was written, even if it had to wait for the line."""
        at, critical = self._from_wall(sent.at) if sent.at else self._now, sent.severity is Severity.CRITICAL
        began = self._began.get(sent.incident)
        self._record_rewrites(self.incidents.on_notification(sent))
        self._sent.append(SentNotification(at, sent.incident, critical, sent.title, sent.text, began, is_delivered))


class Storm(NamedTuple):
    """Everything that decides a run."""

    seed: int
    layout: Layout
    faults: Sequence[TimedFault]
    is_fast: bool = False

    def play(self, *, show_trace: bool = False) -> RunRecord:
        return StormFleet(self.seed, self.layout, is_fast=self.is_fast, show_trace=show_trace).play(self.faults)

    def check(self, *, show_trace: bool = False, both_orders: bool = False) -> tuple[RunRecord, list[FailedCheck]]:
        """Play and judge the storm. With `both_orders`, play it again with each tick's verdicts in reverse order."""
        fleet = StormFleet(self.seed, self.layout, is_fast=self.is_fast, show_trace=show_trace)
        record = fleet.play(self.faults)
        failures = [*judge(record), *fleet.disagreements, *fleet.rewrites, *fleet.bad_titles.values()]
        if both_orders:
            other = StormFleet(self.seed, self.layout, is_fast=self.is_fast, is_reversed=True).play(self.faults)
            for first, second in zip_longest(record.notifications, other.notifications):
                if first != second:
                    state = record.between(0.0, (first or second).at)[-1]
                    return record, [*failures, FailedCheck("order-matters", f"reversed: {second}", state, first)]
        return record, failures

    def explain(self, failure: FailedCheck) -> str:
        options = f"--seed {self.seed} --layout {self.layout}{' --fast' * self.is_fast}"
        faults = schedule.to_text(self.faults)
        return f"PYTHONPATH=tests .venv/bin/python -m sim.storms {options} --faults '{faults}'\n  {failure}"


def draw(seed: int, layout: Layout | None = None) -> list[TimedFault]:
    return schedule.draw(seed, _SCHEDULE_S, (layout or layouts.choose(seed)).fault_choices())


def prepare(seed: int, layout: str = layouts.FOUR_NODES, faults: str = "", *, is_fast: bool = False) -> Storm:
    """Return the storm that the arguments describe. The seed draws what they leave out. Raises `ValueError`."""
    chosen = layouts.choose(seed, layout)
    return Storm(seed, chosen, schedule.parse(faults, chosen.fault_choices()) or draw(seed, chosen), is_fast)


def shrink(storm: Storm, failure: FailedCheck) -> tuple[Storm, FailedCheck]:
    """Remove every fault without which the same check still fails."""
    later = [fault for fault in storm.faults if fault.start > failure.state.at]
    for removed in (later, *([fault] for fault in storm.faults if fault not in later)):
        fewer = storm._replace(faults=[fault for fault in storm.faults if fault not in removed])
        _, failures = fewer.check(both_orders=failure.check == "order-matters")
        if same := [other for other in failures if other.check == failure.check]:
            storm, failure = fewer, same[0]
    return storm, failure


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first schedule")
    parser.add_argument("--schedules", type=int, default=1, help="the number of schedules")
    parser.add_argument(
        "--layout",
        default=layouts.FOUR_NODES,
        help="'any', a shape such as 'home-vps', or 'home-vps:named:pi1,pi2,vps' with site names and etcd's members",
    )
    parser.add_argument("--faults", default="", help="run these faults instead: 'KIND:NODES:START:SECONDS …'")
    parser.add_argument("--fast", action="store_true", help=f"let the controller tick every {_FAST_TICK_S:g} s")
    parser.add_argument("--both-orders", action="store_true", help="check that the order of verdicts changes nothing")
    parser.add_argument("--shrink", action="store_true", help="remove the faults that a failure does not need")
    parser.add_argument("--show-trace", action="store_true", help="print every event")
    options = parser.parse_args()
    failed: Counter[str] = Counter()
    injected = sent = failed_storms = 0
    for seed in range(options.seed, options.seed + options.schedules):
        try:
            storm = prepare(seed, options.layout, options.faults, is_fast=options.fast)
        except ValueError as error:
            parser.error(str(error))
        record, failures = storm.check(show_trace=options.show_trace, both_orders=options.both_orders)
        injected += len(storm.faults)
        sent += sum(each.is_delivered for each in record.notifications)
        if options.schedules == 1:
            print(f"layout {storm.layout}\n{record.timeline()}")
        failed_storms += bool(failures)
        for failure in failures:
            failed[failure.check] += 1
            print(Storm.explain(*(shrink(storm, failure) if options.shrink else (storm, failure))), flush=True)
    print(f"{injected} faults, {sent} notifications ({sent / max(injected, 1):.2f} per fault)")
    print(f"{failed_storms} of {options.schedules} storms failed: {dict(failed)}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
