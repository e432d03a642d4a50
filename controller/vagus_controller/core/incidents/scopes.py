"""Troubles, their causes, and the scopes that they lie in.

- A `Trouble` is an ongoing problem of one node, one link or the etcd quorum.
- A "scope" is a set of links or nodes that can fail together, such as all nodes of a site.

A link's problem belongs to its pair, to its relay, and to the places that `assessment/places.py` defines. Each of these
places has one scope for the link's path, and one for all paths. A node that stops reporting belongs to the scope of its
home. A load spike belongs to two scopes: the node's site, and the whole fleet.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator
from typing import Final, Literal, NamedTuple

from vagus_controller.core.assessment.kinds import MACHINE_KINDS, NODE_CONDITIONS, SPECIAL_KINDS, SpecialKind, row_of
from vagus_controller.core.assessment.places import SiteLayout
from vagus_controller.core.assessment.problem import (
    FleetProblem,
    Key,
    PairTraffic,
    classify_verdict,
    nodes_of,
)
from vagus_controller.core.assessment.rating import NOT_REPORTING
from vagus_controller.core.detect.link.status import DEAD, LOSSY, UNUSABLE, Condition
from vagus_controller.core.detect.machine.fault import MachineFault
from vagus_controller.core.detect.subject import LinkId, NodeFault, as_fault, as_link
from vagus_controller.core.detect.thresholds import NO_LIMITS
from vagus_controller.core.detect.verdict import (
    Facts,
    LinkFacts,
    LoadFacts,
    QuorumFacts,
    Verdict,
    lockouts_of,
    stuck_tailscaled,
)
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents.report import Ending
from vagus_controller.models.records import CauseView, rank

# Troubles that begin within this many seconds count as simultaneous. The time is long because a tunnel failure reaches
# the peers one by one. Each peer loses the tunnel when its session key expires, which takes 3 minutes for WireGuard.
SIMULTANEOUS_S: Final = 300.0

CauseKind = Literal["controller", "liveness", "link", "load", "quorum", "stuck", "machine"]
CauseScope = Literal["pair", "node", "site", "fleet", "sites", "apart"]
# The reason why a problem counts as a consequence of another problem. "" means that the problem is part of the root
# cause.
Because = Literal["", "silent node", "busy node", "bad path", "etcd member", "extra work", "load", "machine fault"]

# The target of the cause that the dead links of several nodes with expired Tailscale keys share.
EXPIRED_KEYS: Final = "keys"


class IncidentCause(NamedTuple):
    """The root cause of an incident: what kind of thing failed, and where. `records.CauseView` explains the fields.

    For a fault of a node's machine, `path` holds the fault's ID, so that each fault has its own incident. A cause is
    stored as these four strings. Only its own properties take them apart.
    """

    kind: CauseKind
    scope: CauseScope
    target: str = ""
    path: str = ""

    def view(self, state: str) -> CauseView:
        path = "" if self.kind == "machine" else self.path
        return CauseView(kind=self.kind, scope=self.scope, target=self.target, path=path, state=state)

    @property
    def subject(self) -> str:
        """The name of what failed, such as "austin" or "austin--tokyo/backup"; "" means the whole fleet."""
        if self.scope in ("sites", "apart") or self.is_expired_keys or self == LOSSY_PAIRS:
            return ""
        return str(self.link) if self.scope == "pair" else self.target

    @property
    def is_expired_keys(self) -> bool:
        return self[:3] == ("link", "fleet", EXPIRED_KEYS)

    @property
    def parts(self) -> list[str]:
        """The nodes of a pair, the two sites, or the sides of a partition. Any other target is a single part."""
        return self.target.split("--")

    @property
    def groups(self) -> list[list[str]]:
        """The nodes on each side of a partition."""
        return [part.split(",") for part in self.parts]

    @property
    def link(self) -> LinkId:
        """The link or the pair of a cause with the scope "pair"."""
        return LinkId((self.parts[0], self.parts[-1]), self.path)

    @property
    def fault(self) -> NodeFault:
        family, _, name = self.path.partition(":")
        return NodeFault(self.target, family, name)

    @property
    def row(self) -> SpecialKind | None:
        """The row of the special kind that has this cause, if any."""
        return next((row for kind, row in SPECIAL_KINDS.items() if own_cause((kind, self.target)) == self), None)

    @property
    def neighbours(self) -> list[str]:
        """The nodes of one home that failed together, or [] for any other cause."""
        return self.groups[0] if self[:2] == ("liveness", "apart") else []

    def separates(self, key: Key) -> bool:
        """Return whether this cause is a network partition, and the link `key` connects two sides of the partition."""
        if self.scope != "apart" or key[0] != "link":
            return False
        pair, path = as_link(key[1])
        group_of = {node: side for side, group in enumerate(self.groups) for node in group}
        ends = {group_of[node] for node in pair if node in group_of}
        return len(ends) == 2 and self.path in ("", path)


# An agent measures packet loss over this many seconds.
_LOSS_WINDOW_S: Final = 60.0
LOSSY_PAIRS: Final = IncidentCause("link", "fleet", "loss")


class Trouble:
    """A problem of one node, one link or the quorum. It exists from the first bad result of a detector until it ends.

    All times are monotonic. `started_at` is when the problem started, and `detected_at` is when it was detected.
    `ended_at` is when it ended, or None while it is active. For a quorum problem, `previous_detected_at` is when the
    quorum's previous state was detected.

    A scope is a set of links or nodes that can fail together, such as a site. `scopes` lists all scopes that contain
    the problem. `counted` lists only the scopes in which the problem is evidence that the whole scope has failed.
    """

    def __init__(self, verdict: Verdict, now: float) -> None:
        self.key: Key = verdict.key
        self.verdict: Verdict | None = verdict
        # The latest verdict of the highest severity. It describes the problem once that has ended.
        self.worst = verdict
        self.state = verdict.state
        self.severity = verdict.severity
        self.problems = verdict.facts.problems
        self.saved_variant = ""
        self.detected_at = now
        self.started_at = verdict.since
        # When the problem began, or last came back after a short pause.
        self.active_since = verdict.since
        self.ended_at: float | None = None
        # When the ended problem was gone. A machine's detector is sure of that only a while later, at `ended_at`.
        self.gone_at = math.inf
        # Why the problem ended, if not because it recovered.
        self.ending: Ending | None = None
        # The thresholds that applied when the problem began.
        self.limits = NO_LIMITS
        # The latest assessment of the problem, whether that assessment is current, and since when the problem has been
        # (or not been) an outage.
        self.rated = FleetProblem.of(verdict)
        self.measured = False
        self.rated_at = now
        # The time at which this lossy link went down. A channel's wait starts then, not when the loss began.
        self.waits_from = -math.inf
        self.previous_detected_at = -math.inf
        # When the incident last got this problem's measurements.
        self.described_at = now
        # When the detector last withdrew a lockout as the reason for this link's outage.
        self.readmitted_at = -math.inf
        # Whether a clean reboot explains the problem from its beginning.
        self.is_due_to_reboot = False
        # Whether this link was down because a node was. Its start then says nothing about a later cause.
        self.followed_node = False
        self.because: Because = ""
        self.scopes: tuple[IncidentCause, ...] = ()
        self.counted: tuple[IncidentCause, ...] = ()

    @property
    def began(self) -> float:
        """When the problem was detected, or last came back."""
        return max(self.detected_at, self.active_since)

    @property
    def variant(self) -> str:
        """The variant of a machine's fault, by which a rule can ignore it."""
        return (self.fault.variant if self.fault is not None else "") or self.saved_variant

    @property
    def reason(self) -> str | None:
        """What the detector says, or None if it has said nothing since the controller's restart."""
        if self.ended_at is not None and self.worst.reason:
            return self.worst.reason
        return None if self.verdict is None else self.verdict.reason

    def lasted_until(self, now: float) -> float:
        return now if self.ended_at is None else min(self.gone_at, self.ended_at)

    def update(self, verdict: Verdict) -> None:
        self.verdict, self.problems = verdict, verdict.facts.problems
        self.worst = max(verdict, self.worst, key=_height)

    def rate(self, problem: FleetProblem) -> bool:
        """Take over the problem's rating, or keep the last one if it has none. Return whether anything changed."""
        was_measured, self.measured = self.measured, problem.is_rated and classify_verdict(problem.verdict) == "bad"
        if not problem.is_rated:
            return was_measured
        before, self.rated = self.rated, problem
        self.rated_at = min(self.rated_at, problem.since) if before.is_outage == problem.is_outage else problem.since
        return self.measured != was_measured or before.rating != problem.rating

    @property
    def can_be_blip(self) -> bool:
        """Whether a reconnecting router or a restart can cause this problem for a moment."""
        verdict, facts = self.rated.verdict, self.rated.verdict.facts
        if verdict.kind == "quorum":
            is_definite = isinstance(facts, QuorumFacts) and (facts.finding_leads or bool(facts.oom_killed))
            return not (self.rated.is_outage or is_definite or verdict.state == "churning")
        if verdict.kind == "liveness":
            return verdict.state in NOT_REPORTING
        return verdict.kind in ("controller", "link", "stuck", *NODE_CONDITIONS) and verdict.state != "unfit"

    @property
    def overhang_s(self) -> float:
        """For how many seconds the measurement still shows this problem after it has ended."""
        return _LOSS_WINDOW_S if self.key[0] == "link" and {self.state, self.worst.state} <= LOSSY else 0.0

    @property
    def is_cut_off(self) -> bool:
        """Whether this is a link or pair whose traffic is lost, and not just because one end is away."""
        return self.rated.traffic is PairTraffic.LOST and not self.rated.is_masked

    @property
    def facts(self) -> Facts:
        """The details that the detector reported about the problem. After a restart, empty until it reports again."""
        return self.verdict.facts if self.verdict is not None else Facts()

    @property
    def fault(self) -> MachineFault | None:
        facts = self.facts
        return facts if isinstance(facts, MachineFault) else None

    @property
    def subject(self) -> str:
        """The node, link or pair that has the problem."""
        return self.rated.verdict.subject

    @property
    def link(self) -> LinkId:
        return as_link(self.key[1])

    @property
    def relays(self) -> tuple[str, ...]:
        """The nodes that relay the link; empty if the problem is not about a link."""
        facts = self.facts
        return facts.relays if isinstance(facts, LinkFacts) else ()

    @property
    def has_busy_end(self) -> bool:
        """Whether this is a link that became slow or lossy while one of its nodes was overloaded."""
        return self.state == Condition.OVERLOADED or (isinstance(self.facts, LinkFacts) and self.facts.has_busy_end)

    def is_diagnosed_on(self, node: str) -> bool:
        """Return whether the node's own Tailscale is known to cause this link's problem."""
        return node in stuck_tailscaled(self.facts) or any(each.node == node for each in lockouts_of(self.facts))

    @property
    def grade(self) -> str:
        return grade(self.key[0], self.state)

    @property
    def lingers(self) -> bool:
        """Whether the problem is measured over minutes, and so stays visible for a while after its cause ends."""
        return self.key[0] in ("load", "machine") or self.grade in ("impaired", "churning")

    @property
    def nodes(self) -> tuple[str, ...]:
        """The nodes that could cause this problem by failing."""
        return () if self.key[0] == "liveness" else (*nodes_of(self.key), *self.relays)

    @property
    def brief(self) -> str:
        return self.facts.brief or (self.verdict.reason if self.verdict is not None else "")


