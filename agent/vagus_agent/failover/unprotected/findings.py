"""Builds the `vagus-agent doctor` messages about traffic that would not survive a move."""

from __future__ import annotations

from typing import Final

from vagus_agent.config import Config
from vagus_agent.links.obstacle import Obstacle, enable_cluster_setting
from vagus_agent.links.routes.lookup import own_address
from vagus_protocol.messages import FirewallRule, Unprotected
from vagus_protocol.messages import UnprotectedCode as Code
from vagus_protocol.path_names import path_label

# These findings count as problems, because they stop traffic that the user has asked vagus to move. All other findings
# are only notes.
PROBLEMS: Final = (Code.FORWARDING_BLOCKED, Code.FORWARDING_OFF)
# The subject, the text and the remedy of the findings about what the node gets from the tailnet.
_TAILNET: Final[dict[str, tuple[str, str, str]]] = {
    Code.PEER_REFUSED: (
        "peer {peer}",
        "the backup refuses new connections from {peer}, because Tailscale's access rules do not include it",
        "if {peer} should have access, log it in to the tailnet again, or add a rule for it",
    ),
    Code.SUBNET_ROUTE: (
        "tailscale",
        "this node reaches {networks} through a subnet router, and only over Tailscale",
        "to let the subnet fail over, follow docs/recipes/lan.md. If this node is in that LAN or does not need it, run "
        "`sudo tailscale set --accept-routes=false`, unless its pods or service addresses need other routes",
    ),
    Code.EXIT_NODE: (
        "tailscale",
        "this node uses an exit node, so it loses the internet when Tailscale fails",
        "if it can do without, run `sudo tailscale set --exit-node=`",
    ),
    Code.NAMES_UNPROTECTED: (
        "names",
        "the other nodes' MagicDNS names stop resolving when tailscaled hangs, stops or is logged out",
        "run `sudo systemctl enable --now vagus-names`. If it is running, read `sudo journalctl -u vagus-names`",
    ),
    Code.NAMES_ELSEWHERE: (
        "names",
        "the other nodes' MagicDNS names lead to Tailscale addresses that do not fail over",
        "between nodes, connect to the service addresses",
    ),
    Code.TAILSCALE_DNS: (
        "names",
        "Tailscale manages this node's DNS, so public names and all lookups in containers can fail with it",
        "in containers, connect to the nodes' addresses. If tailscaled hangs, restart it",
    ),
}


