"""Decides which changes of the fleet's state to send to subscribers, such as the web page.

A view is the data that the API shows about one node, one pair or the whole fleet. All subscribers receive the same
stream of updated views. Each poll builds fresh views, and compares each view with the version that was last sent. This
way, many small changes cannot add up unnoticed. There are two kinds of change:

- An important change is sent at the next poll. This is a new state, severity or path, or a change in whether a path is
  proven to work.

- A change in measurements or wording is sent only if a user would notice it. At least `_MIN_INTERVAL_S` must also have
  passed since the view was last sent.

Building a view costs more than comparing it, so each poll builds a limited number of views. A poll checks the nodes and
pairs that are marked as changed or are unhealthy. It also checks one batch of all nodes and pairs. The batches take
turns, so that the whole fleet is checked within `_ROUND_S`. In a small fleet, every poll checks everything.

If a poll has more than `PAIRS_PER_SLICE` pairs to check, it leaves them to `resume`, which checks one slice per call.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final, NamedTuple, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.models.records import Severity
from vagus_controller.models.views import (
    PAIRS_PER_SLICE,
    FleetChange,
    FleetView,
    LinkEnd,
    NodeView,
    Pair,
    PairView,
    PathView,
    Snapshot,
)
from vagus_protocol.messages import Link, Report

_T = TypeVar("_T")

_MIN_INTERVAL_S: Final = 2.0
_ROUND_S: Final = 5.0
_MAX_PER_POLL: Final = 300
# Every poll checks all nodes if their number does not exceed this limit. The same rule applies to pairs.
_SMALL_FLEET: Final = 60
# A cursor that is higher than any real change counter. Given this cursor, `Snapshot.changed_since` returns no changes,
# only the current value of the counter.
_LATEST_CURSOR: Final = 2**63
# The smallest changes that are worth sending. A round-trip time must change by more than both the fraction `_RTT_SHARE`
# and `_RTT_S` seconds. Packet loss must change by more than `_LOSS`.
_RTT_SHARE: Final = 0.1
_RTT_S: Final = 0.001
_LOSS: Final = 0.01
# Fields of the fleet view that change constantly, and are ignored when views are compared.
_VOLATILE_FIELDS: Final = frozenset(
    (
        "since_s",
        "age_s",
        "uptime_s",
        "at",
        "expires_s",
        "read_s",
        "busy_share",
        "db_bytes",
        "raft_index",
        "applied_index",
    )
)


class _SentNode(NamedTuple):
    view: NodeView
    at: float


class _SentPair(NamedTuple):
    view: PairView
    at: float


class Deltas:
    """Tracks what subscribers have been sent, and computes the updates for them.

    `poll` and `backfill` may be called in any order. All times are monotonic.
    """

    def __init__(self) -> None:
        self._nodes: dict[str, _SentNode] = {}
        self._pairs: dict[Pair, _SentPair] = {}
        # The nodes and pairs that were unhealthy in the view that was last sent. Every poll checks them.
        self._unhealthy_nodes: set[str] = set()
        self._unhealthy_pairs: set[Pair] = set()
        self._head: FleetView | None = None
        self._head_at = 0.0
        self._change_cursor = 0
        self._polled_at = 0.0
        # Each poll checks one batch from the list of all nodes, and one from the list of all pairs. The next batches
        # start at these indexes.
        self._next_node = self._next_pair = 0
        # The pairs that the last poll has yet to check.
        self._pending: list[Pair] = []

    @property
    def has_pending(self) -> bool:
        return bool(self._pending)

    def poll(self, snapshot: Snapshot, now: float) -> FleetChange | None:
        """Poll the snapshot, and return the update for subscribers, or None if nothing needs to be sent."""
        gone = self._prune_removed(snapshot)
        share = min((now - self._polled_at) / _ROUND_S, 1.0)
        self._polled_at = now
        names, pairs, self._change_cursor = snapshot.changed_since(self._change_cursor)
        name_batch, self._next_node = _next_batch(snapshot.names, self._next_node, share)
        pair_batch, self._next_pair = _next_batch(snapshot.pairs, self._next_pair, share)
        head = snapshot.head
        # Also check every node that a current fault names. A fault can change a node's severity even if the node's own
        # data has not changed.
        affected = (name for fault in head.faults for name in fault.nodes if name in self._nodes)
        # Check at most `_MAX_PER_POLL` changed or unhealthy nodes, and the same number of pairs. A change beyond this
        # limit is found later, because the batches eventually cover every node and pair.
        nodes = dict.fromkeys((*islice((*names, *self._unhealthy_nodes, *affected), _MAX_PER_POLL), *name_batch))
        links = dict.fromkeys((*islice((*pairs, *self._unhealthy_pairs), _MAX_PER_POLL), *pair_batch))
        self._pending = list(links) if len(links) > PAIRS_PER_SLICE else []
        return self._compare(snapshot, head, nodes, () if self._pending else links, gone, now)

    def resume(self, snapshot: Snapshot, now: float) -> FleetChange | None:
        """Check the next slice of the pending pairs. The update repeats the poll's fleet-wide fields."""
        pairs, self._pending = self._pending[:PAIRS_PER_SLICE], self._pending[PAIRS_PER_SLICE:]
        present = set(snapshot.pairs)
        links = [link for pair in pairs if pair in present and (link := self._pair_update(snapshot, pair, now))]
        return FleetChange(head=self._head, pairs=tuple(links)) if links and self._head else None

    def backfill(self, snapshot: Snapshot, now: float, limit: int) -> FleetChange | None:
        """Return an update with nodes and pairs that have never been sent, at most `limit` of each.

        The update also has the fleet-wide fields. Repeated calls eventually send the whole fleet.
        """
        names = tuple(islice((name for name in snapshot.names if name not in self._nodes), limit))
        pairs = tuple(islice((pair for pair in snapshot.pairs if pair not in self._pairs), limit))
        if self._head is None:
            # This is the first call. `backfill` is about to build a fresh view of every node and pair. Skip the changes
            # recorded so far, so that the next poll does not build the same views again.
            self._polled_at = now
            *_, self._change_cursor = snapshot.changed_since(_LATEST_CURSOR)
        # Computing the fleet-wide fields (`snapshot.head`) is slow, because it needs a loop over all nodes. While there
        # are still nodes or pairs to send, reuse the fields of the last update if that update is recent.
        recent_head = self._head if now - self._head_at < _MIN_INTERVAL_S and (names or pairs) else None
        head = recent_head or snapshot.head
        return self._compare(snapshot, head, names, pairs, self._prune_removed(snapshot), now)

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
        nodes = [node for name in names if (node := self._node_update(snapshot, name, now)) is not None]
        links = [link for pair in pairs if (link := self._pair_update(snapshot, pair, now)) is not None]
        head_unchanged = (
            self._head is not None
            and now - self._head_at < _MIN_INTERVAL_S
            and _equal_ignoring_volatile(self._head, head)
        )
        if head_unchanged and not (nodes or links or gone_nodes or gone_pairs):
            return None
        self._head, self._head_at = head, now
        return FleetChange(
            head=head, nodes=tuple(nodes), pairs=tuple(links), gone_nodes=gone_nodes, gone_pairs=gone_pairs
        )

    def _prune_removed(self, snapshot: Snapshot) -> tuple[tuple[str, ...], tuple[str, ...]]:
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
        self._unhealthy_nodes -= gone_nodes
        self._unhealthy_pairs -= gone_pairs
        return tuple(sorted(gone_nodes)), tuple(sorted("--".join(pair) for pair in gone_pairs))

    def _node_update(self, snapshot: Snapshot, name: str, now: float) -> NodeView | None:
        sent, view = self._nodes.get(name), snapshot.node(name)
        if sent is not None and _can_skip_node(sent, view, now - sent.at):
            return None
        self._nodes[name] = _SentNode(view, now)
        (self._unhealthy_nodes.discard if _is_node_healthy(view) else self._unhealthy_nodes.add)(name)
        return without_links(view)

    def _pair_update(self, snapshot: Snapshot, pair: Pair, now: float) -> PairView | None:
        sent, view = self._pairs.get(pair), snapshot.pair(pair)
        if sent is not None and _can_skip_pair(sent, view, now - sent.at):
            return None
        self._pairs[pair] = _SentPair(view, now)
        (self._unhealthy_pairs.discard if _is_pair_healthy(view) else self._unhealthy_pairs.add)(pair)
        return view


