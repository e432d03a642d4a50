"""Defines every MQTT payload as a struct.

Durations are in seconds (suffix `_s`), sizes are in bytes, and shares range from 0 to 1. A missing value is None, never
0. Messages carry durations instead of timestamps, because a node's wall clock is not trusted. Every payload has a
version field `v`. Unknown fields are ignored, so consecutive releases are compatible.

A controller's messages are ordered by (epoch, generation), so that receivers can refuse old ones. The epoch rises when
a controller becomes the leader, and the generation counts changes within an epoch.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

VERSION = 1

# A name must be valid as an MQTT topic level, a file name and a systemd unit name. It must not contain "--", which
# separates the two names of a pair. The final lookahead is needed because `$` also matches before a trailing newline.
# The pattern is written for speed, since a report contains a dozen names.
NAME_PATTERN = r"^(?!.*--)[a-z0-9][a-z0-9._-]{0,62}(?<![._-])$(?!\n)"
Name = Annotated[str, Meta(pattern=NAME_PATTERN)]
Text = Annotated[str, Meta(max_length=1024)]
Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]
# Numbers are bounded so that calculations on an untrusted report cannot overflow or produce infinity.
Number = Annotated[float, Meta(ge=-1e12, le=1e12)]
Seconds = Annotated[float, Meta(ge=0, le=1e12)]
Share = Annotated[float, Meta(ge=0, le=1)]


class Message(Struct, frozen=True, kw_only=True, omit_defaults=True, repr_omit_defaults=True, gc=False):
    """Base class for the parts of a payload.

    The garbage collector does not track messages, because they have no cycles and a controller keeps very many.
    """


class Payload(Message, frozen=True, kw_only=True):
    """Base class for the complete payload of an MQTT topic."""

    v: Literal[1]


# --- presence ------------------------------------------------------------------------------------------------------


class PathOffer(Message, frozen=True, kw_only=True):
    """A path that this node has. A node lists its paths in order of preference, with the primary path first."""

    name: Name
    metered: bool = False
    idle_interval_s: Seconds = 0.2
    # True if this node relays traffic between other nodes on this path.
    relay: bool = False


class PeerOffer(Message, frozen=True, kw_only=True):
    """A peer in this node's configuration. The controller may assign only the paths listed here."""

    name: Name
    addresses: tuple[str, ...]
    paths: tuple[Name, ...]
    prefixes: tuple[str, ...] = ()


# The reason in every agent's last will, which distinguishes it from a clean shutdown. Programs compare this text, so
# never reword it.
LAST_WILL: Final = "connection lost"


class Presence(Payload, frozen=True, kw_only=True):
    """Announces that a node is online, has shut down cleanly, or has lost its connection.

    The last case is the MQTT last will, with `online=False` and `reason=LAST_WILL`.
    """

    node: Name
    session: Text
    online: bool
    boot_id: Text = ""
    version: Text = ""
    site: Text = ""
    addresses: tuple[str, ...] = ()
    paths: tuple[PathOffer, ...] = ()
    peers: tuple[PeerOffer, ...] = ()
    reflex: Literal["orphaned", "always", "off"] = "orphaned"
    # Whether the controller may move this node's pairs automatically.
    automatic: bool = True
    etcd_member: bool = False
    reason: Text = ""
    # A hash of /etc/machine-id. If two nodes have the same hash, one's disk was copied from the other's.
    machine: Text = ""
    # The node's addresses and public keys, as a `Card` signed with its key. It is sent only by nodes that learn their
    # peers from the controller instead of their settings file.
    card: Annotated[str, Meta(max_length=8192)] = ""
    # The name of the peer on whose machine the broker runs, or "" if the node's settings do not say.
    broker_peer: Text = ""

    @property
    def is_last_will(self) -> bool:
        return not self.online and self.reason == LAST_WILL


# --- report --------------------------------------------------------------------------------------------------------


class LinkState(StrEnum):
    UNKNOWN = "unknown"
    UP = "up"
    DEGRADED = "degraded"
    SUSPECT = "suspect"
    DOWN = "down"


