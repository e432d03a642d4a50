"""The regular report of a node: its links, its machine, etcd and its services."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from vagus_protocol.messages.base import (
    Count,
    Message,
    Name,
    Number,
    Payload,
    Seconds,
    Share,
    Text,
)
from vagus_protocol.messages.timers import Timer
from vagus_protocol.messages.upkeep import Upkeep
from vagus_protocol.messages.usage import LateBatch, Usage


class LinkState(StrEnum):
    UNKNOWN = "unknown"
    UP = "up"
    DEGRADED = "degraded"
    SUSPECT = "suspect"
    DOWN = "down"


class Relay(StrEnum):
    """How Tailscale reaches a peer.

    `idle` means that the route is unknown. Tailscale reports an empty `CurAddr` both for an idle peer and for a peer
    that it reaches through a DERP relay.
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
    # The share of regular probes that were lost in the last 10 s and 60 s. The extra probes that confirm a failure are
    # not counted. If the link works, only the probes sent since the link came up are counted. A past outage therefore
    # does not appear as loss.
    loss_10s: Share | None = None
    loss_60s: Share | None = None
    # Seconds since the newest reply to a probe. A recent reply shows that a link works even if it carries no traffic.
    proven_s: Seconds | None = None
    # The state of this link as the peer sees it, taken from the peer's probes. None if no such probe has arrived.
    peer_state: LinkState | None = None
    relay: Relay | None = None
    current: bool = False
    # A problem on this node that blocks the path, such as a missing route, and how to fix the problem. Empty if no
    # problem is known.
    obstacle: Text = ""
    # Codes for the problems on this node that block the path (docs/reference/codes.md). The most likely cause comes
    # first.
    obstacles: tuple[Text, ...] = ()
    # The number of probes since the agent started: `sent` to the peer, `heard` from the peer, and `reordered` (received
    # out of order). Comparing the counters of both nodes shows in which direction packets are lost.
    sent: Count = 0
    heard: Count = 0
    reordered: Count = 0
    # How long full-size probes have been failing while small probes pass, in seconds. None if full-size probes pass.
    large_lost_s: Seconds | None = None
    # The current probe interval in seconds. None means the interval in the path's `PathOffer`.
    every_s: Seconds | None = None
    # A `Transport` value, or "" if unknown.
    transport: Text = ""
    # The name of the node or Tailscale relay that relays this link.
    relayed_by: Text = ""
    # The peer's TCP ports that are blocked on this path: new connections to them fail. Only ports that the two nodes
    # actually use are listed.
    blocked_ports: Annotated[tuple[Annotated[int, Meta(ge=1, le=65535)], ...], Meta(max_length=64)] = ()
    # Set if the kernel sends the pair's real traffic to the wrong place, where the traffic is lost. This applies only
    # to the pair's current path, while its probes still pass. The value is the interface that gets the traffic, or
    # "unreachable".
    diverted_to: Text = ""
    # True if the sender's Tailscale does not list the peer: the access rules hide the two nodes from each other, or the
    # peer has left the tailnet.
    unlisted: bool = False
    # True if the sender's access rules refuse the peer's probes on this path. Tailscale then admits them only as
    # replies to the sender's own probes.
    refuses_probes: bool = False
    # For how long the peer's machine has been answering pings on this path, while its agent answers on no path. None if
    # the agent answers, or if the pings get no answer either.
    pinged_s: Seconds | None = None
    # For a failing link of a monitored pair: whether the pair has had application traffic since shortly before the
    # failure. A working link of such a pair says only True. None otherwise.
    has_traffic: bool | None = None
    # True if the pair is idle and this link is checked only every `every_s`. The other fields describe the last check,
    # whose age is `proven_s`. A link that is waking up counts as asleep until it has answered.
    asleep: bool = False
    # For a link that went down after sleeping: how long traffic waited until then, or until it left the link.
    waited_s: Seconds | None = None

    @property
    def hidden(self) -> bool:
        """Return whether the link is silent because of the access rules, as far as the sender knows.

        The sender reports such a link as unknown. It reports the link as down once the peer does.
        """
        return self.unlisted and self.state is LinkState.UNKNOWN


class Relayed(Message, frozen=True, kw_only=True):
    """The traffic that this node relayed from `peer` to other nodes.

    `bytes` restarts from 0 when the set of nodes that the relay serves changes. `bps` is the current rate in bytes per
    second.
    """

    path: Name
    peer: Name
    bytes: Count = 0
    bps: Number = 0.0


