"""Defines every controller setting and its default. `settings/loader.py` loads and validates the file."""

from __future__ import annotations

from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from pathlib import Path
from typing import Any, Literal, NamedTuple

from msgspec import UNSET, Struct, UnsetType, defstruct

from vagus_protocol.metrics import LIMITS
from vagus_protocol.tailscale import is_tailscale_address, needs_tailscale
from vagus_runtime.config import BrokerSettings, MqttSettings, Section

Network = IPv4Network | IPv6Network


class BrokerConfig(BrokerSettings, frozen=True, kw_only=True):
    """An MQTT broker address. Addresses are tried in the order listed."""


class MqttConfig(MqttSettings, frozen=True, kw_only=True):
    brokers: tuple[BrokerConfig, ...]


class OidcConfig(Section, frozen=True, kw_only=True):
    """Settings for signing in through an OpenID Connect provider."""

    issuer: str
    client_id: str
    # File with the client secret, mode 0600. Leave it empty for a public client.
    client_secret_file: str = ""
    # CA certificate for verifying the provider. If empty, the system's CAs are used.
    ca_file: str = ""
    scopes: tuple[str, ...] = ("openid", "email", "profile")
    # The claim (a string or a list) whose values determine the user's role. The "email" claim counts only if the
    # provider has verified the address.
    claim: str = "email"
    operators: tuple[str, ...] = ()
    # Claim values that grant the viewer role. "*" matches everyone whom the provider authenticates.
    viewers: tuple[str, ...] = ()
    # Whether users can also sign in with a password, which bypasses the provider's second factor.
    passwords: bool = True


class StatusGroup(Section, frozen=True, kw_only=True):
    """A group of nodes that is shown as one row on the public status page."""

    # The group's label on the status page.
    name: str
    nodes: tuple[str, ...] = ()
    sites: tuple[str, ...] = ()


class PublicStatusConfig(Section, frozen=True, kw_only=True):
    """Settings for the public /status page, which needs no sign-in and shows only what is configured here."""

    title: str
    group: tuple[StatusGroup, ...] = ()
    # Show each group's uptime (the share of time its nodes were up) over this many days. 0 hides it.
    uptime_days: Literal[0, 30, 90] = 0
    # Whether to show the titles of open incidents, which reveal the names of nodes, sites and paths.
    incidents: bool = False


PRIVATE_NETWORKS = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))


def is_private_address(host: str) -> bool:
    try:
        return any(ip_address(host) in network for network in PRIVATE_NETWORKS)
    except ValueError:
        return False


class SshTunnel(NamedTuple):
    """A way to the web page that needs no Tailscale: run `command` on another computer, and open `url` there.

    `lan_url` works without the tunnel on the controller's LAN. It is "" if the page is not served there.
    """

    command: str
    url: str
    lan_url: str = ""