def _height(verdict: Verdict) -> tuple[int, float]:
    """Rank the verdicts of one problem. A load spike is at its worst when its causes explain the most."""
    facts = verdict.facts
    return rank(verdict.severity), (-1.0 if facts.subsiding else facts.weight) if isinstance(facts, LoadFacts) else 0.0


def without_witnesses(troubles: list[Trouble]) -> list[Trouble]:
    """Leave out the links of monitored nodes that only confirm what other links show."""
    if all(each.rated.is_evidence for each in troubles if each.key[0] == "link"):
        return troubles
    return [each for each in troubles if not each.rated.is_evidence or each.rated.isolated]


def grade(kind: str, state: str) -> str:
    """Return a simplified state. Link states that mean the same to an operator become "down" or "impaired"."""
    if kind != "link" or state in (Condition.UNPROVEN, Condition.RIDING_BACKUP):
        return state
    return "down" if state in DEAD else state if state in UNUSABLE else "impaired"


def own_cause(key: Key) -> IncidentCause:
    """Return the cause that describes only this one problem. It is used when no other problem is related."""
    kind, subject = key
    if isinstance(subject, LinkId):
        return IncidentCause("link" if kind == "link" else "stuck", "pair", str(LinkId(subject.pair)), subject.path)
    if kind in ("liveness", "load"):
        return IncidentCause("load" if kind == "load" else "liveness", "node", str(subject))
    if kind in MACHINE_KINDS:
        fault = as_fault(subject)
        return IncidentCause("machine", "node", fault.node, fault.id or kind)
    if (target := row_of(kind).target) is not None:
        # The API has no cause kinds for the special kinds, so the target tells them apart.
        return IncidentCause("machine", "fleet", target)
    return IncidentCause("quorum" if kind == "quorum" else "controller", "fleet")


