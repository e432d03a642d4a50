"""The fleet as views: what the page, the API and vagusctl show, and the one sentence that says how it is."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from vagus_controller.core.brain import Brain
from vagus_controller.core.detect.judgement import UNUSABLE, Condition
from vagus_controller.core.detect.quorum import Quorum
from vagus_controller.core.detect.verdict import RANK, Verdict
from vagus_controller.core.failover.decision import Candidate
from vagus_controller.core.failover.policy import Pair
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.records import IncidentBrief, Severity
from vagus_controller.text.link import FAILURE
from vagus_controller.text.phrases import count, some_of
from vagus_controller.text.policy import unproven
from vagus_controller.views import (
    AgentView,
    FleetView,
    LinkEnd,
    MemberView,
    NodeView,
    PairView,
    PathSetting,
    PathView,
    PeerSetting,
    QuorumView,
    RelayView,
    Steering,
    VerdictView,
    WindowView,
)


class Snapshot:
    """views.Snapshot: the brain as it is now, drawn in parts; good until the brain is called again. `at`: wall-clock
    epoch seconds; `broker`: the one that we are connected to; `incidents`: those that are open; all are only shown."""

    def __init__(
        self, brain: Brain, now: float, *, at: float = 0.0, broker: str = "", incidents: tuple[IncidentBrief, ...] = ()
    ) -> None:
        self._brain = brain
        self._now = now
        self._at = at
        self._broker = broker
        self._incidents = incidents
        self.names: Sequence[str] = sorted(brain.fleet.nodes)
        self.pairs: Sequence[Pair] = brain.fleet.pairs()

    @property
    def head(self) -> FleetView:
        brain, now = self._brain, self._now
        text, severity = summary(brain, now, self._at, self._incidents)
        return FleetView(
            fleet=brain.config.fleet,
            controller=brain.config.name,
            version=brain.version,
            epoch=brain.leadership.epoch,
            mode=brain.config.failover.mode,
            summary=text,
            severity=severity,
            observer=shown(brain.observer, now),
            certificates=shown(brain.certificates.verdict, now),
            broker=self._broker,
            uptime_s=now - brain.started,
            at=self._at,
            nodes=(),
            pairs=(),
            quorum=quorum_view(brain.quorum, brain.quorum_verdict, brain.fleet, now),
            pauses=tuple(pause.view(now) for pause in brain.pauses.standing),
            incidents=self._incidents,
            leads=brain.leadership.leads,
            standing=brain.leadership.reason,
            windows=tuple(
                WindowView(scope=one.scope, target=one.target, at=one.at, reason=one.reason)
                for one in brain.failover.windows.open(self._at)
            ),
        )

    def node(self, name: str) -> NodeView:
        return _node(self._brain, name, self._now)

    def pair(self, pair: Pair) -> PairView:
        return _pair(self._brain, pair, self._now)

    def whole(self) -> FleetView:
        return replace(self.head, nodes=tuple(map(self.node, self.names)), pairs=tuple(map(self.pair, self.pairs)))

    def stirred(self, since: int) -> tuple[list[str], list[Pair], int]:
        fleet = self._brain.fleet
        names, count = fleet.stirred(since)
        pairs = (pair for name in names for pair in fleet.pairs_of(name) if fleet.has(pair))
        moved = (pair for pair in self._brain.failover.intents if fleet.has(pair))
        return names, list(dict.fromkeys((*moved, *pairs))), count


def shown(verdict: Verdict, now: float) -> VerdictView:
    return VerdictView(
        kind=verdict.kind,
        subject=verdict.subject,
        state=verdict.state,
        severity=verdict.severity,
        reason=verdict.reason,
        evidence=verdict.evidence,
        since_s=max(now - verdict.since, 0.0),
    )


def quorum_view(quorum: Quorum, verdict: Verdict, fleet: Fleet, now: float) -> QuorumView:
    """As of the last evaluation."""
    found = quorum.findings
    return QuorumView(
        verdict=shown(verdict, now),
        leader=found.leader,
        term=found.term,
        voters=len(found.voters),
        answering=sum(voter.etcd is not None for voter in found.voters),
        margin=found.margin,
        members=tuple(_member(fleet, name, now) for name in found.members),
        leader_changes_1h=quorum.changes_1h(now),
    )


def _member(fleet: Fleet, name: str, now: float) -> MemberView:
    state = fleet.nodes.get(name)
    etcd = state.report.etcd if state is not None and state.report is not None else None
    if etcd is None or state is None or state.report_at is None:
        return MemberView(node=name, etcd=None, age_s=None)
    return MemberView(node=name, etcd=etcd, age_s=etcd.age_s + now - state.report_at)


def summary(
    brain: Brain, now: float, at: float = 0.0, incidents: tuple[IncidentBrief, ...] = ()
) -> tuple[str, Severity]:
    """The fleet's health in one sentence, the worst first, and its severity."""
    nodes, loads = brain.liveness.verdicts, brain.load.verdicts
    if brain.observer.state != "connected":
        return f"This controller lost contact with the fleet: {brain.observer.reason}", brain.observer.severity
    if not brain.fleet.nodes:
        return "No node has reported yet", Severity.UNKNOWN
    parts: list[tuple[Severity, str]] = []
    quorum = brain.quorum_verdict
    if quorum.severity in (Severity.WARNING, Severity.CRITICAL, Severity.UNKNOWN):
        well = quorum.state == "healthy"
        text = "etcd needs attention" if well else f"etcd quorum is {quorum.state.replace('-', ' ')}"
        parts.append((quorum.severity, text))
    # A node that nobody can tell of is not well: "all is well" is a claim.
    away = [verdict for verdict in nodes.values() if verdict.state not in ("fresh", "late")]
    for state in dict.fromkeys(verdict.state for verdict in away):
        same = [verdict for verdict in away if verdict.state == state]
        worst = max((verdict.severity for verdict in same), key=RANK.index)
        parts.append((worst, f"{some_of(verdict.subject for verdict in same)}: {state}"))
    if (certificates := brain.certificates.verdict).severity is not Severity.OK:
        parts.append((certificates.severity, certificates.facts.brief))
    impaired = brain.links.dead()
    moved = sorted(pair for pair, intent in brain.failover.intents.items() if intent.origin != "default")
    stuck = brain.failover.stuck()
    defective = _defective(brain, now)
    for (in_use, what), pairs in defective.items():
        text = f"{_pairs(pairs)}: {what}" + (", so traffic is lost" if in_use else "")
        parts.append((Severity.CRITICAL if in_use else Severity.WARNING, text))
    named = {*impaired, *(pair for pairs in defective.values() for pair in pairs)}
    if impaired:
        covered = all(pair in moved and pair not in stuck for pair in impaired)
        text = f"{_pairs(impaired)} {'has' if len(impaired) == 1 else 'have'} a dead path"
        parts.append((Severity.WARNING, text + (", traffic uses another" if covered else "")))
    elif moved:
        text = f"{_pairs(moved)} {'is' if len(moved) == 1 else 'are'} on backup"
        parts.append((Severity.INFO, text if brain.links.hindered() else f"{text}, and all paths work"))
    doubtful = [pair for pair in brain.links.hindered() if pair not in named]
    if riding := [pair for pair in doubtful if _rides(brain, pair)]:
        text = (
            f"{_pairs(riding)} {'is' if len(riding) == 1 else 'are'} not protected: Tailscale uses the backup network"
        )
        parts.append((Severity.WARNING, text))
    if hindered := [pair for pair in doubtful if pair not in riding]:
        text = f"{_pairs(hindered)} {'has' if len(hindered) == 1 else 'have'} a path that needs attention"
        parts.append((Severity.WARNING, text))
    if stuck:
        waiting = brain.failover.waiting(stuck[0])
        parts.append(
            (Severity.CRITICAL, f"{_pairs(stuck)} cannot fail over: {waiting.brief if waiting is not None else ''}")
        )
    busy = [name for name, verdict in loads.items() if verdict.severity in (Severity.WARNING, Severity.CRITICAL)]
    if busy:
        parts.append((loads[busy[0]].severity, f"load spike on {some_of(busy)}"))
    ill = [verdict for verdict in brain.machines.verdicts.values() if verdict.severity is not Severity.OK]
    for state in dict.fromkeys(verdict.state for verdict in ill):
        same = [verdict for verdict in ill if verdict.state == state]
        worst = max((verdict.severity for verdict in same), key=RANK.index)
        parts.append((worst, f"{state.replace('-', ' ')} on {some_of([verdict.subject for verdict in same])}"))
    bare = [pair for pair in brain.fleet.pairs() if len(brain.fleet.paths_of(pair)) < 2]
    if bare:
        parts.append((Severity.INFO, f"{_pairs(bare)} {'has' if len(bare) == 1 else 'have'} no backup path"))
    if held := _held(brain, at):
        parts.append((Severity.INFO, f"automatic failover is off for {held}"))
    lasts = [one for one in incidents if one.troubles]
    if lasts and all(severity in (Severity.OK, Severity.INFO) for severity, _ in parts):
        # A path that is degraded, say: what is an open incident is not well, whatever else there is to tell.
        more = f" and {count(len(lasts) - 1, 'more incident')}" if len(lasts) > 1 else ""
        parts.append((lasts[0].severity, f"{lasts[0].title}{more}"))
    if not parts:
        found = [count(len(brain.fleet.nodes), "node"), count(len(brain.fleet.pairs()), "pair")]
        if quorum.state != "none":
            found.append(f"quorum {quorum.state}")
        return f"All is well: {', '.join(found)}", Severity.OK
    parts.sort(key=lambda part: -RANK.index(part[0]))
    return "; ".join(text for _, text in parts[:3]), parts[0][0]


