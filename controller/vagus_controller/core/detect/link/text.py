"""Text that describes a link's status."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from vagus_controller.core.detect.link.impairments import Impairment, LinkMetrics
from vagus_controller.core.detect.link.reading import Reading
from vagus_controller.core.detect.link.status import (
    ANSWERING,
    Condition,
    Confirmation,
    Defect,
    LinkStatus,
    MissingProof,
    Outage,
    ProofGap,
)
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import format_ms, join_limited, path_name
from vagus_controller.models.records import Severity
from vagus_protocol.messages import Link, LinkState, Relay
from vagus_protocol.usability import Usability

_THROUGH: Final = {Relay.DERP: "through a DERP relay", Relay.PEER_RELAY: "through a peer relay"}
_RIDING: Final = {Relay.RIDING_BACKUP: "over the backup network, so the two paths are not independent"}
_CONFIRMATIONS: Final = {
    Confirmation.AGREES: "{other} agrees",
    Confirmation.AGREES_BY_PROBE: "{node} has the same report from {other}",
    Confirmation.SILENT: "{other} is silent",
    Confirmation.NEVER_ANSWERED: "{other} never had a reply",
    Confirmation.AWAITED: "waiting for {other} to confirm",
    Confirmation.NO_REPLY_SINCE: "{other} has had no reply since",
    Confirmation.SUSPECTS: "{other} suspects it",
    Confirmation.SEES_LOSS: "{other} sees it {state}{because}",
    Confirmation.GETS_REPLIES: "{other} sees it {state}: {node}'s probes or their replies are lost, "
    "but {other}'s are not; look for a packet filter on one side",
}
_PROOF_GAPS: Final = {
    ProofGap.NEVER_REPORTED: "{node} never reported",
    ProofGap.OFFLINE: "{node} is offline",
    ProofGap.NO_LINK: "{node} reports no link to {peer} over {path}",
    ProofGap.SILENT: "{node} has been silent for {age}",
    ProofGap.NOT_UP: "{node} sees {path} {state}",
    ProofGap.NO_REPLY: "{node} never had a reply from {peer} over {path}",
    ProofGap.OLD_REPLY: "{node} had its last reply over {path} {age} ago (limit {limit})",
}
# Phrases that follow a path's name to explain why it is unusable, as in "overlay is down".
FAILURE: Final = {
    Usability.DEAD: "is down",
    Usability.DIVERTED: "is bypassed by another route",
    Usability.BLACK_HOLE: "drops large packets",
    Usability.BLOCKED: "blocks new connections",
}
_CONDITIONS: Final = {
    Condition.UNKNOWN: "is in an unknown state",
    Condition.UP: "is up",
    Condition.OVER_THRESHOLD: "exceeds a configured threshold",
    Condition.UNPROVEN: "has not answered yet",
    Condition.RIDING_BACKUP: "runs over the backup network",
    Condition.RELAYED: "goes through a relay",
    Condition.OVERLOADED: "is slowed by an overloaded node",
    Condition.REORDERING: "reorders packets",
    Condition.SLOW: "is slower than usual",
    Condition.DEGRADED: "is degraded",
    Condition.ONE_WAY_LOSS: "loses packets in one direction",
    Condition.BLOCKED: FAILURE[Usability.BLOCKED],
    Condition.BLACK_HOLE: FAILURE[Usability.BLACK_HOLE],
    Condition.DIVERTED: FAILURE[Usability.DIVERTED],
    Condition.ONE_WAY: "is down in one direction",
    Condition.DIRECT_BUT_DEAD: FAILURE[Usability.DEAD],
    Condition.DOWN: FAILURE[Usability.DEAD],
}


def headline(link: LinkStatus) -> str:
    """Describe the link's present state in a short clause, such as "the overlay is down"."""
    return f"{path_name(link.path)} {FAILURE.get(link.usability) or _CONDITIONS[link.condition]}"


