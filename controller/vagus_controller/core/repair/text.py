"""Text about restarts of tailscaled: why one is or is not ordered, its result, and the owner's next step."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from vagus_controller.core.repair.attempts import AUTOMATIC, MAX_ATTEMPTS, WINDOW_S, Attempt
from vagus_controller.core.repair.evidence import FAILED_UNIT, LOST_SETUP, NO_TRAFFIC, Hindrance, Objection
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import join_limited, sentence
from vagus_protocol.durations import seconds
from vagus_protocol.messages import RestartOutcome, RestartState

BY_OPERATOR: Final = "ordered by an operator"
INHERITED: Final = "ordered before this controller took the lead"
HANDED_OVER: Final = "unknown: another controller took the lead, and records the result"
STILL_BROKEN: Final = "Tailscale's routing is still broken"
_TURN_ON: Final = "run `sudo vagus-agent setup --repair-tailscale` on {node}"
_BY_HAND: Final = "run `sudo systemctl restart tailscaled` on {node}"
_READ_LOG: Final = "check `sudo journalctl -u tailscaled` and `tailscale status` on {node}"
_DOCTOR: Final = "run `sudo vagus-agent doctor` on {node}"
# For each hindrance: the reason, and the owner's next step.
_HINDRANCES: Final[dict[Hindrance, tuple[str, str]]] = {
    Objection.NO_CONTACT: ("the controller has no contact with the fleet", ""),
    Objection.NOT_REPORTING: ("{node} is not reporting", f"if you can log in, {_BY_HAND}"),
    Objection.OLD_AGENT: ("{node} reports nothing about Tailscale", f"if it has Tailscale, {_BY_HAND}"),
    Objection.NO_WITNESS: ("no peer with a working Tailscale confirms the fault", ""),
    Objection.NO_COORDINATION: ("Tailscale's coordination server is unreachable", ""),
    Objection.PEERS_FAIL_TOO: ("the peers of {node} do not reach each other either", ""),
    Objection.NO_BACKUP: ("some traffic of {node} has no proven backup, and a restart would interrupt it", ""),
    Objection.NO_FAILOVER: ("the traffic of {node} may not move to the backup automatically now", ""),
    Objection.IGNORED: ("a rule ignores the fault", ""),
    Objection.OPT_OUT: ("{node} has `automatic = false` in its agent.toml", ""),
    Objection.PAUSE: ("automatic actions are paused", ""),
    Objection.WINDOW: ("a maintenance window is open", ""),
    Objection.REFUSED_RECENTLY: ("{node} refused the last order", ""),
    Objection.DID_NOT_HELP: (
        "the last restart did not help",
        "if the fault remains, check whether a firewall or the provider of {node} blocks WireGuard",
    ),
    Objection.LEAVES_FAILED_UNIT: (
        "the unit is disabled or failed during a stop",
        "",
    ),
    RestartOutcome.FAILED: ("systemd cannot restart the unit", _READ_LOG),
    RestartOutcome.NOT_ALLOWED: ("the settings of {node} do not allow it", f"to allow it, {_TURN_ON}"),
    RestartOutcome.LIMIT_REACHED: (
        f"the limit of {MAX_ATTEMPTS} attempts in {seconds(WINDOW_S)} is reached",
        f"{_READ_LOG}, and restart tailscaled by hand",
    ),
    RestartOutcome.UNIT_STOPPED: (
        "tailscaled's unit was stopped",
        "if that was a mistake, run `sudo systemctl start tailscaled` on {node}",
    ),
    RestartOutcome.SWITCHED_OFF: (
        "Tailscale was turned off with `sudo tailscale down`",
        "if that was a mistake, run `sudo tailscale up` on {node}",
    ),
    RestartOutcome.LOGGED_OUT: ("{node} is not logged in to Tailscale", "log in with `sudo tailscale up` on {node}"),
    RestartOutcome.LINE_DOWN: (
        "{node} cannot reach the internet or Tailscale's coordination server",
        "check the internet connection of {node}",
    ),
    # This can follow the diagnosis that the tunnels to the node's peers carry no traffic, and must not contradict it.
    RestartOutcome.CARRIES_TRAFFIC: (
        "{node} still receives some packets from the tailnet, which a restart would cut off",
        "",
    ),
    RestartOutcome.UNCHECKED: ("{node} could not check that a restart is safe", _DOCTOR),
}
_UNKNOWN: Final = ("{node} gave no reason", _DOCTOR)


def _explain(node: str, hindrance: Hindrance | None) -> tuple[str, str]:
    because, step = _UNKNOWN if hindrance is None else _HINDRANCES.get(hindrance, _UNKNOWN)
    return because.format(node=node_label(node)), step.format(node=node_label(node))


def planned(node: str, wait_s: float, *, is_retry: bool) -> str:
    return (
        f"vagus will restart tailscaled on {node_label(node)}{' again' if is_retry else ''} "
        f"after {seconds(wait_s)}, and "
        "report the result"
    )


def planned_if_hung(node: str, wait_s: float) -> str:
    return (
        f"vagus will restart tailscaled on {node_label(node)} if it hangs for {seconds(wait_s)}, and report the "
        "result. "
        "If tailscaled was stopped, start it yourself"
    )


def restarted(node: str) -> str:
    return f"vagus has restarted tailscaled on {node_label(node)}, so this fault should end soon"


def restarting(node: str) -> str:
    return f"vagus is restarting tailscaled on {node_label(node)}, and will report the result"


def not_planned(node: str, hindrance: Hindrance) -> str:
    if hindrance is RestartOutcome.NOT_ALLOWED:
        return f"To let vagus do that next time, {_TURN_ON.format(node=node_label(node))}"
    if hindrance is RestartOutcome.LIMIT_REACHED:
        return f"vagus has given up, because {_explain(node, hindrance)[0]}"
    return _because("vagus does not restart it", node, hindrance)


def cannot_restart(node: str, hindrance: Hindrance) -> str:
    return _because(f"cannot restart tailscaled on {node_label(node)}", node, hindrance)


def _because(decision: str, node: str, hindrance: Hindrance) -> str:
    """Return the decision, its reason and any next step, as sentences without the last full stop."""
    because, step = _explain(node, hindrance)
    return f"{decision}, because {because}. {sentence(step)}".rstrip(". ")


def busy(node: str) -> str:
    return (
        f"the restart of tailscaled on {node_label(node)} has not finished. vagus restarts one node at a time, so "
        "try again later"
    )


def reason(node: str, symptom: str, lasted_s: float) -> str:
    faults = {
        "hung": "has not answered",
        LOST_SETUP: "has lacked its address, routes or rule",
        FAILED_UNIT: "has been in the failed state",
        NO_TRAFFIC: "has carried no traffic",
    }
    fault = faults.get(symptom, "has listed no peers")
    return f"tailscaled on {node_label(node)} {fault} for {seconds(lasted_s)}, so vagus restarts it"


def evidence(node: str, witnesses: Sequence[str]) -> tuple[str, ...]:
    if not witnesses:
        return (
            f"{node_label(node)} reaches the coordination server",
            "all traffic that still passes has a proven backup",
        )
    return (
        f"no packets pass through Tailscale to {node_label(node)}",
        f"{node_label(node)} is still listed by {join_limited(node_labels(witnesses))}",
    )


def outcome(attempt: Attempt) -> str:
    """Return a finished attempt's outcome for the ledger."""
    match attempt.state:
        case RestartState.HELPED:
            return "done: Tailscale carries traffic again"
        case RestartState.DID_NOT_HELP:
            return f"did not help: {attempt.detail or 'Tailscale still carries no traffic'}"
        case RestartState.REFUSED:
            return ": ".join(filter(None, ("refused", _explain(attempt.node, attempt.answer)[0], attempt.detail)))
        case RestartState.FAILED:
            return f"failed: {attempt.detail or _explain(attempt.node, attempt.answer)[0]}"
        case RestartState.WITHDRAWN:
            return "withdrawn before the node carried it out"
    return "unknown: the node did not report the result"


