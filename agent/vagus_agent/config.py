"""The agent's configuration schema and all defaults. `settings/loader.py` loads and validates it."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import Literal

from msgspec import field

from vagus_runtime.config import BrokerSettings, MqttSettings, Section

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network

# The default seconds between WireGuard keepalives. A node behind NAT must send again before its router's mapping
# expires.
KEEPALIVE_S = 25
# The default seconds between probes at full rate.
IDLE_INTERVAL_S = 0.25
DEFAULT_STATE_DIR = "/var/lib/vagus-agent"


class TunnelConfig(Section, frozen=True, kw_only=True):
    """A WireGuard interface that `vagus-agent tunnel up` creates.

    Its peers come from `peers.tunnels` and from the roster (the controller's list of all nodes).
    """

    # This node's tunnel addresses, which must lie inside the path's networks.
    addresses: tuple[Address, ...]
    # The file with the private key, in the format of `wg genkey`.
    key_file: str
    port: int = 51820
    mtu: int = 1420
    # WireGuard's persistent keepalive. It keeps NAT mappings open even while the agent is stopped. 0 disables it.
    keepalive_s: int = KEEPALIVE_S
    # Whether this node forwards traffic between two nodes that cannot reach each other. A node relays only if the path
    # also has an `endpoint` and is not `metered`.
    relay: bool = True


class PathConfig(Section, frozen=True, kw_only=True):
    """A network between nodes. The file lists paths in order of preference, with the primary path first."""

    name: str
    interface: str
    # Seconds between probes while the link is healthy. Detecting a failure takes up to one interval, plus a few quick
    # probes that confirm the failure. Halving the interval doubles the probe traffic. While packet copies protect a
    # peer, the link is probed this often only when traffic gets no answer, unless the value is below the default.
    idle_interval_s: float = IDLE_INTERVAL_S
    # Set this if data on the path costs money, as on LTE. Reports over the path are then sent less often. Probes are
    # also sent less often, unless `idle_interval_s` is set explicitly.
    metered: bool = False
    # The IP networks that contain this path's addresses. The agent uses them to detect an overlay that runs on top of
    # the backup: the overlay then reaches a peer at an address in the backup's networks. Both paths would fail
    # together.
    networks: tuple[Network, ...] = ()
    # The host:port where other nodes reach this node's WireGuard. The controller sends this value to the other nodes.
    # Leave it empty on a node behind NAT.
    endpoint: str = ""
    # The WireGuard interface to create, or None if another tool creates the path's interface.
    tunnel: TunnelConfig | None = None


class PeerTunnel(Section, frozen=True, kw_only=True):
    """A peer's end of a WireGuard path."""

    # The peer's WireGuard public key.
    key: str
    # The host:port where the peer is reachable. Empty if the peer is behind NAT.
    endpoint: str = ""
    # The peer's listen port. Use 0 if the peer's agent does not manage WireGuard peers. This node then uses only
    # `endpoint` to reach the peer.
    port: int = 51820
    # Whether the peer relays traffic between other nodes.
    relay: bool = False
    # The peer's LAN addresses. Without them, two nodes on the same LAN need a relay to find each other.
    lan: tuple[Address, ...] = ()


class Peer(Section, frozen=True, kw_only=True):
    name: str
    # The peer's service addresses: the single IPs (/32, /128) that applications use, whichever path carries the
    # traffic.
    addresses: tuple[Address, ...]
    # Networks that are reached through the peer, such as its site's LAN. Traffic to these networks uses the same path
    # as traffic to the peer itself.
    prefixes: tuple[Network, ...] = ()
    # For each path, the peer's addresses in the path's network (at most one per IP version). Routes to the peer use
    # them as gateways (`via … onlink`). For a path without an entry, the route names only the interface.
    via: dict[str, tuple[Address, ...]] = field(default_factory=dict)
    # The paths that lead to this peer. Empty means all paths.
    paths: tuple[str, ...] = ()
    # For each path, the peer's WireGuard settings, which the agent applies. For a path without an entry, another tool
    # must configure the WireGuard peer.
    tunnels: dict[str, PeerTunnel] = field(default_factory=dict)


class BrokerConfig(BrokerSettings, frozen=True, kw_only=True):
    """An MQTT broker address. Addresses are tried in the order listed: backup first, then public, then overlay."""

    # The peer that hosts the broker, and the path that leads to this broker address. If both are set, the agent
    # disconnects from this address as soon as probes find that the link is down.
    peer: str = ""
    path: str = ""


class MqttConfig(MqttSettings, frozen=True, kw_only=True):
    brokers: tuple[BrokerConfig, ...]
    # The number of events to keep while no broker is reachable. If more events occur, the oldest ones are dropped and
    # counted.
    backlog: int = 500


class ProbeConfig(Section, frozen=True, kw_only=True):
    port: int = 5180
    # A probe's timeout is computed as in RFC 6298: smoothed RTT + max(`timeout_floor_s`, 4 × RTT variation). The
    # timeout is at most `timeout_cap_s`. The floor can be low, because one missed probe does not mark the link as down.
    # It only starts a burst of further probes.
    timeout_floor_s: float = 0.02
    timeout_cap_s: float = 1.0
    # The number of probes sent in quick succession after a missed probe. The link is down if all of them are lost. At
    # each end of the link, the chance of a false alarm is about (loss rate) ** `burst`.
    burst: int = 5
    burst_interval_s: float = 0.008
    # The minimum time to wait for a reply to the last probe of a burst. A higher value tolerates larger jumps in RTT,
    # but delays failure detection by the same amount.
    confirm_floor_s: float = 0.08
    # Seconds between probes while this node exchanges no traffic with a peer. If TCP starts to retransmit to the peer,
    # the agent probes at once.
    quiet_interval_s: float = 18.0
    # The number of consecutive successful probes that bring a down link back up.
    up_after: int = 5
    # A link becomes degraded when its share of lost probes over 60 s reaches `degraded_enter_loss`. The link recovers
    # when the share falls to `degraded_exit_loss`.
    degraded_enter_loss: float = 0.04
    degraded_exit_loss: float = 0.015


class SteeringConfig(Section, frozen=True, kw_only=True):
    enabled: bool = True
    table: int = 5180
    priority: int = 5180
    # A full-tunnel VPN may put its routing rules before vagus's rule. If this setting is true, vagus then adds a copy
    # of its own rule before the VPN's rules.
    ahead_of_vpn: bool = True
    protocol: int = 118
    # Packets with this firewall mark skip vagus's routing rule. Tailscale marks its own packets this way, and the
    # backup tunnel may too.
    mark: int = 0x80000
    mask: int = 0xFF0000
    recheck_s: float = 30.0
    # After a move, delete the NAT (conntrack) entries that still use an address of the previous path. Otherwise these
    # connections would keep sending from the old address.
    flush_conntrack: bool = False


class ClusterConfig(Section, frozen=True, kw_only=True):
    """What the agent may change outside its routing table, so that a running cluster survives a failover."""

    # Tailscale drops packets from 100.64.0.0/10 that arrive over the backup. Add a rule that passes these packets on to
    # the host's own firewall instead.
    admit_backup: bool = False
    # Bind flannel's vxlan device to lo. A device that is bound to tailscale0 is deleted whenever tailscaled stops.
    # Also lend this node's addresses to tailscale0 while it has none, so that flannel can start.
    rebind_vxlan: bool = False
    # Keep pods' connections to peers alive when the path changes. An nftables table sets their source to this node's
    # service address.
    snat_pods: bool = False
    # Like `snat_pods`, but for all other masqueraded connections to peers, such as connections from Docker containers.
    snat_containers: bool = False
    # Add a routing rule that keeps Tailscale's own packets out of the pod network.
    keep_tailscale_out: bool = False
    # When a peer's traffic moves to another path, move the traffic to its pod subnet too. This applies only if
    # Tailscale routes the pod subnets (k3s' --vpn-auth).
    route_pods: bool = False
    # The directory where flannel writes subnet.env. Set it to "" to ignore pod networks.
    flannel_dir: str = "/run/flannel"


class CopiesConfig(Section, frozen=True, kw_only=True):
    """Sending packets over a standby path as well, so that they arrive even if the current path has just failed."""

    # Copy a peer's packets while the current path does not answer. This adds the nftables table `vagus-copies`.
    enabled: bool = True
    # Copy every packet from or to these TCP and UDP ports, even while the current path answers.
    always_ports: tuple[int, ...] = ()
    # Copy all traffic between etcd members, as if etcd's peer ports were in `always_ports`.
    always_etcd: bool = False


class EtcdConfig(Section, frozen=True, kw_only=True):
    endpoint: str = "127.0.0.1:2379"
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    username: str = ""
    password_file: str = ""
    interval_s: float = 2.0
    timeout_s: float = 2.0


class TailscaleConfig(Section, frozen=True, kw_only=True):
    # The name of the path that Tailscale provides.
    path: str = "overlay"
    socket: str = "/var/run/tailscale/tailscaled.sock"
    interval_s: float = 5.0
    timeout_s: float = 2.0
    # Apply the tailnet's access rules to packets that arrive through the tunnels that vagus manages. This includes
    # keeping out the peers that Tailscale has locked out.
    enforce_access: bool = True
    # Allow vagus to restart a tailscaled that hangs, crashes or is stuck. The root unit vagus-repair@.service reads
    # this setting itself. Setup turns it on with a separate file; see `_fill_repair` in settings/loader.py.
    repair: bool = False


class KubernetesConfig(Section, frozen=True, kw_only=True):
    # A kubeconfig file with one cluster and a user that may list Nodes. If this setting is empty, the agent looks for a
    # systemd credential named `kubeconfig`.
    kubeconfig: str = ""
    interval_s: float = 10.0


class CheckConfig(Section, frozen=True, kw_only=True):
    """A service check. Set either `tcp` (host:port) or `http` (a URL)."""

    name: str
    tcp: str = ""
    http: str = ""
    status: int = 200
    # The CA that signed an HTTPS service's certificate. If empty, the system's CAs are used.
    ca_file: str = ""
    # The peer that hosts this service, if any.
    peer: str = ""
    interval_s: float = 10.0
    timeout_s: float = 2.0


class RosterConfig(Section, frozen=True, kw_only=True):
    """Limits which nodes the agent accepts as peers from the roster (the controller's list of all nodes)."""

    # A peer from the roster is accepted only if all of its service addresses lie inside these networks.
    networks: tuple[Network, ...]


class ReportConfig(Section, frozen=True, kw_only=True):
    interval_s: float = 2.0
    processes: tuple[str, ...] = ("tailscaled", "etcd", "k3s")
    mounts: tuple[str, ...] = ("/",)


class Config(Section, frozen=True, kw_only=True):
    fleet: str
    node: str
    addresses: tuple[Address, ...]
    paths: tuple[PathConfig, ...]
    mqtt: MqttConfig
    # A TOML file (mode 0600) with the keys `node` and `probe`, 64 hex digits each. `vagus-controller node-keys` prints
    # its content.
    keys_file: str
    site: str = ""
    peers: tuple[Peer, ...] = ()
    state_dir: str = DEFAULT_STATE_DIR
    # When the agent may move a peer's traffic on its own: only while no controller is reachable ("orphaned"), always,
    # or never.
    reflex: Literal["orphaned", "always", "off"] = "orphaned"
    # With `reflex = "orphaned"`, the agent may move traffic on its own after it has had no broker or no leading
    # controller for this number of seconds.
    orphaned_after_s: float = 5.0
    # Whether the controller may move this node's traffic automatically. Two kinds of move happen even if this is False.
    # The controller still carries out operators' commands. And if an agent has left the primary path on its own, the
    # controller later moves the traffic back.
    automatic: bool = True
    # Whether a clean stop keeps or removes the routes that move peers off their primary path.
    on_stop: Literal["keep", "clear"] = "keep"
    probe: ProbeConfig = ProbeConfig()
    steering: SteeringConfig = SteeringConfig()
    cluster: ClusterConfig = ClusterConfig()
    copies: CopiesConfig = CopiesConfig()
    report: ReportConfig = ReportConfig()
    etcd: EtcdConfig | None = None
    tailscale: TailscaleConfig | None = None
    kubernetes: KubernetesConfig = KubernetesConfig()
    checks: tuple[CheckConfig, ...] = ()
    # Whether the node runs the checks that operators add on the controller. Those in `checks` run in any case.
    accept_checks: bool = True
    # If None, the node uses only the peers in its settings file, and the controller does not announce the node to other
    # nodes.
    roster: RosterConfig | None = None
    log_level: Literal["debug", "info", "warning", "error"] = "info"

    def paths_to(self, peer: Peer) -> tuple[PathConfig, ...]:
        """Return the paths to `peer` in order of preference."""
        return tuple(path for path in self.paths if not peer.paths or path.name in peer.paths)


# The default seconds between idle probes on a metered path.
METERED_IDLE_INTERVAL_S = 5.0
# The report interval is multiplied by this factor while the broker is reached over a metered path.
METERED_REPORT_FACTOR = 5
