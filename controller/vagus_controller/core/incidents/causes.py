"""Finds the cause of each trouble. Nothing here changes a trouble or an incident.

One failure often causes many troubles. When a node dies, its links fail and etcd may lose a member. A trouble is either
a *consequence* of another trouble (`dependencies.py`), or a *root*. Roots that began together and cover a place, such
as a node or a site, share that place as their cause (`blame.py`), and so do some nodes of one home
(`neighbours.py`). Pairs that lose packets share a cause too (`lossy_pairs.py`). Any other root is a cause of its own.

The causes are derived afresh from the present troubles, so the order in which the troubles arrived does not matter. The
past enters only as the standing blames, which can keep a cause but never start one:

- A place stays blamed while its links recover one by one.
- A consequence stays with its cause while that lasts, and gets some time to end after it. Then it becomes a root.
- A trouble that nobody can check now keeps its cause.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import chain, islice
from typing import Final, NamedTuple

from vagus_controller.core.absence.findings import booted_at
from vagus_controller.core.assessment.problem import Key, nodes_of
from vagus_controller.core.assessment.reboots import STARTUP_S
from vagus_controller.core.detect.verdict import QuorumFacts
from vagus_controller.core.incidents import blame as places
from vagus_controller.core.incidents import (
    dependencies,
    lossy_pairs,
    lost_contact,
    machine_causes,
    neighbours,
    service_causes,
)
from vagus_controller.core.incidents.scopes import Because, IncidentCause, Trouble, own_cause
from vagus_controller.core.incidents.situation import Blame, FaultSituation
from vagus_faults.check_results import FAILING_CHECK
from vagus_faults.oom import EPISODE_S
from vagus_faults.specs.kubernetes_services import UNREADY_SERVICE

# Seconds before a new incident is announced. A higher value groups more consequences; a lower one alerts sooner.
SETTLE_S: Final = 5.0
# A new incident stays hidden until its nodes have reported again, because their reports may reveal the real cause. This
# is the longest wait in seconds. A node on a metered connection may report only every 5 minutes.
MAX_SETTLE_S: Final = 30.0
# When a cause ends, its consequences get this many seconds to end too, because tunnels recover one by one. Packet loss
# and load are measured over a minute, so they get `LINGERS_S`.
_OUTLASTS_S: Final = 30.0
LINGERS_S: Final = 120.0
# etcd counts its leader changes over this many seconds.
CHURN_S: Final = 300.0
# Seconds that the pods of a returning node get to become ready.
_PODS_START_S: Final = 420.0
# Tailscale needs this many seconds to restore its direct connections after a node returns. A link that fails in this
# time still belongs to the node's outage, unless it fails for longer than `_FLAP_S`.
_RECONNECT_S: Final = 60.0
_FLAP_S: Final = 15.0


class Explanation(NamedTuple):
    """A trouble's cause. `is_root` is false for a consequence, and `because` then says how it follows, if known."""

    cause: IncidentCause
    is_root: bool = True
    because: Because = ""


def find_causes(situation: FaultSituation) -> dict[Key, Explanation]:
    """Return the cause of each of the situation's troubles."""
    return _Derivation(situation).run()


