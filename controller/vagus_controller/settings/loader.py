"""Loads the controller's TOML file and the fleet key, and reports every configuration error."""

from __future__ import annotations

import importlib.util
import ipaddress
from pathlib import Path
from urllib.parse import urlsplit

from msgspec.structs import replace

from vagus_controller.accounts.access import load_password
from vagus_controller.clock.drill_schedule import Schedule
from vagus_controller.config import (
    Broker,
    Channel,
    Config,
    Damping,
    Drill,
    Failover,
    Heartbeat,
    History,
    HomeAssistant,
    Http,
    Join,
    Liveness,
    Load,
    Mqtt,
    Notify,
    Oidc,
    PublicStatus,
    Quality,
    Report,
    Section,
    StatusGroup,
    Store,
    Threshold,
    Window,
)
from vagus_controller.core.failover.damping import ceiling as damping_ceiling
from vagus_controller.joining.settings import TAILSCALE
from vagus_controller.models.hours import parse as parse_hours
from vagus_controller.models.names import name_key
from vagus_controller.notify.heartbeat import heartbeat_url
from vagus_controller.notify.sender import service_of, url_of
from vagus_protocol.codec import Rejected
from vagus_protocol.metrics import LIMITS
from vagus_protocol.signing import parse_key
from vagus_runtime import checks, extras, settings
from vagus_runtime.checks import check_name
from vagus_runtime.service_user import acting_as
from vagus_runtime.settings import ConfigError, Mistakes, Say, element, show, within
from vagus_runtime.text import trimmed

__all__ = [
    "ConfigError",
    "canonical_channel",
    "canonical_window",
    "check_contents",
    "load",
    "load_fleet_key",
    "mistakes_in",
]

# Supported databases. The schema and the deletion of excess rows are tested only on these.
_STORES = ("sqlite", "postgresql")
_POSTGRESQL = ("postgresql", "postgresql+psycopg")
# OIDC issuers that are allowed without TLS, so that tests can run a local provider.
_LOCAL_ISSUERS = (("http", "127.0.0.1"), ("http", "localhost"))
_LONGEST_PREFIX = 200
# Maximum number and length of the entries in `[report]` lists, because they are sent along with every decision.
_MOST_REPORTED, _LONGEST_REPORTED = 32, 200
_THRESHOLDS = {each.key: (each.lowest, each.highest) for each in LIMITS}
# Minimum number of heartbeat intervals per election timeout; etcd refuses to start with fewer.
_LEAST_HEARTBEATS = 5


def load(path: Path, *, files: bool = False, reader: str = "") -> Config:
    """Load and validate the configuration in `path`. Raises `ConfigError`.

    With `files`, also check that the files it refers to can be opened, as the user `reader` if one is given.
    """
    mistakes = Mistakes(path)
    config = settings.build(Config, settings.read_toml(path), mistakes, _CHECKS)
    if config is not None and files:
        with acting_as(reader):
            _check_files(config, mistakes)
    mistakes.raise_if_any()
    assert config is not None
    return replace(
        config,
        failover=replace(config.failover, windows=tuple(map(canonical_window, config.failover.windows))),
        notify=replace(config.notify, channel=tuple(map(canonical_channel, config.notify.channel))),
    )


def canonical_window(window: Window) -> Window:
    """Return a valid window with its hours in canonical form.

    Older releases, on a standby controller or after a rollback, can read only that form.
    """
    return replace(window, at=parse_hours(window.at).canonical)


def canonical_channel(channel: Channel) -> Channel:
    return replace(channel, quiet=tuple(parse_hours(at).canonical for at in channel.quiet))


def _check_files(config: Config, mistakes: Mistakes) -> None:
    for key in checks.MQTT_FILES:
        checks.check_readable(getattr(config.mqtt, key), key, mistakes.within("mqtt"))
    checks.check_readable(config.fleet_key_file, "fleet_key_file", mistakes.within(""))
    checks.check_readable(config.http.password_file, "password_file", mistakes.within("http"))
    if config.http.oidc is not None:
        for key in ("client_secret_file", "ca_file"):
            checks.check_readable(getattr(config.http.oidc, key), key, mistakes.within("http.oidc"))
        if importlib.util.find_spec("authlib") is None:
            mistakes.add("http.oidc", f"the OpenID Connect library is missing; {extras.remedy('oidc')}")
    for index, channel in enumerate(config.notify.channel):
        _check_channel_file(channel, mistakes.within(element("notify.channel", index, channel.name)))
    if config.heartbeat is not None and checks.is_absolute(config.heartbeat.url_file):
        _check_heartbeat_url(config.heartbeat, "url_file", mistakes.within("heartbeat"))


