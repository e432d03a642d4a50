"""Says what the person on call should do about an incident."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from vagus_controller.core.assessment import advice_text as advice
from vagus_controller.core.detect.link.status import DEAD
from vagus_controller.core.detect.link.tailnet_text import check_relays, renew_keys
from vagus_controller.core.detect.subject import as_fault
from vagus_controller.core.detect.verdict import (
    LoadFacts,
    awaiting_restart,
    common_site,
    expired_keys,
    lockouts_of,
    stuck_tailscaled,
    successor_of,
)
from vagus_controller.core.fleet import unprotected_text
from vagus_controller.core.incidents.impact_text import (
    etcd_facts,
    link_facts,
    sentences,
    subjects,
    unproven_ends,
)
from vagus_controller.core.incidents.report import IncidentFault, IncidentReport
from vagus_controller.models.labels import node_label, node_labels, site_label
from vagus_controller.models.phrases import (
    join_limited,
    limit_lines,
)
from vagus_protocol.path_names import is_tailscale_overlay

MAX_LISTED: Final = 8


def remedy(view: IncidentReport, fixes: Sequence[str] = ()) -> str:
    """Return the advice for the "To do" line of a notification. `fixes` are diagnoses that could end the outage."""
    faults = sorted(view.faults.values(), key=lambda item: (not item.in_use, not item.is_cause))
    if not faults:
        return ""
    own = [item for item in faults if not item.is_obvious]
    if any(item.is_cause and item.state == "node down" for item in faults):
        # The services that died with a node have no log to read.
        own = [item for item in own if item.kind != "machine"]
    links = list(link_facts(item for item in own if item.is_cause))
    if not all(each.failed_relays for each in links):
        # A relay that only some of the failed links use is not their cause.
        relay_checks = {check_relays(each.failed_relays) for each in links if each.failed_relays}
        own = [item for item in own if item.facts.remedy not in relay_checks]
    # What blocks a failover comes first, because ending that restores the traffic.
    held = (item for item in own if item.kind == "stuck" and item.subject not in view.awaiting)
    blocked = next((item.facts.remedy for item in held if item.facts.remedy), "")
    diagnosed = (item for item in _without_repeated_restarts(own) if item.kind != "stuck")
    keys = expired_keys(item.facts for item in own)
    remedies = (
        renew_keys(keys) if keys[1:] and expired_keys([item.facts]) else item.facts.remedy for item in diagnosed
    )
    known = list(dict.fromkeys(filter(None, remedies)))
    known = [each for each in known if each not in fixes]
    # The remedy for a machine's heat does not replace the advice about the load that causes it.
    is_diagnosed = any(
        item.facts.remedy and item.kind != "stuck" and (item.is_cause or item.kind != "machine") for item in own
    )
    is_diagnosed = is_diagnosed or any(item.facts.remedy in fixes or stuck_tailscaled(item.facts) for item in own)
    if {bool(successor_of(item.facts)) for item in own if item.kind == "liveness"} == {True, False}:
        # One board's new card does not explain the other silent nodes.
        is_diagnosed = False
    etcd = etcd_facts(view)
    explained = any(item.facts.remedy for item in own if item.kind not in ("link", "stuck"))
    stopped = ""
    if etcd.stopped and not explained:
        stopped = advice.start_etcd(join_limited(node_labels(etcd.stopped)), is_k3s=etcd.is_k3s)
    if stopped and {each.subject for each in view.troubles if each.kind == "liveness" and each.over} >= {*etcd.stopped}:
        stopped = f"after a boot, etcd may need a few minutes. If it stays down, {stopped}"
        is_diagnosed = is_diagnosed or not subjects(faults, "liveness", "node down")
    at_risk = bool(subjects(faults, "quorum", "at-risk"))
    is_left_running = etcd.has_running_member and (view.quorum_lost or view.cause.kind == "quorum")
    calm = view.traffic_flows and all(
        item.kind == "link" and item.measured and not (item.in_use or item.is_obvious) for item in faults
    )
    calm = calm and not any(lockouts_of(item.facts) or awaiting_restart(item.facts) for item in faults)
    return sentences(
        view,
        advice.NOT_URGENT * (calm and not unproven_ends(faults) and not view.awaiting),
        advice.approve(view.awaiting) if view.awaiting else "",
        blocked,
        *map(unprotected_text.remedy, view.lost[:1]),
        stopped,
        *limit_lines(list(fixes), MAX_LISTED),
        "" if is_diagnosed else _check(view, faults),
        *limit_lines(known, 3),
        advice.KEEP_MEMBERS * (not explained and (at_risk or is_left_running)),
    )


def _without_repeated_restarts(faults: Sequence[IncidentFault]) -> Iterator[IncidentFault]:
    """Skip a link between two stuck tailscaled daemons, and a node's DNS, if other links already have their advice."""
    nodes_stuck = {node for fault in faults for node in stuck_tailscaled(fault.facts)}
    faults = [
        fault for fault in faults if fault.state != "dns-failure" or as_fault(fault.about).node not in nodes_stuck
    ]
    stuck = [stuck_tailscaled(fault.facts) for fault in faults]
    covered = {nodes[0] for nodes in stuck if len(nodes) == 1}
    return (fault for fault, nodes in zip(faults, stuck, strict=True) if len(nodes) < 2 or not covered >= set(nodes))


