"""Sentences about traffic that would not survive a move."""

from __future__ import annotations

from collections.abc import Sequence

from vagus_controller.core.fleet.unprotected import UnprotectedAt
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import join_limited, path_label, path_name
from vagus_protocol.messages import Unprotected
from vagus_protocol.messages import UnprotectedCode as Code

_SSH_PORT = 22
# The text and the remedy of the findings about what a node gets from the tailnet.
_TAILNET: dict[str, tuple[str, str]] = {
    Code.PEER_REFUSED: (
        "The backup of {node} refuses new connections from {peer}, which Tailscale's access rules do not include.",
        "If {peer} should have access, it must be in the tailnet.",
    ),
    Code.SUBNET_ROUTE: (
        "{node} reaches {networks} through a subnet router, and only over Tailscale.",
        "Make the subnet router a node, give its LAN a route back through it, and run "
        "`sudo tailscale set --snat-subnet-routes=false` there. See docs/recipes/lan.md.",
    ),
    Code.EXIT_NODE: (
        "{node} uses an exit node, so it loses the internet, and cannot send notifications if it is the controller.",
        "If it can do without, run `sudo tailscale set --exit-node=` on {node}.",
    ),
    Code.NAMES_UNPROTECTED: (
        "On {node}, the other nodes' MagicDNS names stop resolving when tailscaled hangs, stops or is logged out.",
        "Run `sudo systemctl enable --now vagus-names` there.",
    ),
    Code.NAMES_ELSEWHERE: (
        "On {node}, the other nodes' MagicDNS names lead to Tailscale addresses that do not fail over.",
        "Between nodes, connect to the service addresses.",
    ),
    Code.TAILSCALE_DNS: (
        "Tailscale manages the DNS of {node}, so public names and all lookups in containers can fail with it.",
        "In containers, connect to the nodes' addresses instead of their names.",
    ),
}

# The text and the remedy of the findings about names that vagus-names leaves out on purpose, by `names_cause`.
_NAMES_LEFT_OUT: dict[str, tuple[str, str]] = {
    "dns-server": (
        "On {node}, the other nodes' MagicDNS names stop resolving when tailscaled hangs, stops or is logged out. "
        "vagus lists no names there, because its DNS server would pass them on to the LAN.",
        "On {node}, connect to the nodes' addresses, or add their full names to /etc/hosts yourself.",
    ),
    "search-domain": (
        "On {node}, short names such as {name} stop resolving when tailscaled hangs, stops or is logged out. "
        "vagus lists only the full names there, because the LAN's search domain comes first.",
        "On {node}, use the full MagicDNS names, or add the short ones to /etc/hosts yourself.",
    ),
    "on-lan": (
        "Tailscale manages the DNS of {node}, so public names and all lookups in containers can fail with it. "
        "While Tailscale is stopped, short names such as {name} lead to LAN addresses, as they do without vagus.",
        "Use the full MagicDNS names. In containers, connect to the nodes' addresses.",
    ),
}


def names_cause(finding: Unprotected) -> str:
    """Return why vagus-names leaves the finding's names out, or "" for any other finding."""
    if finding.code == Code.NAMES_UNPROTECTED:
        return "dns-server" if finding.ports else "search-domain" if finding.networks else ""
    return "on-lan" if finding.code == Code.TAILSCALE_DNS and finding.networks else ""