class Relay(StrEnum):
    """How Tailscale reaches a peer.

    `idle` gives no information about the path: Tailscale reports an empty `CurAddr` for both DERP and idle peers.
    """

    DIRECT = "direct"
    PEER_RELAY = "peer-relay"
    DERP = "derp"
    IDLE = "idle"
    RIDING_BACKUP = "riding-backup"


class Transport(StrEnum):
    """How a path's tunnel reaches a peer. It is sent as text, and readers treat unrecognized values as unknown."""

    LAN = "lan"
    DIRECT = "direct"
    RELAYED = "relayed"


class Link(Message, frozen=True, kw_only=True):
    """The state of the link to one peer over one path, as the sender measures it."""

    peer: Name
    path: Name
    state: LinkState
    since_s: Seconds = 0.0
    reason: Text = ""
    rtt_s: Seconds | None = None
    jitter_s: Seconds | None = None
    # The share of the regular probes that were lost; the extra probes that confirm a failure do not count. For a
    # working link, only probes since it came up count, so a past outage does not appear as loss.
    loss_10s: Share | None = None
    loss_60s: Share | None = None
    # Seconds since the newest reply to a probe. A recent reply shows that a link works even if it carries no traffic.
    proven_s: Seconds | None = None
    # The link's state as the peer reports it in its probes. None if no probe from the peer has arrived.
    peer_state: LinkState | None = None
    relay: Relay | None = None
    current: bool = False
    # Describes a problem on this node that blocks the path, such as a missing route, and how to fix it. "" if none is
    # known.
    obstacle: Text = ""
    # Codes for the local problems that keep the path from carrying traffic (see docs/interfaces.md), the most likely
    # first. Agents of release 0.1 send none.
    obstacles: tuple[Text, ...] = ()
    # Probe counters since the agent started: sent to the peer, received from the peer, and received out of order.
    # Comparing the counters of both ends shows which direction loses packets.
    sent: Count = 0
    heard: Count = 0
    reordered: Count = 0
    # Seconds for which full-size probes have gone unanswered while small probes pass. None if full-size probes pass.
    large_lost_s: Seconds | None = None
    # The current probe interval in seconds. None means the interval in the path's `PathOffer`.
    every_s: Seconds | None = None
    # A `Transport` value, or "" if unknown.
    transport: Text = ""
    # The name of the node or Tailscale relay that relays this link.
    relayed_by: Text = ""
    # TCP ports on the peer that are in use between the two nodes, but that new connections cannot reach over this path.
    blocked_ports: Annotated[tuple[Annotated[int, Meta(ge=1, le=65535)], ...], Meta(max_length=64)] = ()
    # Set if this is the pair's current path and its probes pass, but the kernel routes the real traffic elsewhere,
    # where it is lost. The value is the interface that gets the traffic, or "unreachable".
    diverted_to: Text = ""


class Relayed(Message, frozen=True, kw_only=True):
    """The traffic that this node relayed from `peer` to other members.

    `bytes` restarts from 0 when the relay's members change. `bps` is the current rate in bytes per second.
    """

    path: Name
    peer: Name
    bytes: Count = 0
    bps: Number = 0.0


class Pressure(Message, frozen=True, kw_only=True):
    """Pressure stall (PSI) averages over 10 s, as shares from 0 to 1.

    A report has None instead if PSI is off in the kernel. A Raspberry Pi needs the boot option `psi=1`.
    """

    some: Share
    full: Share | None = None


class Disk(Message, frozen=True, kw_only=True):
    mount: Text
    used: Share
    free_bytes: Count


class DiskIo(Message, frozen=True, kw_only=True):
    device: Text
    busy: Share | None = None
    read_bps: Number = 0.0
    write_bps: Number = 0.0
    await_s: Seconds | None = None


class NetIo(Message, frozen=True, kw_only=True):
    """The receive and send rates of an interface, in bytes per second."""

    interface: Text
    received_bps: Number
    sent_bps: Number


