"""Text about nodes that the tailnet has locked out, a stuck tailscaled, and access rules that refuse vagus' probes."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from typing import Final

from vagus_controller.core.detect.link.tailnet import has_failed_unit
from vagus_controller.core.detect.verdict import Lockout, LockoutKind
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import join_limited
from vagus_protocol.grants import probe_grant

HIDDEN: Final = "Tailscale's access rules do not connect the two nodes"
# The default of `probe.port`, which agents do not report. Their doctors print the port that is in use.
_PROBE_PORT: Final = 5180
_LOG_IN: Final = "log in again with `sudo tailscale up` on {node}"
# For each kind: what happened, and how to undo it.
_LOCKOUTS: Final = {
    LockoutKind.EXPIRED: ("the Tailscale key of {node} has expired", _LOG_IN),
    LockoutKind.LOGGED_OUT: ("{node} is logged out of Tailscale", _LOG_IN),
    LockoutKind.NOT_APPROVED: ("{node} is not approved in the tailnet", "approve {node} in Tailscale's admin console"),
    LockoutKind.REMOVED: (
        "{node} was removed from the tailnet",
        "log in again with `sudo tailscale up --force-reauth` on {node}",
    ),
}


def what_happened(lockout: Lockout) -> str:
    return _LOCKOUTS[lockout.kind][0].format(node=node_label(lockout.node))


def lockout_remedy(lockout: Lockout) -> str:
    """Return what happened to the node and what the operator can do, as sentences without the last full stop."""
    node = node_label(lockout.node)
    access = f"but {node} still has access to the other nodes over the backup"
    if lockout.is_refused:
        access = "so nodes that apply the access rules refuse its new connections. Its open connections continue"
    return (
        f"{what_happened(lockout)}, {access}. "
        f"To keep the node, {_LOCKOUTS[lockout.kind][1].format(node=node)}. "
        f"To end its access, run `sudo vagusctl nodes remove {lockout.node}`; if Ansible installed the node, remove it "
        "from the inventory and run site.yml instead"
    )


def restart_tailscaled(
    fleet: Fleet, hung: Sequence[str], forgetful: Sequence[str], trafficless: Sequence[str] = ()
) -> str:
    """Return the restarts that vagus plans, and then those left to the owner, as sentences without the last full stop.

    Return "" if no node is `hung`, `forgetful` or `trafficless`.
    """
    failed = [node for node in hung if node in fleet.nodes and has_failed_unit(fleet.nodes[node].report)]
    faults = {
        "tailscaled has failed on {}, where `sudo journalctl -eu tailscaled --no-pager` shows why": failed,
        "tailscaled does not answer on {}": [node for node in hung if node not in failed],
        "tailscaled on {} has forgotten its peers, which still list it": forgetful,
        "tailscaled on {} passes `tailscale ping`, but carries no traffic": trafficless,
    }
    stuck = (*hung, *forgetful, *trafficless)
    notes = {node: note for node in stuck if (note := fleet.repair_notes.get(node))}
    plans = {node: note.text for node, note in notes.items() if note.is_planned}
    sentences = [*list(plans.values())[:3], *_stuck(faults, plans)]
    if by_hand := _stuck(faults, set(stuck) - plans.keys()):
        reasons = dict.fromkeys(note.text for note in notes.values() if not note.is_planned)
        sentences += [*by_hand, "Run `sudo systemctl restart tailscaled` there", *list(reasons)[:3]]
    return ". ".join(sentences)


def _stuck(faults: Mapping[str, Sequence[str]], only: Container[str]) -> list[str]:
    affected = {fault: [node for node in nodes if node in only] for fault, nodes in faults.items()}
    return [fault.format(join_limited(node_labels(nodes))) for fault, nodes in affected.items() if nodes]


def check_relays(relays: Sequence[str]) -> str:
    """Return advice for pairs that have lost the `relays` on which they depend, or "" if there are none."""
    if not relays:
        return ""
    return (
        f"Tailscale has no direct connection between these nodes, and nothing arrives through {join_limited(relays)}. "
        "Run `tailscale netcheck` on each to see which relays it reaches. If a relay is down, Tailscale recovers when "
        "it returns"
    )


def connect_pair(fleet: Fleet, pair: Pair) -> str:
    """Return advice for a pair that the access rules hide from each other."""
    return (
        f"If {node_label(pair[0])} and {node_label(pair[1])} should be connected, add "
        f"{_grant(fleet, pair, pair)}, along with rules for "
        "their traffic."
    )


def admit_probes(fleet: Fleet, pair: Pair, refusing: Sequence[str]) -> str:
    """Return advice for a pair in which the `refusing` nodes admit probes only as replies."""
    senders = [node for node, peer in (pair, pair[::-1]) if peer in refusing]
    return (
        "Tailscale's access rules admit vagus' probes only as replies. Failover works, but vagus may miss packet loss "
        f"while the pair is idle. To fix that, add {_grant(fleet, senders, refusing)}."
    )


def _grant(fleet: Fleet, sources: Sequence[str], destinations: Sequence[str]) -> str:
    grant = probe_grant(_addresses(fleet, sources), _addresses(fleet, destinations), _PROBE_PORT)
    return f'`{grant}` to "grants" in the tailnet\'s policy file'


def _addresses(fleet: Fleet, nodes: Sequence[str]) -> list[str]:
    """Return the nodes' service addresses. A node that has not announced any stands for itself."""
    addresses: list[str] = []
    for node in nodes:
        presence = fleet.nodes[node].presence if node in fleet.nodes else None
        addresses += presence.addresses if presence is not None and presence.addresses else (node,)
    return addresses