def describe(located: UnprotectedAt) -> str:
    """Describe what a move would do to the traffic in this finding."""
    node, finding = node_label(located.node), located.finding
    networks, ports = join_limited(finding.networks), join_limited([str(port) for port in finding.ports])
    if cause := names_cause(finding):
        return _NAMES_LEFT_OUT[cause][0].format(node=node, name="".join(finding.networks[:1]))
    match finding.code:
        case Code.MASQUERADED | Code.TRANSLATED:
            return (
                f"A move resets connections from containers or other machines in {networks} to other nodes, because"
                f" {node} masquerades them."
            )
        case Code.FORWARDING_BLOCKED:
            return (
                f"The firewall of {node} would drop forwarded traffic of {networks} on {path_label(finding.path)}."
                f" The cause is {finding.rule}."
            )
        case Code.FORWARDING_OFF:
            return f"Traffic to {networks} is routed through {node}, which has IP forwarding turned off."
        case Code.FORWARDING_RETURN_ROUTE:
            return f"Machines in {networks} may have no route back through {node}: only Tailscale translates for them."
        case Code.FORWARDING_UNCHECKED:
            return (
                f"It is not known whether {node_label(finding.peer) or node} would forward traffic of {networks} on "
                "the backup."
            )
        case Code.TAILSCALE_SSH:
            return f"A move resets Tailscale SSH sessions to {node}."
        case Code.TAILSCALE_SSH_ONLY:
            return f"{node} has no SSH server besides Tailscale SSH, so nobody can log in there without Tailscale."
        case Code.TAILSCALE_SERVE:
            return f"Connections to port {ports} of {node} end inside tailscaled (tailscale serve), and cannot move."
        case Code.TAILSCALE_SERVICE:
            return f"{node} hosts {networks}, and Tailscale Services cannot be reached over the backup."
        case Code.TAILSCALE_SESSION:
            return f"A move resets {session(located)}."
        case Code.BOUND_SERVICE:
            return (
                f"The server on port {ports} of {node} is bound to one interface, so no peer reaches it after a move."
            )
        case Code.BOUND_DNSMASQ:
            return f"dnsmasq or Pi-hole on {node} is limited to some interfaces, and would ignore queries after a move."
        case Code.CLIENT_ADDRESS:
            return (
                f"After a move, containers in {networks} on {node} see the real addresses of new clients, which"
                " Tailscale hides."
            )
        case code if code in _TAILNET:
            return _TAILNET[code][0].format(node=node, peer=node_label(finding.peer), networks=networks)
        case _:
            return f"{node} has traffic that would not survive a move ({finding.code})."


def describe_all(findings: Sequence[UnprotectedAt]) -> str:
    """Describe several findings that have the same code.

    The findings of the first node are described in full. The other nodes are only named.
    """
    others = list(dict.fromkeys(located.node for located in findings if located.node != findings[0].node))
    own = " ".join(describe(located) for located in findings if located.node == findings[0].node)
    return f"{own} The same applies to {join_limited(node_labels(others), 8)}." if others else own


def lost(located: UnprotectedAt) -> str:
    """Return a clause about traffic that is lost now, because its pair has moved."""
    node, finding = node_label(located.node), located.finding
    if finding.code == Code.PEER_REFUSED:
        return (
            f"new connections from {node_label(finding.peer)} to {node} fail, because the access rules do not "
            "include it"
        )
    cause = f"{node} has IP forwarding turned off"
    if finding.code == Code.FORWARDING_BLOCKED:
        cause = f"the firewall of {node} drops it on {path_name(finding.path)}"
    return f"forwarded traffic of {join_limited(finding.networks)} is lost, because {cause}"


def remedy(located: UnprotectedAt) -> str:
    node, finding = node_label(located.node), located.finding
    if cause := names_cause(finding):
        return _NAMES_LEFT_OUT[cause][1].format(node=node)
    match finding.code:
        case Code.MASQUERADED:
            return f"Set `snat_containers = true` under `[cluster]` in agent.toml on {node}, and reload its agent."
        case Code.TAILSCALE_SSH:
            return f"Check that your key also logs in to the SSH server of {node}, which takes over on the backup."
        case Code.TAILSCALE_SSH_ONLY:
            return f"Install `openssh-server` on {node}, and add your key."
        case Code.TAILSCALE_SERVE:
            return "Between nodes, connect to the service's own port instead."
        case Code.TAILSCALE_SERVICE:
            return f"Between nodes, connect to the address of {node} and the service's own port instead."
        case Code.TAILSCALE_SESSION:
            return "Close it before a drill or switchover, or connect to a port that tailscaled does not serve."
        case code if code in _TAILNET:
            return _TAILNET[code][1].format(node=node, peer=node_label(finding.peer))
        case _:
            return f"Run `sudo vagus-agent doctor` on {node}: it shows how to fix this."


def session(located: UnprotectedAt) -> str:
    node, finding = node_label(located.node), located.finding
    if finding.ports == (_SSH_PORT,):
        return f"the open Tailscale SSH session from {node} to {node_label(finding.peer)}"
    ports = join_limited([str(port) for port in finding.ports])
    return (
        f"the open connection from {node} to port {ports} of {node_label(finding.peer)}, which ends inside tailscaled"
    )


def sessions(findings: Sequence[UnprotectedAt]) -> str:
    return " and ".join(map(session, findings))


def not_checked(nodes: Sequence[str]) -> str:
    return (
        f"Containers, forwarded traffic and Tailscale SSH are not checked on {join_limited(node_labels(nodes), 8)} yet."
    )
