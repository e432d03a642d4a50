"""Tests that the controller reports configuration errors, and creates and reads key files safely."""

from __future__ import annotations

import contextlib
import stat
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from support.sources import REPOSITORY
from support.strategies import toml_values
from support.toml_text import INVALID_NUMBERS, numeric_keys, set_key, to_toml
from vagus_agent.base.settings.loader import load as load_agent
from vagus_agent.base.settings.loader import load_keys
from vagus_controller.__main__ import main
from vagus_controller.config import Config, FailoverConfig, HttpConfig, LivenessConfig, LoadConfig, StoreConfig, Window
from vagus_controller.settings.loader import ConfigError, load, load_fleet_key
from vagus_protocol.signing import node_key, probe_key

EXAMPLE = REPOSITORY / "controller/vagus_controller/examples/controller.toml"
FULL = EXAMPLE.read_text()
KEY = bytes(range(32))


def write_config(directory: Path, raw: dict[str, Any] | str) -> Path:
    file = directory / "controller.toml"
    file.write_text(raw if isinstance(raw, str) else to_toml(raw))
    return file


def test_values_in_the_example_config_are_the_defaults() -> None:
    config = load(EXAMPLE)
    assert (config.http, config.store, config.liveness, config.load, config.failover) == (
        HttpConfig(),
        StoreConfig(),
        LivenessConfig(),
        LoadConfig(),
        FailoverConfig(),
    )