class Throttling(Message, frozen=True, kw_only=True):
    """The conditions that limit the CPU's clock, now and since boot.

    `heat_known` and `voltage_known` indicate whether the machine can report those conditions. If it cannot, the
    corresponding flags are meaningless.
    """

    undervoltage: bool = False
    frequency_capped: bool = False
    throttled: bool = False
    soft_temp_limit: bool = False
    undervoltage_since_boot: bool = False
    throttled_since_boot: bool = False
    heat_known: bool = True
    voltage_known: bool = True


class Unread(Message, frozen=True, kw_only=True):
    """A metric that the agent could not read.

    `what` is a mount point or a file. `cause` is "hangs", "not-mounted", or the name of an errno.
    """

    what: Text
    cause: Text
    # Seconds for which the read has been hanging, if the cause is "hangs".
    since_s: Seconds | None = None


class Unwritten(Message, frozen=True, kw_only=True):
    """A file that the agent cannot write.

    `cause` is "hangs" or the name of an errno. `since_s` is how long the problem has lasted.
    """

    what: Text
    cause: Text
    since_s: Seconds = 0.0


class Stalls(Message, frozen=True, kw_only=True):
    """Counts the times in the last minute that packets to a peer were delayed on all paths at once, without loss."""

    peer: Name
    count: Count
    longest_s: Seconds


class Process(Message, frozen=True, kw_only=True):
    """The CPU usage (as a share of one core) and resident memory of all processes with the same name."""

    name: Text
    count: Count
    cpu: Annotated[float, Meta(ge=0, le=1e6)]
    rss_bytes: Count


class System(Message, frozen=True, kw_only=True):
    """The machine's system metrics. CPU shares cover all cores together.

    `active_mean` is the mean number of running or blocked tasks since the last report. `busiest` lists the top CPU
    consumers among all processes while the machine is under load.
    """

    cores: Annotated[int, Meta(ge=1, le=2**16)]
    load1: Seconds
    load5: Seconds
    load15: Seconds
    uptime_s: Seconds
    runnable: Count | None = None
    blocked: Count | None = None
    active_mean: Seconds | None = None
    cpu_user: Share | None = None
    cpu_system: Share | None = None
    cpu_iowait: Share | None = None
    cpu_steal: Share | None = None
    cpu_idle: Share | None = None
    psi_cpu: Pressure | None = None
    psi_io: Pressure | None = None
    psi_memory: Pressure | None = None
    memory_bytes: Count | None = None
    memory_available_bytes: Count | None = None
    swap_bytes: Count | None = None
    swap_used_bytes: Count | None = None
    # Processes that the kernel has killed for lack of memory since boot, including those over a container's limit.
    oom_kills: Count | None = None
    disks: tuple[Disk, ...] = ()
    disk_io: tuple[DiskIo, ...] = ()
    net_io: tuple[NetIo, ...] = ()
    net_errors: Count | None = None
    net_drops: Count | None = None
    # TCP segments since boot: `tcp_retransmits` counts the retransmitted ones and `tcp_segments` all that were sent.
    tcp_retransmits: Count | None = None
    tcp_segments: Count | None = None
    temperature_c: Number | None = None
    # The CPU's temperature limit. It is set only for CPUs that are rated for higher temperatures than a Raspberry Pi's.
    temperature_limit_c: Number | None = None
    throttling: Throttling | None = None
    # Sensor readings, keyed by their names in `metrics.SENSORS`. A controller ignores names that it does not know.
    sensors: dict[Text, Number] = {}
    processes: tuple[Process, ...] = ()
    busiest: tuple[Process, ...] = ()
    # The Wi-Fi interface of the default route. "" if that route is wired or does not exist.
    wifi: Text = ""
    unread: tuple[Unread, ...] = ()


class EtcdMember(Message, frozen=True, kw_only=True):
    """A member of the etcd cluster.

    `path` is set if the member's peer address belongs to one particular path, so that etcd's traffic to it cannot fail
    over. It is "" if vagus can move that traffic, or if the address belongs to none of the paths.
    """

    id: Text
    name: Text
    peer_urls: tuple[str, ...] = ()
    learner: bool = False
    path: Text = ""


