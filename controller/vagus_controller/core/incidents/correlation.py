"""Assigns each trouble to an incident. A trouble joins the incident of a failed component that it depends on.

    site ─► node ─► its links ─► etcd's quorum ─► load
            load ─► links that it makes slow

| trouble | caused by | `because` |
| --- | --- | --- |
| a node | its site, if nearly all nodes there are silent; its links, if it is only cut off | bad path |
| a link | a silent end or relay; an end that is too busy to answer | silent node; busy node |
| etcd's quorum | a missing member or its link that failed recently; a dead node first | etcd member |
| etcd's quorum | a member's node that ran out of memory when the member stopped | etcd member |
| load | a silent node; a quorum or link problem that keeps its processes busy | silent node; extra work |
| heat | load on the same machine | load |
| a pair that cannot fail over | its links; a silent end | bad path; silent node |

A trouble without such a dependency shares an incident with others in the same scope (`scopes.py`) or partition
(`partitions.py`), or gets its own. The assignment is made when the trouble begins.

A wider cause absorbs the troubles that it explains, and an incident stays together while its parts recover in any
order. There are two exceptions: the remaining troubles of a recovered node or pair move to a wider cause that explains
them, and a quorum trouble moves to whatever broke the quorum again. A trouble that outlasts its cause is released and
assigned again.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

from vagus_controller.core.detect.link.status import UNUSABLE
from vagus_controller.core.detect.verdict import LoadFacts, QuorumFacts
from vagus_controller.core.failover.policy import Failover
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents import partitions
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.report import Event
from vagus_controller.core.incidents.scopes import (
    Because,
    Cause,
    Key,
    Scopes,
    Trouble,
    link_of,
    own_cause,
)
from vagus_controller.models.phrases import some_of

# For this many seconds after a quorum trouble begins, a newly found trouble may still be its cause.
_QUORUM_SETTLE_S: Final = 30.0
# A link that failed up to this many seconds before a dead node's last report is blamed on that node.
_BEFORE_LAST_WORD_S: Final = 60.0
# A trouble that began up to this many seconds before a quorum trouble may be its cause.
_QUORUM_AFTER_S: Final = 300.0
_ORDER: Final = ("controller", "store", "certificate", "liveness", "machine", "link", "load", "stuck", "quorum")
# Links of several pairs that fail within this many seconds may be one network partition. With more than `_MOST_APART`
# links the search is skipped, because a wider scope covers them or soon will.
_APART_S: Final = 60.0
_MOST_APART: Final = 200
# Seconds that Tailscale needs to restore its direct connections after a node returns.
_BACK_S: Final = 60.0
_HEAT: Final = ("thermal-throttling", "high-temperature")
# Links in these states cannot cause quorum problems or high load.
_HARMLESS: Final = ("up", "unproven", "riding-backup", "overloaded")
# Processes that work harder when a link is bad or etcd keeps electing leaders. Their load is a consequence and not a
# cause, and so is load from TCP retransmissions.
_WORKERS: Final = re.compile(r"etcd|k3s\S*|kube-\S+|tailscaled|wireguard\S*|nebula")
# Load from unknown processes is blamed only on a trouble that began at least this many seconds earlier.
_LONG_BEFORE_S: Final = 30.0


class Correlation:
    """Keeps track of which incident each trouble belongs to.

    `live` holds the incidents whose troubles are active or ended recently. `merged` collects (source, target) for each
    merge until the caller takes them. `members()` returns the nodes with a voting etcd member, and `missing()` returns
    those that are outside the quorum.
    """

    def __init__(
        self,
        fleet: Fleet,
        failover: Failover,
        members: Callable[[], frozenset[str]],
        missing: Callable[[], frozenset[str]],
    ) -> None:
        self.scopes = Scopes(fleet)
        self.live: dict[int, Incident] = {}
        self.merged: list[tuple[Incident, Incident]] = []
        self._fleet = fleet
        self._failover = failover
        self._members = members
        self._missing = missing
        self._by_cause: dict[Cause, Incident] = {}
        # The subset of `_by_cause` that is about network partitions (scope "apart").
        self._apart: dict[Cause, Incident] = {}
        self._home: dict[Key, Incident] = {}

    def of(self, key: Key) -> Incident | None:
        return self._home.get(key)

    def lasting(self, key: Key) -> Trouble | None:
        """Return the trouble with this key if it is still active, else None."""
        home = self._home.get(key)
        trouble = home.troubles[key] if home is not None else None
        return trouble if trouble is not None and trouble.over is None else None

    def links(self) -> list[Key]:
        """Return the keys of all troubles about links and stuck pairs."""
        return [key for key in self._home if key[0] in ("link", "stuck")]

    def leave(self, key: Key) -> None:
        """Forget an ended trouble, so that a new trouble with the same key is treated as unrelated."""
        del self._home[key]

    def drop(self, incident: Incident) -> None:
        self.live.pop(id(incident), None)
        if self._by_cause.get(incident.cause) is incident:
            del self._by_cause[incident.cause]
            self._apart.pop(incident.cause, None)
        for key in incident.troubles:
            if self._home.get(key) is incident:
                del self._home[key]

    def restore(self, incident: Incident, now: float) -> None:
        self.live[id(incident)] = self._by_cause[incident.cause] = incident
        if incident.cause.scope == "apart":
            self._apart[incident.cause] = incident
        for key, trouble in incident.troubles.items():
            # A trouble that has ended in this incident may be active again in another one.
            if self.lasting(key) is None:
                self._home[key] = incident
            self.scopes.add(trouble, now, explained=True)
            if trouble.over is not None:
                self.scopes.remove(trouble)

    # --- assigning troubles to incidents -----------------------------------------------------------------------------

    def place(self, began: list[Trouble], now: float, at: float, *, released: bool = False) -> None:
        began.sort(key=lambda trouble: _ORDER.index(trouble.key[0]))
        unplaced = {trouble.key: trouble for trouble in began}
        for trouble in began:
            kind, subject = trouble.key
            if kind == "liveness":
                state = self._fleet.nodes.get(subject)
                if state is not None and state.report_at is not None:
                    trouble.began = min(trouble.began, state.report_at)
            first = next(self._depends_on(trouble, unplaced), None) if kind in ("link", "load") else None
            self.scopes.add(trouble, now, explained=first is not None and first[1] in ("silent node", "busy node"))
        for trouble in began:
            if trouble.key in unplaced:
                back = None if released else self._coming_back(trouble, now)
                home = self._find(trouble, unplaced, back, now, at)
                if trouble.key in unplaced:
                    self._move(unplaced.pop(trouble.key), home, at)
            home = self._home[trouble.key]
            if trouble.key[0] == "liveness" and home.is_cause(trouble):
                self._take_consequences(trouble, home, at)
            elif trouble.key[0] == "load":
                self._take_overloaded(trouble, home, at)
        self._part({trouble.key for trouble in began if trouble.key[0] == "link"}, now, at)
        quorum = self.lasting(("quorum", self._fleet.config.fleet))
        if quorum is not None and now - quorum.seen <= _QUORUM_SETTLE_S:
            self._reconsider(quorum, now, at)

    def release(self, source: Incident, troubles: list[Trouble], now: float, at: float) -> None:
        """Remove troubles that have outlasted their incident's cause, and assign them again as if they were new."""
        for trouble in troubles:
            self.scopes.remove(trouble)
            source.give(trouble.key, was=True)
            del self._home[trouble.key]
            trouble.because, trouble.seen = "", now
        self.place(troubles, now, at, released=True)
        if not source.kept.id and source.acted:
            source.acted, self._home[troubles[0].key].acted = False, True
        if gone := [each.key[1] for each in troubles if self._home[each.key] is not source]:
            source.event(Event.RELEASED, at, detail=some_of(gone))

    def is_another(self, trouble: Trouble) -> bool:
        """Return whether a trouble that ended and has begun again now has a different cause."""
        home = self._home[trouble.key]
        if home.is_no_more_of(trouble):
            return True
        return any(
            self._home[key] is not home for key, because in self._depends_on(trouble) if because == "silent node"
        )

    def changed(self, trouble: Trouble, now: float, at: float) -> None:
        """Update the assignment of a trouble whose state changed."""
        if trouble.over is not None or not trouble.counted:
            trouble.over = None
            self.scopes.remove(trouble)
            self.scopes.add(trouble, now, explained=True)
        if trouble.key[0] == "quorum":
            trouble.before, trouble.seen = trouble.seen, now
            self._reconsider(trouble, now, at)
        elif trouble.key[0] == "liveness" and self._home[trouble.key].is_cause(trouble):
            self._take_consequences(trouble, self._home[trouble.key], at)
        elif trouble.key[0] == "liveness" and trouble.state != "cut off":
            # Bad links can explain a node that is cut off, but not any other liveness state.
            source = self._home[trouble.key]
            self.release(source, [trouble], now, at)
            if id(source) in self.live and source.cause[:3] == ("link", "node", trouble.key[1]):
                self._fold(source, self._home[trouble.key], at, whole=True)
        elif trouble.state == "overloaded":
            busy = next((key for key, because in self._depends_on(trouble) if because == "busy node"), None)
            if busy is not None and self._home[busy] is not self._home[trouble.key]:
                self._rehome(trouble, self._home[busy], at)

    def cause_found(self, quorum: Trouble, now: float, at: float) -> None:
        """Reassign the quorum trouble, because its cause became known while its state stayed the same."""
        self._reconsider(quorum, now, at)

    def ended(self, trouble: Trouble, at: float) -> None:
        """Handle the end of a trouble.

        The remaining troubles of its node or pair may belong to a wider incident, such as a path that is dead
        everywhere.
        """
        self.scopes.remove(trouble)
        home = self._home[trouble.key]
        cause = home.cause
        if (cause.kind, cause.scope) == ("link", "pair"):
            if self.scopes.holds(cause):
                return
        elif (cause.kind, cause.scope) != ("liveness", "node") or not home.is_cause(trouble):
            return
        self._give_back(home, at)

    def _give_back(self, home: Incident, at: float) -> None:
        """Move the incident's active troubles to the wider incidents that explain them."""
        for each in home.bad():
            wider = self._wider(each, but=home) if each.key[0] in ("link", "load") else None
            if each.relays:
                # The link's relay may be back while an end is still silent, or the other way round.
                silent = self._unheard((*link_of(each.key[1])[0], *each.relays), ())
                wider = next((self._home[key] for key, _ in silent if self._home[key] is not home), wider)
            if wider is not None and wider.kept.state == "open":
                self._move(each, wider, at)

    def _find(
        self, trouble: Trouble, unplaced: dict[Key, Trouble], back: Incident | None, now: float, at: float
    ) -> Incident:
        for key, because in self._depends_on(trouble, unplaced):
            home = self._home.get(key)
            if home is not None:
                trouble.because = because
                return home
        cause = self.scopes.cause(trouble)
        if cause is not None and (back is None or cause.scope not in ("pair", "node")):
            return self._gather(cause, self.scopes.fresh(cause), unplaced, now, at)
        return self._wider(trouble) or back or self._incident(own_cause(trouble.key), now, at)

    def _coming_back(self, trouble: Trouble, now: float) -> Incident | None:
        """Return the open incident of an end or relay that has just come back, or None.

        The paths of such a node recover one by one and may flap.
        """
        for node in (*link_of(trouble.key[1])[0], *trouble.relays) if trouble.key[0] in ("link", "stuck") else ():
            home = self._home.get(("liveness", node))
            away = home.troubles[("liveness", node)] if home is not None else None
            if home is not None and away is not None and away.over is not None and home.kept.state == "open":
                return home if now - away.over <= _BACK_S else None
        return None

    def _wider(self, trouble: Trouble, but: Incident | None = None) -> Incident | None:
        """Return the incident of a scope or partition that includes the trouble, or None."""
        for scope in trouble.scopes:
            wider = self._by_cause.get(scope)
            if wider is not None and wider is not but and self.scopes.holds(scope):
                return wider
        apart = (each for known, each in self._apart.items() if known.parts(trouble.key) and each is not but)
        return next(apart, None)

    # --- dependencies between troubles -------------------------------------------------------------------------------

    def _depends_on(self, trouble: Trouble, unplaced: Collection[Key] = ()) -> Iterator[tuple[Key, Because]]:
        """Yield the possible causes of a trouble as (key, reason), most likely first.

        `unplaced` holds the troubles that began at the same time and have no incident yet.
        """
        kind, subject = trouble.key
        if kind == "quorum":
            yield from self._of_quorum(trouble)
        elif kind == "link":
            ends = link_of(subject)[0]
            if trouble.state == "overloaded":
                yield from ((key, "busy node") for node in ends if self.lasting(key := ("load", node)) is not None)
            yield from self._unheard((*ends, *trouble.relays), unplaced)
        elif kind == "stuck":
            pair, _ = link_of(subject)
            yield from self._links((self._failover.intent(self._fleet, pair).path, ""), pair)
            yield from self._unheard(pair, unplaced)
        elif kind == "load":
            yield from self._unheard((subject,), unplaced)
            yield from self._of_load(trouble)
        elif trouble.state == "cut off":
            # Accept only link incidents that cover several pairs, and node-wide incidents only for this node.
            for key, because in self._links(("",), *self._fleet.pairs_of(subject)):
                cause = self._home[key].cause
                if cause.kind == "link" and (cause.scope not in ("pair", "node") or cause.target == subject):
                    yield key, because
        elif trouble.state in _HEAT and self.lasting(("load", subject)) is not None:
            yield ("load", subject), "load"

    def _unheard(self, nodes: Iterable[str], unplaced: Collection[Key]) -> Iterator[tuple[Key, Because]]:
        for node in nodes:
            key = ("liveness", node)
            if self.lasting(key) is not None or key in unplaced:
                yield key, "silent node"

    def _links(self, paths: Iterable[str], *pairs: Pair) -> Iterator[tuple[Key, Because]]:
        """Yield the pairs' links that have an active trouble. A path of "" matches every path."""
        for path in paths:
            for pair in pairs:
                for each in [path] if path else self._fleet.paths_of(pair):
                    key = ("link", f"{'--'.join(pair)}/{each}")
                    if self.lasting(key) is not None:
                        yield key, "bad path"

    def _of_load(self, trouble: Trouble) -> Iterator[tuple[Key, Because]]:
        """Yield the earlier troubles that can explain a node's load: its etcd quorum, or one of its links.

        Load from processes unrelated to etcd, Kubernetes or the network is not explained by either.
        """
        node, facts = trouble.key[1], trouble.facts
        takers = facts.takers if isinstance(facts, LoadFacts) else ()
        working = any(map(_WORKERS.fullmatch, takers)) or (
            isinstance(facts, LoadFacts) and "retransmits" in facts.kinds
        )
        if takers and not working:
            return
        keys: list[Key] = [("quorum", self._fleet.config.fleet)] if node in self._members() else []
        if working:
            keys += [key for key, _ in self._links(("",), *self._fleet.pairs_of(node))]
        found = []
        for key in keys:
            each = self.lasting(key)
            if each is None or not self._bears(each, trouble.seen):
                continue
            before = trouble.began - each.began
            if (0.0 if working else _LONG_BEFORE_S) <= before <= _QUORUM_AFTER_S:
                found.append((each.began, key))
        yield from ((key, "extra work") for _, key in sorted(found))

    def _of_quorum(self, trouble: Trouble) -> Iterator[tuple[Key, Because]]:
        """Yield the possible causes of a quorum trouble, most likely first.

        The candidates are troubles of the missing members, or of all members if none is missing or the state is
        "churning". Recent troubles come before a member that has been silent for a long time. Among recent ones, the
        order is: those that began after the quorum's previous state was detected, then dead nodes, then the earliest.
        An etcd alarm or a certificate problem has no such cause.
        """
        if isinstance(trouble.facts, QuorumFacts) and trouble.facts.alone:
            return
        members = sorted(self._members())
        missing = self._missing() if trouble.state != "churning" else frozenset()
        concerned = missing or frozenset(members)
        keys: list[Key] = [(kind, node) for node in members if node in concerned for kind in ("liveness", "load")]
        pairs = [(a, b) for index, a in enumerate(members) for b in members[index + 1 :]]
        keys += [key for key, _ in self._links(("",), *(pair for pair in pairs if not concerned.isdisjoint(pair)))]
        found = []
        for key in keys:
            each = self.lasting(key)
            if each is None or not self._bears(each, trouble.seen):
                continue
            recent = trouble.seen - _QUORUM_AFTER_S <= each.began
            if recent or key[0] == "liveness":
                # A dead member explains the quorum trouble better than its earlier link or load problems.
                found.append((not recent, each.began <= trouble.before, key[0] != "liveness", each.began, key))
        for node in trouble.facts.oom_killed if isinstance(trouble.facts, QuorumFacts) else ():
            if (each := self.lasting(("machine", node))) is not None:
                found.append((False, each.began <= trouble.before, False, each.began, each.key))
        if any(key[0] in ("liveness", "machine") for *_, key in found):
            # High load on the surviving members is expected when others are dead, so it is not the cause.
            found = [each for each in found if each[-1][0] != "load"]
        yield from ((key, "etcd member") for *_, key in sorted(found))

    def _bears(self, trouble: Trouble, now: float) -> bool:
        """Return whether the trouble can cause other troubles.

        A link qualifies only if it is unusable, or if it is impaired and carries traffic now or did recently.
        """
        if trouble.key[0] != "link" or trouble.state in UNUSABLE:
            return True
        pair, path = link_of(trouble.key[1])
        intent = self._failover.intent(self._fleet, pair)
        return trouble.state not in _HARMLESS and (path == intent.path or now - intent.since <= _QUORUM_AFTER_S)

    # --- moving troubles between incidents ---------------------------------------------------------------------------

    def _incident(self, cause: Cause, now: float, at: float) -> Incident:
        known = self._by_cause.get(cause)
        if known is None:
            known = self._by_cause[cause] = Incident(cause, now, at)
            self.live[id(known)] = known
            if cause.scope == "apart":
                self._apart[cause] = known
        return known

    def _move(self, trouble: Trouble, home: Incident, at: float, *, was: bool = False) -> None:
        """Move a trouble to the incident `home`.

        `was` is true if the trouble rightly belonged to its old incident until now, and false if it was misassigned.
        """
        source = self._home.get(trouble.key)
        if source is not None:
            source.give(trouble.key, was=was)
        self._home[trouble.key] = home
        home.take(trouble)
        if source is None:
            home.told(trouble, at)

    def _part(self, new: set[Key], now: float, at: float) -> None:
        """Check whether the newly failed links, together with other recent ones, form a network partition."""
        fresh = self.scopes.fresh(Cause("link", "fleet")) if new else []
        homes = {key: self._home[key] for key in fresh if key in self._home}
        narrow = {key: home for key, home in homes.items() if home.cause[:2] in (("link", "pair"), ("link", "apart"))}
        recent = {id(home) for key, home in narrow.items() if now - home.troubles[key].seen <= _APART_S}
        dead = [key for key, home in narrow.items() if id(home) in recent]
        if not 1 < len(dead) <= _MOST_APART:
            return
        for cause, keys in partitions.causes(self._fleet, dead, self._carries):
            known = {id(home): home for key in keys if (home := self._home.get(key)) is not None}
            most = max(sum(each.key[0] == "link" for each in home.bad()) for home in known.values())
            if not new.isdisjoint(keys) and len(keys) > most:
                self._gather(cause, keys, {}, now, at)

    def _carries(self, pair: Pair, path: str) -> bool:
        """Return whether the pair's ends can reach each other over `path`, or over any path if `path` is ""."""
        paths = self._fleet.paths_of(pair)
        known = [self.lasting(("link", f"{'--'.join(pair)}/{each}")) for each in paths if path in ("", each)]
        return any(trouble is None or trouble.state not in UNUSABLE for trouble in known)

    def _gather(
        self, cause: Cause, keys: Iterable[Key], unplaced: dict[Key, Trouble], now: float, at: float
    ) -> Incident:
        """Move the troubles in `keys`, which began together, to the incident for `cause`, and return that incident."""
        home = self._incident(cause, now, at)
        sources: dict[int, Incident] = {}
        for key in keys:
            source = self._home.get(key)
            if source is None:
                self._move(unplaced.pop(key), home, at)
            elif source is not home:
                self._move(source.troubles[key], home, at)
                sources[id(source)] = source
        for source in sources.values():
            self._fold(source, home, at)
        return home

    def _reconsider(self, quorum: Trouble, now: float, at: float) -> None:
        """Reassign the quorum trouble after its state changed or a possible cause appeared.

        The trouble stays in its incident while that explains it and nothing new has failed. A quorum that is lost after
        the incident's cause has ended gets its own incident. The old incident keeps the peak severity from this
        trouble, unless the assignment was only an error of the first seconds.
        """
        home, causes = self._home[quorum.key], [key for key, _ in self._of_quorum(quorum)]
        if causes:
            better, first = self._home[causes[0]], self.lasting(causes[0])
            # Use the detection time for a dead node, because its `began` is backdated to its last report.
            since = None if first is None else first.seen if causes[0][0] == "liveness" else first.began
            is_news = since is not None and since > quorum.before
            if better is home or not (is_news or all(self._home[key] is not home for key in causes)):
                return
            quorum.because = "etcd member"
        elif quorum.state == "lost" and not any(map(home.is_cause, home.bad())):
            better = self._incident(own_cause(quorum.key), now, at)
            quorum.because = ""
        else:
            return
        was = quorum.before > -math.inf and (quorum.seen == now or quorum.state != "lost")
        self._move(quorum, better, at, was=was)
        if home.cause.kind == "quorum":
            self._fold(home, better, at)

    def _rehome(self, trouble: Trouble, home: Incident, at: float) -> None:
        """Move a slow link's trouble to the incident of the overloaded node at one of its ends."""
        source, trouble.because = self._home[trouble.key], "busy node"
        self.scopes.explain(trouble)
        self._move(trouble, home, at)
        if not source.bad():
            self._fold(source, home, at)

    def _take_overloaded(self, load: Trouble, home: Incident, at: float) -> None:
        """Move the node's links that were slow before its load spike was detected into the spike's incident."""
        for pair in self._fleet.pairs_of(load.key[1]):
            for path in self._fleet.paths_of(pair):
                each = self.lasting(("link", f"{'--'.join(pair)}/{path}"))
                if each is not None and each.state == "overloaded" and self._home[each.key] is not home:
                    self._rehome(each, home, at)

    def _take_consequences(self, trouble: Trouble, home: Incident, at: float) -> None:
        """Move the troubles that began before the node was detected as silent into that node's incident."""
        node = trouble.key[1]
        keys: list[Key] = [("load", node)]
        for pair in self._fleet.pairs_of(node):
            name = "--".join(pair)
            keys += [("link", f"{name}/{path}") for path in self._fleet.paths_of(pair)]
            keys.append(("stuck", name))
        fresh = self.scopes.fresh(Cause("link", "node", node))
        keys += [key for key in fresh if node not in link_of(key[1])[0]]  # the links that this node relayed
        sources: dict[int, Incident] = {}
        for key in keys:
            each, source = self.lasting(key), self._home.get(key)
            if each is None or source is None or source is home or source.cause.kind == "liveness":
                continue
            if each.seen >= trouble.began - _BEFORE_LAST_WORD_S:
                each.because = "silent node"
                self.scopes.explain(each)
                self._move(each, home, at)
                sources[id(source)] = source
        for source in sources.values():
            cause = source.cause
            whole = cause.scope in ("pair", "node") and node in cause.target.split("--")
            if not whole:
                self._narrow(source, at)
            self._fold(source, home, at, whole=whole)

    def _narrow(self, incident: Incident, at: float) -> None:
        """Restore an incident's previous, narrower cause if only a dead node's links made it look wider."""
        left, former = [each for each in incident.bad() if each.key[0] == "link"], incident.former
        if incident.cause.kind != "link" or self.scopes.fills(incident.cause, sum(map(incident.is_cause, left))):
            return
        self._give_back(incident, at)
        if former is not None and former not in self._by_cause and all(former in each.scopes for each in left):
            del self._by_cause[incident.cause]
            self._by_cause[former] = incident
            if former.scope == "apart":
                self._apart[former] = incident
            incident.narrow(former)

    def _fold(self, source: Incident, home: Incident, at: float, *, whole: bool = False) -> None:
        """Merge the rest of `source` into `home` if `source` has lost the troubles that were its cause.

        If `whole` is true, merge unconditionally.
        """
        # A node outage stays an incident of its own after it ends, whatever affects the node's links now.
        lasts = source.cause.kind == "liveness"
        if not whole and any(
            source.is_cause(each) and (lasts or each.over is None) for each in source.troubles.values()
        ):
            return
        for trouble in list(source.troubles.values()):
            if self._home.get(trouble.key) is source:
                self.scopes.explain(trouble)
                self._move(trouble, home, at)
        self.drop(source)
        home.opened = min(home.opened, source.opened)
        home.since = min(home.since, source.since)
        home.moved |= source.moved
        home.acted = home.acted or source.acted
        if source.kept.id == 0:
            home.adopt_steps(source)
        elif home.kept.id == 0 and source.is_open:
            # Keep the ID of `source`, because operators already know the incident by that number.
            home.former = source.cause
            home.become(source)
            home.event(Event.EXPLAINED, at, detail=source.kept.title)
        else:
            home.event(Event.MERGED, at, source.kept.worst, who=str(source.kept.id), detail=source.kept.title)
            self.merged.append((source, home))
