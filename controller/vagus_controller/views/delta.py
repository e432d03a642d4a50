"""Decides which changes of the fleet's state are worth sending to subscribers, who all share one stream.

Each view is compared with the version that was last sent, so many small changes cannot add up unnoticed. A change of
state, path or proof is sent at the next poll. A change of measurements or wording is sent only if a user would notice
it, and no sooner than `_CALM_S` after the previous update.

Building views costs more than comparing them, so each poll builds a bounded number: those marked as changed, those that
are unhealthy, and a rotating share that covers all the rest within `_ROUND_S`. A small fleet is checked completely on
every poll.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final, NamedTuple, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.models.records import Severity
from vagus_controller.models.views import FleetChange, FleetView, LinkEnd, NodeView, Pair, PairView, PathView, Snapshot
from vagus_protocol.messages import Link, Report

_T = TypeVar("_T")

_CALM_S: Final = 2.0
_ROUND_S: Final = 5.0
_MOST: Final = 300
# Up to this many nodes, and this many pairs, are all checked on every poll.
_FEW: Final = 60
# A value higher than any real change counter, used to fetch the current counter without any changes.
_ALL_ALONG: Final = 2**63
# The smallest changes of round-trip time (relative and absolute) and of loss that a user would notice.
_RTT_SHARE: Final = 0.1
_RTT_S: Final = 0.001
_LOSS: Final = 0.01
# Fields of the fleet view that change constantly, and are ignored when views are compared.
_AGES: Final = frozenset(
    ("since_s", "age_s", "uptime_s", "at", "expires_s", "read_s", "db_bytes", "raft_index", "applied_index")
)


class _ToldNode(NamedTuple):
    view: NodeView
    at: float


class _ToldPair(NamedTuple):
    view: PairView
    at: float


class Deltas:
    """Tracks what subscribers have been sent, and computes the updates for them.

    `look` and `rest` may be called in any order. All times are monotonic.
    """

    def __init__(self) -> None:
        self._nodes: dict[str, _ToldNode] = {}
        self._pairs: dict[Pair, _ToldPair] = {}
        # The nodes and pairs that were unhealthy when last sent. They are checked on every poll.
        self._uneasy_nodes: set[str] = set()
        self._uneasy_pairs: set[Pair] = set()
        self._head: FleetView | None = None
        self._head_at = 0.0
        self._stirs = 0
        self._looked_at = 0.0
        # The positions at which the rotating check of all nodes and pairs continues.
        self._next_node = self._next_pair = 0

    def look(self, snapshot: Snapshot, now: float) -> FleetChange | None:
        """Poll the snapshot, and return the update for subscribers, or None if nothing needs to be sent."""
        gone = self._take_leave(snapshot)
        share = min((now - self._looked_at) / _ROUND_S, 1.0)
        self._looked_at = now
        names, pairs, self._stirs = snapshot.stirred(self._stirs)
        some_names, self._next_node = _turn(snapshot.names, self._next_node, share)
        some_pairs, self._next_pair = _turn(snapshot.pairs, self._next_pair, share)
        # Nodes and pairs beyond the `_MOST` limit are picked up later by the rotating check.
        nodes = dict.fromkeys((*islice((*names, *self._uneasy_nodes), _MOST), *some_names))
        links = dict.fromkeys((*islice((*pairs, *self._uneasy_pairs), _MOST), *some_pairs))
        return self._compare(snapshot, snapshot.head, nodes, links, gone, now)

    def rest(self, snapshot: Snapshot, now: float, most: int) -> FleetChange | None:
        """Return an update with the head and up to `most` nodes and `most` pairs that were never sent.

        Once none are left, the views that were sent describe the whole fleet.
        """
        names = tuple(islice((name for name in snapshot.names if name not in self._nodes), most))
        pairs = tuple(islice((pair for pair in snapshot.pairs if pair not in self._pairs), most))
        if self._head is None:
            # Every view is being built now, so the next poll starts a new rotation and need not rebuild them.
            self._looked_at = now
            *_, self._stirs = snapshot.stirred(_ALL_ALONG)
        # While more batches follow, reuse a recently sent head, because building one visits every node.
        just_told = self._head if now - self._head_at < _CALM_S and (names or pairs) else None
        head = just_told or snapshot.head
        return self._compare(snapshot, head, names, pairs, self._take_leave(snapshot), now)

    def _compare(
        self,
        snapshot: Snapshot,
        head: FleetView,
        names: Iterable[str],
        pairs: Iterable[Pair],
        gone: tuple[tuple[str, ...], tuple[str, ...]],
        now: float,
    ) -> FleetChange | None:
        gone_nodes, gone_pairs = gone
        nodes = [node for name in names if (node := self._node(snapshot, name, now)) is not None]
        links = [link for pair in pairs if (link := self._pair(snapshot, pair, now)) is not None]
        still = self._head is not None and now - self._head_at < _CALM_S and _alike(self._head, head)
        if still and not (nodes or links or gone_nodes or gone_pairs):
            return None
        self._head, self._head_at = head, now
        return FleetChange(
            head=head, nodes=tuple(nodes), pairs=tuple(links), gone_nodes=gone_nodes, gone_pairs=gone_pairs
        )

    def _take_leave(self, snapshot: Snapshot) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Forget the nodes and pairs that have left the fleet, and return their names."""
        gone_nodes: set[str] = set()
        gone_pairs: set[Pair] = set()
        if len(self._nodes) > len(snapshot.names) or not self._nodes.keys() <= set(snapshot.names):
            gone_nodes = self._nodes.keys() - set(snapshot.names)
        if len(self._pairs) > len(snapshot.pairs) or not self._pairs.keys() <= set(snapshot.pairs):
            gone_pairs = self._pairs.keys() - set(snapshot.pairs)
        for name in gone_nodes:
            del self._nodes[name]
        for pair in gone_pairs:
            del self._pairs[pair]
        self._uneasy_nodes -= gone_nodes
        self._uneasy_pairs -= gone_pairs
        return tuple(sorted(gone_nodes)), tuple(sorted("--".join(pair) for pair in gone_pairs))

    def _node(self, snapshot: Snapshot, name: str, now: float) -> NodeView | None:
        told, view = self._nodes.get(name), snapshot.node(name)
        if told is not None and _node_waits(told, view, now - told.at):
            return None
        self._nodes[name] = _ToldNode(view, now)
        (self._uneasy_nodes.discard if _node_easy(view) else self._uneasy_nodes.add)(name)
        return lean(view)

    def _pair(self, snapshot: Snapshot, pair: Pair, now: float) -> PairView | None:
        told, view = self._pairs.get(pair), snapshot.pair(pair)
        if told is not None and _pair_waits(told, view, now - told.at):
            return None
        self._pairs[pair] = _ToldPair(view, now)
        (self._uneasy_pairs.discard if _pair_easy(view) else self._uneasy_pairs.add)(pair)
        return view


