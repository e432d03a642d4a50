"""Text that describes a link's status.

The text is built from states and measurements. An agent's own explanation of a state names probe internals, and differs
between releases, so it appears only in the evidence.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from vagus_controller.core.detect.link.impairments import Impairment, LinkMetrics
from vagus_controller.core.detect.link.reading import Reading
from vagus_controller.core.detect.link.status import (
    Condition,
    Confirmation,
    Defect,
    LinkStatus,
    MissingProof,
    Outage,
    ProofGap,
)
from vagus_controller.core.detect.link.tailnet_text import HIDDEN
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.models.labels import node_label
from vagus_controller.models.phrases import format_ms, join_and, join_limited, path_label, path_name
from vagus_controller.models.records import Severity
from vagus_protocol.durations import seconds
from vagus_protocol.messages import Link, LinkState, Relay
from vagus_protocol.usability import Usability

_THROUGH: Final = {Relay.DERP: "through a DERP relay", Relay.PEER_RELAY: "through a peer relay"}
_RIDING: Final = {Relay.RIDING_BACKUP: "over the backup network, so the two paths are not independent"}
_OUTAGES: Final = {
    Confirmation.AGREES: "neither end gets replies",
    Confirmation.AGREES_BY_PROBE: "neither end gets replies",
    Confirmation.SILENT: "{node} gets no replies, and {other} is not reporting",
    Confirmation.NEVER_ANSWERED: "{node} gets no replies, and {other} has never had one",
    Confirmation.AWAITED: "{node} gets no replies, and {other} has not confirmed that yet",
    Confirmation.NO_REPLY_SINCE: "{node} gets no replies from {other}",
    Confirmation.SUSPECTS: "{node} gets no replies, and {other} has begun to miss them too",
    Confirmation.SEES_LOSS: "{node} gets no replies, and {other} loses packets",
    Confirmation.GETS_REPLIES: "{node} gets no replies although {other} does, so look for a one-sided packet filter",
}
_PROOF_GAPS: Final = {
    ProofGap.NEVER_REPORTED: "{node} has not reported yet",
    ProofGap.OFFLINE: "{node} is offline",
    ProofGap.NO_LINK: "{node} reports no link to {peer} over {path}",
    ProofGap.SILENT: "{node} has not reported for {age}",
    ProofGap.NOT_UP: "{node} gets no replies from {peer}",
    ProofGap.NO_REPLY: "{node} has never had a reply from {peer}",
    ProofGap.OLD_REPLY: "{node} has had no reply from {peer} for {age}",
}
# The wording if both ends lack the same proof.
_SHARED_PROOF_GAPS: Final = {
    ProofGap.NEVER_REPORTED: "neither end has reported yet",
    ProofGap.OFFLINE: "both ends are offline",
    ProofGap.SILENT: "neither end is reporting",
    ProofGap.NOT_UP: "neither end gets replies",
    ProofGap.NO_REPLY: "neither end has had a reply yet",
}
# Phrases that follow a path's name to explain why it is unusable, as in "the overlay is down".
FAILURE: Final = {
    Usability.DEAD: "is down",
    Usability.DIVERTED: "is bypassed by another route",
    Usability.BLACK_HOLE: "drops large packets",
    Usability.BLOCKED: "blocks new connections",
}
# The same in the past tense, for the reason of a move, which is still shown after the fault has cleared.
_PAST_FAILURE: Final = {
    Usability.DEAD: "went down",
    Usability.DIVERTED: "was bypassed by another route",
    Usability.BLACK_HOLE: "dropped large packets",
    Usability.BLOCKED: "blocked new connections",
}
CONDITIONS: Final[dict[str, str]] = {
    Condition.UNKNOWN: "is in an unknown state",
    Condition.UP: "is up",
    Condition.HIDDEN: "is closed by the access rules",
    Condition.OVER_THRESHOLD: "exceeds a configured threshold",
    Condition.UNPROVEN: "has not answered yet",
    Condition.RIDING_BACKUP: "runs over the backup network",
    Condition.RELAYED: "goes through a relay",
    Condition.OVERLOADED: "is slowed by an overloaded node",
    Condition.REORDERING: "reorders packets",
    Condition.SLOW: "is slower than usual",
    Condition.DEGRADED: "loses packets",
    Condition.ONE_WAY_LOSS: "loses packets in one direction",
    Condition.BLOCKED: FAILURE[Usability.BLOCKED],
    Condition.BLACK_HOLE: FAILURE[Usability.BLACK_HOLE],
    Condition.DIVERTED: FAILURE[Usability.DIVERTED],
    Condition.ONE_WAY: "is down in one direction",
    Condition.DIRECT_BUT_DEAD: FAILURE[Usability.DEAD],
    Condition.DOWN: FAILURE[Usability.DEAD],
}
# Matches a command in backticks, or a word. A file path or a host name counts as one word.
_COMMAND_OR_WORD: Final = re.compile(r"`[^`]*`|\w+(?:[-./@]\w+)*")


def headline(link: LinkStatus) -> str:
    """Describe the link's present state in a short clause, such as "the overlay is down"."""
    return f"{path_name(link.path)} {FAILURE.get(link.usability) or CONDITIONS[link.condition]}"


