"""Every MQTT payload, as a struct.

Conventions: durations are seconds (`_s`), sizes bytes, shares 0..1; absent is None, never 0. Only durations travel:
a node's wall clock is not trusted. Every payload carries `v`; unknown fields are ignored, so N and N-1 talk.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

VERSION = 1

# A name must be one MQTT topic level and a file or unit name on disk, and no part of it may look like the "--" between
# the names of a pair. `$` alone also matches before a final newline. Written so that matching is quick: a report has a
# dozen names.
NAME_PATTERN = r"^(?!.*--)[a-z0-9][a-z0-9._-]{0,62}(?<![._-])$(?!\n)"
Name = Annotated[str, Meta(pattern=NAME_PATTERN)]
Text = Annotated[str, Meta(max_length=1024)]
Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]
# Numbers are bounded so that whoever computes with a stranger's report can neither overflow nor meet an infinity.
Number = Annotated[float, Meta(ge=-1e12, le=1e12)]
Seconds = Annotated[float, Meta(ge=0, le=1e12)]
Share = Annotated[float, Meta(ge=0, le=1)]


class Message(Struct, frozen=True, kw_only=True, omit_defaults=True, repr_omit_defaults=True, gc=False):
    """A part of a payload. Not traced by the garbage collector: it has no cycles, and a controller keeps very many."""


class Payload(Message, frozen=True, kw_only=True):
    """A whole payload of one topic."""

    v: Literal[1]


# --- presence ------------------------------------------------------------------------------------------------------


class PathOffer(Message, frozen=True, kw_only=True):
    """A path that this node has, in the order of its rungs (the first is the default)."""

    name: Name
    metered: bool = False
    idle_interval_s: Seconds = 0.2
    # Whether it relays between other nodes on this path.
    relay: bool = False


class PeerOffer(Message, frozen=True, kw_only=True):
    """A peer in this node's configuration: what the controller may assign, nothing else."""

    name: Name
    addresses: tuple[str, ...]
    paths: tuple[Name, ...]
    prefixes: tuple[str, ...] = ()


# The reason in every agent's last will, which tells it from a goodbye: a code, never to be reworded.
LAST_WILL: Final = "connection lost"


class Presence(Payload, frozen=True, kw_only=True):
    """Birth, clean goodbye, or the last will (`online=False, reason=LAST_WILL`)."""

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
    # Whether the controller may move this node's pairs by itself.
    automatic: bool = True
    etcd_member: bool = False
    reason: Text = ""
    # A hash of /etc/machine-id, which two machines share when one's disk was copied from the other's.
    machine: Text = ""
    # A `Card`, sealed with the node's key; of a node that takes peers from the fleet's roster.
    card: Annotated[str, Meta(max_length=8192)] = ""
    # The peer on which the broker runs, if its settings name one.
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
    """How Tailscale carries a peer. `idle` says nothing about the path (see TRAPS: empty CurAddr = DERP or idle)."""

    DIRECT = "direct"
    PEER_RELAY = "peer-relay"
    DERP = "derp"
    IDLE = "idle"
    RIDING_BACKUP = "riding-backup"


class Transport(StrEnum):
    """How a path's tunnel reaches a peer. It travels as text: a value that the reader does not know means unknown."""

    LAN = "lan"
    DIRECT = "direct"
    RELAYED = "relayed"