def without_links(node: NodeView) -> NodeView:
    """Return the node's view without the links and copy counters in its report. The pair views contain both."""
    if node.report is None or not node.report.links:
        return node
    copies = None if node.report.copies is None else replace(node.report.copies, peers=())
    return replace(node, report=replace(node.report, links=(), copies=copies))


def _next_batch(items: Sequence[_T], start: int, share: float) -> tuple[list[_T], int]:
    """Return the batch of `items` that begins at `start`, and the index at which the next batch begins.

    `share` is the fraction of the items that the batch should cover. After the last item, the next batch begins at 0.
    """
    count = len(items)
    if count <= _SMALL_FLEET:
        return list(items), 0
    start = start if start < count else 0
    end = start + min(max(int(count * share), _SMALL_FLEET), _MAX_PER_POLL)
    return list(items[start:end]), end if end < count else 0


# --- comparing a view with the one last sent -------------------------------------------------------------------------


def _can_skip_node(sent: _SentNode, view: NodeView, elapsed_s: float) -> bool:
    """Return whether the node's view need not be sent now.

    A change of state is never skipped. Other changes are skipped if they are small, or if the view was sent recently.
    """
    return not _node_state_changed(sent.view, view) and (
        elapsed_s < _MIN_INTERVAL_S or _same_node_details(sent.view, view)
    )


def _can_skip_pair(sent: _SentPair, view: PairView, elapsed_s: float) -> bool:
    return not _pair_state_changed(sent.view, view, elapsed_s) and (
        elapsed_s < _MIN_INTERVAL_S or _same_pair_details(sent.view, view)
    )