def describe(link: LinkStatus, without: Iterable[str] = ()) -> tuple[str, str]:
    """Return the reason for a link's condition, in a long and a short form. `without` is passed to `obstacles`."""
    if link.outage is not None:
        reason = brief = _outage(link, link.outage)
    elif link.condition is Condition.UNKNOWN:
        reason, brief = "neither end is reporting", ""
    elif link.condition is Condition.HIDDEN:
        reason = brief = HIDDEN
    elif link.condition is Condition.UNPROVEN:
        waiting = [node for node, state in zip(link.pair, link.states, strict=True) if state is LinkState.UNKNOWN]
        reason = brief = (
            f"{node_label(waiting[0])} has had no reply yet" if len(waiting) == 1 else "neither end has had a reply yet"
        )
    else:
        reason, brief = _answering(link)
        silent = [node for node, state in zip(link.pair, link.states, strict=True) if state is None]
        reason += f", and {node_label(silent[0])} is not reporting" if silent else ""
    if not (obstacle_text := obstacles(link, without=without)):
        return reason, brief
    if link.condition is Condition.BLOCKED and link.defect and "ports-blocked" in link.defect.seen.link.obstacles:
        reason = "new connections fail"
    return f"{reason}. {obstacle_text}", brief if link.defect else obstacle_text


def unseen(node: str, *, starting: bool) -> str:
    if starting:
        return f"the agent on {node_label(node)} has just started"
    return f"it cannot be probed without the agent on {node_label(node)}"


def evidence(link: LinkStatus) -> tuple[str, ...]:
    """Describe both ends' reports. Ages count up to the newer report, so the text changes only with a message."""
    at = max((seen.at for seen in link.ends if seen is not None), default=link.at)
    return tuple(_report(node, seen, at) for node, seen in zip(link.pair, link.ends, strict=True))


def unproven(link: LinkStatus) -> str:
    """Explain why the link is not known to work, and add any cause that an agent has diagnosed."""
    if link.condition is Condition.HIDDEN:
        return HIDDEN
    gaps = [proof.gap for proof in link.missing]
    if len(gaps) == 2 and gaps[0] is gaps[1] and gaps[0] in _SHARED_PROOF_GAPS:
        reasons = [_SHARED_PROOF_GAPS[gaps[0]]]
    else:
        reasons = [_missing(link, proof) for proof in link.missing]
    if link.defect is not None:
        reasons.append(_defect(link, link.defect)[0])
    obstacle_text, detail = obstacles(link), ", and ".join(reasons)
    return f"{detail}. {obstacle_text}" if obstacle_text and detail else detail


def failure(link: LinkStatus) -> tuple[str, tuple[str, ...]]:
    """Describe how an unusable link failed: a clause in the past tense, and lines of evidence."""
    if link.outage is None:
        return past_failure(link.path, link.usability), (unproven(link),)
    reports = (f"{node}: {seen.link.reason}" for node, _, seen in _reporting_ends(link) if seen.link.reason)
    return past_failure(link.path, Usability.DEAD), (_outage(link, link.outage), *reports)


def past_failure(path: str, usability: Usability) -> str:
    return f"{path_name(path)} {_PAST_FAILURE[usability]}"


