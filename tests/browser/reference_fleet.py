"""Runs the real controller and agent logic on a simulated fleet, with default settings and in virtual time.

The simulation has no machines, so the metrics of a Pi or a VPS are added to each report before it reaches the
controller. All states, texts and outage figures come from the real controller code.
"""

from __future__ import annotations

import math
import random
import tempfile
import time
import zlib
from collections.abc import Callable, Iterable, Mapping
from ipaddress import ip_address
from itertools import combinations
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from sim import settings
from sim.agent import SimAgent
from sim.broker import SimBroker
from sim.controller import SimController
from sim.etcd import SimEtcd
from sim.faults import Faults
from sim.links import CoarseLinks, ProbedLinks
from sim.network import SimNetwork
from sim.scheduler import Scheduler
from support.checks_under_test import CheckParts
from vagus_agent import config as agent
from vagus_agent.overlay.checks import TailscaleConnection
from vagus_controller import config as controller
from vagus_controller.checks.layout import CheckDocument
from vagus_controller.checks.store import CheckStore
from vagus_controller.core.engine import TICK_S
from vagus_controller.history.availability import Availability, AvailabilitySample
from vagus_controller.models.records import IncidentView, LedgerEntry
from vagus_controller.models.service_checks import StoredCheck
from vagus_controller.models.views import FleetView
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_protocol.checks import revision
from vagus_protocol.codec import decode, encode
from vagus_protocol.messages import (
    CheckFailure,
    CheckOrder,
    Disk,
    Relay,
    Report,
    Service,
    System,
    Tailscale,
    Throttling,
    Units,
)
from vagus_protocol.path_names import name_overlay

Sites = Mapping[str, tuple[str, ...]]


def home_sites(**sizes: int) -> Sites:
    return {site: tuple(f"{site}-{number + 1}" for number in range(size)) for site, size in sizes.items()}


REFERENCE: Sites = {"cloud": ("vps",), **home_sites(austin=5, berlin=4, lima=4, tokyo=4)}
THREE: Sites = home_sites(austin=1, berlin=1, tokyo=1)
# Three Pis without etcd.
ONE_HOME: Sites = {"berlin": ("pi-1", "pi-2", "pi-3")}
# A small k3s cluster, for the README's picture.
CLUSTER: Sites = home_sites(austin=5, berlin=4, tokyo=4)
HUNDRED: Sites = {"cloud": ("vps",), **home_sites(austin=20, berlin=20, lima=19, oslo=20, tokyo=20)}
MEMBERS = ("austin-1", "berlin-1", "tokyo-1")
# The site behind carrier-grade NAT, whose pairs with other homes are relayed.
CGNAT = "lima"
# Site coordinates, chosen so that the distance between two sites is their round-trip time in milliseconds.
_COORDINATES = {
    "cloud": (0, 0),
    "austin": (-52, 5),
    "berlin": (42, 10),
    "lima": (-48, -52),
    "oslo": (40, 48),
    "tokyo": (5, 92),
}
# The largest fleet that is a full mesh, because an agent supports at most 80 peers.
_MAX_FULL_MESH = 81
_GIB = 2**30


class _NullInvariants:
    """A stand-in for the simulation's invariant checker that ignores every call."""

    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *arguments: None


class MetricsController(SimController):
    """A simulated controller that adds machine metrics to incoming reports.

    To simulate a load spike, set a node's number of running tasks in `tasks`. `failed_units` holds each node's failed
    systemd units, and `disk_used` the used share of its root file system. Every check passes, unless `failures` has its
    target. `own_checks` holds the results of the checks in each node's agent.toml.
    """

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.tasks: dict[str, int] = {}
        self.failed_units: dict[str, tuple[str, ...]] = {}
        self.disk_used: dict[str, float] = {}
        self.failures: dict[str, Service] = {}
        # The fingerprint of every self-signed certificate.
        self.certificate = "a" * 64
        self.own_checks: dict[str, tuple[Service, ...]] = {}

    def received(self, topic: str, payload: bytes, retained: bool) -> None:
        if topic.endswith("/report") and isinstance(report := decode(payload, Report), Report):
            payload = encode(self._complete(report))
        super().received(topic, payload, retained)

    def _complete(self, report: Report) -> Report:
        system = _machine_metrics(report.node, self.process.now, self.tasks.get(report.node))
        if (used := self.disk_used.get(report.node)) is not None:
            system = replace(system, disks=(Disk(mount="/", used=used, free_bytes=int(32 * _GIB * (1 - used))),))
        units = Units(failed=self.failed_units.get(report.node, ()))
        assert self.engine is not None
        ordered = self.engine.checks.for_node(report.node)
        results = (self._run_check(order, revision(order)) for order in ordered.orders or ())
        return replace(
            report,
            system=system,
            units=units,
            tailscale=Tailscale(backend_state="Running"),
            services=(*self.own_checks.get(report.node, ()), *results),
            check_trials=tuple(self._run_check(trial.check, trial.id) for trial in ordered.trials),
        )

    def _run_check(self, order: CheckOrder, order_id: str) -> Service:
        failure = self.failures.get(order.target)
        if failure is not None and failure.ok:
            return replace(failure, name=order.name, order=order_id)
        certificate = self.certificate if order.accept_self_signed else ""
        if order.certificate not in ("", certificate):
            failure = Service(name="", ok=False, failure=CheckFailure.CHANGED_CERTIFICATE, reason="another certificate")
        if (
            failure is None
            or (failure.failure == CheckFailure.UNTRUSTED_CERTIFICATE and order.accept_self_signed)
            or (order.status is not None and failure.status == order.status)
        ):
            latency_s = 0.002 + zlib.crc32(order.target.encode()) % 60 / 1000
            return Service(name=order.name, order=order_id, ok=True, latency_s=latency_s, certificate=certificate)
        return replace(failure, name=order.name, order=order_id)