class Link(Message, frozen=True, kw_only=True):
    """One peer over one path, as the sender sees it."""

    peer: Name
    path: Name
    state: LinkState
    since_s: Seconds = 0.0
    reason: Text = ""
    rtt_s: Seconds | None = None
    jitter_s: Seconds | None = None
    # Of idle probes; of a link that carries, since it came up: an outage that is over is not loss.
    loss_10s: Share | None = None
    loss_60s: Share | None = None
    # Age of the newest reply: the standby's proof.
    proven_s: Seconds | None = None
    # The peer's own view of this link, from its probes; None: never heard.
    peer_state: LinkState | None = None
    relay: Relay | None = None
    current: bool = False
    # What on this node keeps the path from carrying traffic, with the remedy; "" when nothing is known to.
    obstacle: Text = ""
    # The same as codes, the most likely first: docs/interfaces.md. None of an agent of release 0.1.
    obstacles: tuple[Text, ...] = ()
    # Probes since the agent's start: sent to the peer, heard from it, and of these those that came after a later one.
    # Together both ends' tell which direction loses.
    sent: Count = 0
    heard: Count = 0
    reordered: Count = 0
    # For so long none of our packets as large as traffic's was answered, while small ones are; None: they are.
    large_lost_s: Seconds | None = None
    # From one probe to the next, now; None: as the path's offer says.
    every_s: Seconds | None = None
    # A `Transport`; "": unknown.
    transport: Text = ""
    # Who relays: a node's name, or one of Tailscale's relays.
    relayed_by: Text = ""
    # TCP ports of the peer that the pair uses, and that new connections do not reach over this path.
    blocked_ports: Annotated[tuple[Annotated[int, Meta(ge=1, le=65535)], ...], Meta(max_length=64)] = ()
    # Of the current path: its probes pass, but the kernel sends the pair's traffic elsewhere, where it is lost. The
    # interface that takes it, or "unreachable".
    diverted_to: Text = ""


class Relayed(Message, frozen=True, kw_only=True):
    """What this node passed on from `peer` to other members. `bytes` starts again when the relay's members change;
    `bps`: bytes a second, now."""

    path: Name
    peer: Name
    bytes: Count = 0
    bps: Number = 0.0


class Pressure(Message, frozen=True, kw_only=True):
    """PSI averages over 10 s, shares 0..1. None where the kernel has PSI off (Raspberry Pi: `psi=1`)."""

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
    """What an interface received and sent, in bytes a second."""

    interface: Text
    received_bps: Number
    sent_bps: Number


class Throttling(Message, frozen=True, kw_only=True):
    """What limits the CPU's clock, now and since boot. `heat_known`, `voltage_known`: whether this machine can report
    it; if not, a flag that is off means nothing."""

    undervoltage: bool = False
    frequency_capped: bool = False
    throttled: bool = False
    soft_temp_limit: bool = False
    undervoltage_since_boot: bool = False
    throttled_since_boot: bool = False
    heat_known: bool = True
    voltage_known: bool = True


class Unread(Message, frozen=True, kw_only=True):
    """A missing metric. `what`: a mount or a file. `cause`: "hangs", "not-mounted", or an errno's name."""

    what: Text
    cause: Text
    # For how long it has not answered, of one that hangs.
    since_s: Seconds | None = None


class Unwritten(Message, frozen=True, kw_only=True):
    """A file that cannot be written. `cause`: "hangs", or an errno's name; `since_s`: for how long."""

    what: Text
    cause: Text
    since_s: Seconds = 0.0


class Stalls(Message, frozen=True, kw_only=True):
    """Packets to a peer that were briefly delayed on all paths at once, without loss, in the last minute."""

    peer: Name
    count: Count
    longest_s: Seconds


class Process(Message, frozen=True, kw_only=True):
    """Share of one core and resident bytes of all processes of one name."""

    name: Text
    count: Count
    cpu: Annotated[float, Meta(ge=0, le=1e6)]
    rss_bytes: Count


class System(Message, frozen=True, kw_only=True):
    """The machine. CPU shares cover all cores together. `active_mean`: the mean number of running or blocked tasks
    since the last report. `busiest`: the top CPU consumers among all processes, while the machine is under load."""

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
    # Since boot; `tcp_segments`: all that were sent.
    tcp_retransmits: Count | None = None
    tcp_segments: Count | None = None
    temperature_c: Number | None = None
    # Of a CPU that is built to run hotter than a Raspberry Pi's.
    temperature_limit_c: Number | None = None
    throttling: Throttling | None = None
    # By their names in `metrics.SENSORS`; a controller ignores those that it does not know.
    sensors: dict[Text, Number] = {}
    processes: tuple[Process, ...] = ()
    busiest: tuple[Process, ...] = ()
    # The Wi-Fi interface of the default route; "" for a cable, or where there is no such route.
    wifi: Text = ""
    unread: tuple[Unread, ...] = ()


