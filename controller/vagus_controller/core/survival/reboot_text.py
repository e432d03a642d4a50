"""The reasons why a node may not go down now."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from vagus_controller.core.detect.quorum.facts import Voter
from vagus_controller.core.detect.quorum.text import member_problems
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.survival.prediction import Prediction, QuorumPrediction
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import count, join_limited, pair_name
from vagus_controller.models.survival import TOO_FEW_MEMBERS, RebootReason

BLIND: Final = "The controller has just started, or has lost contact with the fleet."


def blind() -> RebootReason:
    return RebootReason(code="blind", text=BLIND)


def unseen(node: str) -> RebootReason:
    return RebootReason(code="node-unseen", text=not_reporting(node))


def unconfirmed(nodes: Sequence[str]) -> RebootReason:
    return RebootReason(code="unconfirmed", text=f"No new report has come from {join_limited(node_labels(nodes))}.")


def too_few_members(node: str, quorum: QuorumPrediction) -> RebootReason:
    text = (
        f"etcd has only {count(quorum.voters, 'voting member')}, so it has no quorum while {node_label(node)} is down. "
        "It needs three members to spare one. If you accept the outage, reboot without this check."
    )
    return RebootReason(code=TOO_FEW_MEMBERS, text=text)


def no_quorum(node: str, quorum: QuorumPrediction, others: Sequence[Voter]) -> RebootReason:
    """`others` is empty if the members are known only from the labels of the Kubernetes Nodes."""
    missing = [name for name in (*quorum.failed, *quorum.unknown) if name != node]
    cause = ", and ".join(member_problems(others))
    if not cause and missing:
        cause = f"the members on {join_limited(node_labels(missing))} are not known to work"
    code, verb = ("quorum-unknown", "might") if quorum.survives is None else ("quorum-lost", "would")
    text = (
        f"Without {node_label(node)}, etcd {verb} have no quorum. It needs {quorum.needed} of its "
        f"{count(quorum.voters, 'member')}, but {cause or 'the others have no proven path to each other'}."
    )
    return RebootReason(code=code, text=text)


def relays(node: str, pairs: Sequence[Pair]) -> RebootReason:
    text = f"{node_label(node)} relays the traffic of {join_limited([pair_name(pair) for pair in pairs])}."
    return RebootReason(code="relay-in-use", text=text)


def relay_unknown(node: str, silent: Sequence[str]) -> RebootReason:
    text = (
        f"{node_label(node)} is a relay, and may carry the traffic of {join_limited(node_labels(silent))}, from which "
        "no reports come."
    )
    return RebootReason(code="relay-unknown", text=text)


def notes(outcome: Prediction) -> tuple[str, ...]:
    name = node_label(outcome.failure.name)
    effects = {
        f"{name} runs the controller or its broker, so vagus watches nothing until it is back.": not outcome.controlled,
        f"{name} runs the only Kubernetes API server, which stops until it is back.": outcome.api_server_lost,
    }
    return tuple(text for text, applies in effects.items() if applies)


def not_reporting(node: str) -> str:
    return f"The agent on {node_label(node)} is not reporting."


def member_not_ready(node: str) -> str:
    return f"etcd on {node_label(node)} serves no reads."


def kubernetes_not_ready(node: str) -> str:
    return f"Kubernetes does not show {node_label(node)} as Ready."