def describe(config: Config, finding: Unprotected) -> Obstacle:
    networks, ports = ", ".join(finding.networks), ", ".join(map(str, finding.ports))
    is_ipv6 = any(":" in network for network in finding.networks)
    subject = "forwarding"
    match finding.code:
        case Code.MASQUERADED:
            subject = "containers"
            text = f"every move resets connections from {networks} to other nodes, because they are masqueraded"
            remedy = enable_cluster_setting("snat_containers")
            if config.cluster.snat_containers:
                remedy = "look in `sudo journalctl -u vagus-agent -n 50` for why the agent cannot apply snat_containers"
        case Code.TRANSLATED:
            subject, own = "containers", own_address(config, 6 if is_ipv6 else 4)
            text = f"a move may reset connections from {networks} to other nodes, because of their NAT rule"
            remedy = f"for traffic to other nodes, use SNAT to {own} instead of masquerading (docs/networks.md)"
        case Code.FORWARDING_BLOCKED if finding.rule is not None:
            interface = next((path.interface for path in config.paths if path.name == finding.path), finding.path)
            text = f"{finding.rule} would drop forwarded traffic of {networks} on {path_label(finding.path)}"
            remedy = _open_forwarding(finding.rule, interface)
        case Code.FORWARDING_OFF:
            text = f"other nodes route {networks} through this node, but IP forwarding is off"
            setting = "net.ipv6.conf.all.forwarding" if is_ipv6 else "net.ipv4.ip_forward"
            remedy = f"run `sudo sysctl -w {setting}=1`, and make it permanent in /etc/sysctl.d"
        case Code.FORWARDING_RETURN_ROUTE:
            text = f"machines in {networks} need a route back through this node, which Tailscale's NAT hides"
            remedy = "add that route, then run `sudo tailscale set --snat-subnet-routes=false` so that both paths agree"
        case Code.FORWARDING_UNCHECKED if finding.peer:
            text = f"{finding.peer} has not checked whether it forwards {networks} on the backup"
            remedy = f"start the agent on {finding.peer}"
        case Code.FORWARDING_UNCHECKED:
            text = f"cannot check forwarded traffic of {networks}, because this node uses iptables-legacy"
            remedy = "make sure that the FORWARD chain admits the backup's interface in both directions"
        case Code.TAILSCALE_SSH:
            subject, text = (
                "tailscale",
                "Tailscale SSH is on, and a move resets its sessions",
            )
            remedy = "check that your key logs in to this node's own SSH server, which takes over on the backup"
        case Code.TAILSCALE_SSH_ONLY:
            subject = "tailscale"
            text = "Tailscale SSH is the only way to log in, so nobody can log in here while Tailscale is down"
            remedy = "run `sudo apt install openssh-server`, and add your key to ~/.ssh/authorized_keys"
        case Code.TAILSCALE_SERVE:
            subject = "tailscale"
            text = f"tailscaled serves TCP port {ports} itself (tailscale serve), and those connections cannot move"
            remedy = "for traffic between nodes, connect to the service's own port instead"
        case Code.TAILSCALE_SERVICE:
            subject = "tailscale"
            text = f"this node hosts {networks}, and Tailscale Services cannot be reached over the backup"
            remedy = "for traffic between nodes, connect to this node's address and the service's own port instead"
        case Code.TAILSCALE_SESSION:
            subject = f"peer {finding.peer}"
            text = f"a move would reset the open connection to port {ports} of {finding.peer}, which ends in tailscaled"
            remedy = "close it before a drill or switchover"
        case Code.BOUND_SERVICE:
            subject = "services"
            text = f"the server on port {ports} is bound to the first path's interface, so a move cuts it off"
            remedy = "let it listen on this node's address instead of the interface (in systemd: not BindToDevice=)"
        case Code.BOUND_DNSMASQ:
            subject = "services"
            text = "dnsmasq or Pi-hole is limited to some interfaces, and would ignore queries after a move"
            options = " and ".join(f"`interface={path.interface}`" for path in config.paths[1:])
            remedy = f"add {options} to its settings (in Pi-hole: misc.dnsmasq_lines), and restart it"
        case Code.CLIENT_ADDRESS:
            subject = "containers"
            text = f"Tailscale hides its clients' addresses from containers in {networks}, and the backup does not"
            remedy = (
                "if a container checks client addresses, let it accept the nodes' addresses too, or run "
                "`sudo tailscale set --snat-subnet-routes=false` so that both paths agree"
            )
        case Code.NAMES_UNPROTECTED if finding.ports:
            subject = "names"
            text = (
                "the other nodes' MagicDNS names depend on tailscaled: vagus lists none in /etc/hosts, because this "
                "machine's DNS server would pass them on to the LAN"
            )
            remedy = (
                "connect to the nodes' addresses, or add their full names to /etc/hosts yourself. If you have removed "
                "the server, see docs/reference/node.md#magicdns-names"
            )
        case Code.NAMES_UNPROTECTED if finding.networks:
            subject = "names"
            text = f"the short names {networks} depend on tailscaled, because the LAN's search domain comes first"
            remedy = "use the full MagicDNS names, or add the short ones to /etc/hosts yourself"
        case Code.TAILSCALE_DNS if finding.networks:
            subject, text, remedy = _TAILNET[finding.code]
            text += f". While Tailscale is stopped, the LAN's DNS answers for {networks}"
        case code if code in _TAILNET:
            subject, text, remedy = (part.format(networks=networks, peer=finding.peer) for part in _TAILNET[code])
        case _:
            text, remedy = f"the running agent reports {finding.code}", "run `sudo systemctl restart vagus-agent`"
    return Obstacle(finding.code, subject, text, remedy)


def _open_forwarding(rule: FirewallRule, interface: str) -> str:
    """Return the commands that admit forwarded traffic on the interface, in both directions."""
    match rule.manager:
        case "ufw":
            # By default, ufw adds a rule at the end. The new rules would then come after the rule that drops the
            # traffic.
            allow = "prepend allow" if rule.chain.endswith("user-forward") else "allow"
            return f"run `sudo ufw route {allow} in on {interface} && sudo ufw route {allow} out on {interface}`"
        case "firewalld":
            return f"put {interface} into the same firewalld zone as the first path's interface"
        case "iptables":
            tool = "ip6tables" if rule.table.startswith("ip6") else "iptables"
            commands = (f"sudo {tool} -I FORWARD -{direction} {interface} -j ACCEPT" for direction in "io")
            return f"run `{' && '.join(commands)}`, and make it permanent in /etc/iptables"
        case _:
            commands = (
                f"sudo nft insert rule {rule.table} {rule.chain} {direction}ifname {interface} accept"
                for direction in "io"
            )
            return f"run `{' && '.join(commands)}`, and make it permanent in /etc/nftables.conf"