class Scopes:
    """Knows which links or nodes each scope has."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._topology = -1
        self._layout = SiteLayout()
        self._sizes: Counter[IncidentCause] = Counter()
        # The same as `_sizes`, without the monitored nodes.
        self._cluster_sizes: Counter[IncidentCause] = Counter()

    def locate(self, trouble: Trouble) -> None:
        trouble.scopes, trouble.counted = self.of(trouble.key, trouble.relays)

    def concerns_cluster(self, trouble: Trouble) -> bool:
        return not any(monitoring.is_peripheral(self._fleet, node) for node in nodes_of(trouble.key))

    def contains(self, scope: IncidentCause, node: str) -> bool:
        """Return whether the scope is the node itself, its site, or the neighbours that failed with it."""
        return node in scope.neighbours or scope[1:3] in (("node", node), ("site", self._fleet.homes.of(node)))

    def cluster_share(self, scope: IncidentCause) -> int:
        """Return how many members of the scope belong to the cluster, or 0 if it has no others."""
        self._refresh_sizes()
        return 0 if self._cluster_sizes[scope] == self._sizes[scope] else self._cluster_sizes[scope]

    def is_evidence(self, pair: Pair) -> bool:
        """Return whether the pair counts for or against a site or the fleet."""
        return self._layout.is_evidence(*map(self._fleet.site_of, pair))

    def of(self, key: Key, relays: tuple[str, ...] = ()) -> tuple[tuple[IncidentCause, ...], tuple[IncidentCause, ...]]:
        """Return the scopes (such as a node, a site or the fleet) of a problem, as two tuples.

        The first tuple holds all scopes that contain the problem. The second holds only the scopes for which the
        problem is evidence that the whole scope has failed.
        """
        self._refresh_sizes()
        kind, subject = key
        nodes = self._fleet.nodes
        if kind == "link":
            (a, b), path = as_link(subject)
            x, y = (nodes[node].site if node in nodes else "" for node in (a, b))
            near = [IncidentCause("link", "pair", str(LinkId((a, b))))]
            near += [IncidentCause("link", "node", node, via) for node in (a, b) for via in (path, "")]
            far = [IncidentCause("link", *place, via) for place in self._layout.wide_places(x, y) for via in (path, "")]
            all_scopes = (*near, *far)
            relayed = [IncidentCause("link", "node", relay, via) for relay in relays for via in (path, "")]
            return (*all_scopes, *relayed), all_scopes if self._layout.is_evidence(x, y) else tuple(near)
        site = nodes[subject].site if subject in nodes else ""
        scopes: tuple[IncidentCause, ...] = ()
        if kind == "liveness" and (home := self._fleet.homes.of(str(subject))):
            scopes = (IncidentCause("liveness", "site", home),)
        elif kind == "load":
            scopes = (
                *((IncidentCause("load", "site", site),) if site and self._layout.has_several_sites else ()),
                IncidentCause("load", "fleet"),
            )
        return scopes, scopes

    def size(self, scope: IncidentCause) -> int:
        """Return the number of links or nodes in the scope, or 0 if it has no fixed members."""
        self._refresh_sizes()
        if scope.kind == "link" and scope.scope in ("pair", "node"):
            pairs = [scope.link.pair] if scope.scope == "pair" else self._fleet.pairs_of(scope.target)
            paths = [self._fleet.paths_of(pair) for pair in pairs]
            return sum(scope.path in pair_paths if scope.path else len(pair_paths) for pair_paths in paths)
        return self._sizes[scope]

    def links(self, scope: IncidentCause) -> Iterator[tuple[Pair, str]]:
        """Yield each (pair, path) that counts for or against a scope of links."""
        for pair in self._fleet.pairs_of(scope.target) if scope.scope == "node" else self._fleet.pairs():
            sites = self._fleet.site_of(pair[0]), self._fleet.site_of(pair[1])
            if scope.scope == "node" or (
                self._layout.is_evidence(*sites) and scope[1:3] in self._layout.wide_places(*sites)
            ):
                yield from ((pair, path) for path in self._fleet.paths_of(pair) if scope.path in ("", path))

    def _refresh_sizes(self) -> None:
        """Count the links or nodes in each site-wide and fleet-wide scope, once per topology change."""
        if self._topology == self._fleet.topology:
            return
        self._topology = self._fleet.topology
        site_of = {name: state.site for name, state in self._fleet.nodes.items()}
        pairs = self._fleet.pairs()
        self._layout = SiteLayout.of({(site_of.get(a, ""), site_of.get(b, "")) for a, b in pairs})
        self._sizes = self._cluster_sizes = self._count_members(site_of, pairs)
        if outside := {name for name in site_of if monitoring.is_peripheral(self._fleet, name)}:
            cluster = {name: site for name, site in site_of.items() if name not in outside}
            self._cluster_sizes = self._count_members(cluster, list(filter(outside.isdisjoint, pairs)))

    def _count_members(self, site_of: dict[str, str], pairs: list[Pair]) -> Counter[IncidentCause]:
        between: Counter[tuple[str, str, tuple[str, ...]]] = Counter()
        for pair in pairs:
            a, b = (site_of.get(node, "") for node in pair)
            between[(min(a, b), max(a, b), tuple(self._fleet.paths_of(pair)))] += 1
        sizes: Counter[IncidentCause] = Counter()
        for node, site in site_of.items():
            sizes[IncidentCause("load", "fleet")] += 1
            sizes[IncidentCause("liveness", "site", self._fleet.homes.of(node))] += 1
            sizes[IncidentCause("load", "site", site)] += 1
        for (a, b, paths), count in between.items():
            for place in self._layout.wide_places(a, b) if self._layout.is_evidence(a, b) else ():
                for path in (*paths, *[""] * len(paths)):
                    sizes[IncidentCause("link", *place, path)] += count
        return sizes
