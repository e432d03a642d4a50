"""Text about drills (rehearsed failovers): why a drill was refused or aborted, and what its result was."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal

from vagus_controller.core.detect.link import text as link
from vagus_controller.core.detect.link.status import LinkStatus
from vagus_controller.core.failover import guards_text, pauses_text, policy_text
from vagus_controller.core.failover.decision import PlanSummary
from vagus_controller.core.failover.guards import Guard
from vagus_controller.core.failover.pause import Pause
from vagus_controller.core.fleet import unprotected_text
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.fleet.unprotected import UnprotectedAt
from vagus_controller.core.moves.facts import (
    Blind,
    DrillBlocker,
    DroppingStandby,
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
from vagus_controller.models.labels import node_label
from vagus_controller.models.phrases import (
    IN_TERMINAL,
    count,
    join_limited,
    limit_lines,
    pair_name,
    path_name,
    sentence,
)
from vagus_controller.models.records import Refused

DUE: Final = "scheduled"
WAY_BACK: Final = "back from a drill"
NEW_TERM: Final = "the controller started a new leadership term"
ORPHANED: Final = "the controller stopped during the drill, so traffic moved back"
CONTROLLER_ENDED: Final = "aborted: the controller stopped"


def describe(facts: DrillBlocker | Unfit) -> str:
    """Describe what prevents a drill, and what the operator can do about it."""
    match facts:
        case OtherDrill(drill_id, subject):
            return (
                f"drill {drill_id} ({subject}) is running. Try again when `sudo vagusctl drills` shows that it has "
                "finished"
            )
        case PlanSummary():
            plan = guards_text.describe_plan(facts)
            return f"a plan is running ({plan}). Try again when `sudo vagusctl plans` shows that it has finished"
        case Blind():
            return f"{guards_text.BLIND}. Wait until contact is restored"
        case WeakQuorum(quorum):
            return f"etcd's quorum is {quorum.state}. Fix that first; `sudo vagusctl why quorum` shows the cause"
        case Pause():
            return f"{pauses_text.describe(facts)}. Wait, or end it. {IN_TERMINAL} `sudo vagusctl resume {facts.id}`"
        case UnhealthyNodes(nodes):
            unhealthy = [f"{node_label(node)} ({verdict.state})" for node, verdict in nodes.items()]
            return (
                f"not every node is healthy: {join_limited(unhealthy)}. Fix that first; see `sudo vagusctl incidents`"
            )
        case OnBackup(pairs):
            names = join_limited(map(pair_name, pairs))
            return f"the traffic of {names} is already on the backup. Move it back first; see `sudo vagusctl links`"
        case OnePath():
            return "no second path is configured at both ends"
        case OpenSessions(sessions):
            return f"a drill would reset {unprotected_text.sessions(sessions)}"
        case DroppingStandby(standby_path, drops):
            return f"{policy_text.dropping(standby_path, drops)}; see `sudo vagusctl survival`"
        case Guard():
            return guards_text.describe(facts)
        case Unproven(path, standby):
            advice = "Only a proven backup can be drilled" if standby else "Fix that first"
            return f"{policy_text.limitation(path)}. {advice}; see `sudo vagusctl why {'--'.join(path.link.pair)}`"
        case LinkStatus():
            return link.first_symptom(facts)


def refused(facts: DrillBlocker | dict[Pair, Unfit]) -> str:
    if not isinstance(facts, dict):
        return f"cannot start a drill, because {describe(facts)}"
    lines = [f"For {pair_name(pair)}, {describe(reason)}" for pair, reason in facts.items()]
    if not lines:
        return "cannot start a drill, because there is no pair"
    return ". ".join(("cannot start a drill", *map(sentence, limit_lines(lines, 3))))


def skipped(refusal: Refused) -> str:
    return f"scheduled drill skipped: {refusal}"


def series(pairs: int, reason: str) -> str:
    return f"{pairs} pairs, one at a time ({reason})"


def way_out(path: str, reason: str) -> tuple[str, str]:
    """Return two texts that explain a drill's move to the standby path.

    The first text is for the ledger. The second text is stored as the reason for the pair's new path.
    """
    note = f" ({reason})" if reason else ""
    return f"a test move to {path_name(path)} for {HOLD_S:.0f} s, and back{note}", f"a drill{note}"


def leg(action: SendBack | Confirm | RollBack) -> str:
    """Describe how one of a drill's two moves ended: the move to the standby path, or the move back.

    The text for a successful move back starts with ", ", because the caller appends it to the text for the first move.
    """
    step, back = action.step, action.plan.drill == "back"
    match action:
        case SendBack():
            return f"traffic moved to {path_name(step.path)} {_gap(action.gap_s)}"
        case Confirm() if back:
            return f", and moved back {_gap(action.gap_s)}"
        case Confirm():
            return f"{path_name(step.was)} went down, so traffic stays on {path_name(step.path)}"
        case RollBack():
            which = f"{path_name(step.was)} was not verified again, because " if back else ""
            return f"{which}{action.reason}. Traffic is on {path_name(step.was)}"


def sessions_reset(sessions: Sequence[UnprotectedAt]) -> str:
    """Return text that lists the connections, such as Tailscale SSH, that a rehearsed failover reset; "" if none.

    The caller appends this text to the drill's result.
    """
    return f". The move reset {unprotected_text.sessions(sessions)}" if sessions else ""


def result(state: Literal["ok", "aborted"], reason: str) -> str:
    return f"{state}: {reason}"


def ended(state: Literal["ok", "aborted"], reason: str) -> str:
    return f"the drill {'passed' if state == 'ok' else 'was aborted'}: {reason}"


def stopped(reason: str, at: tuple[Literal["before", "with"], Pair] | None = None) -> str:
    return f"stopped {at[0]} {pair_name(at[1])}: {reason}" if at else f"stopped: {reason}"


def finished(done: int, pairs: int, stop: str) -> str:
    return (f"{stop}." if stop else "done:") + f" {done} of {count(pairs, 'pair')} drilled"


def _gap(seconds: float | None) -> str:
    if seconds is None:
        return "(the gap was not measured)"
    return f"with an interruption of {seconds * 1000:.0f} ms" if seconds else "with no measurable interruption"