def _defective(brain: Brain, now: float) -> dict[tuple[bool, str], list[Pair]]:
    """(whether traffic uses it, what is wrong) → the pairs with a path that passes probes but not all traffic."""
    found: dict[tuple[bool, str], list[Pair]] = {}
    for pair in brain.links.hindered():
        for path in brain.fleet.paths_of(pair):
            verdict = brain.links.verdicts.get((pair, path))
            if verdict is None or verdict.state not in UNUSABLE:
                continue
            if defect := brain.links.judge(brain.fleet, pair, path, now).defect:
                in_use = brain.failover.intent(brain.fleet, pair).path == path
                found.setdefault((in_use, f"{path} {FAILURE[defect.usability]}"), []).append(pair)
    return found


def _rides(brain: Brain, pair: Pair) -> bool:
    """Whether the pair's paths would fail together."""
    found = (brain.links.verdicts.get((pair, path)) for path in brain.fleet.paths_of(pair))
    return any(verdict is not None and verdict.state == Condition.RIDING_BACKUP for verdict in found)


def _held(brain: Brain, at: float) -> str:
    """Where a person's pause or a maintenance window keeps vagus from moving anything."""
    pauses = [(one.scope, one.target, "paused") for one in brain.pauses.standing]
    windows = [(one.scope, one.target, "maintenance") for one in brain.failover.windows.open(at)]
    covered = [
        f"{'the fleet' if scope == 'fleet' else f'{scope} {target}'} ({why})" for scope, target, why in pauses + windows
    ]
    return some_of(list(dict.fromkeys(covered)))