def lean(node: NodeView) -> NodeView:
    """Return the node's view without the links in its report, which the pair views already contain."""
    if node.report is None or not node.report.links:
        return node
    return replace(node, report=replace(node.report, links=()))


def _turn(all_of: Sequence[_T], start: int, share: float) -> tuple[list[_T], int]:
    """Return the next batch of a rotation through `all_of`, and the index at which the following batch starts."""
    count = len(all_of)
    if count <= _FEW:
        return list(all_of), 0
    start = start if start < count else 0
    end = start + min(max(int(count * share), _FEW), _MOST)
    return list(all_of[start:end]), end if end < count else 0


# --- comparing a view with the one last sent -------------------------------------------------------------------------


def _node_waits(told: _ToldNode, view: NodeView, passed: float) -> bool:
    """Return whether a node's update can be skipped, because it is insignificant or not yet due."""
    return not _node_news(told.view, view) and (passed < _CALM_S or _node_same(told.view, view))


def _pair_waits(told: _ToldPair, view: PairView, passed: float) -> bool:
    return not _pair_news(told.view, view, passed) and (passed < _CALM_S or _pair_same(told.view, view))


def _node_easy(view: NodeView) -> bool:
    return not view.drift and all(each.severity is Severity.OK for each in view.verdicts)


