"""Assembles the simulated fleet and runs one schedule to its end."""

from __future__ import annotations

import random
import traceback
from collections.abc import Callable
from copy import deepcopy

from sim import defects, settings
from sim.agent import NullObserver, SimAgent
from sim.broker import SimBroker
from sim.controller import SimController
from sim.etcd import SimEtcd
from sim.faults import Faults
from sim.host import SimHost, config_of_clone
from sim.invariants import Invariants, Violation
from sim.links import CoarseLinks, LinkModel, ProbedLinks
from sim.network import SimNetwork
from sim.schedule import FaultSchedule, ScheduledFault
from sim.scheduler import Scheduler

# Seconds after the last fault by which the fleet must have recovered. This allows for these delays, one after another:
# - 6 s to establish an MQTT session
# - 7.5 s for the broker to publish the last will of a client that has vanished
# - 5 s for a standby controller to take over, or 10 s for the second standby
# - 10 s for an unconfirmed trial to be rolled back
BOUND_S = 30.0
# Extra seconds to wait for etcd's quorum after a repair. Packet loss is averaged over a minute, so a repaired path
# looks lossy for that long. Until then the controller does not move etcd members to it, even if they have no quorum.
_MINUTE_S = 65.0
# The controller needs up to this many seconds to be sure that a clone is gone.
_CLONE_GONE_S = 100.0
# Seconds for which the fleet must stay healthy before a run ends early.
_STABLE_S = 3.0
_IMAGE_EVERY_S = 4.0
_STEERING_S = 0.002
# Some schedules end by crashing the controllers in the middle of a move. If no move has started after this many
# seconds, the controllers crash anyway.
_ABANDONED_S = 15.0