def _node(brain: Brain, name: str, now: float) -> NodeView:
    state = brain.fleet.nodes[name]
    presence, report, observed = state.presence, state.report, state.observed
    unknown = VerdictView(
        kind="load", subject=name, state="unknown", severity=Severity.UNKNOWN, reason="no report yet", since_s=0.0
    )
    load = brain.load.verdicts.get(name)
    liveness, machine = brain.liveness.verdicts.get(name), brain.machines.verdicts.get(name)
    return NodeView(
        name=name,
        site=state.site,
        online=presence is not None and presence.online,
        liveness=shown(liveness, now) if liveness is not None else unknown,
        load=shown(load, now) if load is not None else unknown,
        machine=shown(machine, now) if machine is not None and machine.severity is not Severity.OK else None,
        version=presence.version if presence is not None else "",
        reflex=presence.reflex if presence is not None else "",
        addresses=presence.addresses if presence is not None else (),
        paths=tuple(path.name for path in presence.paths) if presence is not None else (),
        report_age_s=now - state.report_at if report is not None and state.report_at is not None else None,
        broker=report.broker if report is not None else "",
        reports_lost=state.lost_reports,
        epoch=observed.epoch if observed is not None else 0,
        generation=observed.generation if observed is not None else 0,
        observed=observed.paths if observed is not None else {},
        drift=observed.drift if observed is not None else (),
        report=report,
        relaying=_relaying(brain, name, now),
    )