class Certificate(Message, frozen=True, kw_only=True):
    """The expiry of a TLS certificate.

    `role` is "server", "ca" or "client". `where` is the server's host:port, or possibly a file for the other two roles.
    `expires_s` is the time left by the node's own clock: negative once expired, None if unknown. `missing` is a service
    address that the certificate does not cover.
    """

    where: Text
    expires_s: Number | None = None
    missing: Text = ""
    role: Text = "server"


class Etcd(Message, frozen=True, kw_only=True):
    """The state of the node's own etcd member.

    If `answering` is False, `reason` explains why and the member's own data is absent.
    """

    answering: bool
    reason: Text = ""
    # Why the etcd member may not be answering. "gone": it has answered this agent before. "never": it has never
    # answered at this address and may run elsewhere. "unasked": the agent has no way to query it. Release 0.1 sends "".
    absence: Text = ""
    # How the query failed. "refused": the member refused the connection. "late": the connection or the reply timed out.
    # "" means another failure, or an agent of release 0.1.
    fault: Text = ""
    # The age of this observation in seconds. If the member freezes, its last answer is kept and grows older.
    age_s: Seconds = 0.0
    # The highest `age_s` that is still normal. It is derived from the polling interval and the query timeout.
    patience_s: Seconds = 8.0
    # Identifies the cluster that the member's data belongs to. Members of different clusters do not form a quorum,
    # whatever their member ids.
    cluster_id: Text = ""
    version: Text = ""
    member_id: Text = ""
    leader_id: Text = ""
    term: Count | None = None
    raft_index: Count | None = None
    applied_index: Count | None = None
    db_bytes: Count | None = None
    learner: bool = False
    alarms: tuple[Text, ...] = ()
    members: tuple[EtcdMember, ...] = ()
    # The latency of a linearizable read. None if the read failed; `read_error` then has the error.
    read_s: Seconds | None = None
    read_error: Text = ""
    certificates: tuple[Certificate, ...] = ()
    # The member's heartbeat interval and election timeout, or None if the agent cannot find them.
    heartbeat_s: Seconds | None = None
    election_s: Seconds | None = None
    # Seconds for which all reads have failed. None if the last read worked or the agent is older than release 0.4.
    reads_failing_s: Seconds | None = None
    # The limit for `db_bytes`. None if the agent found no limit, in which case etcd's default probably applies.
    quota_bytes: Count | None = None


class Tailscale(Message, frozen=True, kw_only=True):
    backend_state: Text
    health: tuple[Text, ...] = ()
    key_expires_s: Number | None = None
    error: Text = ""
    # True if this node uses a Tailscale exit node, so that its default route goes through another node.
    exit_node: bool = False


class Service(Message, frozen=True, kw_only=True):
    name: Text
    ok: bool
    peer: Text = ""
    latency_s: Seconds | None = None
    reason: Text = ""


class PodLink(Message, frozen=True, kw_only=True):
    """The result of pinging a peer's pod subnet from this node's pod subnet, over the route that pods use.

    `state` is "up", "down" (the subnet answered earlier), "no-route" (this node has lost its route to the subnet) or
    "unknown" (the subnet has never answered, or may ignore pings).
    """

    peer: Name
    subnet: Text
    state: Text
    # Seconds since the newest ping reply.
    proven_s: Seconds | None = None


class PodNetwork(Message, frozen=True, kw_only=True):
    """The cluster's pod `network` for one address family, and this node's `subnet` in it.

    `backend` is "vxlan", "wireguard", "tailscale" (k3s' --vpn-auth) or "unknown". `risks` lists the reasons why pod
    traffic would not survive a failure of the overlay:

      vxlan-bound         flannel's device is deleted together with the overlay's interface
      pods-masqueraded    connections from pods to other nodes are reset by every move
      pods-not-routed     only Tailscale routes the other nodes' subnets
      pods-not-steered    flannel sends between addresses that vagus does not move
      tailscale-in-pods   Tailscale may send its own packets through the pod network, and pairs do not fail back
    """

    network: Text
    subnet: Text
    backend: Text
    risks: tuple[Text, ...] = ()
    links: tuple[PodLink, ...] = ()
    # Subnets that flannel routes to machines that are not peers.
    other_subnets: tuple[Text, ...] = ()


