"""Loads the controller's TOML file and the fleet key, and reports every configuration error."""

from __future__ import annotations

import importlib.util
import ipaddress
import re
from collections import Counter
from pathlib import Path
from urllib.parse import urlsplit

from msgspec import UNSET
from msgspec.structs import replace

from vagus_controller.accounts.access import load_password
from vagus_controller.clock.drill_schedule import DrillSchedule
from vagus_controller.config import (
    BrokerConfig,
    Channel,
    CheckConfig,
    Config,
    DampingConfig,
    DrillConfig,
    FailoverConfig,
    HealthRule,
    HeartbeatConfig,
    HistoryConfig,
    HomeAssistantConfig,
    HttpConfig,
    JoinConfig,
    LivenessConfig,
    LoadConfig,
    MqttConfig,
    NotifyConfig,
    OidcConfig,
    PublicStatusConfig,
    QualityConfig,
    ReportConfig,
    StatusGroup,
    StoreConfig,
    Threshold,
    Window,
    is_private_address,
)
from vagus_controller.core.detect.machine.variants import VARIANTS, parse_rule
from vagus_controller.core.failover.damping import max_penalty
from vagus_controller.models.hours import parse as parse_hours
from vagus_controller.models.names import fold, name_key
from vagus_controller.notify.heartbeat import heartbeat_url
from vagus_controller.notify.sender import channel_url, create_service
from vagus_controller.settings.check_definition import as_stored, clean_name, find_problem, stays_on_node
from vagus_faults.specs import SPECS
from vagus_protocol.checks import MAX_CHECKS, MAX_CHECKS_PER_NODE
from vagus_protocol.codec import Rejected
from vagus_protocol.metrics import LIMITS
from vagus_protocol.signing import parse_key
from vagus_protocol.tailscale import TAILSCALE_NETWORKS
from vagus_runtime import checks, extras, settings
from vagus_runtime.checks import check_name
from vagus_runtime.config import Section
from vagus_runtime.service_user import acting_as
from vagus_runtime.settings import ConfigError, ErrorCollector, ErrorSink, element, format_value, within
from vagus_runtime.text import trimmed

__all__ = [
    "ConfigError",
    "canonical_channel",
    "canonical_window",
    "check_contents",
    "load",
    "load_fleet_key",
    "validation_errors",
]

# The supported databases. The schema and the code that deletes excess rows are tested only on these databases.
_SUPPORTED_BACKENDS = ("sqlite", "postgresql")
_POSTGRESQL_DRIVERS = ("postgresql", "postgresql+psycopg")
# OIDC issuers that are allowed without TLS, so that tests can run a local provider.
_LOCAL_ISSUERS = (("http", "127.0.0.1"), ("http", "localhost"))
_MAX_PREFIX_LENGTH = 200
# The maximum number of entries in each list of the `[report]` settings, and the maximum length of an entry. The lists
# must stay small, because the controller includes them in every message that assigns paths to a node.
_MAX_REPORT_ENTRIES, _MAX_REPORT_ENTRY_LENGTH = 32, 200
_SERVICE_NAME = re.compile(r"[\w:@][\w:.@\\-]*\.(service|timer)", re.ASCII)
_WORKLOAD_NAME = re.compile(r"container:([\w.@$-]+/)?\w[\w.-]*|user:[\w.@$-]+/[\w:.@\\-]+\.service", re.ASCII)
# Stored rules may name this fault, which vagus does not look for.
_RETIRED_RULES = ("broker", "displaced-session:broker")
_NAMED_SUBJECTS = sorted({spec.fixed_subject for spec in SPECS} - {""})
_HEALTH_SUBJECT = re.compile(
    r"/.*|(check|container|k8s|runtime|zfs):.+|\S*(\*|\.(service|socket|timer|path|swap|automount|target))"
)
_THRESHOLD_RANGES = {each.key: (each.lowest, each.highest) for each in LIMITS}
# etcd refuses to start unless its election timeout is at least this number of heartbeat intervals.
_MIN_HEARTBEATS = 5


