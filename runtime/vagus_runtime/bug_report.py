"""A bug report: settings, the output of commands, and the journal, as one text file without secrets.

Secrets are kept out three ways: no file with one is included; the values of those files, and of settings that may be
secret, are removed wherever they appear; and so is whatever looks like a key, a password or a URL.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from vagus_runtime.settings import ConfigError, read_text, read_toml

REMOVED: Final = "[removed]"
_COMMAND_S: Final = 30.0
_MAX_OUTPUT: Final = 1 << 20
_JOURNAL_LINES: Final = 2000
# Shorter values would match ordinary words.
_SHORTEST: Final = 4
_SECRET_SETTING: Final = re.compile(r"pass|secret|token|key|url|^http$", re.IGNORECASE)
_PATTERNS: Final = (
    re.compile(r"()-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)", re.DOTALL),
    re.compile(r"(://)\S+"),
    re.compile(r"(with the password )\S+"),
    re.compile(r"(Bearer )\S+"),
    re.compile(r"()[0-9a-fA-F]{48,}"),
    re.compile(r"()tskey-\S+"),
)


def write(
    target: Path,
    settings: Path,
    commands: Sequence[Sequence[str]],
    units: Sequence[str],
    secret_files: Iterable[Path],
    say: Callable[[str], None],
) -> None:
    """`secret_files`: beside those that the settings name. Raises OSError."""
    secrets = {secret for file in secret_files for secret in _secrets_in(file)}
    try:
        shown = json.dumps(_masked("", read_toml(settings), secrets), indent=1, ensure_ascii=False, default=str)
    except ConfigError as error:
        shown = str(error)
    journal = ["journalctl", "--no-pager", "-o", "short-iso-precise", "-n", str(_JOURNAL_LINES), "-u"]
    machine = (["uname", "-a"], ["cat", "/etc/os-release"], [sys.executable, "--version"], ["uptime"], ["date", "-u"])
    listed = ["systemctl", "list-units", "--all", "--no-pager", "vagus*"]
    everything = [*machine, *commands, listed, *([*journal, unit] for unit in units)]
    try:
        # First, so that a place that cannot be written fails at once. Without a name until it is whole.
        with tempfile.TemporaryFile(dir=target.parent):
            sections = [f"### {settings}\n{shown}\n"]
        for number, command in enumerate(everything, 1):
            title = shlex.join((Path(command[0]).name, *command[1:]))
            brief = re.sub(r" --(url|token-file|config) \S+", "", title)
            say(f"{number}/{len(everything)} {brief}")
            sections.append(f"### {title}\n{_output(command)}\n")
        with tempfile.TemporaryDirectory(dir=target.parent, prefix=".vagus-") as folder:
            partial = Path(folder, "report")
            partial.touch(0o600)
            partial.write_text("\n".join(redacted(each, secrets) for each in sections), "utf-8", "replace")
            partial.replace(target)
    except OSError as error:
        error.filename = str(target)
        raise
    say(f"Wrote {target}, without keys, passwords, tokens or URLs.")
    say("It has names and addresses: read it before you send it.")
    if os.geteuid() != 0:
        say("Run this with sudo for a complete report.")


def redacted(text: str, secrets: Iterable[str]) -> str:
    for pattern in _PATTERNS:
        text = pattern.sub(rf"\1{REMOVED}", text)
    for secret in sorted(secrets, key=len, reverse=True):
        if len(secret) >= _SHORTEST:
            text = text.replace(secret, REMOVED)
    return text


def _masked(key: str, value: object, secrets: set[str]) -> object:
    """`value` without its secrets, which are added to `secrets`."""
    if isinstance(value, dict):
        return {name: _masked(name, each, secrets) for name, each in value.items()}
    if isinstance(value, list):
        return [_masked(key, each, secrets) for each in value]
    if not _SECRET_SETTING.search(key) or value == "":
        return value
    if key.endswith("_file") and str(value).startswith("/"):
        secrets.update(_secrets_in(Path(str(value))))
        return value
    # An error message quotes the first 60 characters.
    secrets.update((str(value), str(value)[:60]))
    return REMOVED


def _secrets_in(file: Path) -> list[str]:
    with suppress(ConfigError):
        lines = [line.strip() for line in read_text(file).splitlines()]
        return [*lines, *(quoted for line in lines for quoted in re.findall(r'"([^"]+)"', line))]
    return []


def _output(command: Sequence[str]) -> str:
    # Nothing of the caller's environment: it may name another controller, or make `wg` show private keys.
    path = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
    environment = {"PATH": path, "LC_ALL": "C.UTF-8", "COLUMNS": "200", "NO_COLOR": "1"}
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=environment,
            timeout=_COMMAND_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return f"(no answer within {_COMMAND_S:g} s)"
    except OSError as error:
        return f"(cannot be run: {error.strerror})"
    text = done.stdout.decode(errors="replace")
    if len(text) > _MAX_OUTPUT:
        # From the start of a line: half of a secret would not be recognised.
        text = "(shortened)\n" + text[-_MAX_OUTPUT:].partition("\n")[2]
    return text + (f"(exit status {done.returncode})" if done.returncode else "")