class EtcdMember(Message, frozen=True, kw_only=True):
    """`path`: the only one that carries its peer address, as seen from the node; "" when failover moves it, or when no
    path is involved."""

    id: Text
    name: Text
    peer_urls: tuple[str, ...] = ()
    learner: bool = False
    path: Text = ""


class Certificate(Message, frozen=True, kw_only=True):
    """`role`: "server", presented at `where` (host:port); "ca" or "client": `where` may be a file. `expires_s`: by the
    node's own clock, negative once expired; None: unknown. `missing`: a service address that it does not cover."""

    where: Text
    expires_s: Number | None = None
    missing: Text = ""
    role: Text = "server"


class Etcd(Message, frozen=True, kw_only=True):
    """The node's own member. `answering=False`: reason says why; the rest is absent."""

    answering: bool
    reason: Text = ""
    # What its not answering means: "gone", it answered this agent before; "never", nothing has there yet, and it may be
    # elsewhere; "unasked", the agent has no way to ask, and knows nothing of it. "": release 0.1 does not say.
    absence: Text = ""
    # How it does not answer: "refused" the connection; "late", it took it or not, and said nothing. "": in another way,
    # or release 0.1 does not say.
    fault: Text = ""
    # Age of this observation: a frozen member's last answer gets old, it does not vanish.
    age_s: Seconds = 0.0
    # How old it may get while all is well: by how often the member is asked, and how long its answers are waited for.
    patience_s: Seconds = 8.0
    # What its data belong to: members of two clusters are no quorum, whatever their ids.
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
    # Latency of a linearizable read; None: it failed, `read_error` says how.
    read_s: Seconds | None = None
    read_error: Text = ""
    certificates: tuple[Certificate, ...] = ()
    # The member's own timers, where the agent can find them.
    heartbeat_s: Seconds | None = None
    election_s: Seconds | None = None
    # How long every read has failed. None: the last read worked, or the agent is older than release 0.4.
    reads_failing_s: Seconds | None = None
    # The limit for `db_bytes`. None: the agent found none, so etcd's default probably applies.
    quota_bytes: Count | None = None


class Tailscale(Message, frozen=True, kw_only=True):
    backend_state: Text
    health: tuple[Text, ...] = ()
    key_expires_s: Number | None = None
    error: Text = ""
    # All that has no other route goes through another node.
    exit_node: bool = False


class Service(Message, frozen=True, kw_only=True):
    name: Text
    ok: bool
    peer: Text = ""
    latency_s: Seconds | None = None
    reason: Text = ""


class PodLink(Message, frozen=True, kw_only=True):
    """A peer's pod subnet, pinged from this node's own by the route that pods take. `state`: "up"; "down": it answered
    before; "no-route": this node has lost its route there; "unknown": it never answered, or may ignore pings."""

    peer: Name
    subnet: Text
    state: Text
    # Age of the newest reply.
    proven_s: Seconds | None = None


class PodNetwork(Message, frozen=True, kw_only=True):
    """The cluster's pod `network` of one address family, and this node's `subnet` of it. `backend`: "vxlan",
    "wireguard", "tailscale" (k3s' --vpn-auth) or "unknown". `risks`: why pods would not survive the overlay's failure:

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


# The most Nodes that a report lists, and how often it repeats a list that has not changed.
MAX_KUBERNETES_NODES: Final = 100
KUBERNETES_REPEAT_S: Final = 30.0


class KubernetesNode(Message, frozen=True, kw_only=True):
    """`ready` None: Kubernetes calls it Unknown. `addresses`: its InternalIPs. `etcd`: k3s runs a member there."""

    name: Text
    ready: bool | None = None
    addresses: Annotated[tuple[Text, ...], Meta(max_length=2)] = ()
    pod_networks: Annotated[tuple[Text, ...], Meta(max_length=2)] = ()
    control_plane: bool = False
    etcd: bool = False


class Kubernetes(Message, frozen=True, kw_only=True):
    """The cluster's Nodes, or why the agent cannot read them."""

    nodes: Annotated[tuple[KubernetesNode, ...], Meta(max_length=MAX_KUBERNETES_NODES)] = ()
    error: Text = ""