WINDOW = {"at": "sun 02:00-04:00", "reason": "works"}
CHANNEL = {"name": "ops", "url": "json://127.0.0.1/hook"}
STATUS = {"title": "Harbour"}
OIDC = {"issuer": "https://id.example.org", "client_id": "vagus", "operators": ["ines@example.org"]}
JOIN = {"address": "a.example.org", "service_networks": ["10.99.0.0/24"], "backup_networks": ["10.88.0.0/24"]}
INVALID_SETTINGS: list[tuple[str, Any, str]] = [
    ("fleet", None, 'fleet: is missing: text "…"'),
    ("fleet", "a/b", 'fleet: "a/b" is not a valid name'),
    ("name", "+", 'name: "+" is not a valid name'),
    ("name", "tokyo", 'name: "tokyo" is also listed in nodes'),
    ("nodes", ["a", "a"], 'nodes: "a" is listed twice'),
    ("join", JOIN | {"address": "https://a"}, 'join.address: "https://a" must be an address or a host name'),
    ("join", JOIN | {"service_networks": []}, "join.service_networks: must list at least one network"),
    (
        "join",
        JOIN | {"backup_networks": ["10.99.0.0/25"]},
        "join.backup_networks: 10.99.0.0/25 overlaps the service network",
    ),
    (
        "join",
        JOIN | {"backup_networks": ["10.1.0.0/31"]},
        "join.backup_networks: 10.1.0.0/31 is too small for any node",
    ),
    ("nodes", ["a", "B"], 'nodes[2]: "B" is not a valid name'),
    ("nodes", "tokyo", 'nodes: must be a list [ … ], not "tokyo"'),
    ("fleet_key_file", "fleet.key", 'fleet_key_file: must be an absolute path, not "fleet.key"'),
    ("fleet_key_file", "", "fleet_key_file: must not be empty"),
    ("mqtt.brokers", [], "mqtt.brokers: needs at least one [[mqtt.brokers]] table"),
    ("mqtt.brokers.0.port", 70000, "mqtt.brokers[1].port: must be between 1 and 65535, not 70000"),
    ("mqtt.brokers.0.peer", "a", "mqtt.brokers[1].peer: unknown key: "),
    ("http.port", 0, "http.port: must be between 1 and 65535"),
    ("http.host", "http://localhost", "http.host:"),
    ("http.host", "127.0.0.1:8118", 'http.host: "127.0.0.1:8118" must be an address or a host name, without'),
    ("mqtt.brokers.0.host", "[::1]", 'mqtt.brokers[1].host: "[::1]" must be an address'),
    ("http.token_file", "", "http.token_file: must not be empty"),
    ("http.accounts_dir", "accounts", 'http.accounts_dir: must be an absolute path, not "accounts"'),
    ("http.password_file", "password", "http.password_file: must be an absolute path. The value is not shown"),
    ("http.url", "vagus.example.org", "http.url: must be a URL without a path, such as https://vagus.example.org, not"),
    (
        "http.url",
        "https://vagus.example.org/",
        "http.url: must be a URL without a path, such as https://vagus.example.org, ",
    ),
    (
        "http.url",
        "https://vagus.example.org:x",
        "http.url: must be a URL without a path, such as https://vagus.example.org",
    ),
    ("http.proxies", ["10.0.0.1", "proxy"], 'http.proxies[2]: must be an address or a network, not "proxy"'),
    ("http.session_idle_s", 1, "http.session_idle_s: must be between 300 and 3.1536e+07, not 1"),
    ("http.session_s", float("inf"), "http.session_s: must be between 300 and 3.1536e+07, not inf"),
    (
        "http.oidc",
        OIDC | {"issuer": "http://id.example.org"},
        "http.oidc.issuer: must be the provider's https issuer URL",
    ),
    ("http.oidc", OIDC | {"issuer": "id.example.org"}, "http.oidc.issuer: must be the provider's https issuer URL"),
    ("http.oidc", OIDC | {"client_id": ""}, "http.oidc.client_id: must not be empty"),
    ("http.oidc", OIDC | {"client_secret_file": "x"}, "http.oidc.client_secret_file: must be an absolute path"),
    ("http.oidc", OIDC | {"scopes": ["email"]}, 'http.oidc.scopes: must include "openid"'),
    ("http.oidc", OIDC | {"operators": []}, "http.oidc.operators: and viewers are both empty, so nobody could sign in"),
    ("http.oidc", OIDC | {"operators": ["*"]}, 'http.oidc.operators: "*" would let every user of the provider move'),
    ("http.public_status", {"title": " "}, "http.public_status.title: must not be empty"),
    ("http.public_status", {"title": "x", "uptime_days": 31}, "http.public_status.uptime_days"),
    (
        "http.public_status",
        STATUS | {"group": [{"name": "Web", "nodes": ["tokio"]}]},
        'http.public_status.group[1] "Web".nodes: "tokio" is not in nodes',
    ),
    (
        "http.public_status",
        STATUS | {"group": [{"name": "a", "nodes": []}]},
        'http.public_status.group[1] "a".nodes: and sites are both empty: list the group\'s nodes or sites',
    ),
    (
        "http.public_status",
        STATUS | {"group": [{"name": " ", "sites": ["x"]}]},
        'http.public_status.group[1] " ".name: must not be empty',
    ),
    (
        "http.public_status",
        STATUS | {"group": [{"name": "a", "sites": ["x"]}, {"name": "a", "sites": ["y"]}]},
        'http.public_status.group: "a" is listed twice',
    ),
    ("http.oidc", OIDC, "http.url: is required with oidc: the provider redirects users"),
    ("store.url", "vagus.db", "store.url: must be a URL such as sqlite:////var"),
    ("store.url", "mysql://localhost/vagus", "store.url: mysql is not supported; use one of sqlite, postgresql"),
    ("store.url", "sqlite:///vagus.db", "store.url: must be an absolute path"),
    ("store.url", "postgresql+asyncpg://h/b", "store.url: postgresql+asyncpg is not supported; use postgresql://"),
    ("store.url", "postgresql://a:port/b", "store.url: must be a URL"),
    ("store.keep_days", 0, "store.keep_days: must be between 0.01 and 36500, not 0"),
    ("store.keep_rows", 1, "store.keep_rows: must be between 1000 and 1e+09, not 1"),
    ("history.raw_hours", 0, "history.raw_hours: must be between 0.5 and 168, not 0"),
    ("history.minute_days", 0.1, "history.minute_days: must be between 0.25 and 366, not 0.1"),
    ("history.hour_days", 0.5, "history.hour_days: must be between 1 and 36500, not 0.5"),
    ("history.max_mb", 1, "history.max_mb: must be between 10 and 1e+06, not 1"),
    ("home_assistant.prefix", "", 'home_assistant.prefix: "" is not a valid MQTT topic'),
    ("home_assistant.prefix", "home/#", 'home_assistant.prefix: "home/#" is not a valid MQTT topic'),
    ("home_assistant.prefix", "/home", 'home_assistant.prefix: "/home" is not a valid MQTT topic'),
    ("home_assistant.prefix", "vagus/1", 'home_assistant.prefix: "vagus/1" overlaps vagus\'s own topics'),
    ("liveness.blind_share", 1.5, "liveness.blind_share: must be between 0.01 and 1, not 1.5"),
    ("liveness.blind_share", float("nan"), "liveness.blind_share: must be between 0.01 and 1, not nan"),
    ("liveness.silent_intervals", 2, "liveness.silent_intervals: must be above late_intervals (2.5"),
    ("load.exit_per_core", 1.5, "load.exit_per_core: must be below enter_per_core (1.4"),
    ("failover.mode", "manual", 'failover.mode: must be one of "auto", "recommend", not "manual"'),
    ("failover.proven_within_s", 0, "failover.proven_within_s: must be between 0.5 and 300"),
    ("failover.failback_hold", 1, "failover.failback_hold: unknown key: did you mean failback_hold_s?"),
    ("failover.max_moves", -1, "failover.max_moves: must be between 0 and 1e+06, not -1"),
    ("failover.damping.half_life_s", -300, "failover.damping.half_life_s: must be between 1 and 86400, not -300"),
    ("failover.damping.half_life_s", 0, "failover.damping.half_life_s: must be between 1 and 86400, not 0"),
    ("failover.damping.reuse", 2000, "failover.damping.reuse: must be below suppress (2000"),
    ("failover.damping.longest_s", 60, "failover.damping.longest_s: is too short for a half-life of 300 s"),
    ("failover.damping.longest_hold_s", -1, "failover.damping.longest_hold_s: must be between 0 and 604800"),
    ("failover.quality.mode", "on", 'failover.quality.mode: must be one of "off", "recommend", "auto", not "on"'),
    ("failover.quality.loss_enter", 5, "failover.quality.loss_enter: must be between 0.001 and 1, not 5"),
    ("failover.quality.loss_enter", -0.1, "failover.quality.loss_enter: must be between 0.001 and 1, not -0.1"),
    ("failover.quality.loss_exit", 0.05, "failover.quality.loss_exit: must be below loss_enter (0.05)"),
    ("failover.quality.rtt_exit", 3, "failover.quality.rtt_exit: must be below rtt_enter (2)"),
    ("failover.quality.margin", 0, "failover.quality.margin: must be between 0.05 and 0.9, not 0"),
    ("failover.quality.for_s", 1, "failover.quality.for_s: must be between 5 and 3600, not 1"),
    ("failover.quality.most_share", 25, "failover.quality.most_share: must be between 0 and 1, not 25"),
    ("failover.quality.etcd_heartbeat_s", 100, "failover.quality.etcd_heartbeat_s: must be between 0.005 and 60"),
    ("failover.quality.etcd_election_s", 0.3, "failover.quality.etcd_election_s: must be at least 5 times"),
    ("drill.schedule", "sundays", 'drill.schedule: "sundays" is not a valid cron expression'),
    ("failover.windows", [{"at": "sun 02:00-04:00"}], 'failover.windows[1].reason: is missing: text "…"'),
    ("failover.windows", [WINDOW | {"at": "sunday"}], 'failover.windows[1].at: "sunday": must be days and hours'),
    ("failover.windows", [WINDOW | {"reason": " "}], "failover.windows[1].reason: must not be empty"),
    (
        "failover.windows",
        [WINDOW | {"target": "tokyo"}],
        'failover.windows[1].target: "tokyo" is not allowed with scope fleet',
    ),
    ("failover.windows", [WINDOW | {"scope": "site"}], "failover.windows[1].target: is missing: the site"),
    (
        "failover.windows",
        [WINDOW | {"scope": "node", "target": "tokio"}],
        'failover.windows[1].target: "tokio" is not in nodes',
    ),
    ("log_level", "loud", 'log_level: must be one of "debug"'),
    ("notify.channel", [CHANNEL, CHANNEL], 'notify.channel: "ops" is listed twice'),
    ("notify.channel", [{"name": "ops"}], 'notify.channel[1] "ops".url: set either url or url_file'),
    ("notify.channel", [CHANNEL | {"url_file": "/x"}], 'notify.channel[1] "ops".url: set either url or url_file'),
    (
        "notify.channel",
        [CHANNEL | {"url": "hunter2"}],
        'notify.channel[1] "ops".url: is not a URL: expected an Apprise URL',
    ),
    (
        "notify.channel",
        [CHANNEL | {"url": "tgrm://x/1"}],
        "notify.channel[1] \"ops\".url: 'tgrm' is not a service that Apprise",
    ),
    ("notify.channel", [CHANNEL | {"url": "tgram://x"}], 'notify.channel[1] "ops".url: is not a complete tgram'),
    ("notify.channel", [CHANNEL | {"severities": []}], 'notify.channel[1] "ops".severities: must not be empty'),
    ("notify.channel", [CHANNEL | {"severities": ["bad"]}], 'notify.channel[1] "ops".severities[1]: must be'),
    (
        "notify.channel",
        [CHANNEL | {"quiet": ["at night"]}],
        'notify.channel[1] "ops".quiet[1]: "at night": must be days and',
    ),
    (
        "notify.channel",
        [CHANNEL | {"repeat_s": 5}],
        'notify.channel[1] "ops".repeat_s: must be 0 (never), or between 60',
    ),
    (
        "notify.channel",
        [CHANNEL | {"name": "my phone"}],
        'notify.channel[1] "my phone".name: "my phone" is not a valid name',
    ),
]