# The maximum number of Kubernetes Nodes in a report, and the seconds after which an unchanged list is sent again.
MAX_KUBERNETES_NODES: Final = 100
KUBERNETES_REPEAT_S: Final = 30.0


class KubernetesNode(Message, frozen=True, kw_only=True):
    """A Kubernetes Node.

    `ready` is None if Kubernetes reports Unknown. `addresses` are the Node's InternalIPs. `etcd` is True if k3s runs an
    etcd member on it.
    """

    name: Text
    ready: bool | None = None
    addresses: Annotated[tuple[Text, ...], Meta(max_length=2)] = ()
    pod_networks: Annotated[tuple[Text, ...], Meta(max_length=2)] = ()
    control_plane: bool = False
    etcd: bool = False


class Kubernetes(Message, frozen=True, kw_only=True):
    """The cluster's Kubernetes Nodes, or the error that keeps the agent from reading them."""

    nodes: Annotated[tuple[KubernetesNode, ...], Meta(max_length=MAX_KUBERNETES_NODES)] = ()
    error: Text = ""


class UnprotectedCode(StrEnum):
    """Why some traffic would not survive a move. Codes are sent as text, because later releases may add more."""

    # The host masquerades connections from `networks`, and `cluster.snat_containers` is off.
    MASQUERADED = "masqueraded"
    # Open connections from `networks` are translated by a rule that the agent cannot evaluate.
    TRANSLATED = "translated"
    # `rule` would drop forwarded traffic of `networks` on `path`.
    FORWARDING_BLOCKED = "forwarding-blocked"
    # Peers route `networks` to this node, but IP forwarding is turned off on it.
    FORWARDING_OFF = "forwarding-off"
    # Machines in `networks` may have no route for replies through this node. Over Tailscale they need none, because
    # Tailscale applies NAT to forwarded traffic. The backup does not.
    FORWARDING_RETURN_ROUTE = "forwarding-return-route"
    # `peer` has not checked whether it would forward `networks` on the backup. If there is no `peer`, this node cannot
    # read its own firewall to check that.
    FORWARDING_UNCHECKED = "forwarding-unchecked"
    # Tailscale SSH is enabled, either alongside another SSH server or as the only SSH server.
    TAILSCALE_SSH = "tailscale-ssh"
    TAILSCALE_SSH_ONLY = "tailscale-ssh-only"
    # tailscaled serves `ports` itself.
    TAILSCALE_SERVE = "tailscale-serve"
    # This node has open connections to `ports` of `peer`, which the peer's tailscaled serves itself.
    TAILSCALE_SESSION = "tailscale-session"


class FirewallRule(Message, frozen=True, kw_only=True):
    """Identifies an nftables rule by its position in a chain. Number 0 is the chain's policy.

    `manager` is the tool that maintains the rule: "ufw", "firewalld", "iptables" or "nftables".
    """

    table: Text
    chain: Text
    number: Count = 0
    manager: Text = ""

    def __str__(self) -> str:
        which = f"rule {self.number}" if self.number else "the policy"
        return f"{which} of chain {self.chain} in table {self.table}"


# The maximum number of findings in one report, and of networks or ports in one finding.
MAX_UNPROTECTED, MAX_UNPROTECTED_ITEMS = 32, 8


class Unprotected(Message, frozen=True, kw_only=True):
    """Traffic of this node that would not survive a move to another path.

    `code` is an `UnprotectedCode`, whose comments explain the other fields. A finding without a `peer` applies to all
    of the node's pairs.
    """

    code: Text
    peer: Text = ""
    networks: Annotated[tuple[Text, ...], Meta(max_length=MAX_UNPROTECTED_ITEMS)] = ()
    ports: Annotated[tuple[Count, ...], Meta(max_length=MAX_UNPROTECTED_ITEMS)] = ()
    path: Text = ""
    rule: FirewallRule | None = None