def load(path: Path, *, files: bool = False, reader: str = "") -> Config:
    """Load and validate the configuration in `path`. Raises `ConfigError`.

    If `files` is True, also check that every file named in the configuration can be opened. If `reader` names a user,
    the files are opened as that user.
    """
    errors = ErrorCollector(path)
    config = settings.build(Config, settings.read_toml(path), errors, _CHECKS)
    if config is not None and files:
        with acting_as(reader):
            _check_files(config, errors)
    errors.raise_if_any()
    assert config is not None
    return replace(
        config,
        failover=replace(config.failover, windows=tuple(map(canonical_window, config.failover.windows))),
        notify=replace(config.notify, channel=tuple(map(canonical_channel, config.notify.channel))),
    )


def canonical_window(window: Window) -> Window:
    """Return `window` with its hours rewritten in the canonical format. The hours must already be valid.

    Older releases can read only the canonical format. An older release may run on a standby controller, or on this
    controller after a rollback.
    """
    return replace(window, at=parse_hours(window.at).canonical)


def canonical_channel(channel: Channel) -> Channel:
    return replace(channel, quiet=tuple(parse_hours(at).canonical for at in channel.quiet))


def _check_files(config: Config, errors: ErrorCollector) -> None:
    for key in checks.MQTT_FILES:
        checks.check_readable(getattr(config.mqtt, key), key, errors.sink_for("mqtt"))
    checks.check_readable(config.fleet_key_file, "fleet_key_file", errors.sink_for(""))
    checks.check_readable(config.http.password_file, "password_file", errors.sink_for("http"))
    if config.http.oidc is not None:
        for key in ("client_secret_file", "ca_file"):
            checks.check_readable(getattr(config.http.oidc, key), key, errors.sink_for("http.oidc"))
        if importlib.util.find_spec("authlib") is None:
            errors.add("http.oidc", f"the OpenID Connect library is missing; {extras.remedy('oidc')}")
    for index, channel in enumerate(config.notify.channel):
        _check_channel_file(channel, errors.sink_for(element("notify.channel", index, channel.name)))
    if config.heartbeat is not None and checks.is_absolute(config.heartbeat.url_file):
        _check_heartbeat_url(config.heartbeat, "url_file", errors.sink_for("heartbeat"))


def check_contents(path: Path, config: Config) -> None:
    """Check the contents of the files that the settings refer to. Raises `ConfigError`."""
    errors = ErrorCollector(path)
    checks.check_contents(config.mqtt, errors.sink_for("mqtt"))
    if config.http.password_file:
        try:
            load_password(config.http.password_file)
        except ConfigError as error:
            errors.add("http.password_file", str(error))
    errors.raise_if_any()


def validation_errors(table: Section) -> list[str]:
    """Validate a settings table that did not come from a file, and return each error as `KEY: message`."""
    errors: list[str] = []
    _CHECKS[type(table)](table, lambda key, message: errors.append(f"{key}: {message}"))
    return errors


def load_fleet_key(config: Config) -> bytes:
    """Return the 32-byte fleet key. Raises `ConfigError`, whose message never includes the key."""
    return read_fleet_key(Path(config.fleet_key_file))


def read_fleet_key(file: Path) -> bytes:
    key = parse_key(trimmed(settings.read_text(file, secret=True)))
    if isinstance(key, Rejected):
        raise ConfigError([f"{file}: {key.reason}; create one with `vagus-controller new-key FILE`"])
    return key


def _check_config(config: Config, report_error: ErrorSink) -> None:
    for key in ("fleet", "name"):
        check_name(getattr(config, key), key, report_error)
    for index, node in enumerate(config.nodes):
        check_name(node, element("nodes", index), report_error)
    if config.name in config.nodes:
        report_error(
            "name", f"{format_value(config.name)} is also listed in nodes: give the controller a name of its own"
        )
    for node in checks.duplicates(config.nodes):
        report_error("nodes", f"{format_value(node)} is listed twice")
    for index, group in enumerate(config.http.public_status.group if config.http.public_status else ()):
        for node in group.nodes:
            if config.nodes and name_key(node) not in config.nodes:
                report_error(
                    element("http.public_status.group", index, group.name) + ".nodes",
                    f"{format_value(node)} is not in nodes",
                )
    scoped: list[tuple[str, Window | Threshold | HealthRule]] = [
        *((element("failover.windows", index), section) for index, section in enumerate(config.failover.windows)),
        *((element("thresholds", index), section) for index, section in enumerate(config.thresholds)),
        *((element("health", index), section) for index, section in enumerate(config.health)),
    ]
    for key, section in scoped:
        if section.scope == "node" and config.nodes and name_key(section.target) not in config.nodes:
            report_error(f"{key}.target", f"{format_value(section.target)} is not in nodes")
    for scope, target in checks.duplicates((section.scope, section.target) for section in config.thresholds):
        report_error("thresholds", f"{f'{scope} {target}'.strip()} is listed twice")
    _check_service_checks(config, report_error)
    if not config.fleet_key_file:
        report_error("fleet_key_file", "must not be empty")
    checks.check_absolute(config.fleet_key_file, "fleet_key_file", report_error)