def describe(link: LinkStatus) -> tuple[str, str]:
    """Return the reason for a link's condition, in a long and a short form."""
    silent = [node for node, state in zip(link.pair, link.states, strict=True) if state is None]
    if link.outage is not None:
        reason, brief = _outage(link, link.outage)
    elif link.condition is Condition.UNKNOWN:
        reason, brief = "neither end reports", ""
    elif link.condition is Condition.UNPROVEN:
        waiting = (node for node, state in zip(link.pair, link.states, strict=True) if state is LinkState.UNKNOWN)
        reason = brief = f"{' and '.join(waiting)} never had a reply over it"
    else:
        reason, brief = _answering(link)
        reason += f"; {silent[0]} is silent" if silent else ""
    if not (obstacle_text := obstacles(link)):
        return reason, brief
    if link.condition is Condition.BLOCKED and link.defect and "ports-blocked" in link.defect.seen.link.obstacles:
        return f"probes pass, but {obstacle_text}", brief
    besides = link.condition in ANSWERING and link.condition is not Condition.RIDING_BACKUP and not link.defect
    return f"{reason}, {'but' if besides else 'because'} {obstacle_text}", brief if link.defect else obstacle_text


def evidence(link: LinkStatus) -> tuple[str, ...]:
    return tuple(_report(node, seen, link.at) for node, seen in zip(link.pair, link.ends, strict=True))


def unproven(link: LinkStatus) -> str:
    """Explain why the link is not known to work, starting with any cause that an agent has diagnosed."""
    reasons = [_missing(link, proof) for proof in link.missing]
    if link.defect is not None:
        reasons.append(_defect(link, link.defect)[0])
    obstacle_text, detail = obstacles(link), "; ".join(reasons)
    return f"{obstacle_text} ({detail})" if obstacle_text and detail else detail


def failure(link: LinkStatus) -> tuple[str, ...]:
    """Describe an unusable link: first a phrase to follow the path's name, then lines of evidence."""
    if link.outage is None:
        return FAILURE[link.usability], unproven(link)
    end, confirmation = link.outage
    reports = {node: f"{node}: {seen.link.reason}" for node, _, seen in _reporting_ends(link)}
    if confirmation is Confirmation.AGREES:
        return "is down at both ends", *reports.values()
    where = "at both ends" if confirmation is Confirmation.AGREES_BY_PROBE else f"according to {link.pair[end]}"
    return f"is down {where}", reports[link.pair[end]], _confirmation(link, link.outage)


def first_symptom(link: LinkStatus) -> str:
    """Describe the first sign of failure on a link for which `is_failing` is true."""
    for node, seen in zip(link.pair, link.ends, strict=True):
        if seen is None:
            return f"{node} is silent"
        if seen.link.state is LinkState.DOWN:
            return f"{link.path} is down at {node} ({seen.link.reason or 'no reason given'})"
    return f"{link.path} {FAILURE[link.usability]}: {unproven(link)}"


def impairments(figures: LinkMetrics, kinds: Iterable[Impairment]) -> str:
    """Describe a path's quality problems as a phrase to follow the path's name, such as "is relayed"."""
    if (current := figures.reading) is None:
        return "has not been measured"
    rtt = f"has a round trip of {format_ms(current.rtt_s)}"
    phrases = {
        Impairment.LOSS: f"loses {current.loss_60s:.1%} in 60 s",
        Impairment.SLOW: f"{rtt}, usually {format_ms(current.baseline_s or 0.0)}",
        Impairment.JITTER: f"has {format_ms(current.jitter_s)} of jitter",
        Impairment.RELAYED: "is relayed",
        Impairment.ETCD_TIMERS: (
            f"{rtt} between etcd members, whose timers tolerate {format_ms(figures.etcd_limit_s or 0.0)}"
        ),
    }
    return " and ".join(phrases[kind] for kind in kinds)


def reading(current: Reading | None) -> str:
    if current is None:
        return "not measured yet"
    loss = f"{current.loss_60s:.1%} lost in 60 s" + (", relayed" if current.relayed else "")
    usual = f" (usual {format_ms(current.baseline_s)})" if current.baseline_s is not None else ""
    return (
        f"round trip {format_ms(current.rtt_s)}{usual}, jitter {format_ms(current.jitter_s)}, {loss}: "
        f"99 of 100 messages within {format_ms(current.reach_s)}"
    )


