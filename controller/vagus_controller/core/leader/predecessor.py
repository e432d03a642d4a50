"""Recovers the paths that the previous leader assigned, by reading its retained and signed `Desired` messages.

These messages hold two facts that the agents do not report: who chose a path, and whether the move is still being
verified. The messages are ignored in two cases:

  - An agent has since moved the pair by itself. The agent's report is then newer than the message.
  - The node has already accepted a newer message. Either the old message was replayed (by mistake or in an attack),
    or the broker has lost the newer message.
"""

from __future__ import annotations

from msgspec.structs import replace

from vagus_controller.core.failover.policy import FailoverPolicy, Intent, Pair
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.moves.assignments import Term
from vagus_protocol.messages import Assignment, Desired


class Predecessor:
    def __init__(self) -> None:
        self._desired: dict[str, Desired] = {}

    def record(self, desired: Desired) -> None:
        """Store a `Desired` message whose signature has been verified."""
        previous = self._desired.get(desired.node)
        if previous is None or _term(desired) > _term(previous):
            self._desired[desired.node] = desired

    @property
    def orders(self) -> Term:
        """The newest version of the previous leader's published pauses and plans that a `Desired` message refers to.

        The version is an (epoch, generation). Published state with an older version is outdated (see `orders.py`).
        """
        return max(((desired.epoch, desired.orders) for desired in self._desired.values()), default=(0, 0))

    def clear(self) -> None:
        """Discard the previous leader's messages. Call this when this controller leads and sends its own messages."""
        self._desired.clear()

    def inherit(self, fleet: Fleet, failover: FailoverPolicy, now: float) -> set[Pair]:
        """Take over the paths that the previous leader assigned. Return the pairs whose path was taken over."""
        newest: dict[Pair, tuple[Term, Assignment]] = {}
        for node, desired in self._desired.items():
            if _is_outdated(fleet, desired):
                continue
            for peer, assignment in desired.assignments.items():
                pair = (node, peer) if node < peer else (peer, node)
                previous = newest.get(pair)
                if previous is None or _term(desired) > previous[0]:
                    newest[pair] = (_term(desired), assignment)
        inherited = set()
        for pair, (_, assignment) in newest.items():
            paths = fleet.paths_of(pair)
            if assignment.path not in paths or fleet.lists_own_move(pair):
                continue
            inherited.add(pair)
            intent = _intent_from(assignment, failover.intents.get(pair), paths, now)
            if intent is None:
                failover.intents.pop(pair, None)
            else:
                failover.intents[pair] = intent
        return inherited


def _intent_from(assignment: Assignment, previous: Intent | None, paths: list[str], now: float) -> Intent | None:
    """Convert a path that the previous leader assigned into an `Intent` (this controller's record of a pair's path).

    Return None if the pair uses its primary path by default. Such a pair needs no record.
    """
    is_primary = assignment.path == paths[0]
    origin = assignment.origin
    same = previous is not None and previous.path == assignment.path
    if not assignment.trial:
        if previous is not None and same:
            return replace(previous, origin=origin, trial_from="", trial_from_origin="default", drill=False)
        return (
            None
            if is_primary and origin == "default"
            else Intent(path=assignment.path, origin=origin, reason=assignment.reason, since=now)
        )
    if previous is not None and same and previous.trial_from:
        return previous
    # The move is still being verified. If verification fails, the pair must return to a path, and `source` is that
    # path. In a drill (a rehearsed failover), `source` is always the primary path. This is also true for the drill's
    # second move, which goes back to the primary path.
    source = Intent(
        path=paths[0]
        if assignment.drill
        else next((path for path in paths if path != assignment.path), assignment.path)
    )
    if previous is not None and not same and not assignment.drill:
        source = previous
    elif source.path != paths[0]:
        source = replace(source, origin="auto")
    return Intent(
        path=assignment.path,
        origin=origin,
        reason=assignment.reason,
        since=now,
        trial_from=source.path,
        trial_from_origin=source.origin,
        drill=assignment.drill,
    )


def _is_outdated(fleet: Fleet, desired: Desired) -> bool:
    state = fleet.nodes.get(desired.node)
    if state is None or state.observed is None:
        return False
    return _term(desired) < (state.observed.epoch, state.observed.generation)


def _term(desired: Desired) -> Term:
    return desired.epoch, desired.generation