def _check_service_checks(config: Config, report_error: ErrorSink) -> None:
    names = {fold(check.name): check.name for check in config.checks}
    for name in checks.duplicates(fold(check.name) for check in config.checks):
        report_error("checks", f"{format_value(names[name])} is listed twice: give each check a name of its own")
    if len(config.checks) > MAX_CHECKS:
        report_error("checks", f"a fleet can have at most {MAX_CHECKS} checks: remove some")
    for index, check in enumerate(config.checks):
        if check.node and config.nodes and config.join is None and check.node not in config.nodes:
            report_error(element("checks", index, check.name) + ".node", f"{format_value(check.node)} is not in nodes")
    for node, count in Counter(check.node for check in config.checks if check.node).items():
        if count > MAX_CHECKS_PER_NODE:
            report_error(
                "checks", f"{format_value(node)} can run at most {MAX_CHECKS_PER_NODE}: move some to another node"
            )


def _check_service_check(entry: CheckConfig, report_error: ErrorSink) -> None:
    check = as_stored(entry)
    if problem := find_problem(clean_name(entry.name), check):
        is_text = problem.field == "target" and not find_problem("check", as_stored(replace(entry, text="")))
        report_error("text" if is_text else problem.field, problem.message[0].lower() + problem.message[1:])
    if entry.node:
        check_name(entry.node, "node", report_error)
    elif stays_on_node(check):
        report_error("node", "is required, because a loopback target is a different machine on every node")


def _check_http(http: HttpConfig, report_error: ErrorSink) -> None:
    checks.check_host(http.host, "host", report_error)
    within({"port": checks.PORT_RANGE})(http, report_error)
    if not http.token_file:
        report_error("token_file", "must not be empty: the API requires a token")
    for key in ("token_file", "accounts_dir", "password_file"):
        checks.check_absolute(getattr(http, key), key, report_error)
    if http.url and not _is_origin(http.url):
        report_error(
            "url", f"must be a URL without a path, such as https://vagus.example.org, not {format_value(http.url)}"
        )
    if http.lan_address and not is_private_address(http.lan_address):
        problem = f"must be a private IPv4 address such as 192.168.1.10, not {format_value(http.lan_address)}"
        report_error("lan_address", problem)
    for index, proxy in enumerate(http.proxies):
        try:
            ipaddress.ip_network(proxy)
        except ValueError:
            report_error(element("proxies", index), f"must be an address or a network, not {format_value(proxy)}")
    within({"session_idle_s": (300, 31_536_000), "session_s": (300, 31_536_000)})(http, report_error)
    if http.oidc is not None and not http.url:
        report_error("url", "is required with oidc: the provider redirects users back to this URL")


def _check_public_status(status: PublicStatusConfig, report_error: ErrorSink) -> None:
    if not status.title.strip():
        report_error("title", "must not be empty")
    for name in checks.duplicates(tuple(group.name for group in status.group)):
        report_error("group", f"{format_value(name)} is listed twice")


def _check_status_group(group: StatusGroup, report_error: ErrorSink) -> None:
    if not group.name.strip():
        report_error("name", "must not be empty")
    if not group.nodes and not group.sites:
        report_error("nodes", "and sites are both empty: list the group's nodes or sites")


def _is_origin(url: str) -> bool:
    try:
        parts = urlsplit(url)
        _ = parts.port
    except ValueError:
        return False
    return parts.scheme in ("http", "https") and url == f"{parts.scheme}://{parts.netloc}" and bool(parts.hostname)


def _is_issuer(url: str) -> bool:
    try:
        parts = urlsplit(url)
    except ValueError:
        return False
    return bool(parts.hostname) and (parts.scheme == "https" or (parts.scheme, parts.hostname) in _LOCAL_ISSUERS)


