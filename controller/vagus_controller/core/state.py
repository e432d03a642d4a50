"""What the API, the views, the forecasts and the history may read of the engine."""

from __future__ import annotations

from typing import Final, Protocol

from vagus_controller.config import Config
from vagus_controller.core.assessment.problem import Assessment
from vagus_controller.core.checks.orders import FleetChecks
from vagus_controller.core.detect.certificates.detector import CertificateDetector
from vagus_controller.core.detect.kubernetes.detector import KubernetesDetector
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.liveness.detector import LivenessDetector
from vagus_controller.core.detect.load.detector import LoadDetector
from vagus_controller.core.detect.machine.detector import MachineDetector
from vagus_controller.core.detect.quorum.detector import QuorumDetector
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.pauses import Pauses
from vagus_controller.core.failover.policy import FailoverPolicy, Situation
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.rosters import Rosters
from vagus_controller.core.incidents.account import Accountant
from vagus_controller.core.leader.leadership import Leadership
from vagus_controller.core.moves.drills import Drills
from vagus_controller.core.moves.plans import Plans
from vagus_controller.core.notifications.manager import IncidentManager
from vagus_controller.core.repair.restarts import Restarts

# Seconds between two updates of the state.
TICK_S: Final = 0.5


class ControllerState(Protocol):
    config: Config
    version: str
    started: float
    watching_since: float
    history_used: float
    history_lacks_space: bool
    fleet: Fleet
    rosters: Rosters
    observer: Verdict
    quorum_verdict: Verdict
    liveness: LivenessDetector
    links: LinkDetector
    quorum: QuorumDetector
    load: LoadDetector
    machines: MachineDetector
    cluster: KubernetesDetector
    certificates: CertificateDetector
    checks: FleetChecks
    leadership: Leadership
    failover: FailoverPolicy
    pauses: Pauses
    plans: Plans
    drills: Drills
    restarts: Restarts
    incidents: IncidentManager
    account: Accountant

    @property
    def assessment(self) -> Assessment: ...

    def situation(self, now: float) -> Situation: ...