def check_contents(path: Path, config: Config) -> None:
    """Check the contents of the files that the settings refer to. Raises `ConfigError`."""
    mistakes = Mistakes(path)
    checks.check_contents(config.mqtt, mistakes.within("mqtt"))
    if config.http.password_file:
        try:
            load_password(config.http.password_file)
        except ConfigError as error:
            mistakes.add("http.password_file", str(error))
    mistakes.raise_if_any()


def mistakes_in(table: Section) -> list[str]:
    """Validate a settings table that did not come from a file, and return each error as `KEY: message`."""
    found: list[str] = []
    _CHECKS[type(table)](table, lambda key, what: found.append(f"{key}: {what}"))
    return found


def load_fleet_key(config: Config) -> bytes:
    """Return the 32-byte fleet key. Raises `ConfigError`, whose message never includes the key."""
    return read_fleet_key(Path(config.fleet_key_file))


def read_fleet_key(file: Path) -> bytes:
    key = parse_key(trimmed(settings.read_text(file, secret=True)))
    if isinstance(key, Rejected):
        raise ConfigError([f"{file}: {key.reason}; create one with `vagus-controller new-key FILE`"])
    return key


def _check_config(config: Config, say: Say) -> None:
    for key in ("fleet", "name"):
        check_name(getattr(config, key), key, say)
    for index, node in enumerate(config.nodes):
        check_name(node, element("nodes", index), say)
    if config.name in config.nodes:
        say("name", f"{show(config.name)} is also listed in nodes: give the controller a name of its own")
    for node in checks.twice(config.nodes):
        say("nodes", f"{show(node)} is listed twice")
    for index, group in enumerate(config.http.public_status.group if config.http.public_status else ()):
        for node in group.nodes:
            if config.nodes and name_key(node) not in config.nodes:
                say(element("http.public_status.group", index, group.name) + ".nodes", f"{show(node)} is not in nodes")
    scoped: list[tuple[str, Window | Threshold]] = [
        *((element("failover.windows", index), each) for index, each in enumerate(config.failover.windows)),
        *((element("thresholds", index), each) for index, each in enumerate(config.thresholds)),
    ]
    for key, each in scoped:
        if each.scope == "node" and config.nodes and name_key(each.target) not in config.nodes:
            say(f"{key}.target", f"{show(each.target)} is not in nodes")
    for scope, target in checks.twice((each.scope, each.target) for each in config.thresholds):
        say("thresholds", f"{f'{scope} {target}'.strip()} is listed twice")
    if not config.fleet_key_file:
        say("fleet_key_file", "must not be empty")
    checks.check_absolute(config.fleet_key_file, "fleet_key_file", say)


def _check_http(http: Http, say: Say) -> None:
    checks.check_host(http.host, "host", say)
    within({"port": checks.PORT})(http, say)
    if not http.token_file:
        say("token_file", "must not be empty: the API requires a token")
    for key in ("token_file", "accounts_dir", "password_file"):
        checks.check_absolute(getattr(http, key), key, say)
    if http.url and not _is_origin(http.url):
        say("url", f"must be a URL without a path, such as https://vagus.example.org, not {show(http.url)}")
    for index, proxy in enumerate(http.proxies):
        try:
            ipaddress.ip_network(proxy)
        except ValueError:
            say(element("proxies", index), f"must be an address or a network, not {show(proxy)}")
    within({"session_idle_s": (300, 31_536_000), "session_s": (300, 31_536_000)})(http, say)
    if http.oidc is not None and not http.url:
        say("url", "is required with oidc: the provider redirects users back to this URL")


def _check_public_status(status: PublicStatus, say: Say) -> None:
    if not status.title.strip():
        say("title", "must not be empty")
    for name in checks.twice(tuple(group.name for group in status.group)):
        say("group", f"{show(name)} is listed twice")


def _check_status_group(group: StatusGroup, say: Say) -> None:
    if not group.name.strip():
        say("name", "must not be empty")
    if not group.nodes and not group.sites:
        say("nodes", "and sites are both empty: list the group's nodes or sites")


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