class UnprotectedCode(StrEnum):
    """Why some traffic would not survive a move. It travels as text, because later releases may add codes."""

    # The host masquerades connections from `networks`, and `cluster.snat_containers` is off.
    MASQUERADED = "masqueraded"
    # Open connections from `networks` are translated by a rule that the agent cannot evaluate.
    TRANSLATED = "translated"
    # `rule` would drop forwarded traffic of `networks` on `path`.
    FORWARDING_BLOCKED = "forwarding-blocked"
    # Peers route `networks` to this node, which does not forward packets.
    FORWARDING_OFF = "forwarding-off"
    # Machines in `networks` may lack a route back: Tailscale translates their traffic, and the backup does not.
    FORWARDING_RETURN_ROUTE = "forwarding-return-route"
    # `peer` has not checked its `networks`. Without a peer: this node cannot read its own firewall.
    FORWARDING_UNCHECKED = "forwarding-unchecked"
    # Tailscale SSH is on, beside another SSH server or as the only one.
    TAILSCALE_SSH = "tailscale-ssh"
    TAILSCALE_SSH_ONLY = "tailscale-ssh-only"
    # tailscaled serves `ports` itself.
    TAILSCALE_SERVE = "tailscale-serve"
    # This node has open connections to `ports` of `peer` that end inside the peer's tailscaled.
    TAILSCALE_SESSION = "tailscale-session"


class FirewallRule(Message, frozen=True, kw_only=True):
    """An nftables rule by its position in a chain. Number 0 is the chain's policy. `manager` is the tool that
    maintains it: "ufw", "firewalld", "iptables" or "nftables"."""

    table: Text
    chain: Text
    number: Count = 0
    manager: Text = ""

    def __str__(self) -> str:
        which = f"rule {self.number}" if self.number else "the policy"
        return f"{which} of chain {self.chain} in table {self.table}"


# The most findings in one report, and the most networks or ports in one finding.
MAX_UNPROTECTED, MAX_UNPROTECTED_ITEMS = 32, 8


class Unprotected(Message, frozen=True, kw_only=True):
    """Traffic of this node that would not survive a move. `code` is an `UnprotectedCode`, which explains the other
    fields. A finding without a `peer` concerns all of the node's pairs."""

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
    # How late the agent's own event loop ran, worst of this interval.
    lag_s: Seconds = 0.0
    system: System | None = None
    links: tuple[Link, ...] = ()
    etcd: Etcd | None = None
    tailscale: Tailscale | None = None
    services: tuple[Service, ...] = ()
    epoch: Count = 0
    generation: Count = 0
    # `seq` of the newest event at that time: what comes with a lower one is older than this report.
    event_seq: Count = 0
    dropped_events: Count = 0
    broker: Text = ""
    # The agent's state: after a restart an old decision could be accepted.
    unwritten: Unwritten | None = None
    stalls: tuple[Stalls, ...] = ()
    relayed: tuple[Relayed, ...] = ()
    # Those of its MQTT connections that expire soon, or have expired.
    certificates: tuple[Certificate, ...] = ()
    # Empty on a node without flannel.
    pods: tuple[PodNetwork, ...] = ()
    # Only in some reports: when it has changed, and every `KUBERNETES_REPEAT_S`.
    kubernetes: Kubernetes | None = None
    # None: not checked, as by releases before 0.4.
    unprotected: Annotated[tuple[Unprotected, ...], Meta(max_length=MAX_UNPROTECTED)] | None = None


