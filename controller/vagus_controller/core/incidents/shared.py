"""Tells which incidents are the same fault on different nodes. A large fleet reports these together."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.detect.subject import as_fault
from vagus_controller.core.detect.verdict import LoadFacts
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.models.records import Severity
from vagus_faults.specs.cluster import CERTIFICATE_FAULTS
from vagus_faults.specs.hardware import HEAT

# The subject of a load spike whose tasks wait for a network file system.
BLOCKED: Final = "blocked"
# A room warms up slowly, and nodes get their certificates one by one. These faults get a multiple of all times but the
# first wait.
_SLOW_FAULTS: Final = (*HEAT, *CERTIFICATE_FAULTS)
_SLOW_FACTOR: Final = 12.0


class SharedFault(Struct, frozen=True, gc=False):
    """Identifies a fault apart from its node. `title` is the template of a machine's fault, if it is known."""

    kind: str
    state: str
    subject: str
    severity: Severity
    title: str = ""
    # True for a recurring fault between its occurrences.
    recurring: bool = False
    # The cluster shares no message with monitored nodes, because it would have to wait for them.
    is_peripheral: bool = False

    @property
    def is_of_surroundings(self) -> bool:
        """Whether the cause may be shared: the air, a power supply, a NAS, or the day of installation."""
        return self.state in (*_SLOW_FAULTS, "undervoltage") or (self.kind, self.subject) == ("load", BLOCKED)

    @property
    def slowness(self) -> float:
        return _SLOW_FACTOR if self.state in _SLOW_FAULTS else 1.0


class WaveMember(Struct, frozen=True, gc=False):
    """An incident's fault and nodes. `wave` is the same for incidents that were reported together, and otherwise 0."""

    fault: SharedFault
    nodes: tuple[str, ...]
    wave: int = 0


def _own_faults(view: IncidentReport) -> list[IncidentFault]:
    """Return the incident's faults without their obvious effects, such as the links of a node that is returning."""
    dead = {each.subject for each in view.faults.values() if each.state == LivenessState.DOWN}
    links = {key for key, each in view.faults.items() if each.kind in ("link", "stuck")}
    obvious = {key for key in links if not dead.isdisjoint(view.faults[key].link.pair)}
    return [each for key, each in view.faults.items() if not each.is_obvious and key not in obvious]


def member_of(view: IncidentReport) -> WaveMember | None:
    """Return the incident's fault and nodes, or None if the incident has more to report than one fault of its nodes."""
    if view.is_between_occurrences:
        return _recurring_member(view)
    cause, faults = view.cause, _own_faults(view)
    if not faults or view.moved or view.awaiting or view.restarts or cause.scope not in ("node", "site"):
        return None
    first = faults[0]
    if any(not each.is_cause or (each.kind, each.grade) != (cause.kind, first.grade) for each in faults):
        return None
    if cause.kind in ("liveness", "load"):
        nodes = tuple(sorted(each.subject for each in faults))
        is_blocked = isinstance(first.facts, LoadFacts) and first.facts.kinds[:1] == (BLOCKED,)
        return WaveMember(SharedFault(cause.kind, first.state, BLOCKED * is_blocked, view.severity), nodes)
    if cause.kind == "link" and cause.scope == "node":
        return WaveMember(SharedFault("link", first.grade, cause.path, view.severity), (cause.target,))
    if cause.kind == "machine" and len(faults) == 1:
        title = first.facts.spec.title if isinstance(first.facts, MachineFault) else ""
        fault = SharedFault("machine", first.state, as_fault(first.about).name, view.severity, title)
        return WaveMember(fault, (cause.target,))
    return None


def _recurring_member(view: IncidentReport) -> WaveMember | None:
    cause = view.cause
    nodes = tuple(sorted(each.subject for each in view.troubles if each.is_cause and each.kind == "liveness"))
    if view.drops_out and nodes:
        state = LivenessState.REBOOTED if view.keeps_rebooting else LivenessState.DOWN
        return WaveMember(SharedFault("liveness", state, "", view.severity, recurring=True), nodes)
    if cause.scope != "node" or not (view.is_about_machine or cause.kind in ("link", "load")):
        return None
    subject = view.troubles[0].name if view.is_about_machine else cause.path
    return WaveMember(SharedFault(cause.kind, cause.state, subject, view.severity, recurring=True), (cause.target,))