def _check_oidc(oidc: Oidc, say: Say) -> None:
    if not _is_issuer(oidc.issuer):
        say("issuer", f"must be the provider's https issuer URL, not {show(oidc.issuer)}")
    for key in ("client_id", "claim"):
        if not getattr(oidc, key):
            say(key, "must not be empty")
    for key in ("client_secret_file", "ca_file"):
        checks.check_absolute(getattr(oidc, key), key, say)
    if "openid" not in oidc.scopes:
        say("scopes", 'must include "openid"')
    if not oidc.operators and not oidc.viewers:
        say("operators", "and viewers are both empty, so nobody could sign in; list the claim values to accept")
    if "*" in oidc.operators:
        say("operators", '"*" would let every user of the provider move traffic; list the operators explicitly')


def _check_store(store: Store, say: Say) -> None:
    from sqlalchemy.engine import make_url
    from sqlalchemy.exc import ArgumentError

    try:
        url = make_url(store.url)
    except (ArgumentError, ValueError):
        say("url", "must be a URL such as sqlite:////var/lib/vagus-controller/vagus.db or postgresql://user@host/name")
    else:
        if url.get_backend_name() == "postgresql":
            if url.drivername not in _POSTGRESQL:
                say("url", f"{url.drivername} is not supported; use postgresql://")
            elif not _has_driver():
                say("url", f"the PostgreSQL driver is missing; {extras.remedy('postgresql')}")
        elif url.get_backend_name() not in _STORES:
            say("url", f"{url.get_backend_name()} is not supported; use one of {', '.join(_STORES)}")
        elif url.get_backend_name() == "sqlite" and not (url.database or "").startswith("/"):
            say("url", "must be an absolute path, with four slashes: sqlite:////var/lib/…")
    within({"keep_days": (0.01, 36_500), "keep_rows": (1000, 1_000_000_000)})(store, say)


def _has_driver() -> bool:
    try:
        importlib.import_module("psycopg")
    except ImportError:
        # psycopg also raises ImportError when libpq is missing.
        return False
    return True


def _check_history(history: History, say: Say) -> None:
    # Hourly values are computed from minute values, and those from raw samples. The minimums keep each level long
    # enough to compute the next.
    within({"raw_hours": (0.5, 168), "minute_days": (0.25, 366), "hour_days": (1, 36_500), "max_mb": (10, 1e6)})(
        history, say
    )


def _check_liveness(liveness: Liveness, say: Say) -> None:
    # With one interval or less, a punctual node would count as late. A `blind_share` of 0 would block every action.
    within({"late_intervals": (1.1, 1000), "silent_intervals": (1.1, 1000), "blind_share": (0.01, 1)})(liveness, say)
    if liveness.silent_intervals <= liveness.late_intervals:
        say("silent_intervals", f"must be above late_intervals ({liveness.late_intervals:g})")


def _check_load(load: Load, say: Say) -> None:
    within({"enter_per_core": (0.01, 1000), "exit_per_core": (0, 1000)})(load, say)
    within({"enter_for_s": (0, 3600), "exit_for_s": (0, 86_400)})(load, say)
    if load.exit_per_core >= load.enter_per_core:
        say("exit_per_core", f"must be below enter_per_core ({load.enter_per_core:g}), or the state would flap")


def _check_threshold(threshold: Threshold, say: Say) -> None:
    _check_scope(threshold, "a threshold", say)
    given = {key: _THRESHOLDS[key] for key in threshold.limits}
    if not given:
        say("", f"sets no threshold: add one of {', '.join(_THRESHOLDS)}")
    within(given)(threshold, say)


def _check_scope(table: Threshold | Window, what: str, say: Say) -> None:
    if table.scope == "fleet" and table.target:
        say("target", f"{show(table.target)} is not allowed with scope fleet: {what} for the whole fleet has no target")
    elif table.scope != "fleet" and not name_key(table.target):
        say("target", f"is missing: the {table.scope} that {what.replace('a ', 'the ')} covers")


def _check_failover(failover: Failover, say: Say) -> None:
    within(
        {
            "failback_hold_s": (0, 86_400),
            "proven_within_s": (0.5, 300),
            "confirm_within_s": (0, 60),
            "max_moves": (0, 1_000_000),
            "moves_window_s": (1, 86_400),
            "quorum_lost_for_s": (0, 3600),
        }
    )(failover, say)