class Report(Payload, frozen=True, kw_only=True):
    node: Name
    session: Text
    seq: Count
    boot_id: Text
    interval_s: Seconds
    # The longest time by which the agent's event loop ran late since the previous report, in seconds.
    lag_s: Seconds = 0.0
    system: System | None = None
    links: tuple[Link, ...] = ()
    etcd: Etcd | None = None
    tailscale: Tailscale | None = None
    services: tuple[Service, ...] = ()
    epoch: Count = 0
    generation: Count = 0
    # The `seq` of the newest event when this report was made. The report supersedes all events up to that number.
    event_seq: Count = 0
    dropped_events: Count = 0
    broker: Text = ""
    # Set if the agent cannot write its state file. If it restarted now, it would forget the controller's latest
    # decision and could accept an older one.
    unwritten: Unwritten | None = None
    stalls: tuple[Stalls, ...] = ()
    relayed: tuple[Relayed, ...] = ()
    # The certificates of the agent's MQTT connections that expire soon or have expired.
    certificates: tuple[Certificate, ...] = ()
    # The node's pod networks. Empty on a node without flannel.
    pods: tuple[PodNetwork, ...] = ()
    # The Kubernetes Node list is included only when it has changed, and every `KUBERNETES_REPEAT_S` seconds.
    kubernetes: Kubernetes | None = None
    # Traffic that would not survive a move. None if the agent has not checked, as in releases before 0.4.
    unprotected: Annotated[tuple[Unprotected, ...], Meta(max_length=MAX_UNPROTECTED)] | None = None


class Compressed(Payload, frozen=True, kw_only=True):
    """A compressed report: its JSON as a zlib stream (RFC 1950), encoded in base64."""

    zlib: bytes


# --- event ---------------------------------------------------------------------------------------------------------


class EventKind(StrEnum):
    LINK = "link"
    STEERING = "steering"
    DRIFT = "drift"
    REFLEX = "reflex"
    REFUSED = "refused"
    TRIAL = "trial"
    ETCD = "etcd"
    SERVICE = "service"
    TAILSCALE = "tailscale"
    UPLINK = "uplink"
    AGENT = "agent"


class Event(Payload, frozen=True, kw_only=True):
    node: Name
    session: Text
    seq: Count
    kind: EventKind
    text: Text
    # True if the event needs an operator's attention.
    warning: bool = False
    age_s: Seconds = 0.0
    peer: Text = ""
    path: Text = ""
    # A link event includes the current state of every link to the peer, so the controller can decide from one event.
    links: tuple[Link, ...] = ()


# --- desired and observed ------------------------------------------------------------------------------------------


Origin = Literal["default", "auto", "operator", "reflex"]


class Assignment(Message, frozen=True, kw_only=True):
    """The path that the controller assigns for traffic to one peer.

    With `trial`, the move is provisional: the agent applies and verifies the path, and reverts to the last confirmed
    path unless the same path arrives without `trial` within `Desired.confirm_within_s`. `drill` marks a trial as a
    rehearsal, in which the agent measures the interruption of traffic. `origin` records what caused the assignment, for
    a controller that takes over. With `permit`, the agent may move by itself from a dead path to one that is known to
    work, without waiting for the next `Desired` message.
    """

    path: Name
    reason: Text = ""
    origin: Origin = "default"
    trial: bool = False
    drill: bool = False
    permit: bool = False


class ReportSettings(Message, frozen=True, kw_only=True):
    """Fleet-wide report settings. A key in a node's own file takes precedence, and None means the agent's default."""

    interval_s: Annotated[float, Meta(ge=0.5, le=3600)] | None = None
    processes: Annotated[tuple[Text, ...], Meta(max_length=32)] | None = None
    mounts: Annotated[tuple[Text, ...], Meta(max_length=32)] | None = None


