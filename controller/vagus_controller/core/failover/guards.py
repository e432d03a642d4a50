"""Guards: the checks that allow or block a move that the policy proposes (a wish).

`Failover.evaluate` stops at the first guard that blocks, and `explain` lists all of them.
`core/failover/guards_text.py` renders the results.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from enum import StrEnum
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from vagus_controller import config
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.damping import Damping, Flaps
from vagus_controller.core.failover.decision import CoolDown, Decision, PlanSummary, Situation
from vagus_controller.core.failover.pauses import Pause
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.fleet.fleet import Fleet, Pair

_MOVES_A_PAIR: Final = 4


class Name(StrEnum):
    CONTROLLER = "controller"
    OPT_OUT = "opt-out"
    PAUSE = "pause"
    WINDOW = "maintenance window"
    LIMIT = "limit of moves"
    SHARE = "degraded share"
    FLAPS = "flap damping"
    PLAN = "plan under way"


class OptOut(NamedTuple):
    node: str


class ClockNotSet(Struct, frozen=True):
    """The wall clock is not set, so maintenance windows cannot be applied."""


class Moves(NamedTuple):
    made: int
    most: int
    window_s: float


class Share(NamedTuple):
    degraded: int
    most: int
    pairs: int


class Flapping(NamedTuple):
    flaps: Flaps
    urgent: bool


Facts = Verdict | OptOut | Pause | config.Window | ClockNotSet | Moves | Share | Flapping | PlanSummary | CoolDown


class Guard(NamedTuple):
    """The result of one guard. `facts` holds what the guard found, if anything."""

    name: Name
    blocks: bool = False
    facts: Facts | None = None


class Context(Struct, frozen=True, kw_only=True):
    """The inputs to the guards.

    `moves` counts the automatic moves in the rate-limit window, including those that are approved but not started.
    `degraded` counts the pairs that moved, or wanted to, only for quality in that window. `alone(pair)` returns whether
    an agent moved the pair to its current path on its own.
    """

    settings: config.Failover
    fleet: Fleet
    situation: Situation
    damping: Damping
    windows: Windows
    moves: int
    degraded: int
    alone: Callable[[Pair], bool]
    now: float


def guards(context: Context, pair: Pair, wish: Decision | None) -> Iterator[Guard]:
    """Yield each guard's result for `wish`, or for a non-urgent move if `wish` is None."""
    yield from standing(context, pair)
    yield _limit(context)
    yield _share(context, wish)
    yield _flaps(context, pair, wish)


def standing(context: Context, pair: Pair) -> Iterator[Guard]:
    """Yield the results of the guards that forbid every automatic move, whatever its reason."""
    yield _observer(context)
    yield _opt_out(context, pair)
    yield _pause(context, pair)
    yield _window(context, pair)


def recommended(
    context: Context, pair: Pair, wish: Decision
) -> Literal["mode", "quality.mode", "quality.members"] | None:
    """Return the [failover] setting that requires an operator to approve `wish`, or None."""
    if wish.kind not in ("failover", "failback"):
        return None
    if context.settings.mode == "recommend":
        return "mode"
    quality = context.settings.quality
    members = context.situation.members.issuperset(pair)
    if wish.degraded and (quality.members if members else quality.mode) == "recommend":
        return "quality.members" if members else "quality.mode"
    return None


def busy(context: Context, wish: Decision | None) -> Guard:
    plan = context.situation.busy
    return Guard(Name.PLAN, plan is not None and (wish is None or not wish.urgent), plan)


def _observer(context: Context) -> Guard:
    controller = context.situation.controller
    return Guard(Name.CONTROLLER, controller.state != "connected", controller)


def holds(context: Context, node: str) -> bool:
    """Return whether an opt-out, a pause or a maintenance window keeps the node's pairs from moving."""
    return bool(_opted_out(context, node) or context.situation.paused(node) or _window_over(context, node))


def _opted_out(context: Context, node: str) -> bool:
    state = context.fleet.nodes.get(node)
    return state is not None and state.presence is not None and not state.presence.automatic


def _opt_out(context: Context, pair: Pair) -> Guard:
    for node in pair:
        if _opted_out(context, node):
            return Guard(Name.OPT_OUT, not context.alone(pair), OptOut(node))
    return Guard(Name.OPT_OUT)


def _pause(context: Context, pair: Pair) -> Guard:
    pause = context.situation.paused(pair[0]) or context.situation.paused(pair[1])
    return Guard(Name.PAUSE, pause is not None, pause)


def _window_over(context: Context, node: str) -> config.Window | None:
    windows = context.windows
    return windows.over(node, context.fleet.site_of(node), context.situation.wall) if windows else None


def _window(context: Context, pair: Pair) -> Guard:
    for node in pair:
        if window := _window_over(context, node):
            return Guard(Name.WINDOW, blocks=True, facts=window)
    if context.windows and not context.windows.knows(context.situation.wall):
        return Guard(Name.WINDOW, facts=ClockNotSet())
    return Guard(Name.WINDOW)


def most_moves(context: Context) -> int:
    most = context.settings.max_moves
    if most == config.Failover().max_moves:
        # Scale the default limit with the fleet: a fleet-wide overlay outage moves every pair away and back.
        most = max(most, _MOVES_A_PAIR * len(context.fleet.pairs()))
    return most


def _limit(context: Context) -> Guard:
    most = most_moves(context)
    return Guard(Name.LIMIT, context.moves >= most, Moves(context.moves, most, context.settings.moves_window_s))


def _share(context: Context, wish: Decision | None) -> Guard:
    pairs = len(context.fleet.pairs())
    most = max(int(pairs * context.settings.quality.most_share), 1)
    blocks = wish is not None and wish.degraded and context.degraded > most
    return Guard(Name.SHARE, blocks, Share(context.degraded, most, pairs))


def _flaps(context: Context, pair: Pair, wish: Decision | None) -> Guard:
    flaps = context.damping.flaps(pair, context.now)
    can_wait = wish is None or not (wish.urgent or wish.quorumless)
    return Guard(Name.FLAPS, flaps.left_s > 0 and can_wait, Flapping(flaps, wish is not None and wish.urgent))