class Pressure(Message, frozen=True, kw_only=True):
    """The kernel's pressure stall information (PSI), averaged over 10 s, as shares from 0 to 1.

    If PSI is off in the kernel, the report's `psi_*` fields are None. A Raspberry Pi needs the boot option `psi=1`.
    """

    some: Share
    full: Share | None = None


class Disk(Message, frozen=True, kw_only=True):
    mount: Text
    used: Share
    free_bytes: Count
    # None if the file system has no fixed number of inodes.
    inodes_used: Share | None = None
    # True if the file system refuses writes although it should accept them.
    read_only: bool = False
    # The number of errors that the file system has recorded, or None if it has no such counter.
    errors: Count | None = None
    # The file system's type, such as "btrfs". It is sent only if there are errors, or if their counter is unreadable.
    type: Text = ""


class DamagedMount(Message, frozen=True, kw_only=True):
    """A file system that has a fault, and whose space is not measured. The fields mean the same as in `Disk`."""

    mount: Text
    read_only: bool = False
    errors: Count | None = None
    type: Text = ""


class DegradedRaid(Message, frozen=True, kw_only=True):
    """An md array in which only `working` of its `disks` are in use."""

    device: Text
    disks: Count
    working: Count
    # True while the array copies its data to another disk, or waits for its turn to do so.
    rebuilding: bool = False
    # True if the array has not started, or has stopped working.
    inactive: bool = False


class DegradedPool(Message, frozen=True, kw_only=True):
    """A file system that spans several disks, and has lost some of them.

    If `type` is "btrfs", `name` is the mount point. If it is "zfs", `name` is the pool's name, and `state` is what
    `zpool status` shows, such as "DEGRADED".
    """

    type: Text
    name: Text
    state: Text = ""
    rebuilding: bool = False


class WornDisk(Message, frozen=True, kw_only=True):
    """An eMMC chip near the end of its life. `life_used` is its own estimate, rounded down to a tenth."""

    device: Text
    life_used: Share
    # True if the chip has used at least 80 % of its spare blocks.
    lacks_spares: bool = False


class DiskIo(Message, frozen=True, kw_only=True):
    device: Text
    busy: Share | None = None
    read_bps: Number = 0.0
    write_bps: Number = 0.0
    await_s: Seconds | None = None
    # The length of a stall that has just ended. Only etcd members measure it.
    stall_s: Seconds | None = None


class NetIo(Message, frozen=True, kw_only=True):
    """The receive and send rates of an interface, in bytes per second."""

    interface: Text
    received_bps: Number
    sent_bps: Number


class Throttling(Message, frozen=True, kw_only=True):
    """The conditions that limit the CPU's clock, now and since boot.

    `heat_known` is False if the machine cannot report throttling caused by heat. `voltage_known` is False if the
    machine cannot report undervoltage. The flags for such a condition are then meaningless.
    """

    undervoltage: bool = False
    frequency_capped: bool = False
    throttled: bool = False
    soft_temp_limit: bool = False
    undervoltage_since_boot: bool = False
    throttled_since_boot: bool = False
    heat_known: bool = True
    voltage_known: bool = True


class UnreadCause(StrEnum):
    """Why the agent could not read a mount or a file. Sent as text, because later releases may add more values."""

    HANGS = "hangs"
    NOT_MOUNTED = "not-mounted"
    # Nothing is mounted, but the line in fstab is cloud-init's default for a scratch disk that most servers lack.
    UNUSED = "unused"
    # The agent's sandbox hides the mount: it is below /tmp or /var/tmp.
    PRIVATE_TMP = "private-tmp"
    # The mount point's name is too long, or is not UTF-8.
    BAD_NAME = "bad-name"
    # The file that lists the mounts, the wanted mounts or the RAID arrays exists, but cannot be read.
    UNREADABLE = "unreadable"
    # The file should hold the CPU's times, the free memory or the temperature, but has no usable value.
    NO_VALUE = "no-value"
    # A btrfs mount matches no entry in /sys/fs/btrfs, so its errors and missing disks cannot be read.
    UNMATCHED = "unmatched"


