"""Tests that a secret put in the wrong place in a settings file appears in no error message or bug report."""

from __future__ import annotations

import copy
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args, get_origin

import pytest
import sqlalchemy as sa

from support.sources import REPOSITORY
from support.toml_text import set_key, to_toml, uncommented
from vagus_agent import config as agent
from vagus_agent.base.settings import loader as agent_loader
from vagus_controller import config as controller
from vagus_controller.__main__ import main
from vagus_controller.history.database import Database
from vagus_controller.settings import loader as controller_loader
from vagus_runtime import bug_report, redaction
from vagus_runtime.settings import ConfigError, format_value, parse_toml, read_line

# Every secret below contains this marker, so that a leak is easy to find.
MARKER = "Xq7sEcr3t"
URLS = [
    f"tgram://123456:{MARKER}/42",
    f"https://hc-ping.com/{MARKER}",
    f"mqtt://user:{MARKER}@host",
    f"/json://{MARKER}",
]
# The last password is a base64 key that happens to start with a slash.
PASSWORDS = [f"my {MARKER}", MARKER, f"/{MARKER}/b+c="]
PROGRAMS = {"agent": (agent.Config, agent_loader.load), "controller": (controller.Config, controller_loader.load)}


def example(program: str) -> dict[str, Any]:
    """Return the program's example settings, with the commented-out tables enabled."""
    return tomllib.loads(uncommented((REPOSITORY / f"{program}/vagus_{program}/examples/{program}.toml").read_text()))


def walk_keys(kind: Any, raw: Any, key_path: str = "") -> Iterator[tuple[str, bool]]:
    """Yield the dotted path of every setting, and whether that setting is text that is safe to print.

    For a list, only the first element is visited. Each table also gets a misspelled key.
    """
    kind = redaction.unwrap_optional(kind)
    if key_path:
        name = key_path.removesuffix(".0").rpartition(".")[2]
        yield key_path, kind in (str, tuple[str, ...]) and name in redaction.HARMLESS_TEXT
    prefix = f"{key_path}." if key_path else ""
    if redaction.is_table(kind):
        yield f"{prefix}pasword", False
        for name, inner in redaction.fields(kind).items():
            yield from walk_keys(inner, (raw or {}).get(name), prefix + name)
    elif get_origin(kind) is tuple and raw:
        yield from walk_keys(get_args(kind)[0], raw[0], f"{prefix}0")


def collect_output(program: str, file: Path) -> str:
    """Return what check-config, a start and a reload report about `file`, and the bug report's copy of it."""
    schema, load = PROGRAMS[program]
    report_copy = bug_report._printable_settings(file, schema, set())
    try:
        load(file, files=True)
    except ConfigError as error:
        return f"{error}\n{report_copy}"
    return report_copy


@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.slow
def test_secret_in_any_setting_is_never_printed(program: str, tmp_path: Path) -> None:
    file, base, leaks = tmp_path / "settings.toml", example(program), []
    keys = list(walk_keys(PROGRAMS[program][0], base))
    assert len(keys) > 80
    for key_path, harmless in keys:
        for secret in [*URLS, {"token": MARKER}, *([] if harmless else [*PASSWORDS, [MARKER]])]:
            raw = copy.deepcopy(base)
            set_key(raw, key_path, secret)
            file.write_text(to_toml(raw))
            leaks += [f"{key_path}: {line}" for line in collect_output(program, file).splitlines() if MARKER in line]
    assert leaks == []


@pytest.mark.parametrize(
    "text",
    [
        f'[mqqt]\nlogin = "{MARKER}"',
        f'"{URLS[0]}" = true',
        f'["{URLS[0]}"]\n["{URLS[0]}"]',
        f"{URLS[0]}",
        f"password = {MARKER}",
        f'password = "{MARKER}',
        f"password = “{MARKER}”",
        "pasword = 73737373",
        "mqtt.password_file = 73737373",
    ],
)
@pytest.mark.parametrize("program", PROGRAMS)
def test_unknown_tables_and_syntax_errors_reveal_no_secret(program: str, text: str, tmp_path: Path) -> None:
    file = tmp_path / "settings.toml"
    file.write_text(text)
    output = collect_output(program, file).replace(str(tmp_path), "")
    assert "unknown key" in output or "(at " in output or "not a number" in output
    assert MARKER not in output
    assert "73737373" not in output