class _Derivation:
    def __init__(self, situation: FaultSituation) -> None:
        self._situation = situation
        # Each trouble ends up in one of these: it has a cause, or it follows another trouble.
        self._found: dict[Key, Explanation] = {}
        self._parents: dict[Key, tuple[Trouble, Because]] = {}

    def run(self) -> dict[Key, Explanation]:
        troubles = self._situation.troubles.values()
        checked = [each for each in troubles if not (self._follows_lost_contact(each) or self._keep_unchecked(each))]
        # Links come first, because they explain other troubles only if the blame is on the right place.
        self._explain(each for each in checked if each.key[0] == "link")
        for link in checked:
            if link.key[0] == "link" and (found := self._found.get(link.key)) and found.is_root:
                self._follow(link, dependencies.failing_end(self._situation, link, found.cause))
        self._explain(each for each in checked if each.key[0] != "link")
        roots = ((each, found.cause) for each in checked if (found := self._found.get(each.key)) and found.is_root)
        self._found |= {key: Explanation(cause) for key, cause in lossy_pairs.find(self._situation, roots).items()}
        return {each.key: self._resolve(each) for each in troubles}

    def _follows_lost_contact(self, trouble: Trouble) -> bool:
        if is_explained := lost_contact.explains(self._situation, trouble, _grace_s(trouble)):
            self._found[trouble.key] = Explanation(lost_contact.CONTROLLER, False)
        return is_explained

    def _keep_unchecked(self, trouble: Trouble) -> bool:
        """Leave a trouble with its cause if the controller has no contact, or no report on it since a restart."""
        situation = self._situation
        if (blame := situation.blame_of.get(trouble.key)) is None:
            return False
        is_root = situation.is_root(trouble)
        if trouble.verdict is None:
            is_kept = is_root or not situation.has_contact or situation.is_before(situation.restored_at + LINGERS_S)
        else:
            is_kept = not situation.has_contact and (trouble.key[0], trouble.state) != ("quorum", "lost")
        if is_kept and (is_root or not self._follow(trouble, self._standing_parents(trouble, blame))):
            self._found[trouble.key] = Explanation(blame.cause, is_root, trouble.because)
        return is_kept

    def _explain(self, troubles: Iterable[Trouble]) -> None:
        situation = self._situation
        roots, lingering = [], []
        for trouble in troubles:
            if self._follow(trouble, self._possible_parents(trouble)):
                continue
            if (blame := self._ended_cause(trouble)) is not None:
                self._found[trouble.key] = Explanation(blame.cause, False, trouble.because or _after(blame))
                lingering.append(trouble)
            else:
                self._found[trouble.key] = Explanation(self._own_cause(trouble))
                roots.append(trouble)
        shared = places.find(situation, roots, lingering)
        shared |= neighbours.find(situation, roots, shared)
        self._found |= {key: Explanation(place) for key, place in shared.items()}

    def _own_cause(self, root: Trouble) -> IncidentCause:
        blame = self._situation.blame_of.get(root.key)
        # In a restored incident, several faults of a machine may be one cause.
        is_restored = blame is not None and blame.cause.kind == "machine" and self._situation.is_root(root)
        return blame.cause if blame is not None and is_restored else own_cause(root.key)

    # --- consequences ------------------------------------------------------------------------------------------------

    def _possible_parents(self, trouble: Trouble) -> list[tuple[Trouble, Because]]:
        """Return the troubles that can explain `trouble`, best first."""
        situation = self._situation
        found = [
            *service_causes.explanations(situation, trouble),
            *dependencies.explanations(situation, trouble, self._place_of),
            *service_causes.companions(situation, trouble),
        ]
        blame = situation.blame_of.get(trouble.key)
        if blame is None or situation.is_root(trouble) or not dependencies.can_follow(trouble):
            return found
        same = [each for each in found if situation.blame_of.get(each[0].key) is blame]
        standing = self._standing_parents(trouble, blame)
        if trouble.key[0] != "quorum":
            return [*same, *found, *standing]
        if dependencies.is_newly_damaged(situation, trouble):
            is_new = bool(found) and found[0][0].began > trouble.previous_detected_at
            return [*found[:is_new], *same, *found, *standing]
        return [*same, *standing] or ([] if self._ended_cause(trouble) else found)

    def _standing_parents(self, trouble: Trouble, blame: Blame) -> list[tuple[Trouble, Because]]:
        """Return a root of the blame that a consequence is under. A silent node explains only what involves it."""
        if blame.cause == lost_contact.CONTROLLER and self._situation.has_contact:
            return []
        nodes = (*trouble.nodes, *machine_causes.lost_nodes(trouble)) if blame.cause.kind == "liveness" else ()
        troubles, blame_of = self._situation.troubles, self._situation.blame_of
        returned = (troubles[each.key] for each in blame.recovered if each.key in troubles and each.key not in blame_of)
        roots = (root for root in chain(blame.roots, returned) if not nodes or root.subject in nodes)
        if blame.recovered:
            # The last roots of a recovering cause may have another explanation, which says nothing about this trouble.
            roots = (root for root in roots if root.key not in self._parents)
        return [(root, trouble.because) for root in islice(roots, 1)]

    def _follow(self, trouble: Trouble, parents: Iterable[tuple[Trouble, Because]]) -> bool:
        """Make the trouble a consequence of the first of `parents` that is not its own consequence."""
        for parent, because in parents:
            if self._root_of(parent) is not trouble:
                self._parents[trouble.key] = parent, because
                self._found.pop(trouble.key, None)
                return True
        return False

    def _ended_cause(self, trouble: Trouble) -> Blame | None:
        """Return the blame whose roots have ended so recently that the trouble may still be their consequence."""
        situation = self._situation
        if situation.is_root(trouble) or not dependencies.can_follow(trouble):
            return None
        blame = situation.blame_of.get(trouble.key) or self._reconnecting(trouble)
        if blame is None or not blame.recovered:
            return None
        members_due = self._members_due(blame, trouble) if trouble.key[0] == "quorum" else -math.inf
        if trouble.state == "lost" and trouble.detected_at > max(blame.recovered_at, members_due):
            return None
        if blame.cause.kind == "machine" and blame.is_announced and trouble.fault and trouble.fault.is_hidden:
            # Nothing shows that the fault has outlasted its cause, as with a restart loop just after a reboot.
            return blame
        # A check ends a while after it passes, so its companions have already had a part of their time.
        is_companion = trouble.state == FAILING_CHECK == blame.recovered[0].state
        grace_s = service_causes.COMPANION_S if is_companion else _grace_s(trouble)
        deadline = max(blame.recovered_at + grace_s, trouble.began + _FLAP_S, members_due)
        return blame if situation.is_before(deadline if blame.is_announced else blame.since + SETTLE_S) else None

    def _members_due(self, blame: Blame, quorum: Trouble) -> float:
        """Return when the missing etcd members must run, if they are on the nodes that have come back from a reboot."""
        situation = self._situation
        returned = situation.missing & {each.subject for each in blame.recovered if each.key[0] == "liveness"}
        # Without a quorum, even the members that kept running are missing.
        if returned != situation.missing and quorum.state != "lost":
            return -math.inf
        boots = (booted_at(situation.fleet.nodes.get(node)) for node in returned)
        return min((-math.inf if at is None else at + STARTUP_S for at in boots), default=-math.inf)

    def _reconnecting(self, trouble: Trouble) -> Blame | None:
        """Return the outage from which an end or relay of a newly failed link has just come back."""
        situation = self._situation
        for node in (*nodes_of(trouble.key), *trouble.relays) if trouble.key[0] in ("link", "stuck") else ():
            blame = situation.blame_of.get(("liveness", node))
            if blame is not None and blame.cause.kind == "liveness" and not blame.is_resolved:
                ends = (each.ended_at for each in blame.recovered if each.subject == node)
                if any(at is not None and situation.now - at <= _RECONNECT_S for at in ends):
                    return blame
        return None

    def _root_of(self, trouble: Trouble) -> Trouble:
        while trouble.key in self._parents:
            trouble = self._parents[trouble.key][0]
        return trouble

    def _place_of(self, link: Trouble) -> IncidentCause | None:
        """Return the place that is blamed for a link, or None if the link is a consequence."""
        found = self._found.get(link.key)
        return found.cause if found is not None and found.is_root else None

    def _resolve(self, trouble: Trouble) -> Explanation:
        if trouble.key not in self._parents:
            return self._found[trouble.key]
        return Explanation(self._found[self._root_of(trouble).key].cause, False, self._parents[trouble.key][1])


def _after(blame: Blame) -> Because:
    return "silent node" if blame.cause.kind == "liveness" else ""


def _grace_s(trouble: Trouble) -> float:
    if trouble.state == UNREADY_SERVICE:
        return _PODS_START_S
    if trouble.state == FAILING_CHECK:
        return service_causes.RECOVERY_S
    if machine_causes.is_out_of_memory(trouble):
        return EPISODE_S + _OUTLASTS_S
    if trouble.state == "churning":
        return CHURN_S + _OUTLASTS_S
    if isinstance(trouble.facts, QuorumFacts):
        # The etcd members need time for an election after their links are back.
        return max(_OUTLASTS_S, trouble.facts.election_limit_s)
    return LINGERS_S if trouble.lingers else _OUTLASTS_S