def _check_oidc(oidc: OidcConfig, report_error: ErrorSink) -> None:
    if not _is_issuer(oidc.issuer):
        report_error("issuer", f"must be the provider's https issuer URL, not {format_value(oidc.issuer)}")
    for key in ("client_id", "claim"):
        if not getattr(oidc, key):
            report_error(key, "must not be empty")
    for key in ("client_secret_file", "ca_file"):
        checks.check_absolute(getattr(oidc, key), key, report_error)
    if "openid" not in oidc.scopes:
        report_error("scopes", 'must include "openid"')
    if not oidc.operators and not oidc.viewers:
        report_error(
            "operators", "and viewers are both empty, so nobody could sign in; list the claim values to accept"
        )
    if "*" in oidc.operators:
        report_error(
            "operators", '"*" would let every user of the provider move traffic; list the operators explicitly'
        )


def _check_store(store: StoreConfig, report_error: ErrorSink) -> None:
    from sqlalchemy.engine import make_url
    from sqlalchemy.exc import ArgumentError

    try:
        url = make_url(store.url)
    except (ArgumentError, ValueError):
        report_error(
            "url", "must be a URL such as sqlite:////var/lib/vagus-controller/vagus.db or postgresql://user@host/name"
        )
    else:
        if url.get_backend_name() == "postgresql":
            if url.drivername not in _POSTGRESQL_DRIVERS:
                report_error("url", f"{url.drivername} is not supported; use postgresql://")
            elif not _has_driver():
                report_error("url", f"the PostgreSQL driver is missing; {extras.remedy('postgresql')}")
        elif url.get_backend_name() not in _SUPPORTED_BACKENDS:
            report_error(
                "url", f"{url.get_backend_name()} is not supported; use one of {', '.join(_SUPPORTED_BACKENDS)}"
            )
        elif url.get_backend_name() == "sqlite" and not (url.database or "").startswith("/"):
            report_error("url", "must be an absolute path, with four slashes: sqlite:////var/lib/…")
    within({"keep_days": (0.01, 36_500), "keep_rows": (1000, 1_000_000_000)})(store, report_error)


def _has_driver() -> bool:
    try:
        importlib.import_module("psycopg")
    except ImportError:
        # psycopg also raises ImportError when libpq is missing.
        return False
    return True


def _check_history(history: HistoryConfig, report_error: ErrorSink) -> None:
    # Per-minute values are computed from raw samples, and hourly values are computed from per-minute values. The lower
    # bounds ensure that no data is deleted before the coarser values have been computed.
    within({"raw_hours": (0.5, 168), "minute_days": (0.25, 366), "hour_days": (1, 36_500), "max_mb": (10, 1e6)})(
        history, report_error
    )


def _check_liveness(liveness: LivenessConfig, report_error: ErrorSink) -> None:
    # `late_intervals` and `silent_intervals` must be above 1, or a node that reports on time would count as late or
    # silent. When the share of silent nodes reaches `blind_share`, the controller suspects its own connection and stops
    # acting. `blind_share` must therefore be above 0.
    within({"late_intervals": (1.1, 1000), "silent_intervals": (1.1, 1000), "blind_share": (0.01, 1)})(
        liveness, report_error
    )
    if liveness.silent_intervals <= liveness.late_intervals:
        report_error("silent_intervals", f"must be above late_intervals ({liveness.late_intervals:g})")


def _check_load(load: LoadConfig, report_error: ErrorSink) -> None:
    within({"enter_per_core": (0.01, 1000), "exit_per_core": (0, 1000)})(load, report_error)
    within({"enter_for_s": (0, 3600), "exit_for_s": (0, 86_400)})(load, report_error)
    if load.exit_per_core >= load.enter_per_core:
        report_error(
            "exit_per_core", f"must be below enter_per_core ({load.enter_per_core:g}), or the state would flap"
        )


def _check_threshold(threshold: Threshold, report_error: ErrorSink) -> None:
    _check_scope(threshold, "a threshold", report_error)
    ranges = {key: _THRESHOLD_RANGES[key] for key in threshold.limits}
    if not ranges:
        report_error("", f"sets no threshold: add one of {', '.join(_THRESHOLD_RANGES)}")
    within(ranges)(threshold, report_error)


