"""Text about drills (rehearsed failovers): why a drill was refused or aborted, and what its result was."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal

from vagus_controller.core.detect.link import text as link
from vagus_controller.core.detect.link.status import LinkStatus
from vagus_controller.core.failover import guards_text, pauses_text, policy_text
from vagus_controller.core.failover.decision import PlanSummary
from vagus_controller.core.failover.guards import Guard
from vagus_controller.core.failover.pauses import Pause
from vagus_controller.core.fleet import unprotected_text
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.unprotected import UnprotectedAt
from vagus_controller.core.moves.facts import (
    Blind,
    DrillBlocker,
    OnBackup,
    OnePath,
    OpenSessions,
    OtherDrill,
    Unfit,
    UnhealthyNodes,
    Unproven,
    WeakQuorum,
)
from vagus_controller.core.moves.transaction import HOLD_S, Confirm, RollBack, SendBack
from vagus_controller.models.phrases import limit_lines
from vagus_controller.models.records import Refused

DUE: Final = "scheduled"
WAY_BACK: Final = "back from a drill"
NEW_TERM: Final = "the controller started a new leadership term"
ORPHANED: Final = "the controller stopped during the drill: back on primary"
CONTROLLER_ENDED: Final = "aborted: the controller stopped"


def describe(facts: DrillBlocker | Unfit) -> str:
    """Describe what prevents a drill, and what the operator can do about it."""
    match facts:
        case OtherDrill(drill_id, subject):
            return f"drill {drill_id} is running ({subject}): try again when it has finished; see `vagusctl drills`"
        case PlanSummary():
            plan = guards_text.describe_plan(facts)
            return f"a plan is running ({plan}): try again when it has finished; see `vagusctl plans`"
        case Blind(controller):
            return f"{guards_text.BLIND} ({controller.reason}): wait until contact is restored"
        case WeakQuorum(quorum):
            return f"etcd quorum is {quorum.state} ({quorum.reason}): fix that first, see `vagusctl why quorum`"
        case Pause():
            paused = f"{pauses_text.scope_name(facts)} is paused by {facts.who} ({facts.reason or 'no reason given'})"
            return f"{paused}: end it with `vagusctl resume {facts.id}`, or wait"
        case UnhealthyNodes(nodes):
            unhealthy = [f"{node}: {verdict.state} ({verdict.reason})" for node, verdict in nodes.items()]
            return f"{'; '.join(limit_lines(unhealthy, 3))}: fix that first, see `vagusctl incidents`"
        case OnBackup(pairs):
            names = ", ".join(limit_lines(["--".join(pair) for pair in pairs], 3))
            return f"already on backup: {names}: fail them back first, see `vagusctl status`"
        case OnePath():
            return "no second path is configured at both ends"
        case OpenSessions(sessions):
            return f"a drill would reset {unprotected_text.sessions(sessions)}"
        case Guard():
            return guards_text.describe(facts)
        case Unproven(path, standby):
            advice = "only a proven standby can be drilled" if standby else "fix that first"
            return f"{policy_text.limitation(path)}: {advice}, see `vagusctl why {'--'.join(path.link.pair)}`"
        case LinkStatus():
            return link.first_symptom(facts)


def refused(facts: DrillBlocker | dict[Pair, Unfit]) -> str:
    if not isinstance(facts, dict):
        return f"cannot start a drill: {describe(facts)}"
    lines = [f"{'--'.join(pair)}: {describe(reason)}" for pair, reason in facts.items()]
    return f"cannot start a drill: {'; '.join(limit_lines(lines, 3)) or 'there is no pair'}"


def skipped(refusal: Refused) -> str:
    return f"scheduled drill skipped: {refusal}"


def series(pairs: int, reason: str) -> str:
    return f"{pairs} pairs, one at a time: {reason}"


def way_out(path: str, reason: str) -> tuple[str, str]:
    """Return two texts that explain a drill's move to the standby path.

    The first text is for the ledger. The second text is stored as the reason for the pair's new path.
    """
    return f"to {path} for {HOLD_S:.0f} s, and back: {reason}", f"a drill: {reason}"


def leg(action: SendBack | Confirm | RollBack) -> str:
    """Describe how one of a drill's two moves ended: the move to the standby path, or the move back.

    The text for a successful move back starts with "; ", because the caller appends it to the text for the first move.
    """
    step, back = action.step, action.plan.drill == "back"
    match action:
        case SendBack():
            return f"{step.path}: {action.outcome}, {_gap(action.gap_s)}"
        case Confirm() if back:
            return f"; back on {step.path}: {action.outcome}, {_gap(action.gap_s)}"
        case Confirm():
            return f"{action.outcome}: it stays on {step.path}"
        case RollBack():
            which = f"{step.was} was not verified again: " if back else ""
            return f"{which}{action.reason}; it is on {step.was}"


def sessions_reset(sessions: Sequence[UnprotectedAt]) -> str:
    """Return text that lists the connections, such as Tailscale SSH, that a rehearsed failover reset; "" if none.

    The caller appends this text to the drill's result.
    """
    return f"; the move reset {unprotected_text.sessions(sessions)}" if sessions else ""


def result(state: Literal["ok", "aborted"], reason: str) -> str:
    return f"{state}: {reason}"


def stopped(reason: str, at: tuple[Literal["before", "with"], Pair] | None = None) -> str:
    return f"stopped {at[0]} {'--'.join(at[1])}: {reason}" if at else f"stopped: {reason}"


def finished(done: int, pairs: int, stop: str) -> str:
    return (f"{stop};" if stop else "done:") + f" {done} of {pairs} pairs drilled"


def _gap(seconds: float | None) -> str:
    if seconds is None:
        return "the gap was not measured"
    return f"a gap of {seconds * 1000:.0f} ms" if seconds else "no gap (below 20 ms)"