class Unread(Message, frozen=True, kw_only=True):
    """A metric that the agent could not read.

    `what` is a mount point or a file. `cause` is an `UnreadCause`, or the name of an errno.
    """

    what: Text
    cause: Text
    # Seconds for which the read has been hanging, if the cause is "hangs".
    since_s: Seconds | None = None
    # The directory that the agent may not enter, if that is the reason for "EACCES".
    closed_directory: Text = ""


class Unwritten(Message, frozen=True, kw_only=True):
    """A file that the agent cannot write.

    `cause` is "hangs" or the name of an errno. `since_s` is how long the problem has lasted.
    """

    what: Text
    cause: Text
    since_s: Seconds = 0.0


class Stalls(Message, frozen=True, kw_only=True):
    """The number of stalls in the last minute on the links to one peer.

    In a stall, packets are delayed on all paths at once, but are not lost.
    """

    peer: Name
    count: Count
    longest_s: Seconds


class Process(Message, frozen=True, kw_only=True):
    """The CPU usage (as a share of one core) and resident memory of all processes with the same name."""

    name: Text
    count: Count
    cpu: Annotated[float, Meta(ge=0, le=1e6)]
    rss_bytes: Count
    # How many of the `count` processes were running or waiting for a core. Only `System.busiest` has this.
    running: Count = 0


class System(Message, frozen=True, kw_only=True):
    """The machine's system metrics. Each `cpu_*` field is a share of all cores together.

    `active_mean` is the mean number of running or blocked tasks since the last sample. `busiest` lists the processes
    that use the most CPU, and is filled in only while the machine is under load.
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
    # The number of processes that the kernel has killed for lack of memory since boot. This includes processes that
    # exceeded a container's memory limit.
    oom_kills: Count | None = None
    disks: tuple[Disk, ...] = ()
    disk_io: tuple[DiskIo, ...] = ()
    net_io: tuple[NetIo, ...] = ()
    net_errors: Count | None = None
    net_drops: Count | None = None
    # `tcp_segments` is the number of TCP segments sent since boot. `tcp_retransmits` is the number of retransmitted
    # segments.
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
    wifi_signal_dbm: Number | None = None
    unread: tuple[Unread, ...] = ()
    degraded_raids: tuple[DegradedRaid, ...] = ()
    # The share of the kernel's connection tracking table that is in use.
    conntrack_used: Share | None = None
    damaged_mounts: tuple[DamagedMount, ...] = ()
    degraded_pools: tuple[DegradedPool, ...] = ()
    worn_disks: tuple[WornDisk, ...] = ()
    # The number of file systems that did not fit into the report. Those with the fewest signs of a fault are left out.
    # Agents always send it, so None identifies an agent that finds fewer kinds of file systems.
    omitted_mounts: Count | None = None
    # "etcd" and "k3s", if they run here and the agent has no settings to watch them.
    unwatched: Annotated[tuple[Text, ...], Meta(max_length=8)] = ()


class EtcdMember(Message, frozen=True, kw_only=True):
    """A member of the etcd cluster.

    If the member's peer address belongs to one particular path, etcd's traffic to the member cannot fail over. `path`
    then names that path. `path` is "" if vagus can move the traffic, or if the address belongs to no path.
    """

    id: Text
    name: Text
    peer_urls: tuple[str, ...] = ()
    learner: bool = False
    path: Text = ""


class Certificate(Message, frozen=True, kw_only=True):
    """The expiry of a TLS certificate.

    `role` is "server", "ca" or "client". `where` is the server's host:port; for a CA or client certificate, it can also
    be a file. `expires_s` is the time left according to the node's clock. The value is negative after the expiry, and
    None if unknown. `missing` is an address of the service that the certificate does not cover.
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
    # A hint about why the etcd member does not answer. "gone" means that the member has answered this agent before.
    # "never" means that the member has never answered at this address, and may run elsewhere. "unasked" means that the
    # agent has no way to query the member.
    absence: Text = ""
    # How the query failed. "refused" means that the member refused the connection. "late" means that the connection or
    # the reply timed out. The value is "" for other failures.
    fault: Text = ""
    # The age of this data in seconds. If the member freezes, the agent keeps reporting the last answer, and the age
    # grows.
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
    # How long every read has been failing, in seconds. None if the last read succeeded.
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
    # True if Tailscale is running, but is not connected to its control server.
    offline: bool = False
    # The name of the path that Tailscale provides.
    path: Text = "overlay"
    # The `TailscaleGap` values that the agent found when Tailscale last ran, or None if it could not check.
    gaps: Annotated[tuple[Text, ...], Meta(max_length=16)] | None = ()
    # Whether MagicDNS names resolve only through vagus' entries in /etc/hosts. None if that is unknown.
    names_fail: bool | None = False