@pytest.mark.slow
@pytest.mark.parametrize(("key", "value", "expected"), INVALID_SETTINGS, ids=lambda v: str(v)[:40])
def test_config_error_names_key_and_allowed_values(tmp_path: Path, key: str, value: Any, expected: str) -> None:
    raw = tomllib.loads(FULL)
    set_key(raw, key, value)
    file = write_config(tmp_path, raw)
    with pytest.raises(ConfigError) as error:
        load(file)
    assert any(line.startswith(f"{file}: {expected}") for line in error.value.errors), error.value


@pytest.mark.slow
@pytest.mark.parametrize("key", sorted(set(numeric_keys(Config))))
def test_every_numeric_setting_rejects_negative_or_absurd_values(tmp_path: Path, key: str) -> None:
    for value in INVALID_NUMBERS:
        raw = tomllib.loads(FULL) | ({"join": dict(JOIN)} if key.startswith("join.") else {})
        set_key(raw, key, value)
        with pytest.raises(ConfigError) as error:
            load(write_config(tmp_path, raw))
        assert any(f": {key}: " in line for line in error.value.errors), (value, error.value)


def test_maintenance_windows_are_loaded_from_the_config(tmp_path: Path) -> None:
    raw = tomllib.loads(FULL)
    set_key(raw, "failover.windows", [WINDOW, WINDOW | {"scope": "site", "target": "tokyo"}])
    config = load(write_config(tmp_path, raw))
    assert config.failover.windows == (
        Window(at="sun 02:00-04:00", reason="works"),
        Window(at="sun 02:00-04:00", reason="works", scope="site", target="tokyo"),
    )


