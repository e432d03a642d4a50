"""Text about nodes that the tailnet has locked out, a stuck tailscaled, and access rules that refuse vagus' probes."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from typing import Final

from vagus_controller.core.detect.link.tailnet import has_failed_unit, peers_of
from vagus_controller.core.detect.verdict import Lockout, LockoutKind
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.access import locking_ends, locks_out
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


def keys_expired(nodes: Sequence[str]) -> str:
    if len(nodes) == 1:
        return what_happened(Lockout(nodes[0], LockoutKind.EXPIRED))
    return "their Tailscale keys have expired"


def renew_keys(nodes: Sequence[str]) -> str:
    return (
        f"Log in again with `sudo tailscale up` on {join_limited(node_labels(nodes))}. An expired key does not end a "
        "node's access to the other nodes over the backup"
    )


def lockout_remedy(fleet: Fleet, lockout: Lockout) -> str:
    """Return what happened to the node and what the operator can do, as sentences without the last full stop."""
    node, restore = node_label(lockout.node), _LOCKOUTS[lockout.kind][1].format(node=node_label(lockout.node))
    remove = (
        f"run `sudo vagusctl nodes remove {lockout.node}`; if Ansible installed the node, remove it from the inventory "
        "and run site.yml instead"
    )
    if fleet.config.name.removesuffix("-controller") == lockout.node:
        remove = f"move the controller off {node} (docs/recipes/move-controller.md), and change the fleet's keys"
    if not lockout.is_refused:
        return (
            f"{what_happened(lockout)}, but {node} still has access to the other nodes over the backup. "
            f"To keep the node, {restore}. To end its access, {remove}"
        )
    early = " ahead of its date" if lockout.kind is LockoutKind.EXPIRED else ""
    effect = f"so the other nodes admit only vagus' own ports from {node}"
    peers = (peer for peer in peers_of(fleet, lockout.node) if not monitoring.covers_node(fleet, peer))
    if still_open := [peer for peer in peers if not locks_out(fleet, peer, lockout.node)]:
        effect += f". It may still reach {join_limited(node_labels(still_open))} over the backup"
    return (
        f"{what_happened(lockout)}{early}, {effect}. If that was a mistake, {restore}, and its traffic resumes. "
        f"If you meant it, {remove}"
    )


def unlisted_remedy(fleet: Fleet, pair: Pair) -> str:
    """Return advice for a pair in which one node locks the other out for no known reason, or "" for any other pair."""
    if not (ends := locking_ends(fleet, pair)):
        return ""
    node, peer = node_labels(pair if ends[0] == pair[0] else pair[::-1])
    return (
        f"Tailscale on {node} does not list {peer}, so {node} admits only vagus' own ports from it. If you deleted "
        f"{peer} from the tailnet on purpose, remove it from the fleet too. If that was a mistake, run `sudo tailscale "
        f"up --force-reauth` on {peer}. If it is still in the tailnet, restart tailscaled on {node}"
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