class HttpConfig(Section, frozen=True, kw_only=True):
    host: str = "127.0.0.1"
    port: int = 8118
    # External URL of the web page, used in links, such as "https://vagus.example.org". See also `tailnet_address`.
    url: str = ""
    # A private IPv4 address of this machine. The page is served there too, to clients with private addresses.
    lan_address: str = ""
    # Addresses of the reverse proxies whose X-Forwarded-For and X-Forwarded-Proto headers are trusted.
    proxies: tuple[str, ...] = ()
    # File with the operator's bearer token. If it is missing, it is created with a random token and mode 0600.
    token_file: str = "/var/lib/vagus-controller/token"
    # Directory for users, API tokens and sessions. If empty, the directory of `token_file` is used.
    accounts_dir: str = ""
    # File with the password of the user `operator`, mode 0600. If empty, the first start writes a random password to
    # the file `first-password`, beside the accounts.
    password_file: str = ""
    # A session expires after this many seconds without use (an open page counts as use), and always after `session_s`.
    session_idle_s: float = 86_400.0
    session_s: float = 604_800.0
    oidc: OidcConfig | None = None
    # None disables the public status page.
    public_status: PublicStatusConfig | None = None

    @property
    def allows_passwords(self) -> bool:
        return self.oidc is None or self.oidc.passwords

    @property
    def accounts(self) -> Path:
        return Path(self.accounts_dir or Path(self.token_file).parent)

    @property
    def local_url(self) -> str:
        """Return the URL at which the API can be reached from the controller's own machine."""
        host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(self.host, self.host)
        return f"http://{f'[{host}]' if ':' in host else host}:{self.port}"

    def ssh_tunnel(self, join: JoinConfig | None) -> SshTunnel:
        """Return the tunnel to the page. It has a placeholder if no address outside Tailscale is known."""
        host = join.address if join is not None else ""
        if needs_tailscale(host) or not host:
            host = "CONTROLLER_LAN_OR_PUBLIC_IP"
        forward = f"{self.port}:{self.local_url.removeprefix('http://')}"
        return SshTunnel(f"ssh -L {forward} {host}", f"http://127.0.0.1:{self.port}", self.lan_url)

    @property
    def lan_url(self) -> str:
        return f"http://{self.lan_address}:{self.port}" if self.lan_address else ""

    @property
    def is_local_only(self) -> bool:
        """Return whether `host` accepts only this machine's connections, and no proxy forwards others."""
        return self.host in ("127.0.0.1", "::1", "localhost") and not self.proxies

    @property
    def tailnet_address(self) -> str:
        """Return the Tailscale address on which the page is served in addition to `host`, or "".

        A `url` such as "http://100.64.0.1:8118" turns this on. It is not a setting of its own, because an older
        release would refuse the settings file after a rollback.
        """
        host, _, port = self.url.removeprefix("http://").rpartition(":")
        try:
            address = ip_address(host.strip("[]"))
        except ValueError:
            return ""
        is_direct = self.is_local_only and port == str(self.port)
        return str(address) if is_direct and is_tailscale_address(str(address)) else ""


class StoreConfig(Section, frozen=True, kw_only=True):
    # Database URL: an SQLite file, or postgresql://user@host/name.
    url: str = "sqlite:////var/lib/vagus-controller/vagus.db"
    # History rows older than `keep_days` are deleted. If there are more than `keep_rows` rows, the oldest are deleted
    # too.
    keep_days: float = 90.0
    keep_rows: int = 500_000


class HistoryConfig(Section, frozen=True, kw_only=True):
    # How long chart data is kept at each resolution. Raw data has one sample every ten seconds. The two coarser
    # resolutions hold the minimum, mean and maximum of each minute and of each hour.
    raw_hours: float = 2.0
    minute_days: float = 7.0
    hour_days: float = 400.0
    # Size limit for all chart data in MB; above it, the oldest data is deleted early. A node with eight links needs 2
    # to 4 MB, and the largest supported fleet about 5,700 MB.
    max_mb: float = 9000.0


class LivenessConfig(Section, frozen=True, kw_only=True):
    # A node counts as late after `late_intervals` report intervals without a report, and as silent after
    # `silent_intervals`.
    late_intervals: float = 2.5
    silent_intervals: float = 5.0
    # If at least this share of the nodes goes silent at once, the controller assumes that its own connection has
    # failed, and does not declare those nodes down.
    blind_share: float = 0.6


class LoadConfig(Section, frozen=True, kw_only=True):
    # A node's load is the number of its runnable and blocked tasks per core. The load may exceed the node's usual load
    # by up to `enter_per_core`. Any load beyond this allowance is added up over time. A large enough sum is a load
    # spike.
    enter_per_core: float = 1.4
    exit_per_core: float = 0.8
    # How quickly a load spike is detected. If the load exceeds the usual load by twice `enter_per_core`, a spike begins
    # after this many seconds. With a higher load, the spike begins sooner. Raising `enter_for_s` or `exit_for_s` gives
    # fewer alerts but a slower reaction.
    enter_for_s: float = 4.0
    exit_for_s: float = 20.0


def with_limits(base: type[Struct], *, required: bool = False) -> Any:
    """Return a subclass of `base` with one field for each alert threshold that `LIMITS` defines."""
    fields = [(limit.key, float | None) if required else (limit.key, float | None, None) for limit in LIMITS]
    return defstruct(base.__name__, fields, bases=(base,), frozen=True, kw_only=True)


class ScopedSection(Section, frozen=True, kw_only=True):
    scope: Literal["fleet", "site", "node"] = "fleet"
    # Name of the site or node that `scope` refers to.
    target: str = ""