@pytest.mark.parametrize("url", ["sqlite:////tmp/x.db", "postgresql://u@h/db", "postgresql+psycopg://u:p@h:5432/db"])
def test_store_accepts_sqlite_and_postgresql_urls(tmp_path: Path, url: str) -> None:
    raw = tomllib.loads(FULL)
    set_key(raw, "store.url", url)
    assert load(write_config(tmp_path, raw)).store.url == url


def test_missing_postgresql_driver_error_shows_the_install_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "psycopg", None)
    raw = tomllib.loads(FULL)
    set_key(raw, "store.url", "postgresql://u@h/db")
    with pytest.raises(
        ConfigError,
        match=r"store.url: the PostgreSQL driver is missing; install it: .* -m pip install 'vagus\[postgresql\]'",
    ):
        load(write_config(tmp_path, raw))


@given(key=st.sampled_from(sorted({where for where, _, _ in INVALID_SETTINGS})), value=toml_values)
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_any_value_in_any_setting_loads_or_raises_config_error(tmp_path: Path, key: str, value: Any) -> None:
    raw = tomllib.loads(FULL)
    set_key(raw, key, value)
    with contextlib.suppress(ConfigError):
        assert isinstance(load(write_config(tmp_path, raw)), Config)


# --- the fleet key -------------------------------------------------------------------------------------------------


def write_config_with_key(directory: Path, key: str = KEY.hex(), mode: int = 0o600) -> Path:
    """Write a valid configuration whose fleet key file contains `key`, and return its path."""
    file = directory / "fleet.key"
    file.write_text(key)
    file.chmod(mode)
    raw = tomllib.loads(FULL)
    set_key(raw, "fleet_key_file", str(file))
    return write_config(directory, raw)


def test_fleet_key_loads_from_a_hex_file(tmp_path: Path) -> None:
    assert load_fleet_key(load(write_config_with_key(tmp_path, KEY.hex() + "\n"))) == KEY


@pytest.mark.parametrize(
    ("key", "mode", "expected"),
    [
        (KEY.hex(), 0o604, "mode 0604 is too open for a secret: sudo chmod 0640 "),
        (
            KEY.hex()[:-2],
            0o600,
            "a key must be 64 hex digits; this one has 62; create one with `vagus-controller new-key FILE`",
        ),
        ("ä" * 64, 0o600, "a key must be 64 hex digits; this one contains other characters"),
        ("", 0o600, "this one has 0"),
    ],
)
def test_invalid_fleet_key_is_reported_without_revealing_it(tmp_path: Path, key: str, mode: int, expected: str) -> None:
    config = load(write_config_with_key(tmp_path, key, mode))
    with pytest.raises(ConfigError) as error:
        load_fleet_key(config)
    assert expected in str(error.value)
    assert KEY.hex()[:16] not in str(error.value)


