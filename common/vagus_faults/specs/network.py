"""The faults of a node's own networking. Links have their own detector."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from shlex import quote
from typing import Any, Final, NamedTuple

from vagus_faults.observation import Observation
from vagus_faults.spec import LASTING, WARM_UP_S, WHILE_REPORTED, FaultSpec, Timing, always, never
from vagus_faults.specs.tailscale import current_gaps
from vagus_protocol import claims_text
from vagus_protocol.codec import MAX_FAILOVER_NODES
from vagus_protocol.durations import seconds
from vagus_protocol.health import weak_wifi_advice
from vagus_protocol.labels import node_label, node_labels
from vagus_protocol.messages import LinkState, RefusedClaim
from vagus_protocol.phrases import join_limited
from vagus_protocol.tailscale_gaps import justify_restart

# With systemd-resolved, /etc/resolv.conf lists only a local address, and the second file has the real servers.
_LIST_NAME_SERVERS: Final = "grep -s ^nameserver /etc/resolv.conf /run/systemd/resolve/resolv.conf"
_CONNTRACK_MAX: Final = "net.netfilter.nf_conntrack_max"
# Debian lacks the conntrack tool, and apt may be unable to connect until the table has room.
_CONNTRACK_REMEDY: Final = (
    f"run `sudo sysctl {_CONNTRACK_MAX}=$((2 * $(sudo sysctl -n {_CONNTRACK_MAX})))` to double the table until the "
    "next boot. Then `sudo apt-get install -y conntrack && sudo conntrack -L | tail` shows what fills it"
)
# The used shares of the conntrack table at which the fault begins and ends.
_CONNTRACK: Final = 0.9, 0.8
# Existing connections work without the coordination server, so an outage of fewer seconds needs no attention.
_COORDINATION_S: Final = 1800.0


class FalseClaim(NamedTuple):
    """An address or a network that the node may not use. `refused_by` names the nodes, or "" for the controller."""

    claim: RefusedClaim
    refused_by: tuple[str, ...]


class LeftOut(NamedTuple):
    """The nodes that have no backup, because the older nodes cannot take more links."""

    nodes: tuple[str, ...]


class FullConntrack(NamedTuple):
    used: float


class DnsFailure(NamedTuple):
    nodes: tuple[str, ...]
    # Whether tailscaled, which usually is the name server, does not answer either.
    tailscaled_silent: bool


class NoCoordination(NamedTuple):
    nodes: tuple[str, ...]


class Stalled(NamedTuple):
    """Repeated brief delays of the node's packets to `peers`. `wifi` is its Wi-Fi interface, or "" if it has none."""

    peers: tuple[str, ...]
    longest_s: float
    wifi: str


def nodes_without(seen: Observation, code: str, server: str, *, is_lost: bool) -> tuple[str, ...]:
    """Return all nodes that have lost a server that the fleet shares, if the fault belongs to this node."""
    if is_lost and seen.rules.ignores(server, [code]):
        # This node lists the fault as ignored, and leaves it to the other nodes to report their own loss.
        nodes_without(seen, code, server, is_lost=False)
        return (seen.node,)
    return seen.fleet.sharing(
        server, seen.node, seen.now, seen.trends.step_s, is_lost=is_lost, is_open=seen.is_open(code, server)
    )


def remaining_hold(server: str, hold_s: float) -> Callable[[Observation, str], float]:
    """Return the hold time for a node that takes over a shared fault, less the time that it has already waited.

    Some time always remains, because the nodes do not notice at the same moment that the server is back.
    """
    return lambda seen, _: max(hold_s - seen.fleet.waited_s(server, seen.node), LASTING.hold_s)


def follows_line(seen: Observation, code: str, subject: str) -> bool:
    """Return whether the home's dead line explains a condition. It does not explain a fault that was open before."""
    return seen.around.is_line_down and not seen.is_open(code, subject)