# `omit_defaults` leaves unset fields out of the stored thresholds. This lets an older release read the thresholds,
# although the older release does not know the fields for newer sensors.
class Threshold(with_limits(ScopedSection), frozen=True, kw_only=True, omit_defaults=True):  # type: ignore[misc, call-arg]
    """Alert thresholds for nodes and their links.

    A node inherits any omitted value from its site, and a site inherits from the fleet.
    """

    @property
    def limits(self) -> dict[str, float]:
        """Return the thresholds that are set, by key."""
        return {limit.key: value for limit in LIMITS if (value := getattr(self, limit.key)) is not None}


class HealthRule(ScopedSection, frozen=True, kw_only=True):
    """Ignores one fault ("VARIANT:SUBJECT") or all faults of a subject, or requires that a service is running."""

    name: str
    action: Literal["ignore", "require"] = "ignore"


class CheckConfig(Section, frozen=True, kw_only=True):
    """A check of a service, with the options of `vagusctl checks add`."""

    name: str
    target: str = ""
    # The only node that runs the check. If empty, vagus chooses one, and another can take over.
    node: str = ""
    status: int | None = None
    text: str = ""
    timeout_s: float | None = None
    accept_self_signed: bool = False
    critical: bool = False
    public: bool = False
    # Secret lines such as "X-Api-Key: 123". With `keep_login`, the check keeps those that the controller has stored.
    headers: tuple[str, ...] = ()
    keep_login: bool = False
    # A push check has no target, but an interval, or a cron schedule with its time zone.
    interval_s: float | None = None
    schedule: str = ""
    timezone: str = ""
    grace_s: float | None = None


class DampingConfig(Section, frozen=True, kw_only=True):
    # Flap damping works as in BGP: a pair that changes paths too often collects a penalty. Each move adds 1000. Each
    # failure of the primary path adds 500 if the pair is waiting to fail back. When the penalty exceeds `suppress`, the
    # pair stays on its current path, unless that path is dead. The pair may move again when the penalty has decayed
    # below `reuse`.
    #
    # The defaults for `suppress` and `reuse` are the values that routers use (RFC 7196). The half-life is shorter than
    # the routers' 15 minutes, for two reasons. A flap affects only two nodes, and the growing wait before a failback
    # (see `longest_hold_s`) already handles slow flapping. A longer half-life keeps a pair off its primary path for
    # longer after the last flap.
    suppress: float = 2000.0
    reuse: float = 750.0
    half_life_s: float = 300.0
    # Maximum number of seconds for which flap damping keeps a pair from moving after its last flap.
    longest_s: float = 3600.0
    # The wait before a failback starts at `failback_hold_s`, and doubles whenever a pair has to leave its primary path
    # again within `longest_hold_s` seconds of a failback. The wait never exceeds `longest_hold_s`.
    longest_hold_s: float = 3600.0


class QualityConfig(Section, frozen=True, kw_only=True):
    # Whether to move pairs off a path that works but is slow or lossy. `members` applies to pairs of etcd members, and
    # `mode` applies to all other pairs.
    #
    # By default, pairs of etcd members move automatically. A delay can make etcd lose its leader, and etcd's timers
    # define clearly when a path is too slow. All other pairs wait for an operator's approval. Their measurements are
    # noisy, the backup is often metered, and a delay only means slower traffic.
    mode: Literal["off", "recommend", "auto"] = "recommend"
    members: Literal["off", "recommend", "auto"] = "auto"
    # A pair moves only after its current path has been degraded, and another path has been better, for this many
    # seconds. A pair of etcd members waits at most ten election timeouts.
    for_s: float = 30.0
    # Fraction by which another path must be faster than the current one to count as better. Speed is measured as the
    # 99th percentile response time of small messages.
    margin: float = 0.3
    # A path becomes degraded when its packet loss over 60 s reaches `loss_enter`, and recovers at `loss_exit`. Both
    # limits are halved between etcd members.
    loss_enter: float = 0.05
    loss_exit: float = 0.02
    # If a degraded path loses at least this share of its probes over 60 s, the pair leaves it although `mode` is
    # "recommend", and however many other pairs do the same. 0 turns this off.
    heavy_loss: float = 0.1
    # A path becomes degraded when its round-trip time is `rtt_enter` times its usual value and at least 30 ms above it.
    # It recovers at `rtt_exit` times the usual value.
    rtt_enter: float = 2.0
    rtt_exit: float = 1.5
    # A path becomes degraded when its jitter reaches `jitter_enter_s` seconds, and recovers at `jitter_exit_s`.
    jitter_enter_s: float = 0.05
    jitter_exit_s: float = 0.03
    # Whether a path counts as degraded when its traffic goes through a relay.
    relayed: bool = True
    # Limits moves away from slow or lossy paths. If more than this share of all pairs would make such a move within
    # `moves_window_s` seconds, none of them moves automatically.
    most_share: float = 0.25
    # etcd's --heartbeat-interval and --election-timeout in seconds. Round trips between members must stay below them.
    etcd_heartbeat_s: float = 0.1
    etcd_election_s: float = 1.0