def _check_damping(damping: Damping, say: Say) -> None:
    within({"suppress": (1, 1e6), "reuse": (1, 1e6), "half_life_s": (1, 86_400)})(damping, say)
    within({"longest_s": (1, 604_800), "longest_hold_s": (0, 604_800)})(damping, say)
    if damping.reuse >= damping.suppress:
        say("reuse", f"must be below suppress ({damping.suppress:g}), or damping would end immediately")
    elif damping.half_life_s > 0 and damping.reuse > 0 and damping_ceiling(damping) <= damping.suppress:
        say(
            "longest_s",
            f"is too short for a half-life of {damping.half_life_s:g} s: the penalty could never exceed "
            f"{damping_ceiling(damping):.0f}, and suppress is {damping.suppress:g}",
        )


def _check_quality(quality: Quality, say: Say) -> None:
    # Below 5 s, a short burst would count as poor quality. A margin of 0 would move pairs back and forth between
    # equally good paths.
    within(
        {
            "for_s": (5, 3600),
            "margin": (0.05, 0.9),
            "loss_enter": (0.001, 1),
            "loss_exit": (0, 1),
            "rtt_enter": (1.1, 100),
            "rtt_exit": (1, 100),
            "jitter_enter_s": (0.001, 60),
            "jitter_exit_s": (0, 60),
            "most_share": (0, 1),
            "etcd_heartbeat_s": (0.005, 60),
            "etcd_election_s": (0.05, 300),
        }
    )(quality, say)
    for leave, enter in (("loss_exit", "loss_enter"), ("rtt_exit", "rtt_enter"), ("jitter_exit_s", "jitter_enter_s")):
        if getattr(quality, leave) >= getattr(quality, enter):
            say(leave, f"must be below {enter} ({getattr(quality, enter):g}), or the state would flap")
    if quality.etcd_election_s < _LEAST_HEARTBEATS * quality.etcd_heartbeat_s:
        say("etcd_election_s", f"must be at least {_LEAST_HEARTBEATS} times etcd_heartbeat_s, as etcd requires")


def _check_hours(at: str, key: str, say: Say, *, needs_days: bool = False) -> None:
    try:
        parse_hours(at, needs_days=needs_days)
    except ValueError as error:
        say(key, f"{show(at)}: {error}")


def _check_window(window: Window, say: Say) -> None:
    # Require days, because hours alone could mean either tonight or every night.
    _check_hours(window.at, "at", say, needs_days=True)
    if not window.reason.strip():
        say("reason", "must not be empty: it is shown while the window blocks moves")
    _check_scope(window, "a window", say)


def _check_notify(notify: Notify, say: Say) -> None:
    for name in checks.twice(channel.name for channel in notify.channel):
        say("channel", f"{show(name)} is listed twice")


def _check_channel(channel: Channel, say: Say) -> None:
    check_name(channel.name, "name", say)
    if bool(channel.url) == bool(channel.url_file):
        say("url", "set either url or url_file (a file with the URL, mode 0600)")
    elif channel.url:
        _check_channel_url(channel, "url", say)
    checks.check_absolute(channel.url_file, "url_file", say)
    if not channel.severities:
        say("severities", "must not be empty: the channel would receive nothing")
    for index, at in enumerate(channel.quiet):
        _check_hours(at, element("quiet", index), say)
    if channel.repeat_s and not 60 <= channel.repeat_s <= 604_800:
        say("repeat_s", f"must be 0 (never), or between 60 and 604800, not {show(channel.repeat_s)}")


def _check_channel_file(channel: Channel, say: Say) -> None:
    if checks.is_absolute(channel.url_file):
        try:
            settings.read_secret(Path(channel.url_file))
        except ConfigError as error:
            say("url_file", str(error))
        else:
            _check_channel_url(channel, "url_file", say)


def _check_channel_url(channel: Channel, key: str, say: Say) -> None:
    """Validate a channel's URL. Error messages reveal only its scheme."""
    if importlib.util.find_spec("apprise") is None:
        say(key, f"Apprise is missing; {extras.remedy('controller')}")
        return
    try:
        service_of(url_of(channel))
    except ConfigError as error:
        say(key, str(error))


