"""Decides what a machine fault has caused on its node, using the checks' `explains` column, and what has caused it."""

from __future__ import annotations

from collections.abc import Iterable

from vagus_controller.core.detect.link.status import UNUSABLE
from vagus_controller.core.detect.machine.fault import explains
from vagus_controller.core.detect.verdict import LoadFacts, awaiting_restart, stuck_tailscaled
from vagus_controller.core.incidents.scopes import Trouble
from vagus_faults.check_names import named
from vagus_faults.check_results import FAILING_CHECK
from vagus_faults.spec import ETCD_MEMBER, LASTING, NOT_READY, THRASHING_LOAD
from vagus_faults.specs.hardware import HEAT
from vagus_faults.specs.memory import OUT_OF_MEMORY
from vagus_faults.specs.mounts import SERVICE_FAULTS
from vagus_faults.specs.network import DnsFailure
from vagus_faults.specs.tailscale import BROKEN_TAILSCALE, is_failed_tailscaled
from vagus_protocol.messages import UnreadyService


def can_cause(cause: Trouble, effect: Trouble) -> bool:
    """Return whether `cause` explains `effect`, which is a fault or the NotReady Node of the same machine."""
    if cause.fault is None or cause is effect:
        return False
    if is_out_of_memory(effect) and cause.state == "low-memory":
        # A leak can keep the memory low for hours before the kernel kills something.
        return cause.started_at < effect.started_at - LASTING.hold_s
    code, subject = (effect.state, effect.fault.subject) if effect.fault is not None else (NOT_READY, "")
    facts = effect.fault.facts if effect.fault is not None else None
    return explains(cause.fault, code, subject, facts, effect.started_at - cause.started_at)


def only_coincides(cause: Trouble, effect: Trouble) -> bool:
    """Return whether nothing but the time of its start links a failed service or container to a lost disk."""
    if cause.fault is None or effect.fault is None or not cause.fault.spec.takes_data_away:
        return False
    is_related = cause.fault.spec.explains.get(effect.state)
    is_known = is_related is not None and is_related(cause.fault.subject, named(effect.fault.subject))
    return effect.state in SERVICE_FAULTS and effect.state != FAILING_CHECK and not is_known


def may_follow_tailscaled(trouble: Trouble) -> bool:
    return trouble.state == "dns-failure" or (trouble.fault is not None and is_failed_tailscaled(trouble.fault.facts))


def follows_tailscaled(link: Trouble, fault: Trouble) -> bool:
    """Return whether a stuck tailscaled, which usually is the node's name server, explains both problems."""
    return fault.subject in stuck_tailscaled(link.facts) and fault.started_at >= link.started_at - LASTING.hold_s


def has_cut_link(broken: Trouble, link: Trouble) -> bool:
    """Return whether a link failed when Tailscale's routing broke, as it does where vagus supplies no address."""
    return link.state in UNUSABLE and abs(broken.started_at - link.started_at) <= LASTING.hold_s


def lost_nodes(trouble: Trouble) -> tuple[str, ...]:
    """Return the nodes whose failure has left a Kubernetes Service without a ready pod."""
    facts = trouble.fault.facts if trouble.fault is not None else None
    return facts.lost_nodes if isinstance(facts, UnreadyService) else ()


def awaits_repair(effect: Trouble, troubles: Iterable[Trouble]) -> bool:
    """Return whether vagus is about to restart the tailscaled behind `effect`. `troubles` share its incident."""
    if effect.fault is None or is_heat(effect) or effect.state == BROKEN_TAILSCALE:
        return False
    # One node's DNS fault stands for all nodes without DNS, and the others may have a different cause.
    nodes = effect.fault.facts.nodes if isinstance(effect.fault.facts, DnsFailure) else (effect.subject,)
    # The alert about the links has already said that the unit has failed, whether or not vagus starts it.
    covered = stuck_tailscaled if is_failed_tailscaled(effect.fault.facts) else awaiting_restart
    return {node for each in troubles if each.ended_at is None for node in covered(each.facts)} >= set(nodes)


def can_stop_etcd(trouble: Trouble) -> bool:
    if trouble.fault is None or (is_related := trouble.fault.spec.explains.get(ETCD_MEMBER)) is None:
        return False
    return is_related(trouble.fault.subject, "")


def can_cause_load(cause: Trouble, load: Trouble) -> bool:
    if cause.fault is None or not (isinstance(load.facts, LoadFacts) and load.facts.kinds[:1] == ("memory",)):
        return False
    later_s = load.started_at - cause.started_at
    return explains(cause.fault, THRASHING_LOAD, "", None, later_s)


def is_out_of_memory(trouble: Trouble) -> bool:
    return trouble.state == OUT_OF_MEMORY


def is_heat(trouble: Trouble) -> bool:
    return trouble.state in HEAT
