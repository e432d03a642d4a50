"""Uses the fleet's topology to find the bad verdicts that share a cause.

A trouble is an ongoing bad verdict. Troubles that began within `AT_ONCE_S` of each other share a cause if they cover
nearly all of a scope, such as all links of a node over one path, or all nodes of a site. If several scopes qualify, the
one with the most troubles is the cause, and the smallest scope wins a tie. Troubles belong to these scopes:

    link a--b/overlay   →  every path between a and b; the overlay of a, of b, of either site, of the
                           fleet, and between the two sites; and the same over every path. A relayed
                           link also belongs to its relay
    node                →  its site
    load of a node      →  its site; the fleet

For sites and the fleet, only links that leave a site count, because a LAN may keep working while the links between
cities are dead. Old troubles, and those that another trouble explains (the links of a dead node), count neither for nor
against a shared cause. Dead links that share no scope may still form a partition (`partitions.py`).
"""

from __future__ import annotations

import math
from collections import Counter, deque
from typing import Final, Literal, NamedTuple

from vagus_controller.core.detect.link.status import DEAD, UNUSABLE, Condition
from vagus_controller.core.detect.verdict import Facts, LinkFacts, Verdict
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.models.records import CauseView, Severity

# Troubles that begin within this many seconds count as simultaneous. A tunnel's peers lose it one by one as their
# session keys expire (3 minutes for WireGuard).
AT_ONCE_S: Final = 300.0
# The fraction of a scope that must be in trouble. It is below 1 so that a single surviving link does not split one
# incident into a hundred.
SHARE: Final = 0.8
_SCOPES: Final = ("pair", "node", "site", "fleet", "sites")

CauseKind = Literal["controller", "liveness", "link", "load", "quorum", "stuck", "machine"]
CauseScope = Literal["pair", "node", "site", "fleet", "sites", "apart"]
# A trouble's key: the (kind, subject) of its verdict.
Key = tuple[str, str]
# Why a trouble is a consequence of another one; "" if it is part of the cause itself.
Because = Literal["", "silent node", "busy node", "bad path", "etcd member", "extra work", "load"]


class Cause(NamedTuple):
    """The root cause of an incident. `records.CauseView` explains the fields."""

    kind: CauseKind
    scope: CauseScope
    target: str = ""
    path: str = ""

    def view(self, state: str) -> CauseView:
        return CauseView(kind=self.kind, scope=self.scope, target=self.target, path=self.path, state=state)

    @property
    def subject(self) -> str:
        """The cause's subject in the form that verdicts use; "" means the whole fleet."""
        if self.scope in ("sites", "apart"):
            return ""
        return f"{self.target}/{self.path}" if self.scope == "pair" and self.path else self.target

    def parts(self, key: Key) -> bool:
        """Return whether this cause is a partition and `key` is a link between two of its groups."""
        if self.scope != "apart" or key[0] != "link":
            return False
        pair, path = link_of(key[1])
        of = {node: group for group in self.target.split("--") for node in group.split(",")}
        ends = {of[node] for node in pair if node in of}
        return len(ends) == 2 and self.path in ("", path)


CERTIFICATES: Final = Cause("machine", "fleet", "certificates")


class Trouble:
    """A bad verdict, tracked from its start to its end.

    All times are monotonic. `began` is when the problem started, `seen` is when it was detected, and `over` is when it
    ended, or None while it is active. For quorum troubles, `before` is when the previous state was detected. `scopes`
    lists all scopes that it belongs to, and `counted` those in which it counts.
    """

    __slots__ = (
        *("because", "before", "began", "counted", "key", "over", "scopes", "seen", "severity", "state", "verdict"),
        "problems",
    )

    def __init__(self, verdict: Verdict, now: float) -> None:
        self.key: Key = (verdict.kind, verdict.subject)
        self.verdict: Verdict | None = verdict
        self.state = verdict.state
        self.severity = verdict.severity
        self.problems = verdict.facts.problems
        self.seen = now
        self.began = verdict.since
        self.over: float | None = None
        self.before = -math.inf
        self.because: Because = ""
        self.scopes: tuple[Cause, ...] = ()
        self.counted: tuple[Cause, ...] = ()

    @property
    def facts(self) -> Facts:
        """The verdict's facts. They are empty for a restored trouble until a new verdict arrives."""
        return self.verdict.facts if self.verdict is not None else Facts()

    @property
    def relays(self) -> tuple[str, ...]:
        """The nodes that relay the link; empty for other kinds of trouble."""
        facts = self.facts
        return facts.relays if isinstance(facts, LinkFacts) else ()

    @property
    def grade(self) -> str:
        return grade(self.key[0], self.state)

    @property
    def lingers(self) -> bool:
        """Whether the trouble is measured over minutes, and therefore outlasts its cause for a while."""
        return self.key[0] in ("load", "machine") or self.grade in ("impaired", "churning")

    @property
    def nodes(self) -> tuple[str, ...]:
        """The nodes whose failure would explain this trouble."""
        kind, subject = self.key
        if kind in ("link", "stuck"):
            return (*link_of(subject)[0], *self.relays)
        return (subject,) if kind in ("load", "machine") else ()

    @property
    def brief(self) -> str:
        return self.facts.brief or (self.verdict.reason if self.verdict is not None else "")