def first_symptom(link: LinkStatus) -> str:
    """Describe the first sign of failure on a link for which `is_failing` is true."""
    for node, seen in zip(link.pair, link.ends, strict=True):
        if seen is None:
            return f"{node_label(node)} is not reporting"
        if seen.link.state is LinkState.DOWN:
            # The end that notices first need not be the faulty one.
            return f"{path_name(link.path)} is down between {join_and(map(node_label, link.pair))}"
    return f"{headline(link)}: {unproven(link)}"


def impairments(figures: LinkMetrics, kinds: Iterable[Impairment], *, past: bool = False) -> str:
    """Describe a path's quality problems as a phrase to follow the path's name, such as "is relayed"."""
    if (current := figures.reading) is None:
        return "has not been measured"
    has, loses, is_ = ("had", "lost", "was") if past else ("has", "loses", "is")
    rtt = f"{has} a round trip of {format_ms(current.rtt_s)}"
    phrases = {
        Impairment.LOSS: f"{loses} {current.loss_60s:.1%} of its packets",
        Impairment.SLOW: f"{rtt} instead of the usual {format_ms(current.baseline_s or 0.0)}",
        Impairment.JITTER: f"{has} {format_ms(current.jitter_s)} of jitter",
        Impairment.RELAYED: f"{is_} relayed",
        Impairment.ETCD_TIMERS: f"{rtt} where etcd's timers tolerate {format_ms(figures.etcd_limit_s or 0.0)}",
    }
    return join_and(phrases[kind] for kind in kinds)


def reading(current: Reading | None) -> str:
    if current is None:
        return "not measured yet"
    loss = f"{current.loss_60s:.1%} lost in 60 s" + (", relayed" if current.relayed else "")
    usual = f" (usual {format_ms(current.baseline_s)})" if current.baseline_s is not None else ""
    return (
        f"round trip {format_ms(current.rtt_s)}{usual}, jitter {format_ms(current.jitter_s)}, {loss}, "
        f"99% of messages within {format_ms(current.reach_s)}"
    )


def _outage(link: LinkStatus, outage: Outage) -> str:
    if link.states != (LinkState.DOWN, LinkState.DOWN):
        node, other = _names(link, outage.end)
        loss = _one_way_loss(link) if outage.confirmation is Confirmation.SEES_LOSS else ""
        return loss or _OUTAGES[outage.confirmation].format(node=node, other=other)
    if link.figures.receiving_end is not None:
        receiver, sender = _names(link, link.figures.receiving_end)
        return f"packets from {receiver} to {sender} are lost, while the other direction works"
    if link.condition is Condition.DIRECT_BUT_DEAD:
        node, peer = next((node, peer) for node, peer, seen in _reporting_ends(link) if seen.link.relay is Relay.DIRECT)
        return f"neither end gets replies, although Tailscale on {node} reports a direct connection to {peer}"
    return _OUTAGES[Confirmation.AGREES]


def _answering(link: LinkStatus) -> tuple[str, str]:
    if link.defect is not None and link.defect.seen.link.path == link.path:
        return _defect(link, link.defect)
    figures, relay = link.figures, link.connection.tailscale_relay
    step = figures.step
    slow = f"the round trip rose from {format_ms(step[0])} to {format_ms(step[1])}" if step else ""
    degraded = _packet_loss(link)
    causes: list[str] = []
    match link.condition:
        case Condition.UP:
            reporting = [node for node, _, _ in _reporting_ends(link)]
            return "both ends see it up" if len(reporting) == 2 else f"{reporting[0]} sees it up", ""
        case Condition.SLOW:
            return f"{slow} without any loss, so the route has changed or a queue is filling up", slow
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
            late = "" if busy.lag_s is None else f" and an agent that lags by {busy.lag_s:.1f} s"
            load = f"load {busy.load:.0f} on {busy.cores} cores{late}"
            causes = [f"{node_label(busy.node)} responds slowly because it is overloaded, with {load}"]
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
    if link.condition is Condition.ONE_WAY_LOSS and causes[0]:
        degraded = ""
    parts = [part for part in (*causes, degraded, slow) if part]
    return ", and ".join(parts), parts[0]