def _check_heartbeat(heartbeat: Heartbeat, say: Say) -> None:
    if bool(heartbeat.url.strip()) == bool(heartbeat.url_file):
        say("url", "set either url or url_file (a file with the URL, mode 0600)")
    elif not heartbeat.url_file:
        _check_heartbeat_url(heartbeat, "url", say)
    checks.check_absolute(heartbeat.url_file, "url_file", say)
    within({"interval_s": (1, 86_400)})(heartbeat, say)


def _check_heartbeat_url(heartbeat: Heartbeat, key: str, say: Say) -> None:
    try:
        heartbeat_url(heartbeat)
    except ConfigError as error:
        say(key, str(error))


def _check_drill(drill: Drill, say: Say) -> None:
    if not drill.schedule:
        return
    try:
        Schedule(drill.schedule)
    except ValueError as error:
        example = 'minute hour day month weekday, such as "0 4 * * 0" for Sundays at 04:00 UTC'
        say("schedule", f"{show(drill.schedule)} is not a valid cron expression ({error}): expected {example}")


def _check_home_assistant(home: HomeAssistant, say: Say) -> None:
    levels = home.prefix.split("/")
    if not all(levels) or any(mark in home.prefix for mark in "+#$\0") or len(home.prefix) > _LONGEST_PREFIX:
        say("prefix", f"{show(home.prefix)} is not a valid MQTT topic: use names separated by /, such as homeassistant")
    elif levels[0] == "vagus":
        say("prefix", f"{show(home.prefix)} overlaps vagus's own topics; Home Assistant's default is homeassistant")


def _check_report(report: Report, say: Say) -> None:
    if report.interval_s is not None:
        # The interval is capped because an agent applies a shorter one only after the current one has elapsed.
        within({"interval_s": (0.5, 300)})(report, say)
    checks.check_reported(report.mounts or (), report.processes or (), say)
    for key in ("mounts", "processes"):
        names = getattr(report, key) or ()
        if len(names) > _MOST_REPORTED or any(len(name) > _LONGEST_REPORTED for name in names):
            say(key, f"may have {_MOST_REPORTED} entries of {_LONGEST_REPORTED} characters at most")


def _check_join(join: Join, say: Say) -> None:
    checks.check_host(join.address, "address", say)
    checks.check_host(join.host, "host", say)
    for key in ("brokers", "former_brokers"):
        for index, host in enumerate(getattr(join, key)):
            checks.check_host(host, element(key, index), say)
    if join.brokers and join.address not in join.brokers:
        say("brokers", f"must include this controller's own address, {show(join.address)}")
    for host in checks.twice((*join.brokers, *join.former_brokers)):
        say("brokers", f"{show(host)} is named twice, here or in former_brokers")
    within({"port": checks.PORT, "broker_port": checks.PORT})(join, say)
    for key in ("certificate_file", "release"):
        if not getattr(join, key):
            say(key, "must not be empty")
        checks.check_absolute(getattr(join, key), key, say)
    for key in ("service_networks", "backup_networks"):
        networks = getattr(join, key)
        if not networks:
            say(key, "must list at least one network")
        for network in networks:
            if network.num_addresses < 4:
                say(key, f"{network} is too small for any node")
    if join.keep_addresses and not any(
        network.overlaps(ipaddress.ip_network(own)) for network in join.service_networks for own in TAILSCALE
    ):
        say("keep_addresses", f"needs Tailscale's networks in service_networks: {', '.join(TAILSCALE)}")
    for one in join.service_networks:
        for other in join.backup_networks:
            if one.version == other.version and one.overlaps(other):
                say("backup_networks", f"{other} overlaps the service network {one}")


_CHECKS: dict[type, settings.Check] = {
    Config: _check_config,
    Broker: checks.check_broker,
    Mqtt: checks.check_mqtt,
    Http: _check_http,
    PublicStatus: _check_public_status,
    StatusGroup: _check_status_group,
    Oidc: _check_oidc,
    Store: _check_store,
    History: _check_history,
    Liveness: _check_liveness,
    Load: _check_load,
    Threshold: _check_threshold,
    Failover: _check_failover,
    Damping: _check_damping,
    Quality: _check_quality,
    Window: _check_window,
    Drill: _check_drill,
    HomeAssistant: _check_home_assistant,
    Join: _check_join,
    Report: _check_report,
    Heartbeat: _check_heartbeat,
    Notify: _check_notify,
    Channel: _check_channel,
}