class RestartOutcome(StrEnum):
    """What a node did with an order to restart tailscaled. After any value but the first two, nothing was restarted."""

    RESTARTED = "restarted"
    # systemd could not restart the unit.
    FAILED = "failed"
    # The node's settings do not allow restarts.
    NOT_ALLOWED = "not-allowed"
    # The node has used all of its attempts.
    LIMIT_REACHED = "limit-reached"
    # The owner has stopped, masked or removed tailscaled's unit.
    UNIT_STOPPED = "unit-stopped"
    # The owner has run `tailscale down`.
    SWITCHED_OFF = "switched-off"
    # The node is logged out, waits for approval, or has an expired key.
    LOGGED_OUT = "logged-out"
    # The node's internet connection is down, so a new tailscaled could not reach its coordination server.
    LINE_DOWN = "line-down"
    CARRIES_TRAFFIC = "carries-traffic"
    # The node could not check that a restart is safe.
    UNCHECKED = "unchecked"


class RestartResult(Message, frozen=True, kw_only=True):
    """A node's answer to the `RestartOrder` with the same `id`. `detail` is the error of a failure, if there is one."""

    id: Text
    outcome: RestartOutcome
    detail: Text = ""


class Repair(Message, frozen=True, kw_only=True):
    """Whether a node's tailscaled is stuck, and whether vagus may restart it.

    `symptom` is "hung" if tailscaled runs but does not answer, and "no-peers" if it is connected but lists none of the
    peers that it listed before. `refusal` is what the agent expects the answer to an order to be, or None if the node
    would restart. `attempts_left` counts the restarts that the node's limit allows now.
    """

    allowed: bool = False
    symptom: Literal["", "hung", "no-peers"] = ""
    refusal: RestartOutcome | None = None
    attempts_left: Count = 0
    last: RestartResult | None = None
    # True if no peer answers inside Tailscale's tunnels, although some answer `tailscale ping`. Release 0.10 reads
    # this field, and knows no such `symptom`.
    carries_nothing: bool = False


# Raise this when checks gain a kind or an option, because an older agent would ignore or reject it.
CHECK_LEVEL: Final = 2


class CheckFailure(StrEnum):
    """Why a check has failed. Sent as text, because later releases may add more values."""

    REFUSED = "refused"
    RESET = "reset"
    # The port accepted the connection, and closed it without sending anything.
    CLOSED = "closed"
    TIMEOUT = "timeout"
    NO_ROUTE = "no-route"
    # The lookup of the name has failed or timed out.
    NO_ADDRESS = "no-address"
    STATUS = "status"
    NO_TEXT = "no-text"
    # The name server of a DNS check has replied with an error, or without a record.
    NO_RECORD = "no-record"
    NOT_HTTP = "not-http"
    NOT_TLS = "not-tls"
    # The certificate is self-signed, has an unknown issuer, or is for another name.
    UNTRUSTED_CERTIFICATE = "untrusted-certificate"
    EXPIRED_CERTIFICATE = "expired-certificate"
    # The certificate is neither the pinned one nor valid.
    CHANGED_CERTIFICATE = "changed-certificate"
    # There are too many redirects, or one has an unusable destination.
    BAD_REDIRECT = "bad-redirect"
    # The target, its address or a redirect is link-local, so the agent has not connected to it.
    LINK_LOCAL = "link-local"
    # The order breaks another rule in `checks.py`.
    INVALID = "invalid"
    # The node may not run this check, so the result says nothing about the service.
    NOT_ALLOWED = "not-allowed"
    OTHER = "other"


class CheckHint(StrEnum):
    """What else a run has noticed. Sent as text, because later releases may add more values."""

    # The connection opened, but the answer did not come in time.
    SLOW = "slow"
    # A trial has passed, but the answer came from another server after a redirect, or is a web server's default page.
    OTHER_SERVER = "other-server"
    DEFAULT_PAGE = "default-page"