class World(Faults):
    def __init__(self, schedule: FaultSchedule, on_trace: Callable[[float, str, str], None] | None = None) -> None:
        """Build the fleet for `schedule`. `on_trace(at, who, text)` receives each line of the trace."""
        super().__init__()
        self.schedule = schedule
        self.scheduler = Scheduler()
        self.on_trace = on_trace
        rng = random.Random(schedule.seed ^ 0x5EED)
        self.network = SimNetwork(schedule.nodes, schedule.paths, rng, schedule.distance_s)
        self.broker = SimBroker(self.scheduler, rng, self.trace)
        links: LinkModel = (ProbedLinks if schedule.probed else CoarseLinks)(self.scheduler, self.network, rng)
        links.calm = schedule.calm
        self.rng, self._links = rng, links
        self.invariants = Invariants(self)
        self.agents: dict[str, SimAgent] = {}
        self.etcd = SimEtcd(
            self.scheduler,
            self.network,
            schedule.nodes if schedule.etcd else (),
            lambda a, b: self.agents[a].paths()[b],
            rng,
        )
        for node in schedule.nodes:
            lacks = schedule.without is not None and schedule.without[0] == node
            config = settings.agent_config(
                node,
                schedule.nodes,
                schedule.reflex,
                node != schedule.opted_out,
                schedule.etcd,
                schedule.paths,
                schedule.without[1:] if schedule.without is not None and lacks else None,
            )
            self.agents[node] = SimAgent(
                self.scheduler, self.broker, links, config, self.etcd.facts, rng, self.invariants, self.trace
            )
            self.agents[node].event_delay_s, self.agents[node].bound = schedule.event_delay_s, schedule.bound
        self.hosts = {node: SimHost(agent, self.network, rng) for node, agent in self.agents.items()}
        self.controllers = {
            name: SimController(
                name,
                self.scheduler,
                self.broker,
                settings.controller_config(
                    schedule.controllers[0] if schedule.twins else name, schedule.mode, schedule.adopts
                ),
                rng,
                self.invariants,
                self.trace,
            )
            for name in schedule.controllers
        }
        self.broker.on_publish = self.invariants.published
        self.last_fault_at = 0.0
        self._healthy_since: float | None = None

    def trace(self, source: str, text: str) -> None:
        if self.on_trace is not None:
            self.on_trace(self.scheduler.now, source, text)

    def make_clone(self, node: str) -> SimAgent:
        config = config_of_clone(self.agents[node].config)
        clone = SimAgent(
            self.scheduler, self.broker, self._links, config, lambda _: None, self.rng, NullObserver(), self.trace
        )
        clone.process.name, clone.boot_id, clone.disk = f"{node} copy", "other", self.agents[node].image
        return clone

    def run(self) -> Violation | None:
        """Run the schedule and return the first violation, or None if there is none."""
        for agent in self.agents.values():
            self.scheduler.after(self.rng.uniform(0.0, 0.5), agent.start)
        for controller in self.controllers.values():
            self.scheduler.after(self.rng.uniform(0.0, 0.5), controller.start)
        for fault in self.schedule.faults:
            self.scheduler.at(fault.at, self._inject, fault)
        self.scheduler.at(self.schedule.last_fault_at + 0.1, self._apply_end_state)
        self.scheduler.after(_IMAGE_EVERY_S, self._save_images)
        self.scheduler.after(1.0, self._check_periodic)
        self.scheduler.after_each = self.invariants.check
        try:
            extra_s = _ABANDONED_S if self.schedule.end_state == "left on trial" else 0.0
            self.scheduler.run(self.schedule.last_fault_at + 0.1 + extra_s + BOUND_S, self._is_finished)
            # A quiet pair probes its standby path only every 54 s.
            awaits_probe = self.schedule.calm and self.schedule.end_state == "backup dead"
            if self.invariants.lacks_quorum() or awaits_probe:
                self.scheduler.run(self.scheduler.now + _MINUTE_S, self._is_finished)
            if self.clone is not None:
                self.scheduler.run(self.scheduler.now + _CLONE_GONE_S, self._is_finished)
            self.invariants.check_final()
        except Violation as violation:
            return violation
        except Exception as error:
            stack = traceback.format_exc(limit=-6)
            return Violation("no-exception", self.scheduler.now, f"{type(error).__name__}: {error}\n{stack}")
        return None

    def _inject(self, fault: ScheduledFault) -> None:
        if self.scheduler.now > self.schedule.last_fault_at + 0.1 and fault.kind != "_abandon":
            return
        self.trace("fault", str(fault))
        self.last_fault_at = self.scheduler.now
        self.invariants.fault(fault.kind, fault.args)
        getattr(self, fault.kind)(*fault.args)

    def _save_images(self) -> None:
        """Save a copy of the broker's retained messages and of all disks, for faults that restore from a backup."""
        self.broker.save_image()
        for agent in self.agents.values():
            agent.image = agent.disk
        for controller in self.controllers.values():
            controller.image = deepcopy(controller.disk)
        self.scheduler.after(_IMAGE_EVERY_S, self._save_images)

    # --- the end of a run --------------------------------------------------------------------------------------------

    def _apply_end_state(self) -> None:
        """Repair everything, then apply the lasting fault that `schedule.end_state` names."""
        self.trace("fault", f"final state: {self.schedule.end_state}")
        self.last_fault_at = self.scheduler.now
        self.invariants.fault("rest", self.schedule.nodes)
        for wire, condition in self.network.wires.items():
            self.network.change(wire, cut=False, loss=0.0, delay=min(condition.delay, 0.02), reorder=0.0, relayed=False)
            condition.defect = condition.defect and ""
        self.clock("right", *self.schedule.controllers)
        for node in self.schedule.nodes:
            self.etcd_starts(node)
            self.agents[node].relays.clear()
            for path in self.schedule.paths:
                self.interface_back(node, path)
            self.kernel_refuses(node, False)
            self.kernel_slow(node, _STEERING_S)
            self.agents[node].deaf_services.clear()
            self.agents[node].write_fuse.left = self.agents[node].output_fuse.left = None
        self._ambushes.clear()
        if self.clone is not None:
            self.clone.crash(reboot=True)
        self.broker_repeats(0.0)
        self.restore_broker(*self.schedule.nodes, *self.schedule.controllers)
        self.broker.delay.clear()
        self.broker_starts("kept")
        for agent in self.agents.values():
            agent.thaw()
            agent.start()
        for controller in self.controllers.values():
            controller.output_fuse.left = None
            controller.process.thaw()
            controller.start()
        end_state = self.schedule.end_state
        if end_state in ("overlay dead", "nobody leads"):
            self.cut_everywhere("overlay")
        elif end_state == "overlay impaired":
            self._impair()
        elif end_state == "backup dead":
            self.cut_everywhere("backup")
        if end_state == "nobody leads":
            self._abandon()
        elif end_state == "leader and broker die":
            self.cut_everywhere("overlay")
            self.broker_stops()
            for controller in self.controllers.values():
                if controller.leads or len(self.controllers) == 1:
                    controller.crash()
            self.scheduler.after(0.5, self.broker_starts, "kept")
        elif end_state == "left on trial":
            # Crash the controllers during the next move, so that it is never confirmed. Operator switchovers make sure
            # that a move starts.
            self.ambush(self.rng.choice((0.0, 0.005, 0.02, 0.1)), "_abandon")
            for wait in (0.1, 4.0, 8.0, 12.0):
                path = self.rng.choice(self.schedule.paths)
                self.scheduler.after(wait, self.command, "switchover", "a--b", path, "force")
            self.scheduler.after(_ABANDONED_S, self._abandon)

        if self.schedule.mode == "recommend":
            self.scheduler.after(1.0, self._approve)

    def _impair(self) -> None:
        """Degrade the overlay so that etcd cannot use it: add 15% packet loss, or send it through a distant relay."""
        relayed = self.rng.random() < 0.4
        for a, b, path in self.network.wires:
            if path == "overlay" and relayed and a < b:
                self.relayed(a, b, True)
            elif path == "overlay" and not relayed:
                self.network.change((a, b, path), loss=0.15)

    def _approve(self) -> None:
        """Play an operator who approves every recommended move once a second."""
        self.command("approve")
        self.scheduler.after(1.0, self._approve)

    def offered(self, a: str, b: str) -> list[str]:
        """Return the paths that both ends of a pair have configured."""
        without = self.schedule.without
        return [path for path in self.schedule.paths if without is None or without not in ((a, b, path), (b, a, path))]

    @property
    def abandoned(self) -> bool:
        return not any(controller.process.running for controller in self.controllers.values())

    def _abandon(self) -> None:
        """Crash all controllers for good."""
        if not self.abandoned:
            self.last_fault_at = self.scheduler.now
        for controller in self.controllers.values():
            controller.crash()

    def _check_periodic(self) -> None:
        """Run the periodic checks twice a second, and track since when the fleet has been healthy."""
        self.invariants.check()
        self.invariants.check_periodic()
        defects.detect(self)
        quiet = self.scheduler.now > self.schedule.last_fault_at + 0.2
        if not (
            quiet and (self.schedule.end_state != "left on trial" or self.abandoned) and self.invariants.is_settled()
        ):
            self._healthy_since = None
        elif self._healthy_since is None:
            self._healthy_since = self.scheduler.now
        self.scheduler.after(0.5, self._check_periodic)

    def _is_finished(self) -> bool:
        stable = self._healthy_since is not None and self.scheduler.now - self._healthy_since >= _STABLE_S
        # Check again that the fleet has settled, because a failback may have begun since the last periodic check.
        return stable and not self.invariants.lingering() and self.invariants.is_settled()

    def trial_published(self) -> None:
        ambushes, self._ambushes = self._ambushes, []
        for delay, kind, args in ambushes:
            self.scheduler.after(delay, self._inject, ScheduledFault(self.scheduler.now + delay, kind, args))
