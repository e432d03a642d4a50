"""Finds the troubles that belong to the controller's loss of its line or its network.

The first links and nodes fail before the controller knows that it has lost contact. When contact returns, tunnels, etcd
and Kubernetes need some time to recover. A trouble that outlasts that time gets an incident of its own.
"""

from __future__ import annotations

from typing import Final

from vagus_controller.core.assessment.kinds import row_of
from vagus_controller.core.assessment.problem import nodes_of
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.verdict import LinkFacts
from vagus_controller.core.fleet.contact_loss import ContactLoss
from vagus_controller.core.incidents.scopes import IncidentCause, Trouble, own_cause
from vagus_controller.core.incidents.situation import FaultSituation
from vagus_faults.check_results import NO_ANSWER, TOGETHER_S, FailingCheck
from vagus_faults.specs.kubernetes_services import UNREADY_SERVICE

CONTROLLER: Final[IncidentCause] = own_cause(("controller", ""))
# Seconds that Tailscale gets to find its peers again, unless a trouble's own time is longer.
_TUNNELS_S: Final = 60.0
_NEED_NETWORK: Final = (
    *("kubernetes-api-failure", UNREADY_SERVICE, "failing-check"),
    *("dns-failure", "magicdns-failure", "no-coordination-server"),
)


def explains(situation: FaultSituation, trouble: Trouble, recovery_s: float) -> bool:
    """Return whether the trouble belongs to the controller's incident. It may need `recovery_s` to end after that."""
    if (blame := situation.blames.get(CONTROLLER)) is None:
        return False
    own = situation.blame_of.get(trouble.key)
    is_known = own is not None and own is not blame and own.is_announced
    if _needs_line(situation, trouble, max(recovery_s, _TUNNELS_S)):
        return blame.is_announced or is_known
    if _has_failed_with_line(situation, trouble, recovery_s):
        return blame.is_announced and not is_known
    if (loss := situation.fleet.contact_loss) is None or trouble.started_at < loss.since:
        return False
    if loss.ended_at is not None and not situation.is_before(loss.ended_at + max(recovery_s, _TUNNELS_S)):
        return False
    if is_known:
        # A node behind the controller's dead line seems to be dead until a second indicator has missed the line.
        return loss.is_own and trouble.key[0] == "liveness" and _needs_network(trouble, loss)
    return blame.is_announced and _needs_network(trouble, loss)


def _needs_line(situation: FaultSituation, trouble: Trouble, recovery_s: float) -> bool:
    """Return whether this is a link through Tailscale's relays that has failed with the line."""
    fleet, facts = situation.fleet, trouble.facts
    if not (isinstance(facts, LinkFacts) and facts.failed_relays) or trouble.started_at < fleet.line.down_since:
        return False
    return situation.is_before(fleet.offline_at + recovery_s)


def _has_failed_with_line(situation: FaultSituation, trouble: Trouble, recovery_s: float) -> bool:
    """Return whether this is a check of a device, such as the router, that stopped answering when the line did."""
    fleet, facts = situation.fleet, trouble.fault.facts if trouble.fault is not None else None
    if not isinstance(facts, FailingCheck) or facts.host or facts.failure not in NO_ANSWER:
        return False
    is_together = abs(trouble.started_at - fleet.line.noticed_at) <= TOGETHER_S
    return is_together and situation.is_before(fleet.offline_at + recovery_s)


def _needs_network(trouble: Trouble, loss: ContactLoss) -> bool:
    kind = trouble.key[0]
    if kind == "liveness":
        is_dead = trouble.state == LivenessState.DOWN and loss.ended_at is None
        is_silent = is_dead or trouble.state in (LivenessState.CUT_OFF, LivenessState.UNKNOWN)
        return is_silent and trouble.subject in loss.nodes
    if kind in ("link", "stuck"):
        return not loss.nodes.isdisjoint((*nodes_of(trouble.key), *trouble.relays))
    if kind == "quorum":
        return trouble.state != "lost" and not trouble.problems
    return row_of(kind).needs_network or (kind == "machine" and trouble.state in _NEED_NETWORK)