class Desired(Payload, frozen=True, kw_only=True):
    """The controller's path assignments for one node. This is the body that gets signed.

    `assignments` is keyed by peer; a peer that is not listed uses its primary path. `session` identifies the current
    run of the controller. `orders` is the generation of the newest `Orders` message at the time of sending. With it, a
    controller that takes over can tell whether the `Orders` that it found on the broker are out of date.
    """

    fleet: Name
    node: Name
    controller: Name
    session: Text = ""
    epoch: Count
    generation: Count
    assignments: dict[Name, Assignment]
    orders: Count = 0
    confirm_within_s: Seconds = 10.0
    report: ReportSettings | None = None


class ObservedState(StrEnum):
    APPLIED = "applied"
    REFUSED = "refused"
    FAILED = "failed"


class Verification(Message, frozen=True, kw_only=True):
    """The result of a trial (a provisional move), which `epoch` and `generation` identify.

    `verified` means that packets sent over the kernel's own route were answered on `path`. `reverted` means that the
    trial was not confirmed in time, so the peer is back on the last confirmed path. `failed_checks` lists the service
    checks with this peer that passed before the move and fail over the new path.

    `gap_s` is how long traffic was interrupted during a drill. The agent sends a packet over the kernel's route every
    20 ms, and takes the longest wait for an answer beyond the usual round trip. 0 means less than 20 ms, and None means
    not known yet.
    """

    path: Name
    epoch: Count
    generation: Count
    state: Literal["pending", "verified", "failed", "reverted"]
    reason: Text = ""
    failed_checks: tuple[Text, ...] = ()
    gap_s: Seconds | None = None


class Observed(Payload, frozen=True, kw_only=True):
    """The paths that the node's kernel currently uses, and the last epoch and generation that the agent accepted."""

    node: Name
    session: Text
    epoch: Count
    generation: Count
    state: ObservedState
    # Maps each peer to the path that a kernel route lookup returns, or to "" if the route is not one of vagus's paths.
    paths: dict[Name, str] = {}
    # The peers whose traffic the agent has moved without waiting for the controller, with the path that it chose.
    reflex: dict[Name, str] = {}
    # Maps each peer to the result of the last provisional move (trial), until a newer decision replaces that move.
    verifications: dict[Name, Verification] = {}
    reason: Text = ""
    drift: tuple[Text, ...] = ()
    # The sequence numbers of the controller's message that the agent refused, if `state` is "refused".
    refused_epoch: Count = 0
    refused_generation: Count = 0


class ControllerPresence(Payload, frozen=True, kw_only=True):
    controller: Name
    session: Text
    online: bool
    leader: bool = False
    epoch: Count = 0
    version: Text = ""
    mode: Text = ""
    # True if the controller understands `Link.every_s` (a link's current probe interval), so that agents may probe idle
    # links less often. An older controller would take the rarer replies as a sign that the link is unusable.
    paced: bool = False
    # True if the controller accepts `Compressed` reports.
    expands: bool = False


# --- roster --------------------------------------------------------------------------------------------------------


class Tunnel(Message, frozen=True, kw_only=True):
    """A node's WireGuard public key on one path, and its endpoint as host:port ("" if the node is behind NAT)."""

    key: Text
    endpoint: Text = ""
    # The node's WireGuard listen port. 0 means an agent of release 0.2, which supports neither endpoint discovery nor
    # relays.
    port: Annotated[int, Meta(ge=0, le=65535)] = 0
    # True if the node relays traffic between other members.
    relay: bool = False
    # The node's private IPv4 addresses, for members on the same LAN.
    lan: Annotated[tuple[Text, ...], Meta(max_length=8)] = ()


class Member(Message, frozen=True, kw_only=True):
    """The data that other nodes need to add this node as a peer.

    `paths` maps each of the node's paths to its addresses on that path, which may be empty. `tunnels` has an entry for
    each WireGuard path.
    """

    name: Name
    addresses: tuple[str, ...]
    paths: dict[Name, tuple[str, ...]]
    tunnels: dict[Name, Tunnel] = {}


