"""A controller with default settings and one channel, whose nodes report the state of their machines."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from sim.engine.engine_harness import KEY, NODES, ControllerHarness
from vagus_controller.config import Channel, HealthRule, NotifyConfig, Threshold
from vagus_controller.core.engine import Engine
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.history.open_faults import OpenFaults
from vagus_controller.models.views import FleetView
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import NOON
from vagus_protocol.messages import ActiveServices, Disk, Kubernetes, KubernetesNode, System, Throttling, Units

# Returns the fields of `Report` or `System` that differ from a healthy node's, or None if the node is silent. The
# arguments are the node's name and the seconds since the fault began.
Fault = Callable[[str, float], dict[str, Any] | None]
STEP_S = 10.0
HEALTHY_UNITS = Units(revision=1, active=ActiveServices(running=("k3s.service",)))


def on_a(**fields: Any) -> Fault:
    return lambda node, _: fields if node == "a" else {}


def on_all(**fields: Any) -> Fault:
    return lambda _node, _: fields


def disk(used: float, size_gb: float = 32, **fields: Any) -> tuple[Disk]:
    return (Disk(mount="/mnt/my-data", used=used, free_bytes=int((1 - used) * size_gb * 1e9), **fields),)


def cluster(**of_a: Any) -> Kubernetes:
    nodes = (KubernetesNode(name=name, **{"ready": True, **(of_a if name == "a" else {})}) for name in NODES)
    return Kubernetes(nodes=tuple(nodes))


class HealthHarness(ControllerHarness):
    def __init__(self, *rules: HealthRule, step_s: float = STEP_S) -> None:
        self.step_s = step_s
        self._fault, self._began_at = on_all(), 0.0
        super().__init__()
        self.set_rules(*rules)

    def set_rules(self, *rules: HealthRule) -> None:
        self.config = replace(
            self.config, health=rules, notify=NotifyConfig(channel=(Channel(name="ops", url="json://127.0.0.1"),))
        )
        self.engine.reconfigure(self.config)

    def set_thresholds(self, *thresholds: Threshold) -> None:
        self.config = replace(self.config, thresholds=(*self.config.thresholds, *thresholds))
        self.engine.reconfigure(self.config)

    def restart(self, removed: str = "") -> None:
        health = self.engine.machines.dump_state(self.now)
        load = self.engine.load.dump_state(self.now)
        self.start_from(self.outbox.incident_state, health, self.open_faults.dump_state(self.now), removed, load)

    def start_from(self, incidents: bytes, health: bytes, faults: bytes, removed: str = "", load: bytes = b"") -> None:
        self.engine = Engine(self.config, KEY, "s2", self.outbox, self.now, removed=removed.split())
        assert self.engine.incidents.restore(incidents, self.now) == ""
        assert self.engine.machines.restore(health, self.now) == ""
        assert self.open_faults.restore(faults, self.now) == ""
        assert not load or self.engine.load.restore(load, self.now) == ""
        self.connect()

    @property
    def open_faults(self) -> OpenFaults:
        return OpenFaults(self.engine.machines, self.engine.certificates)

    def restart_agent(self, node: str) -> None:
        self.receive(node, "presence", build.goodbye(node))
        self.now += 1
        self.engine.tick(self.now, NOON + self.now)
        self.receive(node, "presence", build.presence(node, *(peer for peer in NODES if peer != node)))

    def report(self, *nodes: str) -> None:
        for node in nodes or NODES:
            if (changes := self._fault(node, self.now - self._began_at)) is None:
                continue
            self.seq += 1
            fields = {"links": self.links(node), "units": HEALTHY_UNITS, "kubernetes": cluster(), "disks": disk(0.4)}
            fields |= {"cpu_user": 0.1, "cpu_system": 0.02, "memory_bytes": 4 << 30, "memory_available_bytes": 2 << 30}
            fields |= {"temperature_c": 50.0, "throttling": Throttling(), "conntrack_used": 0.01}
            fields |= {"sensors": {"nvme_temperature": 40.0}, "oom_kills": 0, "omitted_mounts": 0}
            fields |= changes
            clock = round(NOON + self.now + fields.pop("clock_ahead_s", 0))
            system = build.system(**{key: fields.pop(key) for key in fields.keys() & System.__struct_fields__})
            system = fields.pop("system", system)
            self.receive(
                node,
                "report",
                build.report(node, self.seq, system=system, clock=clock, interval_s=self.step_s, **fields),
            )

    def live(self, seconds: float, fault: Fault | None = None) -> list[Notification]:
        """Run for `seconds` with `fault` or without any, and return the new notifications."""
        if fault is not self._fault:
            self._fault, self._began_at = fault or on_all(), self.now
        before = len(self.outbox.notifications)
        for _ in range(round(seconds / self.step_s)):
            self.now += self.step_s
            # The engine would take such a long step for a suspension or an overload of its process.
            self.engine._last_call_at = self.engine._local_health._at = self.now
            self.report()
            self.engine.tick(self.now, NOON + self.now)
        return self.outbox.notifications[before:]

    @property
    def view(self) -> FleetView:
        return EngineSnapshot(
            self.engine, self.now, incidents=self.engine.incidents.tracker.briefs(self.now)
        ).full_view()