def _machine_metrics(node: str, now: float, tasks: int | None) -> System:
    rng = random.Random(zlib.crc32(node.encode()))
    pi, server = node != "vps", node in MEMBERS
    load = tasks or rng.uniform(0.3, 1.3) + 0.9 * server + 0.05 * math.sin(now / 20)
    memory, disk = (4 if pi else 2) * _GIB, rng.uniform(0.2, 0.66)
    return System(
        cores=4 if pi else 2,
        load1=round(load, 2),
        load5=round(load, 2),
        load15=round(load, 2),
        runnable=tasks or 1,
        blocked=0,
        uptime_s=rng.uniform(3, 60) * 86400 + now,
        memory_bytes=memory,
        memory_available_bytes=int(memory * (1 - rng.uniform(0.22, 0.5) - 0.2 * server)),
        disks=(Disk(mount="/", used=disk, free_bytes=int(32 * _GIB * (1 - disk))),),
        temperature_c=round(rng.uniform(44, 57) + 7 * server + 14 * bool(tasks), 1) if pi else None,
        throttling=Throttling() if pi else None,
    )


class SimulatedFleet(Faults):
    """A simulated fleet that starts healthy. Break it with the methods of `Faults`, then call `run`.

    Its wall clock starts `history_s` seconds in the past. With `probed`, the agents run their real probers, which is
    affordable only for a few nodes.
    """

    def __init__(
        self, sites: Sites = REFERENCE, *, history_s: float = 0.0, probed: bool = False, **failover: Any
    ) -> None:
        super().__init__()
        # The simulation has no daemon, which would set this from the reports.
        name_overlay(tailscale=True)
        self.sites = sites
        self._site_of = {node: site for site, nodes in sites.items() for node in nodes}
        nodes = tuple(self._site_of)
        rng, invariants = random.Random(1), _NullInvariants()
        self.trace = lambda source, text: None
        self.scheduler = Scheduler()
        self.network = SimNetwork(nodes, settings.PATHS, rng)
        self.broker = SimBroker(self.scheduler, rng, self.trace)
        links = (ProbedLinks if probed else CoarseLinks)(self.scheduler, self.network, rng)
        voters = tuple(node for node in MEMBERS if node in nodes)
        self.etcd = SimEtcd(self.scheduler, self.network, voters, lambda a, b: self.agents[a].paths()[b], rng)
        self.agents = {
            node: SimAgent(
                self.scheduler,
                self.broker,
                links,
                self._agent_config(node),
                self.etcd.facts,
                rng,
                invariants,
                self.trace,
            )
            for node in nodes
        }
        for a, b in combinations(nodes, 2):
            self._connect(a, b)
        config = controller.Config(
            fleet=settings.FLEET,
            name="controller",
            mqtt=controller.MqttConfig(brokers=(controller.BrokerConfig(host="broker"),)),
            fleet_key_file="",
            failover=controller.FailoverConfig(**failover),
            # The simulation requires a schedule for rehearsed failovers. This one is due only on 29 February, so in
            # practice none runs.
            drill=controller.DrillConfig(schedule="0 4 29 2 *"),
        )
        self.controller = self._make_controller(config, rng, invariants)
        self.controllers = {"controller": self.controller}
        self.availability = Availability()
        self.checks: CheckParts | None = None
        self.ledger: dict[int, LedgerEntry] = {}
        self._wall_offset_s = time.time() - history_s
        self._set_clock()
        self.controller.start()
        self._record_ledger()
        self._start_agents()
        self.run(20)

    def _make_controller(self, config: controller.Config, rng: random.Random, observer: Any) -> MetricsController:
        return MetricsController("controller", self.scheduler, self.broker, config, rng, observer, self.trace)

    def _start_agents(self) -> None:
        for member in self.agents.values():
            member.start()

    def _peers(self, node: str) -> list[str]:
        """Return a node's peers, which in a small fleet are all other nodes.

        In a large fleet, the first two nodes of each site are hubs, which peer with all hubs and with their own site.
        """
        site_of = self._site_of
        hubs = {node for nodes in self.sites.values() for node in nodes[:2]}
        return [
            peer
            for peer in site_of
            if peer != node
            and (
                len(site_of) <= _MAX_FULL_MESH
                or {node, peer} <= hubs
                or (site_of[node] == site_of[peer] and bool({node, peer} & hubs))
            )
        ]

    def _agent_config(self, node: str) -> agent.Config:
        number = {name: index + 1 for index, name in enumerate(self._site_of)}
        return agent.Config(
            fleet=settings.FLEET,
            node=node,
            site=self._site_of[node],
            addresses=(ip_address(f"10.99.0.{number[node]}"),),
            paths=(
                agent.PathConfig(name="overlay", interface="tailscale0"),
                agent.PathConfig(name="backup", interface="wg0"),
            ),
            mqtt=agent.MqttConfig(brokers=(agent.BrokerConfig(host="broker"),)),
            keys_file="",
            peers=tuple(
                agent.Peer(
                    name=peer,
                    addresses=(ip_address(f"10.99.0.{number[peer]}"),),
                    via={"backup": (ip_address(f"10.8.0.{number[peer]}"),)},
                )
                for peer in self._peers(node)
            ),
            etcd=agent.EtcdConfig() if node in MEMBERS else None,
        )

    def _connect(self, a: str, b: str) -> None:
        x, y = self._site_of[a], self._site_of[b]
        relayed = x != y and CGNAT in (x, y) and "cloud" not in (x, y)
        rtt_ms = math.dist(_COORDINATES[x], _COORDINATES[y]) * (1.04 if relayed else 1) or 0.6
        transport = "relayed" if relayed else "lan" if x == y else "direct"
        connections = {
            "overlay": TailscaleConnection(Relay.DERP if relayed else Relay.DIRECT, transport, "DERP sao" * relayed),
            "backup": TailscaleConnection(None, transport, "vps" * relayed),
        }
        for node, peer in ((a, b), (b, a)):
            for path, connection in connections.items():
                self.network.wires[node, peer, path].delay = rtt_ms / 2000 * (1.03 if path == "backup" else 1)
                self.agents[node].relays[peer, path] = connection

    def _record_ledger(self) -> None:
        assert self.controller.engine is not None
        incidents = self.controller.engine.incidents.tracker
        acted = incidents.responses.on_action

        def record(entry: LedgerEntry, now: float) -> None:
            self.ledger[entry.id] = replace(entry, at=self.ledger[entry.id].at if entry.id in self.ledger else self.at)
            acted(entry, now)

        incidents.responses.on_action = record

    def _set_clock(self) -> None:
        self.controller.set_clock(self.at - self.controller.clocks[1])

    @property
    def at(self) -> float:
        return self.scheduler.now + self._wall_offset_s

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / TICK_S)):
            self.scheduler.events = 0
            self.scheduler.run(self.scheduler.now + TICK_S)
            self._last_sample = self.availability.observe(self.controller.engine, self.controller.process.now, self.at)
            if self.checks is not None:
                self.checks.listing.tick()

    def skip_time(self, seconds: float) -> None:
        """Advance the wall clock without simulating anything, by repeating the last availability sample."""
        minute = AvailabilitySample(
            *(60 / TICK_S * value for value in self._last_sample[:-2]), 60.0 * bool(self.availability.nodes.down)
        )
        checks = self.checks.listing.current() if self.checks else ()
        passing = {check.name: check.state == "up" for check in checks if check.state != "unseen"}
        for _ in range(round(seconds / 60)):
            self._wall_offset_s += 60
            self.availability.add(self.at, minute)
            for name, is_up in passing.items():
                self.checks.uptime.record(name, self.at - 60, self.at, is_up=is_up)
        self._set_clock()

    def load_checks(self, checks: Mapping[str, StoredCheck]) -> None:
        """Give the controller these checks, as if it had found them on its disk."""
        with tempfile.TemporaryDirectory() as folder:
            CheckStore.FILE.save(Path(folder), CheckDocument(checks=dict(checks)))
            self.open_checks(Path(folder))

    def open_checks(self, folder: Path) -> CheckParts:
        self.checks = CheckParts(folder, self.controller.engine, lambda: self.controller.process.now, lambda: self.at)
        return self.checks

    def set_path(self, path: str, nodes: Iterable[str], *, cut: bool) -> None:
        """Cut or restore `path` for every pair that includes one of `nodes`."""
        for wire in self.network.wires:
            if wire[2] == path and not set(nodes).isdisjoint(wire[:2]):
                self.network.change(wire, cut=cut)

    def power_off(self, *nodes: str) -> None:
        for node in nodes:
            self.agents[node].crash(reboot=True)
            self.etcd.stopped.add(node)
        if "vps" in nodes:
            for node, member in self.agents.items():
                for (peer, path), connection in member.relays.items():
                    if connection.relayed_by == "vps":
                        self.network.change((node, peer, path), cut=True)

    def incidents(self) -> list[IncidentView]:
        return list(self.controller.engine.incidents.tracker.reports(self.controller.process.now))

    def view(self) -> FleetView:
        engine, now = self.controller.engine, self.controller.process.now
        briefs = self.controller.engine.incidents.tracker.briefs(now)
        return EngineSnapshot(engine, now, at=self.at, broker="127.0.0.1:8883", incidents=briefs).full_view()