def test_new_key_command_creates_a_private_file_and_never_overwrites_one(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    first, second = tmp_path / "a.key", tmp_path / "b.key"
    assert main(["new-key", str(first)]) == 0
    assert main(["new-key", str(second)]) == 0
    assert stat.S_IMODE(first.stat().st_mode) == 0o600
    assert first.read_text() != second.read_text()
    before = first.read_text()
    assert main(["new-key", str(first)]) == 1
    assert first.read_text() == before
    captured = capsys.readouterr()
    assert f"{first}: already exists" in captured.err
    assert before.strip() not in captured.out + captured.err


def test_new_key_command_reports_a_missing_directory(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["new-key", str(tmp_path / "none/a.key")]) == 1
    assert "No such file or directory" in capsys.readouterr().err


def test_agent_can_load_the_files_written_by_the_node_keys_command(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    write_config_with_key(tmp_path)
    key_file = str(tmp_path / "fleet.key")
    assert main(["node-keys", "tokyo", "austin", "--key-file", key_file, "--out", str(tmp_path)]) == 0
    file = tmp_path / "tokyo.toml"
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    agent = (EXAMPLE.parents[3] / "agent/vagus_agent/examples/agent.toml").read_text()
    agent = agent.replace("/etc/vagus/agent/keys.toml", str(file))
    (tmp_path / "agent.toml").write_text(agent)
    keys = load_keys(load_agent(tmp_path / "agent.toml"))
    assert keys == (node_key(KEY, "tokyo"), probe_key(KEY))
    assert KEY.hex() not in capsys.readouterr().out
    assert sorted(path.name for path in tmp_path.glob("*.toml")) == [
        "agent.toml",
        "austin.toml",
        "controller.toml",
        "tokyo.toml",
    ]


def test_node_keys_command_prints_the_keys_as_toml(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["node-keys", "tokyo", "--config", str(write_config_with_key(tmp_path))]) == 0
    printed = tomllib.loads(capsys.readouterr().out)
    assert printed == {"node": node_key(KEY, "tokyo").hex(), "probe": probe_key(KEY).hex()}


def test_node_keys_command_rejects_an_invalid_node_name(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["node-keys", "../tokyo", "--config", str(write_config_with_key(tmp_path))]) == 2
    assert "'../tokyo' is not a valid node name" in capsys.readouterr().err


def test_check_config_accepts_the_example_and_reports_missing_files(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["check-config", "--no-files", "--config", str(EXAMPLE)]) == 0
    assert "valid: controller brain of fleet home, 3 nodes, mode auto" in capsys.readouterr().out
    assert main(["check-config", "--config", str(write_config_with_key(tmp_path))]) == 2
    assert "mqtt.ca_file: /etc/vagus/ca.pem: does not exist" in capsys.readouterr().err


def test_check_config_validates_a_notification_url_without_printing_it(tmp_path: Path) -> None:
    secret = tmp_path / "hook"
    raw = tomllib.loads(FULL) | {"notify": {"channel": [{"name": "ops", "url_file": str(secret)}]}}
    set_key(raw, "http.url", "https://vagus.example.org")
    raw["fleet_key_file"] = str(tmp_path / "key")
    raw["mqtt"] = {"brokers": [{"host": "127.0.0.1"}]}
    Path(raw["fleet_key_file"]).write_text("0" * 64)
    for content, mode, expected in (
        (None, 0o600, "does not exist"),
        ("tgram://hunter2-hunter2", 0o600, "tgram://{bot_token}"),
        ("json://127.0.0.1/hunter2-hunter2", 0o644, "chmod 0640"),
    ):
        if content is not None:
            secret.write_text(content)
            secret.chmod(mode)
        file = write_config(tmp_path, raw)
        with pytest.raises(ConfigError) as error:
            load(file, files=True)
        errors = "; ".join(error.value.errors)
        assert f'{file}: notify.channel[1] "ops".url_file: ' in errors
        assert expected in errors
        assert "hunter2" not in errors
    secret.chmod(0o600)
    assert load(write_config(tmp_path, raw), files=True).notify.channel[0].name == "ops"