def _node_news(told: NodeView, view: NodeView) -> bool:
    return (
        [(each.state, each.severity) for each in told.verdicts]
        != [(each.state, each.severity) for each in view.verdicts]
        or told.online != view.online
        or told.drift != view.drift
        or [each.pairs for each in told.relaying] != [each.pairs for each in view.relaying]
        or told.observed != view.observed
        or (told.report is None) != (view.report is None)
    )


def _node_same(told: NodeView, view: NodeView) -> bool:
    return (
        _same_report(told.report, view.report)
        and told.relaying == view.relaying
        and [each.reason for each in told.verdicts] == [each.reason for each in view.verdicts]
        and (told.epoch, told.generation, told.version, told.site)
        == (view.epoch, view.generation, view.version, view.site)
    )


def _same_report(told: Report | None, report: Report | None) -> bool:
    if told is None or report is None:
        return told is report
    return told is report or (told.seq == report.seq and told.session == report.session)


def _pair_easy(view: PairView) -> bool:
    return view.status == "settled" and all(path.verdict.severity is Severity.OK and path.proven for path in view.paths)


def _pair_news(told: PairView, view: PairView, passed: float) -> bool:
    return (
        told.status != view.status
        or told.assigned != view.assigned
        or told.observed != view.observed
        or told.origin != view.origin
        or told.drill != view.drill
        or told.move_warnings != view.move_warnings
        or told.since_s + passed - view.since_s > 1.0
        or len(told.paths) != len(view.paths)
        or any(_path_news(before, path) for before, path in zip(told.paths, view.paths, strict=True))
    )


def _path_news(told: PathView, path: PathView) -> bool:
    return (
        told.verdict.state != path.verdict.state
        or told.verdict.severity != path.verdict.severity
        or told.proven != path.proven
        or told.path != path.path
        or (told.transport, told.relayed_by) != (path.transport, path.relayed_by)
        or _end_news(told.ends[0].link, path.ends[0].link)
        or _end_news(told.ends[1].link, path.ends[1].link)
    )


def _end_news(told: Link | None, link: Link | None) -> bool:
    if told is None or link is None:
        return told is not link
    return (
        told.state is not link.state
        or told.relay is not link.relay
        or (told.transport, told.relayed_by) != (link.transport, link.relayed_by)
        or told.peer_state is not link.peer_state
        or told.obstacle != link.obstacle
    )


def _pair_same(told: PairView, view: PairView) -> bool:
    return told.reason == view.reason and all(
        (before.unproven, before.metered, before.idle_interval_s) == (path.unproven, path.metered, path.idle_interval_s)
        and before.verdict.reason == path.verdict.reason
        and before.verdict.evidence == path.verdict.evidence
        and _near(before.ends[0], path.ends[0])
        and _near(before.ends[1], path.ends[1])
        for before, path in zip(told.paths, view.paths, strict=True)
    )


def _near(told: LinkEnd, end: LinkEnd) -> bool:
    before, link = told.link, end.link
    if before is None or link is None:
        return before is link
    step = max(_RTT_SHARE * (before.rtt_s or 0.0), _RTT_S)
    return (
        before.reason == link.reason
        and (before.rtt_s is None) == (link.rtt_s is None)
        and abs((before.rtt_s or 0.0) - (link.rtt_s or 0.0)) <= step
        and abs((before.loss_10s or 0.0) - (link.loss_10s or 0.0)) <= _LOSS
        and abs((before.loss_60s or 0.0) - (link.loss_60s or 0.0)) <= _LOSS
    )


def _alike(a: object, b: object) -> bool:
    """Return whether two views are equal apart from the constantly changing fields in `_AGES`."""
    if isinstance(a, Struct) and type(a) is type(b):
        return all(_alike(getattr(a, name), getattr(b, name)) for name in a.__struct_fields__ if name not in _AGES)
    if isinstance(a, tuple) and isinstance(b, tuple):
        return len(a) == len(b) and all(map(_alike, a, b))
    return a == b