class Service(Message, frozen=True, kw_only=True):
    """The latest result of a check. It never includes any content of the response."""

    name: Text
    ok: bool
    peer: Text = ""
    latency_s: Seconds | None = None
    reason: Text = ""
    # The `checks.revision` of a `CheckOrder`, or the ID of a `CheckTrial`. It is "" for a check from agent.toml.
    order: Text = ""
    # The target of a check from agent.toml, without a URL's query.
    target: Text = ""
    # A `CheckFailure` value, unless the check is `ok`.
    failure: Text = ""
    # The HTTP status of the last response.
    status: Count | None = None
    # The IP address that a failing check has tried.
    address: Text = ""
    # The time until the HTTPS certificate expires, by the node's clock, and its whole period of validity.
    certificate_expires_s: Number | None = None
    certificate_lifetime_s: Number | None = None
    # The fingerprint of the server's certificate, if the check accepts a self-signed one.
    certificate: Text = ""
    # A `CheckHint` value, or "".
    hint: Text = ""


MAX_BROKEN_UNITS: Final = 32


class ActiveServices(Message, frozen=True, kw_only=True):
    """The active systemd services. Those in `exited` have done their work and have no process, such as wg-quick."""

    running: tuple[Text, ...] = ()
    exited: tuple[Text, ...] = ()
    # Maps the other names of active, failed and restarting services to their real names.
    aliases: dict[Text, Text] = {}


class Workload(Message, frozen=True, kw_only=True):
    """A container or a user service. `workloads.py` explains the names and states.

    `cpu` is in cores. Agents leave it and `memory_bytes` out, and the API fills them in from the node's `Usage`.
    """

    name: Text
    runtime: Text
    state: Text
    cpu: Annotated[float, Meta(ge=0, le=1e6)] | None = None
    memory_bytes: Count | None = None
    # Whether it has restarted, and the agent has not watched it for long enough to rule out a loop.
    undecided: bool = False
    # Whether the runtime has recorded an error for the last start. The text may hold secrets, so it stays on the node.
    start_failed: bool = False
    # For a broken one, the seconds since the first evidence of a fault that takes a while to find.
    lasted_s: Seconds = 0.0


class RuntimeProblem(Message, frozen=True, kw_only=True):
    """A runtime whose workloads are unknown. `user` is "" for root's Docker or Podman. `cause` is a `RuntimeCause`."""

    runtime: Text
    user: Text = ""
    cause: Text
    # The runtime's systemd unit, if that has another name.
    unit: Text = ""


class Workloads(Message, frozen=True, kw_only=True):
    """The node's containers and user services. As in `Units`, most reports have only the `revision` of the list."""

    broken: tuple[Workload, ...] = ()
    problems: tuple[RuntimeProblem, ...] = ()
    revision: Count = 0
    listed: tuple[Workload, ...] | None = None


class Units(Message, frozen=True, kw_only=True):
    """The state of the node's systemd units, or the `error` that keeps the agent from reading it.

    `active` is large, so most reports leave it out. The last list of the same session stays valid while `revision` is
    unchanged.
    """

    failed: tuple[Text, ...] = ()
    restarting: tuple[Text, ...] = ()
    revision: Count = 0
    active: ActiveServices | None = None
    error: Text = ""
    # Release 0.10 reads only `MAX_BROKEN_UNITS` names from each of the first two lists, so they continue here.
    more_failed: tuple[Text, ...] = ()
    more_restarting: tuple[Text, ...] = ()
    # Patterns for the failed or restarting units that did not fit into the report: "name@*.service", or "*".
    omitted: tuple[Text, ...] = ()
    # The services that may have been broken before the agent started, and that it has not watched for long enough.
    undecided: tuple[Text, ...] = ()
    # The seconds since the first restart of each service in `restarting`.
    restarting_s: dict[Text, Seconds] = {}
    # `timers` is left out like `active`, but has its own revision. That is 0 if the agent does not list timers.
    timers: tuple[Timer, ...] | None = None
    timers_revision: Count = 0
    omits_timers: bool = False


