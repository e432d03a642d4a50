"""Finds the places that are to blame for several troubles at once, such as a node, a site or the fleet.

A place has failed when nearly all of its links or nodes have a trouble. Old troubles, troubles with another explanation
and links that nobody measures count neither for nor against it. The place that explains the most troubles is chosen
first, and in a tie the smallest one.

A **new** blame needs troubles that began within `SIMULTANEOUS_S`. For links, it also needs:

- evidence from both ends since each link failed, because a link also fails when an end dies. Only the blamed node or
  site itself may be unheard: it is to blame either way, and its incident waits for its report,
- at least two pairs, unless the place is a pair, and
- for a node or a site, the same path working elsewhere.

A **standing** blame lasts until working links contradict it. Its recovered links still count for it.

An expired Tailscale key needs no such evidence. Its node is blamed, and several such nodes share one cause.
"""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict
from collections.abc import Iterable
from functools import cached_property
from typing import Final

from vagus_controller.core.assessment.places import MIN_SCOPE_SHARE, has_failed
from vagus_controller.core.assessment.problem import Key, classify_verdict
from vagus_controller.core.detect.link.status import ANSWERING, DEAD, UNUSABLE, Condition
from vagus_controller.core.detect.subject import LinkId, as_link
from vagus_controller.core.detect.verdict import expired_keys, lockouts_of
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.incidents import partitions
from vagus_controller.core.incidents.scopes import EXPIRED_KEYS, SIMULTANEOUS_S, IncidentCause, Trouble
from vagus_controller.core.incidents.situation import Blame, FaultSituation
from vagus_protocol.messages import LinkState

_NARROWEST_FIRST: Final = ("pair", "node", "site", "fleet", "sites")
# The links of one fault recover one by one. A link contradicts a blame once it has worked for `_WORKING_S`. The links
# that are left `_RECOVERS_WITHIN_S` after the last recovery may have a fault of their own.
_WORKING_S: Final = 10.0
_RECOVERS_WITHIN_S: Final = 30.0
# Links that fail within this many seconds may form a partition. A larger outage than `_MAX_PARTITION_LINKS` links is
# soon recognised as that of a site or the fleet.
_PARTITION_WINDOW_S: Final = 60.0
_MAX_PARTITION_LINKS: Final = 200
# Seconds that a node's links get to recover after it has logged in again.
_LOGIN_S: Final = 60.0

# Orders the places. The lowest is the best.
_Rank = tuple[int, bool, int, bool, bool]


def find(situation: FaultSituation, roots: list[Trouble], lingering: list[Trouble]) -> dict[Key, IncidentCause]:
    """Return the place of each trouble that shares one. `lingering` troubles can join a place, but are no evidence."""
    return _Places(situation, roots, lingering).find() if roots else {}