def describe(attempt: Attempt) -> str:
    """Return a sentence about what was done and whether it helped."""
    node, by = attempt.node, "" if attempt.who == AUTOMATIC else f" for {attempt.who}"
    restarted = f"vagus restarted tailscaled on {node_label(node)}{by}"
    ordered = f"vagus ordered a restart of tailscaled on {node_label(node)}{by}"
    detail = f": {attempt.detail.rstrip('.')}" if attempt.detail else ""
    return {
        RestartState.ORDERED: f"{ordered}, and is waiting for the node.",
        RestartState.RESTARTED: f"{restarted}, and is waiting for traffic through Tailscale.",
        RestartState.HELPED: f"{restarted}, and Tailscale carries traffic again.",
        RestartState.DID_NOT_HELP: f"{restarted}, but {attempt.detail or 'Tailscale still carried no traffic'}.",
        RestartState.REFUSED: f"{ordered}, but the node refused, because {_explain(node, attempt.answer)[0]}{detail}.",
        RestartState.FAILED: f"{ordered}, but the restart failed{detail}.",
        RestartState.UNANSWERED: f"{ordered}, but the node did not report the result.",
        RestartState.WITHDRAWN: f"{ordered}, and withdrew the order before the node carried it out.",
    }[attempt.state]


def next_step(attempt: Attempt) -> str:
    """Return a sentence with the owner's next step after a restart that did not repair Tailscale, or ""."""
    steps = {
        RestartState.DID_NOT_HELP: _READ_LOG.format(node=node_label(attempt.node)),
        RestartState.FAILED: _READ_LOG.format(node=node_label(attempt.node)),
        RestartState.UNANSWERED: _DOCTOR.format(node=node_label(attempt.node)),
        RestartState.REFUSED: _explain(attempt.node, attempt.answer)[1],
    }
    return sentence(steps.get(attempt.state, ""))
