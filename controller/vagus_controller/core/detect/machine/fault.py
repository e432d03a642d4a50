"""Defines a machine fault, and the key that identifies it in assessments and incidents."""

from __future__ import annotations

import math
from typing import Any, Final, Protocol

from vagus_controller.core.detect.machine.variants import variant_of
from vagus_controller.core.detect.verdict import RepairableFacts
from vagus_faults.check_names import named
from vagus_faults.check_results import FailingCheck
from vagus_faults.observation import RepairNote
from vagus_faults.spec import LASTING, FaultSpec
from vagus_faults.specs.mounts import SERVICE_FAULTS
from vagus_faults.specs.service_checks import ExpiringHttpsCertificate, UnwatchedChecks
from vagus_faults.specs.services import FailedUnit
from vagus_protocol.metrics import SENSORS

# The states of the verdict that ends a fault. It is "well" if the machine has no other fault, and "recovered" if it
# has. The others are no recoveries: a rule ended the fault, it has turned into one that a rule ignores, or it continues
# under its subject's name.
WELL, RECOVERED, IGNORED, EASED, REPLACED = "well", "recovered", "ignored", "eased", "replaced"
# The condition continues, but now counts as usual.
ACCEPTED: Final = "accepted"
# The owner has removed or changed the fault's subject.
REMOVED: Final = "removed"
# A boot has erased the evidence of the fault.
FORGOTTEN: Final = "forgotten"
# A stopped server and its failing check are noticed within this many seconds of each other.
_SAME_TIME_S: Final = 90.0
# A fault counts as the result of another if it began at most this many seconds after it. A disk that stays full must
# not hide every later fault.
_EFFECT_WITHIN_S: Final = 1800.0
# The faults that releases before 0.7 named by their code alone, with the subjects that they have now.
CODE_ONLY: Final = {
    "undervoltage": "power",
    "thermal-throttling": "temperature",
    "high-temperature": "temperature",
    "low-memory": "memory",
    "out-of-memory": "oom",
    "network-stalls": "stalls",
    "refused-address": "address",
    "unwritable-disk": "agent-state",
    "unresponsive-device": "",
    **{sensor.state: sensor.name for sensor in SENSORS},
}


class MachineFault(RepairableFacts, frozen=True, gc=False, kw_only=True):
    """One fault of one machine, as the facts of its verdict.

    `facts` has the type that `spec` names. It is None if only the fault's incident survived a restart of the
    controller. `at_joining` is true if the node already had the fault when it joined the fleet. `is_hidden` is true
    while the fault cannot be checked.
    """

    node: str
    spec: FaultSpec[Any]
    subject: str
    facts: object
    at_joining: bool = False
    is_hidden: bool = False
    repair: RepairNote | None = None
    # The number of errors that the owner ignored, if there are far more now.
    risen_from: int | None = None
    more_remedy: str = ""

    @property
    def outline(self) -> object:
        return super().outline, self.is_hidden

    @property
    def is_elsewhere(self) -> bool:
        """Whether the fault concerns a service that is not known to run on the node, which only holds the fault."""
        if isinstance(self.facts, FailingCheck):
            return self.facts.host != self.node or not self.node
        return isinstance(self.facts, ExpiringHttpsCertificate | UnwatchedChecks)

    @property
    def variant(self) -> str:
        return variant_of(self.spec.code, self.facts, has_risen=self.risen_from is not None)


def fault_id(spec: FaultSpec[Any], subject: str) -> str:
    return f"{spec.family}:{subject}"


class Cause(Protocol):
    @property
    def spec(self) -> FaultSpec[Any]: ...
    @property
    def subject(self) -> str: ...
    @property
    def facts(self) -> object: ...


def explains(fault: Cause, code: str, subject: str, facts: object, later_s: float) -> bool:
    """Return whether a fault can have caused the fault (`code`, `subject`), which began `later_s` seconds after it.

    The agent reads some things only now and then, so an effect can be seen shortly before its cause. `facts` are
    those of the effect.
    """
    cause = fault.spec
    # A scheduled job is not a server, so its failure does not explain a failing check.
    stops_a_server = cause.stops_a_server and not (isinstance(fault.facts, FailedUnit) and fault.facts.is_job)
    if stops_a_server and isinstance(facts, FailingCheck) and facts.is_local and abs(later_s) <= _SAME_TIME_S:
        return True
    is_local = not isinstance(facts, FailingCheck) or facts.is_local
    if cause.takes_data_away and code in SERVICE_FAULTS and is_local and abs(later_s) <= _SAME_TIME_S:
        return True
    if cause.code == "dns-failure" and isinstance(facts, FailingCheck) and facts.note.address:
        return False
    is_related = cause.explains.get(code)
    is_in_time = -LASTING.hold_s <= later_s <= (math.inf if cause.has_late_effects else _EFFECT_WITHIN_S)
    return is_related is not None and is_related(fault.subject, named(subject)) and is_in_time