def _check_health_rule(rule: HealthRule, report_error: ErrorSink) -> None:
    _check_scope(rule, "a rule", report_error)
    variant, subject = parse_rule(rule.name)
    subjects = {spec.fixed_subject for spec in SPECS if spec.code == VARIANTS.get(variant)}
    if len(subject) > 256 or not rule.name.isprintable():
        report_error("name", "must have at most 256 characters, and no control characters")
    elif rule.action == "require" and not (_SERVICE_NAME.fullmatch(rule.name) or _WORKLOAD_NAME.fullmatch(rule.name)):
        report_error(
            "name",
            f"must be the full name of one service or timer, such as k3s.service, not {format_value(rule.name)}. "
            "Write a container as container:NAME, and a user service as user:USER/NAME.service",
        )
    elif rule.name in _RETIRED_RULES:
        return
    elif variant and "" not in subjects and subject not in subjects:
        report_error("name", f"must be {variant}:{min(subjects)} for this fault, not {format_value(rule.name)}")
    elif subject not in _NAMED_SUBJECTS and not _HEALTH_SUBJECT.fullmatch(subject):
        report_error(
            "name",
            "must be a unit such as backup.service, a mount point such as /mnt/usb, check:NAME, zfs:POOL, "
            "container:NAME, k8s:NAMESPACE/SERVICE, or one of "
            f"{', '.join(_NAMED_SUBJECTS)}, not {format_value(rule.name)}. To ignore one fault, copy its name from "
            "`sudo vagusctl why NODE`, such as low-disk-space:/",
        )


def _check_scope(table: Threshold | Window | HealthRule, noun: str, report_error: ErrorSink) -> None:
    if table.scope == "fleet" and table.target:
        report_error(
            "target",
            f"{format_value(table.target)} is not allowed with scope fleet: {noun} for the whole fleet has no target",
        )
    elif table.scope != "fleet" and not name_key(table.target):
        report_error("target", f"is missing: the {table.scope} that {noun.replace('a ', 'the ')} covers")


def _check_failover(failover: FailoverConfig, report_error: ErrorSink) -> None:
    within(
        {
            "failback_hold_s": (0, 86_400),
            "proven_within_s": (0.5, 300),
            "confirm_within_s": (0, 60),
            "max_moves": (0, 1_000_000),
            "moves_window_s": (1, 86_400),
            "quorum_lost_for_s": (0, 3600),
        }
    )(failover, report_error)


def _check_damping(damping: DampingConfig, report_error: ErrorSink) -> None:
    within({"suppress": (1, 1e6), "reuse": (1, 1e6), "half_life_s": (1, 86_400)})(damping, report_error)
    within({"longest_s": (1, 604_800), "longest_hold_s": (0, 604_800)})(damping, report_error)
    if damping.reuse >= damping.suppress:
        report_error("reuse", f"must be below suppress ({damping.suppress:g}), or damping would end immediately")
    elif damping.half_life_s > 0 and damping.reuse > 0 and max_penalty(damping) <= damping.suppress:
        report_error(
            "longest_s",
            f"is too short for a half-life of {damping.half_life_s:g} s: the penalty could never exceed "
            f"{max_penalty(damping):.0f}, and suppress is {damping.suppress:g}",
        )


def _check_quality(quality: QualityConfig, report_error: ErrorSink) -> None:
    # A path counts as poor only after `for_s` seconds of bad measurements. The minimum of 5 s ensures that a brief
    # disturbance does not move traffic. `margin` is how much faster the other path must be. With a margin of 0, pairs
    # would move back and forth between equal paths.
    within(
        {
            "for_s": (5, 3600),
            "margin": (0.05, 0.9),
            "loss_enter": (0.001, 1),
            "loss_exit": (0, 1),
            "heavy_loss": (0, 1),
            "rtt_enter": (1.1, 100),
            "rtt_exit": (1, 100),
            "jitter_enter_s": (0.001, 60),
            "jitter_exit_s": (0, 60),
            "most_share": (0, 1),
            "etcd_heartbeat_s": (0.005, 60),
            "etcd_election_s": (0.05, 300),
        }
    )(quality, report_error)
    for exit_key, enter_key in (
        ("loss_exit", "loss_enter"),
        ("rtt_exit", "rtt_enter"),
        ("jitter_exit_s", "jitter_enter_s"),
    ):
        if getattr(quality, exit_key) >= getattr(quality, enter_key):
            report_error(
                exit_key, f"must be below {enter_key} ({getattr(quality, enter_key):g}), or the state would flap"
            )
    if quality.etcd_election_s < _MIN_HEARTBEATS * quality.etcd_heartbeat_s:
        report_error("etcd_election_s", f"must be at least {_MIN_HEARTBEATS} times etcd_heartbeat_s, as etcd requires")