class Window(Section, frozen=True, kw_only=True):
    # Times at which automatic moves are blocked, such as "sun 02:00-04:00" (UTC) or "mon-fri 22:00-06:00
    # Europe/Berlin".
    at: str
    reason: str
    # A check's window only holds back its notifications, and blocks no move.
    scope: Literal["fleet", "site", "node", "check"] = "fleet"
    # Name of the site, node or check that `scope` refers to. The stored settings have "check:ID" for a check.
    target: str = ""


class FailoverConfig(Section, frozen=True, kw_only=True):
    mode: Literal["auto", "recommend"] = "auto"
    # Seconds for which the primary path must work without interruption before traffic fails back to it. This wait grows
    # if the path fails again soon after a failback (see `damping.longest_hold_s`).
    failback_hold_s: float = 60.0
    # A standby path counts as proven (known to work) only if both ends got a reply within this many seconds.
    proven_within_s: float = 5.0
    # When one end reports a link as down, wait up to this many seconds for the other end to confirm the failure.
    confirm_within_s: float = 1.0
    # Maximum number of automatic moves in the whole fleet per `moves_window_s`. Further moves need an operator.
    max_moves: int = 200
    moves_window_s: float = 600.0
    # Seconds for which etcd's quorum must be lost before pairs of etcd members move off slow or lossy overlay links.
    quorum_lost_for_s: float = 3.0
    # Whether the controller keeps a move that an agent made by itself (a reflex), as if it had ordered that move. If
    # False, it moves the pair back as soon as the primary path is known to work.
    adopt_reflex: bool = True
    # Whether every pair is probed on Tailscale all the time. Otherwise idle pairs sleep in a fleet of six or more.
    keep_awake: bool = False
    damping: DampingConfig = DampingConfig()
    quality: QualityConfig = QualityConfig()
    # Maintenance windows, during which automatic moves are blocked.
    windows: tuple[Window, ...] = ()


class DrillConfig(Section, frozen=True, kw_only=True):
    # When to rehearse failover and failback for every pair, as a cron expression in UTC, such as "0 4 * * 0". If empty,
    # drills run only on request.
    schedule: str = ""


class HomeAssistantConfig(Section, frozen=True, kw_only=True):
    # Whether to publish the fleet's health, quorum, nodes and pairs to Home Assistant through MQTT discovery.
    enabled: bool = False
    # Home Assistant's MQTT discovery prefix.
    prefix: str = "homeassistant"


class Channel(Section, frozen=True, kw_only=True, omit_defaults=True):
    """A destination for incident notifications."""

    name: str
    # An Apprise URL, or a file that contains it (mode 0600). The URL is a secret: anyone who has it can post there.
    url: str = ""
    url_file: str = ""
    # Filters that select incidents by severity, by kind of cause and by site. Empty `kinds` or `sites` match
    # everything, and fleet-wide incidents match every site.
    severities: tuple[Literal["unknown", "warning", "critical"], ...] = ("warning", "critical")
    kinds: tuple[Literal["controller", "liveness", "link", "load", "quorum", "stuck", "machine"], ...] = ()
    sites: tuple[str, ...] = ()
    # Quiet hours, in the format of `Window.at`. During them only `quiet_severities` are sent; other incidents are sent
    # afterwards if they are still open.
    quiet: tuple[str, ...] = ()
    quiet_severities: tuple[Literal["unknown", "warning", "critical"], ...] = ("critical",)
    # A node or line that is back within this many seconds causes no notification. A lost quorum does not wait.
    # If unset, the wait depends on the node (see `core/notifications/wait.py`).
    wait_s: float | UnsetType = UNSET
    # Seconds between reminders for an open incident that nobody has acknowledged. 0 disables reminders.
    # If unset, the interval depends on the severity (see `core/notifications/reminders.py`).
    repeat_s: float | UnsetType = UNSET
    # Whether to send a notification when an incident ends.
    recovery: bool = True


