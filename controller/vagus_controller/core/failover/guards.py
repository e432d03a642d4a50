"""Guards are the checks that allow or block a move that the failover policy proposes.

`FailoverPolicy.evaluate` stops at the first guard that blocks the move. `views/explain.py` shows the results of all
guards to the operator. `guards_text.py` turns the results into text.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from enum import StrEnum
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from vagus_controller import config
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.damping import FlapDamper, Flaps
from vagus_controller.core.failover.decision import CoolDown, Decision, PlanSummary, Situation
from vagus_controller.core.failover.pause import Pause
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.unprotected import UnprotectedAt, open_sessions

_MOVES_PER_PAIR: Final = 4


class GuardName(StrEnum):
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


class MoveCount(NamedTuple):
    made: int
    limit: int
    window_s: float


class DegradedShare(NamedTuple):
    degraded: int
    limit: int
    pairs: int


class Flapping(NamedTuple):
    flaps: Flaps
    urgent: bool


GuardFacts = (
    Verdict
    | OptOut
    | Pause
    | config.Window
    | ClockNotSet
    | MoveCount
    | DegradedShare
    | Flapping
    | PlanSummary
    | CoolDown
)


class Guard(NamedTuple):
    """The result of one check. `facts` holds the details that explain the result, if there are any."""

    name: GuardName
    blocks: bool = False
    facts: GuardFacts | None = None


class GuardContext(Struct, frozen=True, kw_only=True):
    """The inputs to the checks that allow or block a move.

    - `moves` counts the automatic moves in the last `moves_window_s` seconds. Moves that are approved but have not
      started count too.
    - `degraded` counts the pairs that left a slow or lossy path in the last `moves_window_s` seconds. A pair also
      counts if such a move was only proposed.
    - `alone(pair)` returns whether an agent moved the pair to its current path without the controller.
    """

    settings: config.FailoverConfig
    fleet: Fleet
    situation: Situation
    damping: FlapDamper
    windows: Windows
    moves: int
    degraded: int
    alone: Callable[[Pair], bool]
    now: float


def check_guards(context: GuardContext, pair: Pair, proposal: Decision | None) -> Iterator[Guard]:
    """Yield the result of each check for `proposal`. If `proposal` is None, assume a move that is not urgent."""
    restores = proposal is not None and proposal.restores
    yield from check_blanket_guards(context, pair, restores=restores)
    yield _check_move_limit(context, restores=restores)
    yield _check_degraded_share(context, proposal)
    yield _check_flaps(context, pair, proposal)


def check_blanket_guards(context: GuardContext, pair: Pair, *, restores: bool = False) -> Iterator[Guard]:
    """Yield the results of the checks that can forbid every automatic move, whatever the move's reason.

    `restores` is the field of that name in `Decision`.
    """
    yield _check_controller(context, restores=restores)
    yield _check_opt_out(context, pair)
    yield _check_pause(context, pair)
    yield _check_window(context, pair)


def sessions_at_risk(fleet: Fleet, proposal: Decision) -> list[UnprotectedAt]:
    """Return the sessions, such as Tailscale SSH, that an automatic move would reset on a path that still works."""
    leaves_primary = proposal.was in fleet.paths_of(proposal.pair)[:1]
    return open_sessions(fleet, proposal.pair) if proposal.automatic and proposal.degraded and leaves_primary else []


def approval_setting(
    context: GuardContext, pair: Pair, proposal: Decision
) -> Literal["mode", "quality.mode", "quality.members"] | None:
    """If `proposal` needs an operator's approval, return the name of the [failover] setting that requires approval.

    Otherwise return None.
    """
    if proposal.kind not in ("failover", "failback"):
        return None
    if context.settings.mode == "recommend":
        return "mode"
    quality = context.settings.quality
    members = context.situation.members.issuperset(pair)
    if proposal.degraded and members and quality.members == "recommend":
        return "quality.members"
    if proposal.degraded and not members and quality.mode == "recommend" and not proposal.heavy_loss:
        return "quality.mode"
    return None


def check_running_plan(context: GuardContext, proposal: Decision | None) -> Guard:
    plan = context.situation.busy
    return Guard(GuardName.PLAN, plan is not None and (proposal is None or not proposal.urgent), plan)


def _check_controller(context: GuardContext, *, restores: bool) -> Guard:
    controller = context.situation.controller
    # A proven path needs fresh reports from both nodes, so the silence of other nodes casts no doubt on it.
    is_trusted = controller.state == "connected" or (restores and controller.state == "blind")
    return Guard(GuardName.CONTROLLER, not is_trusted, controller)


def is_held(context: GuardContext, node: str) -> bool:
    """Return whether automatic moves are forbidden for the node's pairs.

    The cause can be the node's own configuration, a pause or a maintenance window.
    """
    return bool(_has_opted_out(context, node) or context.situation.paused(node) or _covering_window(context, node))


def held_nodes(context: GuardContext) -> frozenset[str]:
    """Return the nodes whose pairs must not move automatically."""
    holds = is_held if context.situation.has_pauses or context.windows else _has_opted_out
    return frozenset(node for node in context.fleet.nodes if holds(context, node))


def _has_opted_out(context: GuardContext, node: str) -> bool:
    state = context.fleet.nodes.get(node)
    return state is not None and state.presence is not None and not state.presence.automatic


def _check_opt_out(context: GuardContext, pair: Pair) -> Guard:
    for node in pair:
        if _has_opted_out(context, node):
            return Guard(GuardName.OPT_OUT, not context.alone(pair), OptOut(node))
    return Guard(GuardName.OPT_OUT)


def _check_pause(context: GuardContext, pair: Pair) -> Guard:
    pause = context.situation.paused(pair[0]) or context.situation.paused(pair[1])
    return Guard(GuardName.PAUSE, pause is not None, pause)


def _covering_window(context: GuardContext, node: str) -> config.Window | None:
    windows = context.windows
    return windows.covering(node, context.fleet.site_of(node), context.situation.wall) if windows else None


def _check_window(context: GuardContext, pair: Pair) -> Guard:
    for node in pair:
        if window := _covering_window(context, node):
            return Guard(GuardName.WINDOW, blocks=True, facts=window)
    if context.windows and not context.windows.is_clock_set(context.situation.wall):
        return Guard(GuardName.WINDOW, facts=ClockNotSet())
    return Guard(GuardName.WINDOW)


def move_limit(context: GuardContext) -> int:
    limit = context.settings.max_moves
    if limit == config.FailoverConfig().max_moves:
        # Raise the default limit in a large fleet. When the whole overlay fails once, every pair moves to the backup
        # and later moves back. One such outage must not use up the limit.
        limit = max(limit, _MOVES_PER_PAIR * context.fleet.count_movable_pairs())
    return limit


def _check_move_limit(context: GuardContext, *, restores: bool = False) -> Guard:
    count = MoveCount(context.moves, move_limit(context), context.settings.moves_window_s)
    return Guard(GuardName.LIMIT, count.made >= count.limit and not restores, count)


def _check_degraded_share(context: GuardContext, proposal: Decision | None) -> Guard:
    pairs = context.fleet.count_movable_pairs()
    limit = max(int(pairs * context.settings.quality.most_share), 1)
    blocks = proposal is not None and proposal.degraded and not proposal.heavy_loss and context.degraded > limit
    return Guard(GuardName.SHARE, blocks, DegradedShare(context.degraded, limit, pairs))


def _check_flaps(context: GuardContext, pair: Pair, proposal: Decision | None) -> Guard:
    flaps = context.damping.flaps(pair, context.now)
    can_wait = proposal is None or not (proposal.urgent or proposal.quorumless)
    return Guard(
        GuardName.FLAPS, flaps.left_s > 0 and can_wait, Flapping(flaps, proposal is not None and proposal.urgent)
    )