def _check_hours(hours: str, key: str, report_error: ErrorSink, *, needs_days: bool = False) -> None:
    try:
        parse_hours(hours, needs_days=needs_days)
    except ValueError as error:
        report_error(key, f"{format_value(hours)}: {error}")


def _check_window(window: Window, report_error: ErrorSink) -> None:
    # A maintenance window must name its days, because "02:00-04:00" alone could mean either tonight or every night.
    _check_hours(window.at, "at", report_error, needs_days=True)
    if not window.reason.strip():
        report_error("reason", "must not be empty: it is shown while the window blocks moves")
    _check_scope(window, "a window", report_error)


def _check_notify(notify: NotifyConfig, report_error: ErrorSink) -> None:
    for name in checks.duplicates(channel.name for channel in notify.channel):
        report_error("channel", f"{format_value(name)} is listed twice")


def _check_channel(channel: Channel, report_error: ErrorSink) -> None:
    check_name(channel.name, "name", report_error)
    if bool(channel.url) == bool(channel.url_file):
        report_error("url", "set either url or url_file (a file with the URL, mode 0600)")
    elif channel.url:
        _check_channel_url(channel, "url", report_error)
    checks.check_absolute(channel.url_file, "url_file", report_error)
    if not channel.severities:
        report_error("severities", "must not be empty: the channel would receive nothing")
    for index, at in enumerate(channel.quiet):
        _check_hours(at, element("quiet", index), report_error)
    if channel.wait_s is not UNSET and not 0 <= channel.wait_s <= 3600:
        report_error("wait_s", f"must be between 0 and 3600, not {format_value(channel.wait_s)}")
    if channel.repeat_s is not UNSET and channel.repeat_s and not 60 <= channel.repeat_s <= 604_800:
        report_error("repeat_s", f"must be 0 (never), or between 60 and 604800, not {format_value(channel.repeat_s)}")


def _check_channel_file(channel: Channel, report_error: ErrorSink) -> None:
    if checks.is_absolute(channel.url_file):
        try:
            settings.read_secret(Path(channel.url_file))
        except ConfigError as error:
            report_error("url_file", str(error))
        else:
            _check_channel_url(channel, "url_file", report_error)


def _check_channel_url(channel: Channel, key: str, report_error: ErrorSink) -> None:
    """Validate a channel's URL. Error messages reveal only its scheme."""
    if importlib.util.find_spec("apprise") is None:
        report_error(key, f"Apprise is missing; {extras.remedy('controller')}")
        return
    try:
        create_service(channel_url(channel))
    except ConfigError as error:
        report_error(key, str(error))


def _check_heartbeat(heartbeat: HeartbeatConfig, report_error: ErrorSink) -> None:
    if bool(heartbeat.url.strip()) == bool(heartbeat.url_file):
        report_error("url", "set either url or url_file (a file with the URL, mode 0600)")
    elif not heartbeat.url_file:
        _check_heartbeat_url(heartbeat, "url", report_error)
    checks.check_absolute(heartbeat.url_file, "url_file", report_error)
    within({"interval_s": (1, 86_400)})(heartbeat, report_error)


def _check_heartbeat_url(heartbeat: HeartbeatConfig, key: str, report_error: ErrorSink) -> None:
    try:
        heartbeat_url(heartbeat)
    except ConfigError as error:
        report_error(key, str(error))


def _check_drill(drill: DrillConfig, report_error: ErrorSink) -> None:
    if not drill.schedule:
        return
    try:
        DrillSchedule(drill.schedule)
    except ValueError as error:
        example = 'minute hour day month weekday, such as "0 4 * * 0" for Sundays at 04:00 UTC'
        report_error(
            "schedule", f"{format_value(drill.schedule)} is not a valid cron expression ({error}): expected {example}"
        )