class PodLink(Message, frozen=True, kw_only=True):
    """The result of pinging a peer's pod subnet from this node's pod subnet, over the route that pods use.

    `state` is one of:

      up         the subnet answers
      down       the subnet answered earlier, but no longer does
      no-route   this node has lost its route to the subnet
      unknown    the subnet has never answered, or it may ignore pings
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


# A report lists at most `MAX_KUBERNETES_NODES` Kubernetes Nodes. An unchanged list is sent again every
# `KUBERNETES_REPEAT_S` seconds.
MAX_KUBERNETES_NODES: Final = 100
KUBERNETES_REPEAT_S: Final = 30.0
MAX_UNREADY_SERVICES: Final = 50
MAX_SERVICE_NODES: Final = 8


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
    # The conditions DiskPressure, MemoryPressure and PIDPressure, if they are true.
    pressures: Annotated[tuple[Text, ...], Meta(max_length=8)] = ()


class UnreadyService(Message, frozen=True, kw_only=True):
    """A Kubernetes Service that has pods, but no ready one. `name` is "NAMESPACE/NAME"."""

    name: Text
    # 0 if the Service has lost its running pods, and the agent cannot see whether others are Pending.
    pods: Count
    # The Nodes of those pods, if none of these Nodes is Ready.
    lost_nodes: Annotated[tuple[Text, ...], Meta(max_length=MAX_SERVICE_NODES)] = ()


class Kubernetes(Message, frozen=True, kw_only=True):
    """The cluster's Kubernetes Nodes, or the error that keeps the agent from reading them."""

    nodes: Annotated[tuple[KubernetesNode, ...], Meta(max_length=MAX_KUBERNETES_NODES)] = ()
    error: Text = ""
    # None if the Services were not read.
    unready: Annotated[tuple[UnreadyService, ...], Meta(max_length=MAX_UNREADY_SERVICES)] | None = None
    # Why `unready` is missing or incomplete.
    services_error: Text = ""
    # The `service_digest` of each Service that has a ready pod. None if the Services cannot be read.
    serving: tuple[Count, ...] | None = None
    # The same for Services without a ready pod that may be waiting for one. A Service that is in none of the three
    # lists was deleted or scaled to zero.
    undecided: tuple[Count, ...] = ()


class UnprotectedCode(StrEnum):
    """Why some traffic would not survive a move. Codes are sent as text, because later releases may add more."""

    # The host masquerades connections from `networks`, and `cluster.snat_containers` is off.
    MASQUERADED = "masqueraded"
    # A NAT rule translates open connections from `networks`, and the agent cannot evaluate that rule.
    TRANSLATED = "translated"
    # `rule` would drop forwarded traffic of `networks` on `path`.
    FORWARDING_BLOCKED = "forwarding-blocked"
    # Peers route `networks` to this node, but IP forwarding is turned off on it.
    FORWARDING_OFF = "forwarding-off"
    # Machines in `networks` may lack a route that sends their replies back through this node. They need no such route
    # over Tailscale, because Tailscale applies NAT to forwarded traffic. The backup path applies no NAT.
    FORWARDING_RETURN_ROUTE = "forwarding-return-route"
    # `peer` has not checked whether it would forward traffic for `networks` on the backup path. If `peer` is empty,
    # this node cannot make the check for itself, because it cannot read its firewall rules.
    FORWARDING_UNCHECKED = "forwarding-unchecked"
    # Tailscale SSH is enabled, either alongside another SSH server or as the only SSH server.
    TAILSCALE_SSH = "tailscale-ssh"
    TAILSCALE_SSH_ONLY = "tailscale-ssh-only"
    # tailscaled itself handles the connections to `ports`.
    TAILSCALE_SERVE = "tailscale-serve"
    # This node hosts the Tailscale Services that `networks` names. Only Tailscale routes their addresses.
    TAILSCALE_SERVICE = "tailscale-service"
    # This node has open connections to `ports` on `peer`. The peer's tailscaled itself handles these connections.
    TAILSCALE_SESSION = "tailscale-session"
    # The servers on `ports` are bound to the primary path's interface.
    BOUND_SERVICE = "bound-service"
    # dnsmasq or Pi-hole answers on the primary path's interface, but not on that of a standby path.
    BOUND_DNSMASQ = "bound-dnsmasq"
    # Containers in `networks` see their bridge's address as the client over Tailscale, and the peer's on the backup.
    CLIENT_ADDRESS = "client-address"
    # The backup refuses new connections from `peer`, which has left the tailnet and with it the access rules.
    PEER_REFUSED = "peer-refused"
    # This node reaches `networks` through subnet routers, and only over Tailscale. `peer` is set if it is the router.
    SUBNET_ROUTE = "subnet-route"
    # This node reaches the internet through an exit node. `peer` is set if it is that exit node.
    EXIT_NODE = "exit-node"
    # Only tailscaled resolves the peers' MagicDNS names. `ports` has port 53 if the node's DNS server is the reason.
    # `networks` lists short names if only those are affected, because the LAN's search domain comes first.
    NAMES_UNPROTECTED = "names-unprotected"
    # The peers' MagicDNS names lead to Tailscale addresses that are not their service addresses.
    NAMES_ELSEWHERE = "names-elsewhere"
    # Tailscale manages this node's DNS, so lookups that /etc/hosts does not answer can fail with it. `networks`
    # lists the short names that lead to LAN addresses while Tailscale is stopped.
    TAILSCALE_DNS = "tailscale-dns"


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


