"""Text for the "would it survive?" forecast: what a failure would break, and how to prevent the damage."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from vagus_controller.core.assessment import advice_text
from vagus_controller.core.failover.guards import GuardName
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.survival.prediction import Answer, Failure, Loss, LossCause, Prediction, QuorumPrediction
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import IN_TERMINAL, count, join_and, join_limited, pair_name, path_name, sentence

VERDICT: Final = {"yes": "Survives", "partly": "Partial outage", "no": "Outage", "unknown": "Unknown"}
NO_PAIRS: Final = "Unknown: the fleet needs two nodes that report."
BLIND: Final = "Unknown: the controller has lost contact with the fleet."
NO_QUORUM: Final = "The cluster already has an outage, because etcd has lost quorum."
ONLY_MONITORED_LOST: Final = (
    "After any one of the failures below, the remaining nodes that fail over would keep working. The monitored nodes "
    "have no backup, and would be cut off without Tailscale."
)
ONLY_MONITORED_VERDICT: Final = "Monitored nodes cut off"
RECOMMEND: Final = "each move needs approval"
LABELLED_ETCD: Final = "No agent monitors etcd, so its members are taken from the labels of the Kubernetes Nodes."
_DOCTOR: Final = "Run `sudo vagus-agent doctor` on {node}: it names the setting that fixes this."
_ADDRESSES: Final = "`addresses` in its agent.toml, then run `sudo vagus-agent setup` there"
_RELOAD_AGENT: Final = "sudo systemctl reload vagus-agent"
_SECOND_RELAY: Final = (
    "Add a second relay: another node with a public address. A node behind a router also works if you forward its "
    "WireGuard port, and set its `endpoint` to the router's public address."
)
_UNBLOCK: Final[dict[str, str]] = {
    "": 'To fail over without approval, set `failover.mode = "auto"` in controller.toml.',
    GuardName.PAUSE: f"End the pause on the Failover page. {IN_TERMINAL} `sudo vagusctl resume`.",
    GuardName.WINDOW: "Wait for the maintenance window to end, or remove the window.",
    GuardName.OPT_OUT: "Set `automatic = true` in that node's agent.toml.",
}
_POD_RISKS: Final = {
    "vxlan-bound": "flannel's device is deleted when tailscaled stops",
    "pods-not-routed": "only Tailscale routes their networks",
    "pods-not-steered": "flannel uses addresses that do not fail over",
}


class Advice(NamedTuple):
    text: str
    remedy: str


def subject(failure: Failure) -> str:
    """Return the name of the path, host or site that fails."""
    if failure.kind == "path":
        return path_name(failure.name)
    return node_label(failure.name) if failure.kind == "host" else f"site {failure.name}"


def title(failure: Failure) -> str:
    name = subject(failure)
    return f"{name if failure.kind == 'host' else name[:1].upper() + name[1:]} fails"


def summary(answer: Answer, subjects: Sequence[str]) -> str:
    """Return one sentence that answers "would the fleet survive?".

    `subjects` names the paths, hosts or sites whose failure leads to `answer`.
    """
    shown = subjects if len(subjects) <= 5 else (*subjects[:4], f"any of {len(subjects) - 4} others")
    names = " or ".join(filter(None, (", ".join(shown[:-1]), shown[-1])))
    return {
        "yes": "After any one of the failures below, the remaining nodes would keep working.",
        "partly": f"Some traffic would stop if {names} failed.",
        "no": f"The cluster would have an outage if {names} failed.",
        "unknown": f"vagus cannot tell whether the cluster would keep working if {names} failed.",
    }[answer]


def already_down(path: str, pairs: Sequence[Pair], total: int) -> str:
    """Say that the primary path of `pairs` does not work now, out of `total` pairs."""
    where = "for any pair" if len(pairs) == total else f"for {_names(pairs)}"
    return sentence(f"{path_name(path)} is not working {where} right now, so this forecast starts from that failure")


def remaining(left: int, total: int) -> str:
    return f"{left} of {total}" if total else "-"


def quorum(prediction: QuorumPrediction, *, already_lost: bool) -> str:
    if already_lost and not prediction.survives:
        return "already lost"
    if prediction.survives is None:
        return "unknown"
    return f"{'kept' if prediction.survives else 'lost'}, {prediction.left} of {prediction.voters} left"


def silent(names: Sequence[str]) -> str:
    verb, pronoun = ("is", "it has") if len(names) == 1 else ("are", "they have")
    return f"{_list(names, 8)} {verb} not reporting, so this forecast assumes that {pronoun} already failed."


def outside(*, broker: bool, controller: bool) -> str:
    """Return a note about a broker or controller whose machine is not a node."""
    what = join_and((("the MQTT broker",) if broker else ()) + (("the controller",) if controller else ()))
    return f"This forecast does not cover the machine that runs {what}, because it has no agent."


def without_agent(names: Sequence[str]) -> str:
    return f"Not counted, and not protected: Kubernetes Nodes without an agent ({join_limited(names, 8)})."


def _list(names: Sequence[str], limit: int = 3) -> str:
    names = node_labels(names)
    return join_and(names) if len(names) <= limit else join_limited(names, limit)


def _names(pairs: Sequence[Pair]) -> str:
    return _list([pair_name(pair) for pair in pairs])


def loss(predicted: Loss, pairs: Sequence[Pair], detail: str, node: str, blocker: str, *, already: bool) -> Advice:
    """Describe the pairs that would be cut off, and suggest a fix.

    `detail` is about the first pair: why its path is not proven, or what blocks its move. `node` is the node that the
    operator should check first. `blocker` is the check that blocks the move, or "" if the move only needs approval.
    `already` is true if the pairs are cut off even without the failure.
    """
    lost, pods = f"{_names(pairs)} would be cut off", f"The pods of {_names(pairs)} would be cut off"
    cut_off = f"{_names(pairs)} {'is' if len(pairs) == 1 else 'are'} cut off right now"
    if already:
        lost = f"{cut_off}, and would stay so"
    match predicted.cause:
        case LossCause.NO_BACKUP:
            return Advice(f"{lost}: there is no backup path.", "Set up a backup network for these nodes.")
        case LossCause.UNPROVEN:
            suffix = f", because {detail}" if detail else ""
            unusable = sentence(f"{path_name(predicted.subject)} is already unusable{suffix}")
            text = f"{lost}. {unusable}"
            return Advice(text, advice_text.link(pairs, tailscale=False))
        case LossCause.RELAY if already:
            text = (
                f"{cut_off}. If {node_label(predicted.subject)} failed too, traffic could not move to the path that "
                "it relays."
            )
            return Advice(text, _SECOND_RELAY)
        case LossCause.RELAY:
            return Advice(
                f"{lost}: the only working path is relayed by {node_label(predicted.subject)}.", _SECOND_RELAY
            )
        case LossCause.HELD:
            why = f"For details, run `sudo vagusctl why {'--'.join(pairs[0])}`."
            return Advice(f"{lost}, because {detail}.", _UNBLOCK.get(blocker, why))
        case LossCause.LIMIT:
            text = f"{count(len(pairs), 'pair')} would have to move, more than the limit of automatic moves allows."
            return Advice(
                text,
                "Raise `failover.max_moves` in controller.toml, then run `sudo systemctl reload vagus-controller`.",
            )
        case LossCause.REFLEX_OFF:
            text = f"{lost}: {node_label(predicted.subject)} does not fail over without the controller."
            return Advice(
                text,
                f'Set `reflex = "orphaned"` in agent.toml on {node_label(predicted.subject)}, then run '
                f"`{_RELOAD_AGENT}` there.",
            )
        case LossCause.PODS_DOWN | LossCause.PODS_UNPROVEN:
            state = "is down already" if predicted.cause is LossCause.PODS_DOWN else "has not answered yet"
            text = f"The pod network of {_names(pairs)} {state}."
            return Advice(text, advice_text.link(pairs, tailscale=False))
        case LossCause.PODS_UNSUPPORTED:
            text = f"vagus cannot test the pod network of {_names(pairs)}, and so cannot tell whether it would move."
            drill = f"{IN_TERMINAL} `sudo vagusctl drill {'--'.join(pairs[0])}`"
            return Advice(text, f"Run a drill, and watch the pods' connections. {drill}.")
        case LossCause.PODS_UNPROTECTED:
            return Advice(f"{pods}: {_POD_RISKS[predicted.subject]}.", _DOCTOR.format(node=node_label(node)))
        case LossCause.NODE_ADDRESS:
            text = f"{pods}: Kubernetes uses Tailscale addresses that do not fail over."
            return Advice(text, f"Add each node's Tailscale addresses to {_ADDRESSES}.")


def pods_reset(pairs: Sequence[Pair], node: str) -> Advice:
    text = f"Connections from pods to other nodes, such as the API server, would be reset for {_names(pairs)}."
    return Advice(text, _DOCTOR.format(node=node_label(node)))


def k3s_start(*, vpn_auth: bool) -> Advice:
    if vpn_auth:
        text = "With --vpn-auth, k3s keeps running, but cannot start unless Tailscale is logged in and connected."
        return Advice(text, "During an outage, do not restart k3s or reboot its nodes.")
    text = "k3s keeps running, but cannot start while tailscaled is stopped, because flannel needs its interface."
    return Advice(text, "Start tailscaled before k3s. It need not be connected.")


def exposed(pairs: Sequence[Pair]) -> Advice:
    text = f"{_names(pairs)} would keep working, but lose the backup, because it goes through the node that would fail."
    return Advice(text, _SECOND_RELAY)


def no_quorum(outcome: Prediction, prediction: QuorumPrediction) -> Advice:
    need = f"etcd needs {prediction.needed} of {count(prediction.voters, 'member')}"
    if prediction.survives is None:
        text = f"{need}, but vagus can confirm only {prediction.left} that would keep working."
        members = _list(prediction.unknown) or "every member"
        return Advice(text, f"Run an agent on {members}, with an [etcd] section in agent.toml.")
    if prediction.pinned:
        text = f"Quorum would be lost: the etcd addresses of {_list(prediction.pinned)} do not fail over."
        return Advice(text, f"Add each member's peer address to {_ADDRESSES}.")
    if prediction.voters - len(prediction.failed) >= prediction.needed:
        text = "Quorum would be lost, because the etcd members would be cut off from each other."
        return Advice(text, "The items below explain why, and what to do.")
    failing = [name for name in prediction.failed if name in outcome.failure.nodes]
    already = [name for name in prediction.failed if name not in failing]
    would_fail = f"{_list(failing)} would be down"
    if not already:
        text = f"Quorum would be lost: {need}, and {would_fail}."
        return Advice(text, "Run three etcd members in three different sites.")
    if prediction.voters - len(already) < prediction.needed:
        return Advice("etcd has already lost quorum.", "Run `sudo vagusctl quorum` to see the state of each member.")
    text = f"Quorum would be lost: {need}, etcd on {_list(already)} is already down, and {would_fail} too."
    return Advice(text, f"Run `sudo vagusctl quorum` to see what is wrong with etcd on {_list(already)}.")


def monitored_nodes(names: Sequence[str]) -> Advice:
    """Describe the monitored nodes of a fleet in which other nodes fail over."""
    remedy = (
        f"To give one a backup, open its page. {IN_TERMINAL} `sudo vagusctl nodes failover on {names[0]}`. "
        "With Ansible, set `vagus_monitor_only: false` for it. If you wrote its agent.toml yourself, set "
        "`steering.enabled = true`."
    )
    return Advice(
        f"{_list(names)} would be cut off, because vagus only monitors {'it' if len(names) == 1 else 'them'}.", remedy
    )


def only_monitored(pairs: Sequence[Pair]) -> Advice:
    remedy = (
        "To turn failover on, run `sudo vagus-controller setup --enable-failover`. With Ansible, set "
        "`vagus_monitor_only: false`. If you wrote agent.toml yourself, set `steering.enabled = true`."
    )
    return Advice(f"{_names(pairs)} would be cut off, because vagus is set to monitoring only.", remedy)


def no_nodes() -> Advice:
    return Advice("Every node would be down.", "Run nodes in another site too, or give each node its real `site`.")


def no_api_server() -> Advice:
    text = "Every Kubernetes API server would be down: pods keep running, but none is started or moved."
    return Advice(text, "Run servers in three different sites.")


def uncontrolled(*, broker: bool, has_heartbeat: bool) -> Advice:
    """Describe the loss of all controllers. `broker` is whether the MQTT broker would fail too."""
    text = "There would be no controller: no page, notifications or failback."
    if has_heartbeat:
        text += " The heartbeat would stop, so that its monitor can notify you."
    heartbeat = f"To be notified from outside, set a heartbeat. {IN_TERMINAL} `sudo vagusctl heartbeat set`."
    return Advice(text, heartbeat if broker and not has_heartbeat else "Run a standby controller in another site.")