@pytest.mark.parametrize("command", ["check-config", "run"])
def test_error_explains_the_fix_when_a_url_is_given_instead_of_a_file_name(
    command: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "controller.toml"
    raw = {"fleet": "home", "name": "brain", "fleet_key_file": str(file), "mqtt": {"brokers": [{"host": "127.0.0.1"}]}}
    file.write_text(to_toml(raw | {"notify": {"channel": [{"name": "ops", "url_file": URLS[0]}]}}))
    assert main([command, "--config", str(file)]) == 2
    assert capsys.readouterr().err == (
        f'vagus-controller: {file}: notify.channel[1] "ops".url_file: must be an absolute path. The value is not '
        "shown, because it may be a secret. If it is one, save it in a file with mode 0600, and set this key to the "
        "path of that file\n"
    )


@pytest.mark.parametrize("program", PROGRAMS)
def test_bug_report_hides_only_the_settings_that_may_hold_secrets(program: str) -> None:
    """This test fails when a text setting is added.

    Add the new key to HARMLESS_TEXT, or to `secret` below if its value may be a secret.
    """
    schema, secret = PROGRAMS[program][0], {"url", "http", "issuer", "client_id", "key", "text", "headers"}
    text_keys = {key for key, kind in redaction.leaves(schema) if kind is str and not redaction.is_file_key(key)}
    assert text_keys - redaction.HARMLESS_TEXT <= secret
    hidden: list[tuple[str, str]] = []
    redaction.masked(schema, example(program), hidden)
    assert {key for key, _ in hidden} <= secret


@pytest.mark.parametrize("broken", ["", "\n= not TOML"])
def test_hidden_settings_are_also_removed_from_logs(tmp_path: Path, broken: str) -> None:
    file, secrets = tmp_path / "agent.toml", set[str]()
    (tmp_path / "password").write_text("in the file\n")
    mqtt = f"pasword = 'two words'\npin = 73737373\npassword_file = '{tmp_path}/password'\nkey_file = 'a//b c'"
    file.write_text(f'node = "tokyo"\nreflex = "always"\n[mqtt]\n{mqtt}{broken}')
    bug_report._printable_settings(file, agent.Config, secrets)
    log = bug_report.redact("tokyo always: two words, 73737373, in the file, a/b c", secrets)
    assert log == "tokyo always: [removed], [removed], [removed], [removed]"


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("https://vagus.example.org:8443/", "https://vagus.example.org:8443/"),
        ("https://hc-ping.com/uuid?x=1", "https://hc-ping.com/…"),
        ("mqtt://user:p@ss@broker:1883", "mqtt://…@broker:1883"),
        ("mqtt://user:p/ss@broker", "mqtt://…"),
        ("pover://token", "pover://…"),
        ("user:password@broker", "…@broker"),
        ("ines@example.org", "ines@example.org"),
    ],
)
def test_url_in_an_error_message_shows_only_its_scheme_and_host(value: str, expected: str) -> None:
    assert format_value(value) == f'"{expected}"'


def test_error_about_a_missing_file_hides_a_file_name_that_looks_like_a_secret(tmp_path: Path) -> None:
    for file, expected in ((tmp_path / MARKER, str(tmp_path / MARKER)), (Path(f"/{MARKER}="), "the given file")):
        with pytest.raises(ConfigError, match=f"^{expected}.*: does not exist"):
            read_line(file, secret=True)


def test_database_url_is_logged_without_its_password() -> None:
    url = sa.make_url(f"postgresql://vagus:{MARKER}@db/history?password={MARKER}&sslpassword={MARKER}&port=5433")
    tables = sa.MetaData()
    assert Database(url, tables, sa.Table("schema", tables), 1).name == "postgresql://vagus:***@db/history?port=5433"


@pytest.mark.parametrize(
    "text",
    ["a = " + "[" * 100_000, "a = " + "{b = " * 100_000, "a." * 5000 + "a = 1", "[" + '"a" . ' * 5000 + "a]"],
    ids=["lists", "tables", "dotted key", "table header"],
)
def test_deeply_nested_toml_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="nested too deeply"):
        parse_toml(Path("agent.toml"), text)