def grade(kind: str, state: str) -> str:
    """Return the state, with link states that mean the same to an operator merged into "down" or "impaired"."""
    if kind != "link" or state in (Condition.UNPROVEN, Condition.RIDING_BACKUP):
        return state
    return "down" if state in DEAD else state if state in UNUSABLE else "impaired"


def judge(verdict: Verdict) -> Literal["bad", "good", "unsure"]:
    """Classify a verdict as "bad", "good" or "unsure".

    "unsure" means that data is missing or it is too early to tell. It neither begins nor ends a trouble.
    """
    state = verdict.state
    if verdict.kind == "controller":
        return "bad" if state == "blind" else "good" if state == "connected" else "unsure"
    if verdict.kind == "liveness":
        return "good" if state == "fresh" else "unsure" if state == "late" else "bad"
    if verdict.kind == "load":
        return "bad" if state == "spike" else "good"
    if verdict.kind == "link" and state == "unknown":
        return "unsure"
    if isinstance(verdict.facts, LinkFacts) and verdict.facts.starting:
        return "unsure"
    return "good" if verdict.severity in (Severity.OK, Severity.INFO) else "bad"


def link_of(subject: str) -> tuple[Pair, str]:
    """Split a link name "a--b/path" into its pair and path."""
    name, _, path = subject.partition("/")
    a, _, b = name.partition("--")
    return (a, b), path


def own_cause(key: Key) -> Cause:
    """Return the cause to use for a trouble that shares its cause with no other trouble."""
    kind, subject = key
    if kind == "link":
        pair, _, path = subject.partition("/")
        return Cause("link", "pair", pair, path)
    if kind == "stuck":
        return Cause("stuck", "pair", subject)
    if kind == "liveness":
        return Cause("liveness", "node", subject)
    if kind == "load":
        return Cause("load", "node", subject)
    if kind == "machine":
        return Cause("machine", "node", subject)
    if kind == "certificate":
        return CERTIFICATES
    if kind == "store":
        return Cause("machine", "fleet")
    return Cause("quorum" if kind == "quorum" else "controller", "fleet")


