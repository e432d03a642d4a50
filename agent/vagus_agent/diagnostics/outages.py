"""Explains the links that do not answer: what is down, what Tailscale reports about it, and what to try. Does no I/O.

Peers with the same symptom and the same cause share one finding.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from vagus_agent.config import Config, PathConfig, Peer
from vagus_agent.diagnostics.checks.remedies import AGENT_LOG, CHECK_COORDINATION, RESTART_TAILSCALED, TAILSCALE_LOGIN
from vagus_agent.diagnostics.checks.table import find_for_link
from vagus_agent.diagnostics.finding import Finding
from vagus_agent.diagnostics.model import ANSWERING_STATES, HostFacts
from vagus_agent.links.obstacle import Obstacle
from vagus_agent.overlay.checks import TailscalePeer, TailscaleView
from vagus_protocol.messages import Relay, Repair
from vagus_protocol.path_names import path_name
from vagus_protocol.phrases import join_names

# These obstacles harm traffic but let probes pass, so they cannot explain why a link does not answer.
_NOT_CAUSES: Final = frozenset(
    {
        *("shared-path", "small-mtu", "address-misplaced", "family-missing"),
        *("conntrack-refused", "prefix-overlap", "rule-before-ours", "misrouted", "traffic-diverted"),
        *("route-refused", "network-captured"),
    }
)


class _Symptom(NamedTuple):
    path: PathConfig
    answered_before: bool
    # The path that the traffic uses now, or "" if that is unknown.
    current: str
    # The remedy of the obstacle that probably causes the symptom, or "".
    remedy: str


def find(config: Config, facts: HostFacts, tailscale: TailscaleView | None) -> Iterator[Finding]:
    """Yield a problem for each outage. `tailscale` is None if tailscaled does not answer, or is not configured."""
    unreachable: list[Peer] = []
    affected: dict[_Symptom, list[Peer]] = {}
    causes: dict[_Symptom, Obstacle | None] = {}
    for peer in config.peers:
        links = [(path, facts.agent.link(peer, path)) for path in config.paths_to(peer)]
        silent = [(path, link) for path, link in links if link.state not in ANSWERING_STATES and not link.hidden]
        if any(link not in facts.agent.links for _, link in links):
            continue  # The agent runs with older settings, which the doctor reports separately.
        if len(silent) == len(links):
            unreachable.append(peer)
            continue
        current = next((path.name for path, link in links if link.current), "")
        for path, link in silent:
            obstacles = find_for_link(config, peer, path, facts)
            cause = next((obstacle for obstacle in obstacles if obstacle.code not in _NOT_CAUSES), None)
            symptom = _Symptom(path, link.proven_s is not None, current, cause.remedy if cause else "")
            affected.setdefault(symptom, []).append(peer)
            causes.setdefault(symptom, cause)
    repair = facts.agent.repair
    if unreachable:
        yield _with_stuck_tailscaled(_unreachable(config, unreachable, facts, tailscale), repair)
    for symptom, peers in affected.items():
        finding = _path_down(config, symptom, peers, causes[symptom], tailscale, facts.agent.only_relays)
        is_tailscale = config.tailscale is not None and config.tailscale.path == symptom.path.name
        yield _with_stuck_tailscaled(finding, repair) if is_tailscale else finding


def _with_stuck_tailscaled(finding: Finding, repair: Repair | None) -> Finding:
    """Name tailscaled as the cause if it has lost its peers, or carries nothing."""
    if repair is not None and repair.carries_nothing:
        cause = "`tailscale ping` gets replies, but nothing passes through the tunnels, whatever the access rules say."
        remedy = f"{RESTART_TAILSCALED} on this node. If that does not help, do the same on the other end"
        return replace(finding, remedy=remedy, evidence=(cause, *finding.evidence))
    if repair is None or repair.symptom != "no-peers":
        return finding
    cause = "This node's tailscaled has lost its list of peers."
    remedy = f"{RESTART_TAILSCALED} on this node. If the peers are still missing, check the tailnet's access rules"
    return replace(finding, remedy=remedy, evidence=(cause, *finding.evidence))


def _unreachable(config: Config, peers: Sequence[Peer], facts: HostFacts, tailscale: TailscaleView | None) -> Finding:
    names = _names(peers)
    remedy = (
        f"check the power and network of {names}. If those are fine, run `sudo systemctl restart vagus-agent` "
        f"there, and check that both firewalls allow UDP port {config.probe.port}"
    )
    if len(peers) == len(config.peers) > 1:
        remedy = (
            "no peer answers, so check this node's own internet connection, and that its firewall allows UDP port "
            f"{config.probe.port}"
        )
    text = f"{names} {'is' if len(peers) == 1 else 'are'} unreachable on every path"
    evidence = tuple(_describe_tailscale(config, peers, tailscale))
    obstacles = (each for path in config.paths_to(peers[0]) for each in find_for_link(config, peers[0], path, facts))
    if cause := next((each for each in obstacles if each.code == "tailscale-address-differs"), None):
        evidence = (f"Other nodes may refuse this node, because {cause.text}.", *evidence)
        remedy = cause.remedy
    return Finding("problem", "peers", text, remedy, "peer-unreachable", evidence, explained_by=_own_causes(cause))


def _path_down(
    config: Config,
    symptom: _Symptom,
    peers: Sequence[Peer],
    cause: Obstacle | None,
    tailscale: TailscaleView | None,
    only_relays: Mapping[str, str],
) -> Finding:
    path, first = symptom.path, peers[0]
    is_tailscale = config.tailscale is not None and config.tailscale.path == path.name
    state = "is down" if symptom.answered_before else "has not answered since the agent started"
    text = f"{path_name(path.name)} to {_names(peers)} {state}"
    evidence = []
    if symptom.current == path.name:
        pair = "--".join(sorted((config.node, first.name)))
        evidence.append(
            f"Traffic has not moved. On the controller, `sudo vagusctl why {pair}` shows what blocks the move."
        )
    elif symptom.current:
        evidence.append(
            f"Traffic uses {path_name(symptom.current)}, so {first.name} is reachable at {_address(first)}."
        )
    if cause is not None:
        evidence.append(f"The probable cause is that {cause.text}.")
    if is_tailscale:
        evidence += _describe_tailscale(config, peers, tailscale)
    if cause is not None:
        remedy = cause.remedy
    elif is_tailscale:
        remedy = _tailscale_remedy(config, peers, tailscale, only_relays)
    else:
        remedy = _tunnel_remedy(config, symptom, peers)
    return Finding(
        "problem", f"path {path.name}", text, remedy, "path-down", tuple(evidence), explained_by=_own_causes(cause)
    )


def _own_causes(known: Obstacle | None) -> tuple[str, ...]:
    """Return the faults of this machine that can silence a link, unless the cause is already known."""
    return ("full-conntrack-table",) if known is None else ()


def _tunnel_remedy(config: Config, symptom: _Symptom, peers: Sequence[Peer]) -> str:
    remedy = (
        f"check that the interface of {path_name(symptom.path.name)} is up on {_names(peers)}, where {AGENT_LOG} "
        "shows any cause that the agent found"
    )
    if symptom.answered_before:
        return f"{remedy}. If it shows none, the network between the nodes is probably at fault"
    return f"{remedy}. Both firewalls must allow UDP port {config.probe.port} on that interface"


def _describe_tailscale(config: Config, peers: Sequence[Peer], tailscale: TailscaleView | None) -> Iterator[str]:
    if config.tailscale is None:
        return
    if tailscale is None:
        yield f"tailscaled does not respond at {config.tailscale.socket}."
        return
    if tailscale.state != "Running":
        yield f"Tailscale reports its state as {tailscale.state}."
    else:
        yield f"Tailscale is running, and reports this node as {'online' if tailscale.online else 'offline'}."
    if tailscale.shields_up:
        yield "Tailscale blocks incoming connections to this node (--shields-up)."
    yield from (f"Tailscale warns: {warning}" for warning in tailscale.health)
    by_state: dict[str, list[Peer]] = {}
    # A stopped or offline Tailscale still lists its peers, but with stale data.
    for peer in peers if tailscale.state == "Running" and tailscale.online else ():
        by_state.setdefault(_describe_peer(tailscale.peers.get(peer.name)), []).append(peer)
    yield from (sentence.format(_names(same)) for sentence, same in by_state.items())


def _describe_peer(peer: TailscalePeer | None) -> str:
    """Return a sentence with a placeholder for the names of the peers."""
    if peer is None:
        return "Tailscale has no route to {}."
    if peer.expired:
        return "Tailscale reports an expired key for {}."
    if not peer.online:
        return "Tailscale reports {} as offline."
    connection = {Relay.IDLE: "but not connected", Relay.DERP: "and relayed", Relay.PEER_RELAY: "and relayed"}
    return f"Tailscale reports {{}} as online {connection.get(peer.relay, 'and directly connected')}."


def _tailscale_remedy(
    config: Config, peers: Sequence[Peer], tailscale: TailscaleView | None, only_relays: Mapping[str, str]
) -> str:
    if tailscale is None or tailscale.state not in ("Running", "NoState"):
        return RESTART_TAILSCALED
    if tailscale.shields_up:
        return "run `sudo tailscale set --shields-up=false`"
    if not tailscale.online:
        return CHECK_COORDINATION
    known = [(peer, tailscale.peers[peer.name]) for peer in peers if peer.name in tailscale.peers]
    if missing := [peer for peer in peers if peer.name not in tailscale.peers]:
        return (
            f"on {_names(missing)}, check with `tailscale status` that the node is logged in. In Tailscale's admin "
            "console, check that its routes are advertised and approved, and that the access rules include both nodes"
        )
    if expired := [peer for peer, status in known if status.expired]:
        return f"on {_names(expired)}, {TAILSCALE_LOGIN}"
    if offline := [peer for peer, status in known if not status.online]:
        return (
            f"on {_names(offline)}, run `tailscale status` and follow its advice. If it gives none, run "
            "`sudo systemctl restart tailscaled` there"
        )
    if all(peer.name in only_relays for peer in peers):
        relays = join_names(sorted({only_relays[peer.name] for peer in peers}))
        return (
            f"check {relays}, without which Tailscale has never reached {_names(peers)}. Run `tailscale netcheck` on "
            f"both ends to see which relays they reach. If `tailscale ping {_address(peers[0])}` gets a reply, allow "
            f"UDP port {config.probe.port} in Tailscale's access rules and in both firewalls"
        )
    # A fault that affects every peer is probably on this node.
    places = ("here", f"on {_names(peers)}") if len(peers) == len(config.peers) else (f"on {_names(peers)}", "here")
    return (
        f"run `tailscale ping --tsmp {_address(peers[0])}`. If there is no reply, {RESTART_TAILSCALED} {places[0]}, "
        f"then {places[1]}. If there is a reply, allow UDP port {config.probe.port} in Tailscale's access rules and in "
        "both firewalls"
    )


def _names(peers: Sequence[Peer]) -> str:
    return join_names([peer.name for peer in peers])


def _address(peer: Peer) -> str:
    return str(peer.addresses[0])