def _outage(link: LinkStatus, outage: Outage) -> tuple[str, str]:
    both = link.states == (LinkState.DOWN, LinkState.DOWN)
    if both:
        # Describe the outage from the end that saw it first.
        start_times = [seen.at - seen.link.since_s for _, _, seen in _reporting_ends(link)]
        outage = Outage(start_times.index(min(start_times)), Confirmation.AGREES)
    node, seen = link.pair[outage.end], link.ends[outage.end]
    assert seen is not None
    duration = seconds(seen.link.since_s + link.at - seen.at)
    reason = f"{node} sees it down for {duration}{_because(seen.link)}; {_confirmation(link, outage)}"
    if outage.confirmation is Confirmation.SEES_LOSS and (loss := _one_way_loss(link)):
        return f"{loss}; {reason}", loss
    if both and link.figures.receiving_end is not None:
        receiver, sender = _names(link, link.figures.receiving_end)
        detail = (
            f"{receiver} receives from {sender}, but {sender} receives nothing: "
            f"packets from {receiver} to {sender} are lost"
        )
    elif both and link.condition is Condition.DIRECT_BUT_DEAD:
        node, peer = next((node, peer) for node, peer, seen in _reporting_ends(link) if seen.link.relay is Relay.DIRECT)
        detail = f"direct but dead: Tailscale on {node} reports {peer} as direct, but no probe gets through"
    else:
        return reason, f"{node} sees it down{_because(seen.link)}"
    return f"{reason}; {detail}", detail


def _confirmation(link: LinkStatus, outage: Outage) -> str:
    (node, other), remote = _names(link, outage.end), link.ends[1 - outage.end]
    state, because = (remote.link.state.value, _because(remote.link)) if remote is not None else ("", "")
    return _CONFIRMATIONS[outage.confirmation].format(node=node, other=other, state=state, because=because)


def _answering(link: LinkStatus) -> tuple[str, str]:
    if link.defect is not None and link.defect.seen.link.path == link.path:
        return _defect(link, link.defect)
    figures, relay = link.figures, link.connection.tailscale_relay
    slow = f"round trip {format_ms(figures.step[0])} → {format_ms(figures.step[1])}" if figures.step else ""
    degraded = "; ".join(
        f"{node} sees it degraded{_because(seen.link)}"
        for node, seen, state in zip(link.pair, link.ends, link.states, strict=True)
        if seen is not None and state is LinkState.DEGRADED
    )
    causes: list[str] = []
    match link.condition:
        case Condition.UP:
            reporting = [node for node, _, _ in _reporting_ends(link)]
            return "both ends see it up" if len(reporting) == 2 else f"{reporting[0]} sees it up", ""
        case Condition.SLOW:
            return f"{slow}, with no loss: the route changed, or a queue is filling up", slow
        case Condition.RELAYED if relay and link.severity is Severity.OK:
            causes = [f"it works {_THROUGH[relay]}"]
        case Condition.RELAYED | Condition.RIDING_BACKUP:
            phrases = _THROUGH if link.condition is Condition.RELAYED else _RIDING
            causes = [
                f"{a} reaches {b} {phrases[seen.link.relay]}"
                for a, b, seen in _reporting_ends(link)
                if seen.link.relay in phrases
            ]
        case Condition.OVERLOADED if busy := link.overload:
            late = "" if busy.lag_s is None else f", and its agent lags by {busy.lag_s:.1f} s"
            load = f"it reports load {busy.load:.0f} on {busy.cores} cores{late}"
            causes = [f"{busy.node} responds slowly because it is overloaded: {load}"]
        case Condition.ONE_WAY_LOSS:
            causes = [_one_way_loss(link)]
        case Condition.REORDERING if reordering := figures.reordering:
            source, target = _names(link, reordering.source)
            causes = [f"{reordering.share:.0%} of packets from {source} to {target} arrive out of order"]
        case Condition.OVER_THRESHOLD if figures.excess:
            loss, rtt_s = figures.excess
            above = [f"{loss[0]:.1%} lost in 60 s (threshold {loss[1]:.1%})"] if loss else []
            above += [f"round trip {format_ms(rtt_s[0])} (threshold {format_ms(rtt_s[1])})"] if rtt_s else []
            causes = [", ".join(above)]
    parts = [part for part in (*causes, degraded, slow) if part]
    return "; ".join(parts), parts[0]