class Scopes:
    """Counts the troubles in each scope, to find the scopes that have failed as a whole."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._topology = -1
        self._sizes: Counter[Cause] = Counter()
        self._sites = 0
        # True if any link leaves a site. Only such links then count for sites and the fleet.
        self._apart = False
        self._all: Counter[Cause] = Counter()
        self._fresh: dict[Cause, dict[Key, None]] = {}
        self._ages: deque[tuple[float, Trouble]] = deque()

    def add(self, trouble: Trouble, now: float, *, explained: bool = False) -> None:
        self._survey()
        trouble.scopes, trouble.counted = self._scopes(trouble)
        self._all.update(trouble.counted)
        if explained:
            return
        for scope in trouble.scopes:
            self._fresh.setdefault(scope, {})[trouble.key] = None
        self._ages.append((now, trouble))

    def remove(self, trouble: Trouble) -> None:
        self.explain(trouble)
        for scope in trouble.counted:
            self._all[scope] -= 1
            if not self._all[scope]:
                del self._all[scope]
        trouble.counted = ()

    def explain(self, trouble: Trouble) -> None:
        """Stop using the trouble as evidence of a shared cause, because it is old or another trouble explains it."""
        for scope in trouble.scopes:
            fresh = self._fresh.get(scope)
            if fresh is not None:
                fresh.pop(trouble.key, None)
                if not fresh:
                    del self._fresh[scope]

    def age(self, now: float) -> None:
        while self._ages and now - self._ages[0][0] > AT_ONCE_S:
            at, trouble = self._ages.popleft()
            # Skip a trouble that was detected again since this entry was queued.
            if trouble.seen <= at:
                self.explain(trouble)

    def holds(self, scope: Cause) -> bool:
        """Return whether the scope has several troubles and they cover nearly all of it."""
        return self._all[scope] > 1 and self._all[scope] >= SHARE * self._size(scope)

    def fills(self, scope: Cause, own: int) -> bool:
        """Return whether `own` troubles cover nearly all of the scope, ignoring the parts that other causes explain."""
        return own >= SHARE * (self._size(scope) - (self._all[scope] - own))

    def fresh(self, scope: Cause) -> list[Key]:
        """Return the scope's troubles that began recently and have no other explanation."""
        return list(self._fresh.get(scope, ()))

    def cause(self, trouble: Trouble) -> Cause | None:
        """Return the scope that explains this trouble together with others, or None."""
        found = [
            (len(fresh), -_SCOPES.index(scope.scope), scope.path != "", scope)
            for scope in trouble.scopes
            if len(fresh := self._fresh.get(scope, ())) > 1 and trouble.key in fresh and self.holds(scope)
        ]
        if not found:
            return None
        best = max(found)
        same = [each for each in found if each[:3] == best[:3]]
        if best[3].scope == "site" and len(same) > 1:
            # If both sites fit equally well, blame the fleet instead of picking one.
            wider = [each for each in found if each[0] == best[0] and each[3].scope == "fleet"]
            return max(wider, default=best)[3]
        return best[3]

    # --- topology ----------------------------------------------------------------------------------------------------

    def _scopes(self, trouble: Trouble) -> tuple[tuple[Cause, ...], tuple[Cause, ...]]:
        """Return all scopes that the trouble belongs to, and the subset in which it counts."""
        kind, subject = trouble.key
        nodes = self._fleet.nodes
        if kind == "link":
            (a, b), path = link_of(subject)
            sites = {nodes[node].site if node in nodes else "" for node in (a, b)}
            near = [Cause("link", "pair", subject.partition("/")[0])]
            near += [Cause("link", "node", node, over) for node in (a, b) for over in (path, "")]
            far = [Cause("link", "fleet", "", over) for over in (path, "")]
            if self._sites > 1:
                far += [Cause("link", "site", site, over) for site in sites if site for over in (path, "")]
            if len(sites - {""}) == 2:
                far += [Cause("link", "sites", "--".join(sorted(sites)), over) for over in (path, "")]
            every = (*near, *far)
            relays = [Cause("link", "node", relay, over) for relay in trouble.relays for over in (path, "")]
            return (*every, *relays), every if not self._apart or _leaves(sites) else tuple(near)
        site = nodes[subject].site if subject in nodes else ""
        found: tuple[Cause, ...] = ()
        if kind == "liveness" and trouble.severity is not Severity.INFO and site:
            found = (Cause("liveness", "site", site),)
        elif kind == "load":
            found = (*((Cause("load", "site", site),) if site and self._sites > 1 else ()), Cause("load", "fleet"))
        return found, found

    def _size(self, scope: Cause) -> int:
        self._survey()
        if scope.kind == "link" and scope.scope in ("pair", "node"):
            a, _, b = scope.target.partition("--")
            pairs = [(a, b)] if scope.scope == "pair" else self._fleet.pairs_of(scope.target)
            paths = [self._fleet.paths_of(pair) for pair in pairs]
            return sum(scope.path in each if scope.path else len(each) for each in paths)
        return self._sizes[scope]

    def _survey(self) -> None:
        """Compute the size of each site and fleet scope, once per topology change."""
        if self._topology == self._fleet.topology:
            return
        self._topology = self._fleet.topology
        site_of = {name: state.site for name, state in self._fleet.nodes.items()}
        between: Counter[tuple[str, str, tuple[str, ...]]] = Counter()
        for pair in self._fleet.pairs():
            a, b = (site_of.get(node, "") for node in pair)
            between[(min(a, b), max(a, b), tuple(self._fleet.paths_of(pair)))] += 1
        self._apart = any(_leaves({a, b}) for a, b, _ in between)
        self._sites = len({site for site in site_of.values() if site})
        sizes = self._sizes = Counter()
        for site in site_of.values():
            sizes[Cause("load", "fleet")] += 1
            sizes[Cause("liveness", "site", site)] += 1
            sizes[Cause("load", "site", site)] += 1
        for (a, b, paths), count in between.items():
            if self._apart and not _leaves({a, b}):
                continue
            for path in (*paths, *[""] * len(paths)):
                for site in {a, b}:
                    sizes[Cause("link", "site", site, path)] += count
                sizes[Cause("link", "fleet", "", path)] += count
                if len({a, b} - {""}) == 2:
                    sizes[Cause("link", "sites", "--".join(sorted({a, b})), path)] += count


def _leaves(sites: set[str]) -> bool:
    """Return whether a link between these sites leaves a site. An unknown site counts as a different one."""
    return len(sites) > 1 or "" in sites