class Compressed(Payload, frozen=True, kw_only=True):
    """A report's JSON as a zlib stream (RFC 1950), in base64."""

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
    # Somebody should look.
    warning: bool = False
    age_s: Seconds = 0.0
    peer: Text = ""
    path: Text = ""
    # For kind=link: every link to that peer at this moment, so that one event is enough to decide on.
    links: tuple[Link, ...] = ()


# --- desired and observed ------------------------------------------------------------------------------------------


Origin = Literal["default", "auto", "operator", "reflex"]


class Assignment(Message, frozen=True, kw_only=True):
    """The path to a peer. `trial`: apply and verify it, and go back to the last confirmed path unless the same path
    comes without `trial` within the desired's `confirm_within_s`. `drill`: a trial that is a rehearsal; the agent
    measures the gap that traffic sees. `origin`: who wanted it, for a controller that takes over. `permit`: if the path
    dies, the agent may move to a proven one without waiting for the next desired."""

    path: Name
    reason: Text = ""
    origin: Origin = "default"
    trial: bool = False
    drill: bool = False
    permit: bool = False


class ReportSettings(Message, frozen=True, kw_only=True):
    """What the fleet's agents report, unless a node's own file has the key. None: the agent's default."""

    interval_s: Annotated[float, Meta(ge=0.5, le=3600)] | None = None
    processes: Annotated[tuple[Text, ...], Meta(max_length=32)] | None = None
    mounts: Annotated[tuple[Text, ...], Meta(max_length=32)] | None = None


class Desired(Payload, frozen=True, kw_only=True):
    """The body that is signed. `assignments`: peer → path; a peer that is not named takes its first path. `session`:
    the controller's, of this life. `orders`: the generation of its standing orders then, so that whoever takes over
    knows older ones."""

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
    """What became of a trial of (epoch, generation): packets over the kernel's own route came back on `path`.

    `reverted`: it was not confirmed in time, and the last confirmed path carries the peer again. `failed_checks`: the
    service checks with this peer that fail over the new path, and did not before. `gap_s`: of a drill, the longest that
    a packet by the kernel's own route, sent again every 20 ms, waited for its answer beyond the usual round trip; 0:
    less than these 20 ms; None: not known (yet).
    """

    path: Name
    epoch: Count
    generation: Count
    state: Literal["pending", "verified", "failed", "reverted"]
    reason: Text = ""
    failed_checks: tuple[Text, ...] = ()
    gap_s: Seconds | None = None


class Observed(Payload, frozen=True, kw_only=True):
    """What the kernel does now, and the last (epoch, generation) that was accepted."""

    node: Name
    session: Text
    epoch: Count
    generation: Count
    state: ObservedState
    # peer → path that the kernel's own route lookup answers with, or "" when it answers with none of ours
    paths: dict[Name, str] = {}
    # peer → the path that the agent put it on by itself
    reflex: dict[Name, str] = {}
    # peer → its last trial, until another decision replaces it
    verifications: dict[Name, Verification] = {}
    reason: Text = ""
    drift: tuple[Text, ...] = ()
    # the (epoch, generation) that was refused, when state is "refused"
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
    # It reads `Link.every_s`: to others, a link that is seldom probed looks unproven.
    paced: bool = False
    # It takes `Compressed` reports.
    expands: bool = False


# --- roster --------------------------------------------------------------------------------------------------------


class Tunnel(Message, frozen=True, kw_only=True):
    """WireGuard's public key of a node on one path, and host:port where it is reached, "" behind NAT."""

    key: Text
    endpoint: Text = ""
    # Its listen port; 0: an agent of release 0.2, which neither discovers endpoints nor uses relays.
    port: Annotated[int, Meta(ge=0, le=65535)] = 0
    # Whether it relays between other members.
    relay: bool = False
    # Its private IPv4 addresses, for members on the same LAN.
    lan: Annotated[tuple[Text, ...], Meta(max_length=8)] = ()


