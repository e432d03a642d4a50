"""Advice for the operator, as whole sentences. The headline and the notifications share it, so that they agree."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from vagus_controller.core.assessment.places_text import node_list
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.failover.decision import Decision
from vagus_controller.core.failover.guards import GuardName
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.models.labels import node_label
from vagus_controller.models.phrases import IN_TERMINAL, join_limited, pair_name

NOT_URGENT: Final = "This is not urgent."
CONTROLLER: Final = (
    "Check that the MQTT broker is running (the service vagus-broker), and that the controller can reach it."
)
IF_AGAIN: Final = "To do: If this happens again, check the router, the switch, and the cables or Wi-Fi."
IF_LINE_AGAIN: Final = "To do: If this happens again, read the router's log, and ask your provider."
KEEP_MEMBERS: Final = "Do not restart the etcd members that are still running."
QUORUM: Final = "On the controller, `sudo vagusctl why quorum` shows the state of each member."
_AGENT_LOG: Final = "On {node}, `sudo journalctl -u vagus-agent -n 20` shows why the agent is not reporting."
_LIVENESS: Final[dict[str, str]] = {
    # A machine whose agent has crashed answers no probes either, so it looks the same as one without power.
    LivenessState.DOWN: (
        "Check the power and {network} of {place}. If {any_node} is up, run `systemctl status vagus-agent` there."
    ),
    LivenessState.OFFLINE: "On {node}, run `sudo systemctl start vagus-agent`, unless you stopped it on purpose.",
    LivenessState.CUT_OFF: _AGENT_LOG,
    LivenessState.UNKNOWN: f"Check the power and {{network}} of {{place}}. {_AGENT_LOG}",
    LivenessState.REBOOTED: "Check the power supply of {place}.",
}


def liveness(state: str, place: str, node: str) -> str:
    """Return advice about absent nodes, or "" if there is none. `place` names them all, and `node` is one of them."""
    node = node_label(node)
    any_node = node if place == node else "one of the nodes"
    network = "network" if place == node else "internet connection"
    return _LIVENESS.get(state, "").format(place=place, node=node, any_node=any_node, network=network)


def shared(nodes: Iterable[str], *, power: bool = True, network: bool = True) -> str:
    """Return advice about neighbours that failed together."""
    *parts, last = (["charger", "power strip"] if power else []) + (["switch", "Wi-Fi access point"] if network else [])
    return f"Check what {node_list(nodes)} share, such as a {', '.join(parts)} or {last}."


def after_long_reboot(place: str) -> str:
    """Return advice about nodes that were silent for a while, and have booted without announcing a shutdown."""
    return (
        f"vagus saw no shutdown, so {place} lost power, froze, or lost the network before the reboot. "
        "Check the power supply and the network there."
    )


def link(
    pairs: Iterable[Pair], *, tailscale: bool, public_ports: Mapping[str, int] = {}, suspects: Collection[str] = ()
) -> str:
    """Return advice about failing links. It names the node that has the most of them, if possible one of `suspects`.

    `public_ports` maps each node with a public endpoint to its UDP port. Such a node wins a tie, because the other
    nodes need it to find each other. Pass the ports only if links are down for a whole node, site or fleet.
    """
    failures = Counter(node for pair in pairs for node in pair)
    node = min(failures, key=lambda name: (name not in suspects, -failures[name], name not in public_ports, name))
    if node in public_ports:
        return (
            f"Check that UDP port {public_ports[node]} is open on {node_label(node)}, and at its provider or router. "
            f"If it is, run `sudo vagus-agent doctor` on {node_label(node)}."
        )
    if tailscale:
        return f"On {node_label(node)}, run `tailscale status`, then `sudo vagus-agent doctor` to see what to try."
    return f"On {node_label(node)}, run `sudo vagus-agent doctor`."


def approve(pairs: Sequence[str]) -> str:
    """Return how to approve the moves that `pairs`, named as "a--b", are waiting for."""
    names = join_limited([pair_name(each.split("--")) for each in pairs])
    return (
        f"The traffic of {names} does not move until you approve it on the Failover page. "
        f"{IN_TERMINAL} `sudo vagusctl approve {pairs[0]}`."
    )


def blocked(waiting: Decision) -> str:
    """Return why a pair does not fail over, and how to let it."""
    if waiting.kind == "recommend":
        return f"Approve each waiting pair on the Failover page. {IN_TERMINAL} `sudo vagusctl approve PAIR`."
    if waiting.guard is GuardName.PAUSE:
        return "Automatic failover is paused. End the pause on the Failover page to let the traffic move."
    if not waiting.guard:
        return "Traffic cannot fail over until another path works."
    return f"Failover is blocked, because {waiting.brief or waiting.reason}."


def start_etcd(nodes: str, *, is_k3s: bool) -> str:
    """Return a clause. k3s has no etcd service, because it runs etcd inside its own process."""
    if is_k3s:
        return f"start k3s on {nodes}, because it runs etcd. If k3s keeps failing, `sudo journalctl -eu k3s` shows why"
    return f"start etcd on {nodes} (with k3s, start the k3s service)"


def load(node: str, *, may_be_intended: bool = False) -> str:
    alternative = " If the load is intended, raise the load threshold on the node's page." if may_be_intended else ""
    return f"Reduce the load on {node}.{alternative}"