# The maximum number of `Unprotected` entries in one report, and the maximum number of networks or ports in one entry.
MAX_UNPROTECTED, MAX_UNPROTECTED_ITEMS = 32, 8


class Unprotected(Message, frozen=True, kw_only=True):
    """Traffic of this node that would not survive a move to another path.

    `code` is an `UnprotectedCode`. The comment on each code explains how that code uses the other fields. An entry
    without a `peer` applies to all of the node's pairs.
    """

    code: Text
    peer: Text = ""
    networks: Annotated[tuple[Text, ...], Meta(max_length=MAX_UNPROTECTED_ITEMS)] = ()
    ports: Annotated[tuple[Count, ...], Meta(max_length=MAX_UNPROTECTED_ITEMS)] = ()
    path: Text = ""
    rule: FirewallRule | None = None


class CopySupport(StrEnum):
    """Whether a node can copy packets to a standby path. Sent as text, because later releases may add more values."""

    ON = "on"
    # The setting `copies.enabled` or `steering.enabled` is false.
    OFF = "off"
    # The kernel refused the nftables rules, for example because it lacks the module nft_dup_ipv4.
    UNAVAILABLE = "unavailable"


class CopyState(StrEnum):
    """Whether a node copies its packets for one peer, or why not. Sent as text, like `CopySupport`."""

    READY = "ready"
    # The controller has not allowed copies, for example during a pause, or this node has `automatic = false`.
    NOT_ALLOWED = "not-allowed"
    # The peer's `CopySupport` is not ON.
    PEER_UNSUPPORTED = "peer-unsupported"
    # No other path to the peer is known to work.
    NO_STANDBY = "no-standby"
    # Every other working path to the peer is metered.
    METERED = "metered"


class PeerCopies(Message, frozen=True, kw_only=True):
    """The packet copies that a node exchanges with one peer. The counters start at 0 when the agent starts."""

    peer: Name
    state: Text = CopyState.READY.value
    # The copies that this node has sent to the peer, and their total size in bytes.
    sent: Count = 0
    sent_bytes: Count = 0
    # The peer's packets that reached this node only as a copy, because the original was lost. This counter lags by up
    # to two report intervals, because the agent waits for late originals.
    rescued: Count = 0


class Copies(Message, frozen=True, kw_only=True):
    """How a node copies packets to a standby path while the current path does not answer."""

    support: Text = CopySupport.ON.value
    # The kernel's error message if `support` is UNAVAILABLE.
    error: Text = ""
    # The TCP and UDP ports whose packets are always copied.
    always_ports: tuple[Count, ...] = ()
    # One entry for each peer. Empty unless `support` is ON.
    peers: tuple[PeerCopies, ...] = ()


class AccessState(StrEnum):
    """Whether the tailnet's access rules hold on a node's backup. Sent as text, like `CopySupport`."""

    # The rules keep no peer away from any of the node's ports.
    UNRESTRICTED = "unrestricted"
    # The rules are narrower than that, and the kernel applies them to the tunnels that vagus manages.
    ENFORCED = "enforced"
    # The rules are narrower, but `tailscale.enforce_access` is false. Peers can bypass them over the backup.
    NOT_ENFORCED = "not-enforced"
    # The rules are narrower, but vagus manages none of the node's other paths, and so cannot filter them.
    UNMANAGED = "unmanaged"
    # The node has never had rules from Tailscale, so its backup admits only vagus' own ports and replies.
    NO_RULES = "no-rules"
    # The node has never had rules from Tailscale, and does not enforce any.
    UNKNOWN = "unknown"
    # The kernel refused the nftables rules. The node has removed its peers from the backup, to keep them out.
    FAILED = "failed"