def _check_home_assistant(section: HomeAssistantConfig, report_error: ErrorSink) -> None:
    levels = section.prefix.split("/")
    if not all(levels) or any(char in section.prefix for char in "+#$\0") or len(section.prefix) > _MAX_PREFIX_LENGTH:
        report_error(
            "prefix",
            f"{format_value(section.prefix)} is not a valid MQTT topic: use names separated by /, "
            "such as homeassistant",
        )
    elif levels[0] == "vagus":
        report_error(
            "prefix",
            f"{format_value(section.prefix)} overlaps vagus's own topics; Home Assistant's default is homeassistant",
        )


def _check_report(report: ReportConfig, report_error: ErrorSink) -> None:
    if report.interval_s is not None:
        # Limit the report interval, because an agent applies a new interval only after the current one has passed. A
        # very long interval set by mistake would take that long to undo.
        within({"interval_s": (0.5, 300)})(report, report_error)
    checks.check_reported(report.mounts or (), report.processes or (), report_error)
    for key in ("mounts", "processes"):
        names = getattr(report, key) or ()
        if len(names) > _MAX_REPORT_ENTRIES or any(len(name) > _MAX_REPORT_ENTRY_LENGTH for name in names):
            report_error(
                key, f"may have {_MAX_REPORT_ENTRIES} entries of {_MAX_REPORT_ENTRY_LENGTH} characters at most"
            )


def _check_join(join: JoinConfig, report_error: ErrorSink) -> None:
    checks.check_host(join.address, "address", report_error)
    checks.check_host(join.host, "host", report_error)
    for key in ("brokers", "former_brokers"):
        for index, host in enumerate(getattr(join, key)):
            checks.check_host(host, element(key, index), report_error)
    if join.brokers and join.address not in join.brokers:
        report_error("brokers", f"must include this controller's own address, {format_value(join.address)}")
    for host in checks.duplicates((*join.brokers, *join.former_brokers)):
        report_error("brokers", f"{format_value(host)} is named twice, here or in former_brokers")
    within({"port": checks.PORT_RANGE, "broker_port": checks.PORT_RANGE})(join, report_error)
    for key in ("certificate_file", "release"):
        if not getattr(join, key):
            report_error(key, "must not be empty")
        checks.check_absolute(getattr(join, key), key, report_error)
    for key in ("service_networks", "backup_networks"):
        networks = getattr(join, key)
        if not networks:
            report_error(key, "must list at least one network")
        for network in networks:
            if network.num_addresses < 4:
                report_error(key, f"{network} is too small for any node")
    if join.monitor_only and not join.keep_addresses:
        report_error("monitor_only", "needs keep_addresses = true, because new service addresses need routes")
    if join.keep_addresses and not any(
        network.overlaps(ipaddress.ip_network(tailscale_network))
        for network in join.service_networks
        for tailscale_network in TAILSCALE_NETWORKS
    ):
        report_error(
            "keep_addresses", f"needs Tailscale's networks in service_networks: {', '.join(TAILSCALE_NETWORKS)}"
        )
    for service_network in join.service_networks:
        for backup_network in join.backup_networks:
            if service_network.version == backup_network.version and service_network.overlaps(backup_network):
                report_error("backup_networks", f"{backup_network} overlaps the service network {service_network}")


_CHECKS: dict[type, settings.Check] = {
    Config: _check_config,
    BrokerConfig: checks.check_broker,
    MqttConfig: checks.check_mqtt,
    HttpConfig: _check_http,
    PublicStatusConfig: _check_public_status,
    StatusGroup: _check_status_group,
    OidcConfig: _check_oidc,
    StoreConfig: _check_store,
    HistoryConfig: _check_history,
    LivenessConfig: _check_liveness,
    LoadConfig: _check_load,
    Threshold: _check_threshold,
    HealthRule: _check_health_rule,
    CheckConfig: _check_service_check,
    FailoverConfig: _check_failover,
    DampingConfig: _check_damping,
    QualityConfig: _check_quality,
    Window: _check_window,
    DrillConfig: _check_drill,
    HomeAssistantConfig: _check_home_assistant,
    JoinConfig: _check_join,
    ReportConfig: _check_report,
    HeartbeatConfig: _check_heartbeat,
    NotifyConfig: _check_notify,
    Channel: _check_channel,
}
