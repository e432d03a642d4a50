"""Plays a schedule on three machines and a controller, and records the true state and the delivered notifications."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sim.machines.checks import Moment, fault_id, may_explain
from sim.machines.controller import RestartingController
from sim.machines.node import SimMachine
from sim.machines.schedule import ACK, CHANNEL_DOWN, KINDS, NODES, OUTAGES, STEP_S
from vagus_controller.core.notifications.notification import Notification
from vagus_lab.offline.notifications import NOON
from vagus_lab.soak.schedule import TimedFault

# The run ends once the last recovery is overdue.
_AFTERMATH_S: Final = 1800
# The symptoms of a machine do not count for this many seconds after its boot.
_BOOT_S: Final = 180


class MachineFleet:
    def __init__(self) -> None:
        self._machines = {node: SimMachine(node) for node in NODES}
        self._delivered: list[Notification] = []
        self._controller = RestartingController(self._delivered.append)
        self._connections = dict.fromkeys(NODES, 0)

    def play(self, faults: Sequence[TimedFault], until: int = 0) -> list[Moment]:
        end = until or max((fault.end for fault in faults), default=0) + _AFTERMATH_S
        return [
            self._step(now, [fault for fault in faults if fault.start <= now < fault.end])
            for now in range(0, end, STEP_S)
        ]

    def _step(self, now: int, active: Sequence[TimedFault]) -> Moment:
        controller, machines = self._controller, self._machines.values()
        events = {fault.kind for fault in active if not fault.nodes}
        controller.advance(STEP_S, NOON + now)
        if controller.is_running and "controller-stop" in events:
            controller.stop()
        elif controller.is_running and "controller-crash" in events:
            controller.crash()
        elif not controller.is_running and events.isdisjoint(OUTAGES):
            controller.start(machine.presence() for machine in machines)
        for machine in machines:
            was_connected = machine.is_connected
            machine.step({fault.kind for fault in active if machine.name in fault.nodes}, now)
            if machine.is_connected != was_connected:
                self._connections[machine.name] += 1
                if controller.is_running:
                    controller.receive(machine.presence())
        acknowledged = []
        if controller.is_running:
            for machine in machines:
                if machine.is_connected:
                    receivers = controller.runs, self._connections[machine.name]
                    controller.receive(machine.report(machines, receivers, now, NOON + now))
            acknowledged = [each for each in active if each.kind.startswith(ACK) and self._acknowledge(each)]
            controller.tick(events)
        notifications = tuple(self._delivered)
        self._delivered.clear()
        return Moment(
            at=now,
            active={machine.name: frozenset(machine.active) for machine in machines},
            is_watching=controller.is_running,
            can_deliver=CHANNEL_DOWN not in events,
            reporting=frozenset(machine.name for machine in machines if machine.is_connected),
            starting=frozenset(each.name for each in machines if each.uptime_s < _BOOT_S or not each.agent_age_s),
            acknowledged=tuple((each.nodes[0], each.kind.removeprefix(ACK)) for each in acknowledged),
            notifications=notifications,
        )

    def _acknowledge(self, event: TimedFault) -> bool:
        """Acknowledge the incident that the node's page shows for the fault, unless that is the incident of its cause.

        Return whether there was such an incident.
        """
        [node], kind = event.nodes, KINDS[event.kind.removeprefix(ACK)]
        faults = self._controller.faults_on_page(node)
        for fault in faults:
            if fault.incident and fault_id(node, fault.code, fault.subject) == fault_id(node, kind.code, kind.subject):
                if any(other.incident == fault.incident and may_explain(other.code, fault.code) for other in faults):
                    return False
                self._controller.acknowledge(fault.incident)
                return True
        return False