def _is_node_healthy(view: NodeView) -> bool:
    return view.severity is Severity.OK


def _node_state_changed(sent: NodeView, view: NodeView) -> bool:
    return (
        [(each.state, each.severity) for each in sent.verdicts]
        != [(each.state, each.severity) for each in view.verdicts]
        or (sent.severity, sent.label, sent.stale) != (view.severity, view.label, view.stale)
        or (sent.hot, sent.low_memory, sent.full_disk) != (view.hot, view.low_memory, view.full_disk)
        or (sent.ignored, sent.required) != (view.ignored, view.required)
        or [each.title for each in sent.ignored_faults] != [each.title for each in view.ignored_faults]
        or sent.dormant_faults != view.dormant_faults
        or sent.online != view.online
        or (sent.display_name, sent.site) != (view.display_name, view.site)
        or (sent.successor, sent.predecessor) != (view.successor, view.predecessor)
        or sent.drift != view.drift
        or [each.pairs for each in sent.relaying] != [each.pairs for each in view.relaying]
        or sent.observed != view.observed
        or (sent.report is None) != (view.report is None)
    )


def _same_node_details(sent: NodeView, view: NodeView) -> bool:
    return (
        _same_report(sent.report, view.report)
        and sent.relaying == view.relaying
        and sent.temperature_limit_c == view.temperature_limit_c
        and [each.reason for each in sent.verdicts] == [each.reason for each in view.verdicts]
        and (sent.epoch, sent.generation, sent.version) == (view.epoch, view.generation, view.version)
    )


def _same_report(sent: Report | None, report: Report | None) -> bool:
    if sent is None or report is None:
        return sent is report
    return sent is report or (sent.seq == report.seq and sent.session == report.session)


def _is_pair_healthy(view: PairView) -> bool:
    return view.status == "settled" and all(path.verdict.severity is Severity.OK and path.proven for path in view.paths)


def _pair_state_changed(sent: PairView, view: PairView, elapsed_s: float) -> bool:
    return (
        sent.status != view.status
        or (sent.severity, sent.status_severity, sent.cut_off) != (view.severity, view.status_severity, view.cut_off)
        or (sent.network_severity, sent.unreachable) != (view.network_severity, view.unreachable)
        or sent.assigned != view.assigned
        or sent.observed != view.observed
        or (sent.origin, sent.fault_ids) != (view.origin, view.fault_ids)
        or (sent.summary and sent.summary.state) != (view.summary and view.summary.state)
        or sent.drill != view.drill
        or sent.move_warnings != view.move_warnings
        or sent.since_s + elapsed_s - view.since_s > 1.0
        or len(sent.paths) != len(view.paths)
        or any(_path_state_changed(before, path) for before, path in zip(sent.paths, view.paths, strict=True))
    )


def _path_state_changed(sent: PathView, path: PathView) -> bool:
    return (
        sent.verdict.state != path.verdict.state
        or sent.verdict.severity != path.verdict.severity
        or (sent.severity, sent.unusable) != (path.severity, path.unusable)
        or sent.proven != path.proven
        or sent.path != path.path
        or (sent.transport, sent.relayed_by) != (path.transport, path.relayed_by)
        or _end_state_changed(sent.ends[0].link, path.ends[0].link)
        or _end_state_changed(sent.ends[1].link, path.ends[1].link)
    )


def _end_state_changed(sent: Link | None, link: Link | None) -> bool:
    if sent is None or link is None:
        return sent is not link
    return (
        sent.state is not link.state
        or sent.relay is not link.relay
        or (sent.transport, sent.relayed_by) != (link.transport, link.relayed_by)
        or sent.peer_state is not link.peer_state
        or sent.asleep != link.asleep
        or sent.obstacle != link.obstacle
    )


def _same_pair_details(sent: PairView, view: PairView) -> bool:
    return (sent.reason, sent.copies, sent.summary) == (view.reason, view.copies, view.summary) and all(
        (before.unproven, before.metered, before.idle_interval_s) == (path.unproven, path.metered, path.idle_interval_s)
        and before.verdict.reason == path.verdict.reason
        and before.verdict.evidence == path.verdict.evidence
        and _similar_ends(before.ends[0], path.ends[0])
        and _similar_ends(before.ends[1], path.ends[1])
        for before, path in zip(sent.paths, view.paths, strict=True)
    )


def _similar_ends(sent: LinkEnd, end: LinkEnd) -> bool:
    before, link = sent.link, end.link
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


def _equal_ignoring_volatile(a: object, b: object) -> bool:
    """Return whether two views are equal apart from the constantly changing fields in `_VOLATILE_FIELDS`."""
    if isinstance(a, Struct) and type(a) is type(b):
        return all(
            _equal_ignoring_volatile(getattr(a, name), getattr(b, name))
            for name in a.__struct_fields__
            if name not in _VOLATILE_FIELDS
        )
    if isinstance(a, tuple) and isinstance(b, tuple):
        return len(a) == len(b) and all(map(_equal_ignoring_volatile, a, b))
    return a == b