class Card(Payload, frozen=True, kw_only=True):
    """A node's addresses and public keys, signed with its own key so that nobody else can reroute those addresses.

    `epoch` is the epoch of the newest `Roster` that the node has accepted. It tells a controller that has no stored
    epoch which value it must exceed.
    """

    fleet: Name
    member: Member
    epoch: Count = 0


class BrokerAddress(Message, frozen=True, kw_only=True):
    """The address of an MQTT broker that uses TLS."""

    host: Annotated[str, Meta(max_length=253)]
    port: Annotated[int, Meta(ge=1, le=65535)]


class Roster(Payload, frozen=True, kw_only=True):
    """The list of the fleet's members, including the receiving `node`.

    A roster is signed with the key of `node`. Rosters are ordered by (epoch, generation), where the generation is
    counted separately from that of `Desired` messages.
    """

    fleet: Name
    node: Name
    epoch: Count
    generation: Count
    members: tuple[Member, ...]
    # Further brokers, which the node tries in this order after those in its own settings file. `former_brokers` lists
    # hosts that no longer run a broker.
    brokers: tuple[BrokerAddress, ...] = ()
    former_brokers: tuple[Text, ...] = ()


class Redirect(Payload, frozen=True, kw_only=True):
    """Suggests a broker to a node that cannot reach any. It is sent as a signed datagram to the node's probe port.

    A redirect has no epoch or generation, because replaying one is harmless: TLS authenticates the broker, and the node
    forgets the redirect when its next `Roster` arrives.
    """

    fleet: Name
    node: Name
    broker: BrokerAddress


class NodeList(Payload, frozen=True, kw_only=True):
    """A signed copy of a controller's `nodes.json`, for the other controllers."""

    fleet: Name
    content: str


# --- standing orders -----------------------------------------------------------------------------------------------


class PauseOrder(Message, frozen=True, kw_only=True):
    """A pause of automatic moves. `left_s` is its remaining duration at the time when the orders were published."""

    id: Count
    scope: Literal["fleet", "site", "node"]
    left_s: Seconds
    target: Text = ""
    reason: Text = ""
    who: Text = ""


class WindowOrder(Message, frozen=True, kw_only=True):
    """A maintenance window that an operator set outside the settings file. `at` gives its days and hours."""

    id: Count
    at: Text
    reason: Text = ""
    scope: Literal["fleet", "site", "node"] = "fleet"
    target: Text = ""


class StepOrder(Struct, frozen=True, array_like=True, gc=False):
    """A pair and its target path. It is encoded as an array to save space, since a plan may have thousands of steps."""

    a: Name
    b: Name
    path: Name
    origin: Origin


class PlanOrder(Message, frozen=True, kw_only=True):
    """A running plan that moves many pairs.

    `steps` lists the pairs that have yet to move or whose move is still being verified. It is empty if there were too
    many to publish. `done` of `count` pairs have moved. `what` is a human-readable description of the plan.
    """

    who: Text
    what: Text
    reason: Text = ""
    automatic: bool = False
    force: bool = False
    count: Count
    done: Count = 0
    steps: tuple[StepOrder, ...] = ()


class DrillOrder(Message, frozen=True, kw_only=True):
    """A running drill. `pair` is the pair being drilled, or "" between two pairs."""

    who: Text
    what: Text
    reason: Text = ""
    pair: Text = ""
    count: Count
    done: Count = 0


class Orders(Payload, frozen=True, kw_only=True):
    """The state that a standby controller needs to take over: pauses, running plan and drill, members and windows.

    The leader signs this message and publishes it retained. `Orders` messages are ordered by (epoch, generation), where
    the generation is counted separately from that of `Desired` messages.
    """

    fleet: Name
    controller: Name
    session: Text = ""
    epoch: Count
    generation: Count
    pauses: tuple[PauseOrder, ...] = ()
    plan: PlanOrder | None = None
    drill: DrillOrder | None = None
    members: tuple[Member, ...] = ()
    # The maintenance windows, or None if the sender's release does not support them.
    windows: tuple[WindowOrder, ...] | None = None
