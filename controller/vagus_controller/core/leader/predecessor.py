"""Recovers the paths that the previous leader assigned, from its retained and signed `Desired` messages.

These messages contain more than the agents report: who chose a path, and whether the move is still being verified. A
pair that an agent has since moved on its own is not inherited, because the agent's report is newer. A message that is
older than the one its node has accepted is ignored too: it was replayed, by mistake or in an attack, or the broker lost
the newest one.
"""

from __future__ import annotations

from msgspec.structs import replace

from vagus_controller.core.failover.policy import FailoverPolicy, Intent, Pair
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.moves.assignments import Term
from vagus_protocol.messages import Assignment, Desired, Origin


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
        """The (epoch, generation) of the newest handover state (`orders.py`) that any `Desired` message refers to."""
        return max(((desired.epoch, desired.orders) for desired in self._desired.values()), default=(0, 0))

    def clear(self) -> None:
        """Discard the predecessor's messages once this controller leads and sends its own."""
        self._desired.clear()

    def inherit(self, fleet: Fleet, failover: FailoverPolicy, now: float) -> set[Pair]:
        """Take over the paths that the previous leader assigned, and return the pairs concerned."""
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
            if assignment.path not in paths or _was_moved_by_agent(fleet, pair):
                continue
            inherited.add(pair)
            intent = _intent_from(assignment, failover.intents.get(pair), paths, now)
            if intent is None:
                failover.intents.pop(pair, None)
            else:
                failover.intents[pair] = intent
        return inherited


def _intent_from(assignment: Assignment, previous: Intent | None, paths: list[str], now: float) -> Intent | None:
    """Convert a path that the previous leader assigned to an `Intent`, this controller's record of a pair's path.

    Return None if the pair is simply on its primary path by default.
    """
    is_primary = assignment.path == paths[0]
    # Controllers of older releases do not send the origin (who chose the path), so assume an automatic move.
    origin: Origin = "auto" if assignment.origin == "default" and not is_primary else assignment.origin
    same = previous is not None and previous.path == assignment.path
    if not assignment.trial:
        if previous is not None and same:
            merged_origin = previous.origin if assignment.origin == "default" and not is_primary else assignment.origin
            return replace(previous, origin=merged_origin, trial_from="", trial_from_origin="default", drill=False)
        return (
            None
            if is_primary and origin == "default"
            else Intent(path=assignment.path, origin=origin, reason=assignment.reason, since=now)
        )
    if previous is not None and same and previous.trial_from:
        return previous
    # Work out the path to return to if the move cannot be verified. In a drill (a rehearsed failover) that is always
    # the primary path, even while the drill is moving back to it.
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


def _was_moved_by_agent(fleet: Fleet, pair: Pair) -> bool:
    for node, peer in (pair, pair[::-1]):
        state = fleet.nodes.get(node)
        if state is not None and state.observed is not None and peer in state.observed.reflex:
            return True
    return False


def _is_outdated(fleet: Fleet, desired: Desired) -> bool:
    state = fleet.nodes.get(desired.node)
    if state is None or state.observed is None:
        return False
    return _term(desired) < (state.observed.epoch, state.observed.generation)


def _term(desired: Desired) -> Term:
    return desired.epoch, desired.generation