def _defect(link: LinkStatus, defect: Defect) -> tuple[str, str]:
    (node, peer), seen = _names(link, defect.end), defect.seen
    if defect.usability is Usability.DIVERTED:
        brief = f"{node}'s traffic to {peer} is lost, because another route sends it to {seen.link.diverted_to}"
        return brief, brief
    if defect.usability is Usability.BLOCKED:
        ports = ", and ".join(
            f"from {a} to TCP port {join_limited(map(str, end.link.blocked_ports), 6)} on {b}"
            for a, b, end in _reporting_ends(link)
            if end.link.blocked_ports
        )
        brief = f"new connections are blocked {ports}"
        return brief, brief
    lasted = seconds((seen.link.large_lost_s or 0.0) + link.at - seen.at)
    return (
        f"full-size packets from {node} to {peer} have been lost for {lasted} while small ones pass, "
        "which is an MTU black hole. Check that the lines of both nodes carry packets of 1360 bytes. "
        "Without Tailscale, "
        f"lower the MTU of {node}'s interface for {path_label(link.path)} "
        "(`mtu` in [paths.tunnel] for vagus's own tunnel)",
        "full-size packets are lost",
    )


def _one_way_loss(link: LinkStatus) -> str:
    if (loss := link.figures.one_way_loss) is None:
        return ""
    source, target = _names(link, loss.source)
    return f"{loss.share:.0%} of packets from {source} to {target} are lost, and {loss.back:.0%} in the other direction"


def _missing(link: LinkStatus, missing: MissingProof) -> str:
    node, peer = _names(link, missing.end)
    return _PROOF_GAPS[missing.gap].format(node=node, peer=peer, path=path_name(link.path), age=seconds(missing.age_s))


def obstacles(link: LinkStatus, without: Iterable[str] = ()) -> str:
    """Return the causes that the agents have diagnosed, with their remedies, or "".

    `without` names the nodes whose tailscaled does not answer. Their obstacles follow from that, and have its remedy.
    """
    skipped = set(map(node_label, without))
    ends = ((node, seen.link.obstacle) for node, _, seen in _reporting_ends(link))
    quoted = [(node, obstacle) for node, obstacle in ends if obstacle and node not in skipped]
    return ". ".join(_quote(link, node, obstacle) for node, obstacle in quoted)


def _quote(link: LinkStatus, reporter: str, diagnosis: str) -> str:
    """Quote an agent, which knows no labels. Its commands keep the nodes' names.

    A name such as "backup" or "k3s" may also be a word of the diagnosis, so it is explained instead of replaced.
    """
    aliases: dict[str, None] = {}

    def relabel(match: re.Match[str]) -> str:
        word = match[0]
        if word not in link.pair or node_label(word) == word:
            return word
        if word.isalpha() or word == "k3s":
            aliases[f"{word} is {node_label(word)}"] = None
            return word
        return node_label(word)

    labelled = _COMMAND_OR_WORD.sub(relabel, diagnosis)
    return f"{reporter} reports{f' ({join_and(aliases)})' if aliases else ''}: {labelled}"


def _names(link: LinkStatus, end: int) -> tuple[str, str]:
    return node_label(link.pair[end]), node_label(link.pair[1 - end])


def _reporting_ends(link: LinkStatus) -> Iterator[tuple[str, str, LinkSeen]]:
    """Yield (node, peer, report) for each end of the link that is reporting."""
    return ((*_names(link, end), seen) for end, seen in enumerate(link.ends) if seen is not None)


def _packet_loss(link: LinkStatus) -> str:
    """Describe the packet loss that the degraded ends of the link measure, or return "" if neither is degraded."""
    losses = {
        node: _loss(seen.link)
        for node, seen, state in zip(link.pair, link.ends, link.states, strict=True)
        if seen is not None and state is LinkState.DEGRADED
    }
    if len(losses) == 2 and len(distinct := set(losses.values())) == 1:
        return f"each end {distinct.pop()}"
    return join_and(f"{node_label(node)} {loss}" for node, loss in losses.items())


def _loss(link: Link) -> str:
    share = link.loss_60s or link.loss_10s
    return f"measures {share:.0%} packet loss" if share and share >= 0.005 else "loses packets"


def _report(node: str, seen: LinkSeen | None, now: float) -> str:
    """Format one node's report of a link as a line of evidence."""
    if seen is None:
        return f"{node_label(node)}: no current report"
    link = seen.link
    parts = [f"{node_label(node)}: {link.state.value} for {seconds(link.since_s + now - seen.at)}"]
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