class Access(Message, frozen=True, kw_only=True):
    """How a node applies the tailnet's access rules to its backup."""

    # An `AccessState` value.
    state: Text
    # The kernel's error message, if it has refused the current rules.
    kernel_error: Text = ""
    # Set if tailscaled is running and logged in, but the agent cannot get the rules from it. Saved rules still apply.
    read_error: Text = ""
    # The number of rules that the agent does not understand. They allow nothing.
    unknown_rules: Count = 0
    # The backups that vagus does not manage or filter. Empty in the states "unrestricted" and "unknown".
    unmanaged_paths: tuple[Name, ...] = ()
    shields_up: bool = False
    # The peers from which the backup admits only vagus' own ports: those that a connected tailscaled does not list, and
    # those whose key was expired ahead of its date.
    unlisted_peers: tuple[Name, ...] = ()
    expired_peers: tuple[Name, ...] = ()


class LoadSample(Struct, frozen=True, array_like=True, gc=False):
    """The values of `System.active_mean` and `System.load1`, `age_s` seconds before a report. Encoded as an array."""

    age_s: Seconds
    active_mean: Seconds
    load1: Seconds


MAX_LOAD_SAMPLES: Final = 32


class Report(Payload, frozen=True, kw_only=True):
    node: Name
    session: Text
    seq: Count
    boot_id: Text
    interval_s: Seconds
    # The longest delay of the agent's event loop since the previous report, in seconds.
    lag_s: Seconds = 0.0
    system: System | None = None
    links: tuple[Link, ...] = ()
    etcd: Etcd | None = None
    tailscale: Tailscale | None = None
    services: tuple[Service, ...] = ()
    epoch: Count = 0
    generation: Count = 0
    # The `seq` of the agent's newest event when this report was made. The link states in this report replace the link
    # states from that event and all earlier events.
    event_seq: Count = 0
    dropped_events: Count = 0
    broker: Text = ""
    # Set if the agent cannot write its state file. After a restart, the agent would then have forgotten the
    # controller's latest decision, and could accept an older decision.
    unwritten: Unwritten | None = None
    stalls: tuple[Stalls, ...] = ()
    relayed: tuple[Relayed, ...] = ()
    # The certificates of the agent's MQTT connections that expire soon or have expired.
    certificates: tuple[Certificate, ...] = ()
    # The node's Kubernetes certificate that expires first, if that is soon. None while some cannot be read.
    cluster_certificates: tuple[Certificate, ...] | None = ()
    # The node's pod networks. Empty on a node without flannel.
    pods: tuple[PodNetwork, ...] = ()
    # The Kubernetes Nodes. The agent includes the list when it changes, and repeats it every `KUBERNETES_REPEAT_S`
    # seconds. Other reports have None.
    kubernetes: Kubernetes | None = None
    # Traffic that would not survive a move. None if the agent has not checked.
    unprotected: Annotated[tuple[Unprotected, ...], Meta(max_length=MAX_UNPROTECTED)] | None = None
    copies: Copies | None = None
    # None on a node without Tailscale.
    access: Access | None = None
    # The part of `interval_s` that applies only while the node stays calm. After a change, the node reports at once.
    hold_s: Seconds = 0.0
    # The load samples that the node has held back since its previous report, oldest first.
    samples: Annotated[tuple[LoadSample, ...], Meta(max_length=MAX_LOAD_SAMPLES)] = ()
    # None on a node without systemd.
    units: Units | None = None
    # None on a node without containers and user services.
    workloads: Workloads | None = None
    # The node's wall clock as a Unix timestamp. Its only use is to find a clock that is wrong.
    clock: Count | None = None
    # Whether the node can look up public names. None if that is unknown, or if it never could.
    dns: bool | None = None
    # None on a node without Tailscale.
    repair: Repair | None = None
    # The `UpgradeStepCode` values of the steps that only the node's own files show.
    steps: Annotated[tuple[Text, ...], Meta(max_length=32)] = ()
    # The results of the trials in the last `Desired` message.
    check_trials: tuple[Service, ...] = ()
    # Most reports leave these two out. The last ones of the same session then stay valid.
    usage: Usage | None = None
    upkeep: Upkeep | None = None
    # Measurements from a time when no controller was listening.
    late: LateBatch | None = None

    @classmethod
    def empty(cls, node: str) -> Report:
        return cls(v=1, node=node, session="", seq=0, boot_id="", interval_s=0.0)


class Compressed(Payload, frozen=True, kw_only=True):
    """A compressed report: its JSON as a zlib stream (RFC 1950), encoded in base64."""

    zlib: bytes