class _Places:
    def __init__(self, situation: FaultSituation, roots: list[Trouble], lingering: list[Trouble]) -> None:
        self._situation, self._scopes = situation, situation.scopes
        self._roots = roots
        self._lingering = set(lingering)
        self._found: dict[Key, IncidentCause] = {}
        self._members: dict[IncidentCause, list[Trouble]] = defaultdict(list)
        for trouble in (*roots, *lingering):
            for scope in trouble.scopes:
                self._members[scope].append(trouble)
        # The standing blames that no longer hold. Their troubles count as new.
        self._lapsed: set[IncidentCause] = set()

    def find(self) -> dict[Key, IncidentCause]:
        self._blame_expired_keys()
        self._cover()
        left = filter(None, (self._blame_on(each) for each in self._roots if each.key not in self._found))
        places = (blame.cause for blame in left if blame.cause.scope != "pair")
        self._lapsed = {place for place in places if place in self._members or place.is_expired_keys}
        if self._lapsed:
            self._cover()
        self._find_partitions([each for each in self._roots if each.key[0] == "link" and self._is_narrow(each)])
        return self._found

    def _blame_expired_keys(self) -> None:
        nodes = expired_keys(each.facts for each in self._roots)
        for link in (each for each in self._roots if each.key[0] == "link"):
            shared = IncidentCause("link", "fleet", EXPIRED_KEYS, link.link.path)
            standing = self._situation.blames.get(shared)
            if expired_keys([link.facts]):
                is_shared = len(nodes) > 1 or (standing is not None and bool(standing.roots))
                self._found[link.key] = shared if is_shared else shared._replace(scope="node", target=nodes[0])
            elif self._is_under(link, shared) and self._may_be_recovering(link):
                self._found[link.key] = shared

    def _may_be_recovering(self, link: Trouble) -> bool:
        is_recent = self._situation.is_before(link.readmitted_at + _LOGIN_S)
        return not lockouts_of(link.facts) and (is_recent or not link.measured)

    def _cover(self) -> None:
        """Choose places, best first. A place can only lose troubles to a better one, so it is ranked again lazily."""
        queue: list[tuple[_Rank, IncidentCause]] = [
            ((-len(members), False, 0, False, False), place)
            for place, members in self._members.items()
            if len(members) > 1 or place in self._situation.blames
        ]
        heapq.heapify(queue)
        while queue:
            expected, place = heapq.heappop(queue)
            if (judged := self._judge(place)) is None:
                continue
            rank, explained = judged
            if rank > expected:
                heapq.heappush(queue, (rank, place))
            else:
                self._found |= {each.key: place for each in explained}

    def _judge(self, place: IncidentCause) -> tuple[_Rank, list[Trouble]] | None:
        """Return the place's rank and the troubles that it explains, or None if the evidence does not single it out."""
        left = [each for each in self._members[place] if each.key not in self._found]
        if not left:
            return None
        has_failed_now = has_failed(self._failing[place], self._scopes.size(place) - self._unseen(place))
        blame = self._standing(place)
        if not (has_failed_now or blame):
            return None
        own = [each for each in left if self._is_under(each, place)]
        others = [each for each in left if has_failed_now and self._can_join(each, place)]
        explained = list(dict.fromkeys((*own, *others)))
        if blame is not None and (own or others) and self._is_sustained(blame, explained):
            is_left_over = not has_failed_now and self._has_stopped_recovering(blame)
            if is_left_over and self._has_ended_for_cluster(blame):
                return None
            return (-len(explained), is_left_over, _size_rank(place) * is_left_over, False, not place.path), explained
        if place.scope in ("pair", "node"):
            explained = [each for each in explained if each not in self._lingering]
        if has_failed_now and self._is_proven(place, explained):
            return (-len(explained), True, _size_rank(place), True, not place.path), explained
        return None

    # --- which troubles a place can explain --------------------------------------------------------------------------

    def _blame_on(self, trouble: Trouble) -> Blame | None:
        """Return the blame of which the trouble is a root."""
        return self._situation.blame_of[trouble.key] if self._situation.is_root(trouble) else None

    def _is_under(self, trouble: Trouble, place: IncidentCause) -> bool:
        blame = self._blame_on(trouble)
        return (
            blame is not None and blame.cause == place and (not trouble.rated.isolated or self._admits(place, trouble))
        )

    def _can_join(self, trouble: Trouble, place: IncidentCause) -> bool:
        blame = self._blame_on(trouble)
        if blame is None or blame.cause in self._lapsed:
            return self._admits(place, trouble)
        if blame.cause == place:
            return False
        # A link that is known evidence about one node must not backdate a new fault of its other end.
        if blame.is_announced and blame.cause.scope == place.scope == "node" and blame.cause.target != place.target:
            return place.target in trouble.rated.isolated and blame.cause.target not in trouble.rated.isolated
        is_recent = self._situation.now - trouble.began <= SIMULTANEOUS_S
        is_left_over = blame.cause.scope != "pair" and self._has_stopped_recovering(blame)
        standing = self._standing(place)
        is_later = standing is not None and (bool(blame.recovered) or standing.since <= trouble.began)
        return (is_recent or is_left_over or is_later) and self._admits(place, trouble)

    def _admits(self, place: IncidentCause, trouble: Trouble) -> bool:
        """Return false if monitored nodes would put the blame for the trouble in the wrong place.

        An isolated node's links say nothing about its witnesses. And however many monitored nodes fail, a site or the
        fleet explains a trouble of the cluster only if it has failed for the cluster too.
        """
        scopes, isolated = self._scopes, trouble.rated.isolated
        if isolated and place.scope in ("node", "site"):
            return any(scopes.contains(place, node) for node in isolated)
        if not (size := scopes.cluster_share(place)):
            return True
        has_cluster_failed = self._failing_in_cluster[place] >= MIN_SCOPE_SHARE * size
        return not has_cluster_failed if isolated else has_cluster_failed or not scopes.concerns_cluster(trouble)

    # --- new blames --------------------------------------------------------------------------------------------------

    def _is_proven(self, place: IncidentCause, troubles: list[Trouble]) -> bool:
        evidence = [each for each in troubles if place in each.counted and each not in self._lingering]
        if place.kind != "link" or place.scope == "pair":
            return len(evidence) > 1
        links = [each for each in evidence if self._is_confirmed(each, place)]
        pairs_by_path = Counter(each.link.path for each in links)
        if max(pairs_by_path.values(), default=0) < 2 or (not place.path and len(pairs_by_path) < 2):
            return False
        working = self._scopes.size(place) - self._unseen(place) - self._failing[place]
        if place.scope == "node":
            # A link that outlived the others has shown that the node could still be reached.
            last = max(each.began for each in links) + _RECOVERS_WITHIN_S
            own = self._situation.links_of(self._situation.fleet.pairs_of(place.target), place.path)
            working += sum(each.began > last for each in set(own).difference(evidence))
        if not has_failed(len(links), len(links) + working):
            return False
        if place.scope not in ("node", "site") or any(each.is_diagnosed_on(place.target) for each in links):
            return True
        are_dead = all(each.state in DEAD for each in links)
        return all(self._works_elsewhere(place, path, are_dead=are_dead) for path in pairs_by_path)

    def _is_confirmed(self, link: Trouble, place: IncidentCause) -> bool:
        """Return whether the link is seen to fail now, and no end outside the place can have died unnoticed."""
        situation, (pair, path) = self._situation, link.link
        if not link.measured or link.state not in (Condition.DOWN, Condition.DIRECT_BUT_DEAD):
            return link.measured
        for node, peer in (pair, pair[::-1]):
            state, seen = situation.fleet.nodes.get(node), situation.fleet.link(node, peer, path)
            # If the node is known to be silent, its silence does not explain this link.
            if state is None or ("liveness", node) in situation.troubles or self._scopes.contains(place, node):
                continue
            has_seen_it = seen is not None and seen.link.state is LinkState.DOWN
            if not (has_seen_it or (state.report_at is not None and state.report_at > link.began)):
                situation.valid_until = situation.now
                return False
        return True

    def _works_elsewhere(self, place: IncidentCause, path: str, *, are_dead: bool) -> bool:
        """Return whether `path` works for a pair outside the place. For a site, only another site's line counts."""
        fleet = self._situation.fleet
        for (pair, own), verdict in self._situation.failover.links.verdicts.items():
            if own == path and verdict.state in ANSWERING and (are_dead or classify_verdict(verdict) == "good"):
                if place.scope == "node" and place.target not in pair:
                    return True
                sites = tuple(map(fleet.site_of, pair))
                if place.scope == "site" and place.target not in sites and self._scopes.is_evidence(pair):
                    return True
        return False

    # --- standing blames ---------------------------------------------------------------------------------------------

    def _standing(self, place: IncidentCause) -> Blame | None:
        """Return the blame on a place. Until operators see it, it must prove itself again, unless it is recovering."""
        blame = self._situation.blames.get(place)
        if blame is None or place in self._lapsed:
            return None
        # Links that fail after all the others have recovered may have another cause.
        is_recovering = bool(blame.recovered) and any(each.began <= blame.recovered_at for each in blame.roots)
        return blame if blame.is_announced or is_recovering else None

    def _is_sustained(self, blame: Blame, troubles: list[Trouble]) -> bool:
        situation, place = self._situation, blame.cause
        if place.kind != "link":
            return True
        restored = (each for each in blame.roots if each.verdict is None)
        links = {each.key: each for each in (*blame.recovered, *restored, *troubles) if place in each.counted}
        if not place.path and len({as_link(key[1]).path for key in links}) < 2:
            return False
        if place.scope == "pair" or any(each.is_diagnosed_on(place.target) for each in troubles):
            return True
        if len(links) == 1 or has_failed(len(links), self._scopes.size(place)):
            # A single link does not show which of its ends is to blame.
            return len(links) > 1
        verdicts = filter(None, map(situation.failover.links.verdicts.get, self._scopes.links(place)))
        good = (each for each in verdicts if each.key not in links and classify_verdict(each) == "good")
        working = sum(not situation.is_before(each.since + _WORKING_S) for each in good)
        return not working or has_failed(len(links), len(links) + working)

    def _has_stopped_recovering(self, blame: Blame) -> bool:
        """Return whether some links of a place have recovered, and the others have had time to follow."""
        has_recovered = blame.cause.kind == "link" and any(each.ending is None for each in blame.recovered)
        return has_recovered and not self._situation.is_before(blame.recovered_at + _RECOVERS_WITHIN_S)

    def _has_ended_for_cluster(self, blame: Blame) -> bool:
        """Return whether a fault of the cluster has left only links of monitored nodes behind."""
        concerns_cluster = self._scopes.concerns_cluster
        return any(map(concerns_cluster, blame.recovered)) and not any(map(concerns_cluster, blame.roots))

    # --- partitions --------------------------------------------------------------------------------------------------

    def _is_narrow(self, link: Trouble) -> bool:
        return link.key not in self._found or self._found[link.key].scope == "pair"

    def _find_partitions(self, links: list[Trouble]) -> None:
        """Blame the network between groups of nodes. A new partition must explain more than a standing one."""
        situation = self._situation
        for place in sorted(each for each in situation.blames if each.scope == "apart"):
            joining = (each for each in links if self._blame_on(each) is None or self._is_under(each, place))
            self._found |= {each.key: place for each in joining if place.separates(each.key)}
        groups = defaultdict(list)
        for link in links:
            groups[self._found.get(link.key) or link.key].append(link)
        dead = {each.key: group for group in groups.values() if any(map(self._is_new, group)) for each in group}
        if not 1 < len(dead) <= _MAX_PARTITION_LINKS:
            return
        confirmed = [key for key in dead if situation.troubles[key].measured]
        taken: set[Key] = set()
        for place, keys in partitions.find_partitions(situation.fleet, confirmed, self._is_connected):
            if taken.isdisjoint(keys) and len(keys) > max(len(dead[key]) for key in keys):
                self._found |= dict.fromkeys(keys, place)
                taken.update(keys)

    def _is_new(self, link: Trouble) -> bool:
        blame = self._blame_on(link)
        return blame is None or blame.cause in self._lapsed or self._situation.now - link.began <= _PARTITION_WINDOW_S

    def _is_connected(self, pair: Pair, path: str) -> bool:
        """Return whether the pair's ends can reach each other over `path`, or over any path if `path` is ""."""
        unusable = sum(each.state in UNUSABLE for each in self._situation.links_of([pair], path))
        return unusable < (1 if path else len(self._situation.fleet.paths_of(pair)))

    # --- counts ------------------------------------------------------------------------------------------------------

    @cached_property
    def _failing(self) -> Counter[IncidentCause]:
        return _count(self._situation.troubles.values())

    @cached_property
    def _failing_in_cluster(self) -> Counter[IncidentCause]:
        return _count(filter(self._scopes.concerns_cluster, self._situation.troubles.values()))

    def _unseen(self, place: IncidentCause) -> int:
        return self._unseen_links[place] if place.kind == "link" and place.scope != "pair" else 0

    @cached_property
    def _unseen_links(self) -> Counter[IncidentCause]:
        keys = (("link", LinkId((a, b), path)) for (a, b), path in self._situation.failover.links.unseen)
        return Counter(each for key in keys if key not in self._situation.troubles for each in self._scopes.of(key)[1])


def _size_rank(place: IncidentCause) -> int:
    return _NARROWEST_FIRST.index(place.scope)


def _count(troubles: Iterable[Trouble]) -> Counter[IncidentCause]:
    return Counter(place for each in troubles for place in each.counted)