class NotifyConfig(Section, frozen=True, kw_only=True):
    channel: tuple[Channel, ...] = ()


class HeartbeatConfig(Section, frozen=True, kw_only=True):
    """A URL that the controller requests regularly while it is healthy, for Healthchecks or Uptime Kuma."""

    # The URL, or a file that contains it (mode 0600). The URL is a secret: anyone who has it can hide an outage.
    url: str = ""
    url_file: str = ""
    # Seconds between heartbeats. This is half of Uptime Kuma's default period, so one lost request raises no alarm.
    interval_s: float = 30.0


class JoinConfig(Section, frozen=True, kw_only=True):
    """Settings for adding nodes with a "join line", the one-line command that an operator runs on a new machine."""

    # Host name or address at which new machines reach this controller, and nodes reach its broker.
    address: str
    # Each new node gets the next free address from these networks.
    service_networks: tuple[Network, ...]
    backup_networks: tuple[Network, ...]
    # Whether nodes keep their Tailscale addresses, which must lie in `service_networks`. This also turns on the
    # `[cluster]` settings of each new agent, so that pod traffic fails over too.
    keep_addresses: bool = False
    # Whether new nodes only monitor, and change no route, firewall rule or interface. When this is turned off, as
    # `vagus-controller setup --enable-failover` does, these nodes turn failover on.
    monitor_only: bool = False
    # Address and port on which new machines contact the controller over TLS. `vagus-controller provision` creates the
    # certificate.
    host: str = "0.0.0.0"
    port: int = 8119
    certificate_file: str = "/etc/vagus/controller/join.pem"
    # Directory of the release that new nodes install.
    release: str = "/opt/vagus/offered"
    # Port on which the broker listens at `address`.
    broker_port: int = 8883
    # `brokers` lists the `address` of every controller, each of which has its own broker. All clients try them in this
    # order. `former_brokers` lists addresses that are no longer in use. The `vagus-controller` commands `standby` and
    # `restore --address` set both.
    brokers: tuple[str, ...] = ()
    former_brokers: tuple[str, ...] = ()


class ReportConfig(Section, frozen=True, kw_only=True):
    """Fleet-wide report settings, which a node's own `[report]` table overrides. None means the agent's default."""

    interval_s: float | None = None
    processes: tuple[str, ...] | None = None
    mounts: tuple[str, ...] | None = None


class Config(Section, frozen=True, kw_only=True):
    fleet: str
    name: str
    mqtt: MqttConfig
    # File with the fleet key (64 hex digits, mode 0600). `vagus-controller new-key FILE` creates one.
    fleet_key_file: str
    # The expected nodes; reports from other nodes are rejected. If empty, every node that the broker admits is
    # accepted.
    nodes: tuple[str, ...] = ()
    http: HttpConfig = HttpConfig()
    store: StoreConfig = StoreConfig()
    history: HistoryConfig = HistoryConfig()
    liveness: LivenessConfig = LivenessConfig()
    load: LoadConfig = LoadConfig()
    thresholds: tuple[Threshold, ...] = ()
    health: tuple[HealthRule, ...] = ()
    checks: tuple[CheckConfig, ...] = ()
    failover: FailoverConfig = FailoverConfig()
    drill: DrillConfig = DrillConfig()
    report: ReportConfig = ReportConfig()
    home_assistant: HomeAssistantConfig = HomeAssistantConfig()
    notify: NotifyConfig = NotifyConfig()
    heartbeat: HeartbeatConfig | None = None
    # None disables adding nodes with a join line (a one-time command that is run on the new machine).
    join: JoinConfig | None = None
    log_level: Literal["debug", "info", "warning", "error"] = "info"