def _relaying(brain: Brain, name: str, now: float) -> tuple[RelayView, ...]:
    state, links = brain.fleet.nodes[name], brain.links.relayed_by(name)
    heard = state.report_at is not None and now - state.report_at <= brain.fleet.silent_after(state)
    counters = state.report.relayed if heard and state.report is not None else ()
    found = []
    for path in sorted({path for _, path in links} | {each.path for each in counters}):
        counted = [each for each in counters if each.path == path]
        found.append(
            RelayView(
                path=path,
                pairs=tuple("--".join(pair) for pair, over in links if over == path),
                bytes=sum(each.bytes for each in counted) if counted else None,
                bps=sum(each.bps for each in counted) if counted else None,
            )
        )
    return tuple(found)


def agent_view(fleet: Fleet, name: str) -> AgentView:
    """Raises KeyError for an unknown node."""
    state = fleet.nodes[name]
    presence, observed = state.presence, state.observed
    return AgentView(
        node=name,
        boot_id=state.boot_id or (presence.boot_id if presence is not None else ""),
        version=presence.version if presence is not None else "",
        reflex=presence.reflex if presence is not None else "",
        automatic=presence is None or presence.automatic,
        etcd_member=presence is not None and presence.etcd_member,
        paths=tuple(
            PathSetting(name=path.name, metered=path.metered, idle_interval_s=path.idle_interval_s)
            for path in (presence.paths if presence is not None else ())
        ),
        peers=tuple(
            PeerSetting(name=peer.name, addresses=peer.addresses, prefixes=peer.prefixes, paths=peer.paths)
            for peer in (presence.peers if presence is not None else ())
        ),
        steering=Steering(
            state=observed.state, reason=observed.reason, reflex=observed.reflex, trials=observed.verifications
        )
        if observed is not None
        else None,
    )


def _pair(brain: Brain, pair: Pair, now: float) -> PairView:
    failover, fleet = brain.failover, brain.fleet
    intent = failover.intent(fleet, pair)
    observed = []
    for node, peer in (pair, pair[::-1]):
        state = fleet.nodes.get(node)
        observed.append(state.observed.paths.get(peer, "") if state is not None and state.observed is not None else "")
    status, reason = "settled", intent.reason
    waiting = failover.waiting(pair)
    if waiting is not None:
        status, reason = ("recommended" if waiting.kind == "recommend" else "waiting"), waiting.reason
    elif intent.trial_from or brain.plans.moving(pair):
        status = "moving"
    elif intent.origin == "operator":
        status = "held"
    return PairView(
        name="--".join(pair),
        nodes=pair,
        assigned=intent.path,
        observed=(observed[0], observed[1]),
        status=status,
        origin=intent.origin,
        reason=reason,
        since_s=max(now - intent.since, 0.0) if intent.since else now - brain.started,
        paths=tuple(_path(brain, each, now) for each in failover.candidates(fleet, pair, now).values()),
        drill=brain.drills.last.get(pair),
    )


def _path(brain: Brain, candidate: Candidate, now: float) -> PathView:
    pair, path, connected = candidate.link.pair, candidate.link.path, candidate.link.connection
    verdict = brain.links.verdicts.get((pair, path))
    fleet, (a, b) = brain.fleet, pair
    offers = [state.path_offer(path) for node in pair if (state := fleet.nodes.get(node)) is not None]
    first, second = fleet.link(a, b, path), fleet.link(b, a, path)
    return PathView(
        path=path,
        verdict=shown(verdict, now) if verdict is not None else _not_looked_at(pair, path),
        ends=(
            LinkEnd(node=a, link=first.link if first is not None else None),
            LinkEnd(node=b, link=second.link if second is not None else None),
        ),
        proven=candidate.proven,
        unproven="" if candidate.proven else unproven(candidate),
        unusable=candidate.link.condition in UNUSABLE,
        idle_interval_s=fleet.every_s(pair, path),
        metered=any(offer is not None and offer.metered for offer in offers),
        transport=connected.transport,
        relayed_by=", ".join(connected.relays),
    )


def _not_looked_at(pair: Pair, path: str) -> VerdictView:
    return VerdictView(
        kind="link",
        subject=f"{pair[0]}--{pair[1]}/{path}",
        state="unknown",
        severity=Severity.UNKNOWN,
        reason="not looked at yet",
        since_s=0.0,
    )


def _pairs(pairs: list[Pair]) -> str:
    return some_of([f"{a} ↔ {b}" for a, b in pairs])