def other_nodes(nodes: tuple[str, ...]) -> str:
    return f"this also affects {join_limited(node_labels(nodes[1:]))}" if nodes[1:] else ""


def _refused(seen: Observation) -> Iterator[tuple[str, FalseClaim]]:
    if seen.refusals:
        claim = seen.refusals[0].claim
        yield "address", FalseClaim(claim, tuple(each.node for each in seen.refusals if each.claim == claim))


def _left_out(seen: Observation) -> Iterator[tuple[str, LeftOut]]:
    if nodes := nodes_without(seen, "left-out", "fleet-size", is_lost=seen.around.is_left_out):
        yield "fleet-size", LeftOut(nodes)


def _conntrack(seen: Observation) -> Iterator[tuple[str, FullConntrack]]:
    used = seen.system.conntrack_used if seen.system is not None else None
    if used is not None and used >= _CONNTRACK[seen.is_open("full-conntrack-table", "conntrack")]:
        yield "conntrack", FullConntrack(used)


def _no_dns(seen: Observation) -> Iterator[tuple[str, DnsFailure]]:
    """If all of the node's links are down too, their incident covers this."""
    report = seen.report
    is_lost = report.dns is False and {link.state for link in report.links} != {LinkState.DOWN}
    is_lost = is_lost and not follows_line(seen, "dns-failure", "dns")
    silent_path = report.tailscale.path if report.tailscale and report.tailscale.error else ""
    # A stuck tailscaled is this node's own fault, and must not stand for a name server that other nodes have lost.
    states = (link.state for link in report.links if link.path == silent_path)
    is_own = is_lost and (
        set(states) - {LinkState.UNKNOWN} == {LinkState.DOWN} or justify_restart(current_gaps(report))
    )
    nodes = nodes_without(seen, "dns-failure", "dns", is_lost=is_lost and not is_own)
    if nodes or is_own:
        yield "dns", DnsFailure(nodes or (seen.node,), bool(silent_path))


def _no_coordination(seen: Observation) -> Iterator[tuple[str, NoCoordination]]:
    """If all of Tailscale's links are down too, their incident covers this."""
    tailscale = seen.report.tailscale
    is_lost = (
        tailscale is not None
        and tailscale.offline
        and not follows_line(seen, "no-coordination-server", "tailscale")
        and {link.state for link in seen.report.links if link.path == tailscale.path} != {LinkState.DOWN}
    )
    if nodes := nodes_without(seen, "no-coordination-server", "tailscale", is_lost=is_lost):
        yield "tailscale", NoCoordination(nodes)


def _may_lack_coordination(seen: Observation, _subject: str) -> bool:
    state = seen.report.tailscale
    return state is not None and (state.offline or bool(state.error) or state.backend_state != "Running")


def _stalls(seen: Observation) -> Iterator[tuple[str, Stalled]]:
    if stalls := seen.fleet.stalls_caused_by(seen.node):
        longest_s = max(each.longest_s for each in stalls.values())
        yield "stalls", Stalled(tuple(sorted(stalls)), longest_s, seen.system.wifi if seen.system else "")


REFUSED_ADDRESS: Final = FaultSpec(
    code="refused-address",
    find=_refused,
    facts=FalseClaim,
    fixed_subject="address",
    is_hidden=never,
    timing=WHILE_REPORTED,
    title="refused address on {node}",
    recovery="the addresses of {node} are accepted",
    detail=lambda refusal: (
        f"{claims_text.describe(refusal.claim)} "
        f"(reported by {join_limited(node_label(node) or 'the controller' for node in refusal.refused_by)})"
    ),
    impact="its traffic may not fail over or arrive",
    remedy=lambda refusal: claims_text.remedy(refusal.claim),
    is_remedy_local=False,
    blocks_upgrade=True,
)

SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    REFUSED_ADDRESS,
    FaultSpec(
        code="left-out",
        find=_left_out,
        facts=LeftOut,
        fixed_subject="fleet-size",
        is_hidden=never,
        timing=WHILE_REPORTED,
        title="no room for {node} among the nodes that fail over",
        recovery="{node} has its peers",
        detail=lambda left_out: "; ".join(
            filter(None, (f"at most {MAX_FAILOVER_NODES} nodes can fail over", other_nodes(left_out.nodes)))
        ),
        impact="its traffic does not fail over",
        remedy=lambda _: (
            "Let this node only monitor, or remove another node. If monitored nodes still probe every pair, run "
            "`sudo vagusctl nodes peers few`"
        ),
        is_remedy_local=False,
        has_reminders=False,
    ),
    FaultSpec(
        code="full-conntrack-table",
        find=_conntrack,
        facts=FullConntrack,
        fixed_subject="conntrack",
        is_hidden=lambda seen, _: seen.system is None or seen.system.conntrack_used is None,
        title="the conntrack table is nearly full on {node}",
        recovery="the conntrack table on {node} has room again",
        detail=lambda table: f"it is {table.used:.0%} full",
        impact="new connections may time out",
        remedy=lambda _: _CONNTRACK_REMEDY,
        explains=dict.fromkeys(("failing-check", "kubernetes-api-failure", "dns-failure"), always),
    ),
    FaultSpec(
        code="dns-failure",
        find=_no_dns,
        facts=DnsFailure,
        fixed_subject="dns",
        is_hidden=lambda seen, _: not seen.report.dns,
        shorter_hold=lambda seen, _: math.inf if seen.around.is_line_in_doubt else None,
        title="DNS lookups fail on {node}",
        recovery="DNS lookups work again on {node}",
        detail=lambda dns: other_nodes(dns.nodes),
        remedy=lambda dns: (
            "run `sudo systemctl restart tailscaled`, because tailscaled does not answer either"
            if dns.tailscaled_silent
            else f"run `sudo tailscale dns status` and `{_LIST_NAME_SERVERS}`, and check those name servers"
        ),
        ends_with_repair=True,
        explains=dict.fromkeys(("failing-check", "kubernetes-api-failure", "no-coordination-server"), always),
    ),
    FaultSpec(
        code="no-coordination-server",
        find=_no_coordination,
        facts=NoCoordination,
        fixed_subject="tailscale",
        is_hidden=_may_lack_coordination,
        timing=Timing(hold_s=_COORDINATION_S),
        shorter_hold=remaining_hold("tailscale", _COORDINATION_S),
        title="Tailscale on {node} cannot reach its coordination server",
        recovery="Tailscale on {node} reaches its coordination server again",
        detail=lambda lost: other_nodes(lost.nodes),
        impact="Tailscale learns of no changes",
        remedy=lambda _: "run `tailscale status` and `tailscale netcheck`",
    ),
    FaultSpec(
        code="network-stalls",
        find=_stalls,
        facts=Stalled,
        fixed_subject="stalls",
        is_hidden=lambda seen, _: seen.trends.watched_s < WARM_UP_S,
        # The reports of other peers can shift the blame to another node, so wait for them before showing anything.
        timing=Timing(hold_s=240.0, notice_s=60.0, comes_and_goes=True),
        title="network stalls on {node}",
        recovery="the network stalls on {node} have ended",
        detail=lambda stalls: (
            f"packets to {join_limited(node_labels(stalls.peers))} are delayed by up to "
            f"{seconds(stalls.longest_s)} on all paths, "
            "without loss"
        ),
        remedy=lambda stalls: (
            f"Wi-Fi is the likely cause, so use a cable, or try `sudo iw dev {quote(stalls.wifi)} set power_save off`"
            if stalls.wifi
            else "check both ends for Wi-Fi, or for an upload that saturates the uplink"
        ),
        more_remedy=lambda seen, _: weak_wifi_advice(seen.system.wifi_signal_dbm if seen.system else None),
    ),
)