def _defect(link: LinkStatus, defect: Defect) -> tuple[str, str]:
    (node, peer), seen = _names(link, defect.end), defect.seen
    if defect.usability is Usability.DIVERTED:
        brief = f"{node}'s traffic to {peer} is lost (route: {seen.link.diverted_to})"
        return f"probes pass, but {brief}", brief
    if defect.usability is Usability.BLOCKED:
        ports = ", nor ".join(
            f"from {a} to TCP port {join_limited(map(str, end.link.blocked_ports), 6)} on {b}"
            for a, b, end in _reporting_ends(link)
            if end.link.blocked_ports
        )
        brief = f"a firewall blocks new connections {ports}"
        return f"probes pass, but {brief}", brief
    lasted = seconds((seen.link.large_lost_s or 0.0) + link.at - seen.at)
    return (
        f"full-size packets from {node} to {peer} are lost while small ones pass, for {lasted}: an MTU black hole; "
        "check that the lines of both nodes carry packets of 1360 bytes. Without Tailscale, or with release 0.3, "
        f"lower the MTU of {node}'s interface for {link.path} (`mtu` in [paths.tunnel] for vagus's own tunnel)",
        "full-size packets are lost",
    )


def _one_way_loss(link: LinkStatus) -> str:
    if (loss := link.figures.one_way_loss) is None:
        return ""
    source, target = _names(link, loss.source)
    return f"{loss.share:.0%} lost from {source} to {target}, {loss.back:.0%} from {target} to {source}"


def _missing(link: LinkStatus, missing: MissingProof) -> str:
    (node, peer), seen = _names(link, missing.end), link.ends[missing.end]
    state = "" if seen is None else seen.link.state.value + (f" ({seen.link.reason})" if seen.link.reason else "")
    return _PROOF_GAPS[missing.gap].format(
        node=node, peer=peer, path=link.path, state=state, age=seconds(missing.age_s), limit=seconds(missing.limit_s)
    )


def obstacles(link: LinkStatus) -> str:
    return "; ".join(f"{node}: {seen.link.obstacle}" for node, _, seen in _reporting_ends(link) if seen.link.obstacle)


def _names(link: LinkStatus, end: int) -> tuple[str, str]:
    return link.pair[end], link.pair[1 - end]


def _reporting_ends(link: LinkStatus) -> Iterator[tuple[str, str, LinkSeen]]:
    """Yield (node, peer, report) for each end of the link that is reporting."""
    return ((*_names(link, end), seen) for end, seen in enumerate(link.ends) if seen is not None)


def _because(link: Link) -> str:
    return f": {link.reason}" if link.reason else ""


def _report(node: str, seen: LinkSeen | None, now: float) -> str:
    """Format one node's report of a link as a line of evidence."""
    if seen is None:
        return f"{node}: silent, or does not report it"
    link = seen.link
    parts = [f"{node}: {link.state.value} for {seconds(link.since_s + now - seen.at)}"]
    if link.reason:
        parts.append(link.reason)
    if link.relay is not None:
        parts.append(link.relay.value)
    if link.rtt_s is not None:
        parts.append(f"round trip {link.rtt_s * 1000:.0f} ms")
    if link.loss_60s is not None:
        parts.append(f"{link.loss_60s:.0%} lost in 60 s")
    if link.proven_s is not None:
        parts.append(f"last reply {seconds(link.proven_s + now - seen.at)} ago")
    return ", ".join(parts)