def _check(view: IncidentReport, faults: list[IncidentFault]) -> str:
    """Return advice on how to find the incident's cause. This is the fallback if no detector suggests a fix."""
    causes = [item for item in faults if item.is_cause] or faults
    first = causes[0]
    alike = [item for item in causes if (item.kind, item.grade) == (first.kind, first.grade)]
    same = [item.subject for item in alike]
    reason = reason_of(view, first)
    match first.kind:
        case "liveness" if view.keeps_rebooting and first.state == "rebooted":
            return view.advice
        case "liveness" if view.cause.scope == "apart" and same[1:] and first.state in ("node down", "rebooted"):
            return advice.shared(same, network=first.state == "node down")
        case "liveness":
            is_site = view.cause.scope == "site" and not any(each.is_cause and each.over for each in view.troubles)
            place = site_label(view.cause.target) if is_site else join_limited(node_labels(same))
            return advice.liveness(first.state, place, first.subject) or f"check {node_label(first.subject)}: {reason}"
        case "stuck" if first.state in ("needs-approval", "forwarding-cut"):
            return ""
        case "link" | "stuck":
            isolated = [(node, node) for item in causes for node in item.isolated]
            pairs = isolated or [item.link.pair for item in alike]
            is_wide = view.cause.scope in ("node", "site", "fleet")
            ports = dict(port for facts in link_facts(causes) for port in facts.public_ports if is_wide)
            tailscale = first.state in DEAD and is_tailscale_overlay(view.cause.path)
            _, suspects = common_site(link_facts(causes))
            return advice.link(pairs, tailscale=tailscale, public_ports=ports, suspects=suspects)
        case "controller":
            return advice.CONTROLLER
        case "quorum":
            return "" if etcd_facts(view).stopped else advice.QUORUM
        case "load" if all(isinstance(item.facts, LoadFacts) and item.facts.subsiding for item in causes):
            return f"the load has dropped. If it rises again, reduce the work on {join_limited(node_labels(same))}"
        case "load":
            facts = first.facts
            is_workload = isinstance(facts, LoadFacts) and facts.is_lasting and facts.kinds[0] in ("process", "cpu")
            return advice.load(join_limited(node_labels(same)), may_be_intended=is_workload)
    # For all other causes, the detector's reason ends with advice on how to fix the problem.
    return f"on {node_label(first.subject)}, {reason}"


def reason_of(view: IncidentReport, fault: IncidentFault) -> str:
    return next((each.reason for each in view.troubles if (each.kind, each.subject) == (fault.kind, fault.subject)), "")