class Member(Message, frozen=True, kw_only=True):
    """What others need to have this node as a peer. `paths`: each of its paths → its own addresses there, which may be
    none; `tunnels`: those paths that are WireGuard's."""

    name: Name
    addresses: tuple[str, ...]
    paths: dict[Name, tuple[str, ...]]
    tunnels: dict[Name, Tunnel] = {}


class Card(Payload, frozen=True, kw_only=True):
    """A node's word on itself, signed with its key: nobody else can have its addresses routed elsewhere. `epoch`: of
    the newest roster that it has taken, for a controller that remembers none."""

    fleet: Name
    member: Member
    epoch: Count = 0


class BrokerAddress(Message, frozen=True, kw_only=True):
    """A broker with TLS."""

    host: Annotated[str, Meta(max_length=253)]
    port: Annotated[int, Meta(ge=1, le=65535)]


class Roster(Payload, frozen=True, kw_only=True):
    """The fleet's members, `node` itself too; signed with the key of `node`, and ordered by (epoch, generation) with
    generations of its own."""

    fleet: Name
    node: Name
    epoch: Count
    generation: Count
    members: tuple[Member, ...]
    # To use after those of the node's own file, in this order; and hosts that are no brokers any more.
    brokers: tuple[BrokerAddress, ...] = ()
    former_brokers: tuple[Text, ...] = ()


class Redirect(Payload, frozen=True, kw_only=True):
    """A broker to try, for a node that has none: a signed datagram to its probe port. It needs no order, because TLS
    proves the broker, and the node forgets it with the next roster."""

    fleet: Name
    node: Name
    broker: BrokerAddress


class NodeList(Payload, frozen=True, kw_only=True):
    """A controller's `nodes.json`, for the other controllers; signed."""

    fleet: Name
    content: str


# --- standing orders -----------------------------------------------------------------------------------------------


class PauseOrder(Message, frozen=True, kw_only=True):
    """`left_s`: how long it still lasted when this was said."""

    id: Count
    scope: Literal["fleet", "site", "node"]
    left_s: Seconds
    target: Text = ""
    reason: Text = ""
    who: Text = ""


class WindowOrder(Message, frozen=True, kw_only=True):
    """A maintenance window that an operator set without the settings file. `at`: its days and hours."""

    id: Count
    at: Text
    reason: Text = ""
    scope: Literal["fleet", "site", "node"] = "fleet"
    target: Text = ""


class StepOrder(Struct, frozen=True, array_like=True, gc=False):
    """A pair and the path that it shall take; an array, since there may be thousands."""

    a: Name
    b: Name
    path: Name
    origin: Origin


class PlanOrder(Message, frozen=True, kw_only=True):
    """A plan of many pairs that is under way. `steps`: the pairs that are not known to have arrived, on trial or not;
    `done` of `count` have. `what` in words. No steps: there were too many to be told."""

    who: Text
    what: Text
    reason: Text = ""
    automatic: bool = False
    force: bool = False
    count: Count
    done: Count = 0
    steps: tuple[StepOrder, ...] = ()


class DrillOrder(Message, frozen=True, kw_only=True):
    """A drill that is under way. `pair`: the one that is drilled, "" between two."""

    who: Text
    what: Text
    reason: Text = ""
    pair: Text = ""
    count: Count
    done: Count = 0


class Orders(Payload, frozen=True, kw_only=True):
    """What stands for the whole fleet, for a controller that takes over; signed, and retained by the one that leads.
    Ordered by (epoch, generation), with generations of its own."""

    fleet: Name
    controller: Name
    session: Text = ""
    epoch: Count
    generation: Count
    pauses: tuple[PauseOrder, ...] = ()
    plan: PlanOrder | None = None
    drill: DrillOrder | None = None
    members: tuple[Member, ...] = ()
    # None: a release that has none.
    windows: tuple[WindowOrder, ...] | None = None
