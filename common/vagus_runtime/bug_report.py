"""Writes a bug report: one text file with the settings, the output of diagnostic commands and the journal.

The report must contain no secrets. For the settings, `redaction.py` decides which values may be printed. Logs and
command output are free text, so this module searches them for secrets. It removes every value that was hidden in the
settings, and the content of every secret file. It also removes anything that looks like a key, a password or a URL.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from vagus_runtime import durable, redaction
from vagus_runtime.redaction import REMOVED
from vagus_runtime.settings import ConfigError, parse_toml, read_text

_COMMAND_TIMEOUT_S: Final = 30.0
_MAX_OUTPUT: Final = 1 << 20
_JOURNAL_LINES: Final = 2000
# The minimum length of a secret that is redacted. Shorter values would match ordinary words.
_MIN_SECRET_LENGTH: Final = 4
# An error message quotes at most this number of characters from the start of a value. A log may therefore contain only
# the start of a secret, which must be redacted too.
_QUOTED_LENGTH: Final = 60
_PRIVATE_KEY: Final = re.compile(r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)")
_PATTERNS: Final = (
    # Also match URLs such as https:/host, because `Path()` turns the two slashes into one.
    re.compile(r"(://|(?<=\w):/)\S+"),
    re.compile(r"(with the password )\S+"),
    re.compile(r"(Bearer )\S+"),
    re.compile(r"()[0-9a-fA-F]{48,}"),
    re.compile(r"()tskey-\S+"),
)


def write(
    target: Path,
    settings: Path,
    schema: type,
    commands: Sequence[Sequence[str]],
    units: Sequence[str],
    secret_files: Iterable[Path],
    echo: Callable[[str], None],
) -> None:
    """Write the report to `target`. Raises OSError.

    `schema` is the struct that describes the settings file. The content of each file in `secret_files` is removed from
    the report. The same applies to the secret files that the settings name.
    """
    secrets = {secret for file in secret_files for secret in _secrets_in(file)}
    printable = _printable_settings(settings, schema, secrets)
    journal = ["journalctl", "--no-pager", "-o", "short-iso-precise", "-n", str(_JOURNAL_LINES), "-u"]
    machine = (["uname", "-a"], ["cat", "/etc/os-release"], [sys.executable, "--version"], ["uptime"], ["date", "-u"])
    list_units = ["systemctl", "list-units", "--all", "--no-pager", "vagus*"]
    all_commands = [*machine, *commands, list_units, *([*journal, unit] for unit in units)]
    try:
        # Create a temporary file first. If the directory is not writable, the error then occurs before the slow
        # commands run. `target` itself is created only when the report is complete.
        with tempfile.TemporaryFile(dir=target.parent):
            sections = [f"### {settings}\n{printable}\n"]
        for number, command in enumerate(all_commands, 1):
            title = shlex.join((Path(command[0]).name, *command[1:]))
            brief = re.sub(r" --(url|token-file|config) \S+", "", title)
            echo(f"{number}/{len(all_commands)} {brief}")
            output = _run_command(command)
            if command[0] == journal[0]:
                output = _without_quoted_settings(output)
            sections.append(f"### {title}\n{output}\n")
        report = "\n".join(redact(section, secrets) for section in sections)
        durable.write(target, report.encode(errors="replace"), owner=(os.geteuid(), os.getegid()))
    except OSError as error:
        error.filename = str(target)
        raise
    echo(f"Wrote {target}, without keys, passwords, tokens or URLs.")
    echo("It has names and addresses: read it before you send it.")
    if units and os.geteuid() != 0:
        echo("Run this with sudo for a complete report.")


def redact(text: str, secrets: Iterable[str]) -> str:
    text = _PRIVATE_KEY.sub(REMOVED, text)
    # Remove the known secrets before applying the regular expressions. The expressions stop matching at a space, so
    # they would remove only the first part of a secret that contains a space.
    for secret in sorted(secrets, key=len, reverse=True):
        if len(secret) >= _MIN_SECRET_LENGTH:
            text = text.replace(secret, REMOVED)
    for pattern in _PATTERNS:
        text = pattern.sub(rf"\1{REMOVED}", text)
    return text


def _printable_settings(file: Path, schema: type, secrets: set[str]) -> str:
    """Return the printable settings, or the error if they cannot be read. Add all hidden values to `secrets`."""
    content = ""
    hidden: list[tuple[str, str]] = []
    try:
        content = read_text(file)
        printable = json.dumps(
            redaction.masked(schema, parse_toml(file, content), hidden), indent=1, ensure_ascii=False, default=str
        )
    except ConfigError as error:
        printable, hidden = str(error), list(_possible_secrets(content, schema))
    for path in re.findall(r"""_file\s*=\s*["'](/[^"'\n]+)""", content):
        secrets.update(_secrets_in(Path(path)))
    for _, value in hidden:
        # Do not redact a value that the report shows anyway under another key. For example, the value of a misspelt key
        # is hidden as a possible secret, but may just be the node's name. Logs without that name would be useless.
        if f'"{value}"' not in printable:
            forms = (value, str(Path(value)), json.dumps(value, ensure_ascii=False)[1:-1], *value.splitlines())
            secrets.update(*((form.strip(), form[:_QUOTED_LENGTH].strip()) for form in forms))
    return printable


def _possible_secrets(content: str, schema: type) -> Iterator[tuple[str, str]]:
    """Yield the keys and values that may be secrets, from a settings file that could not be parsed as TOML."""
    kinds = dict(redaction.leaves(schema))
    for key, *values in re.findall(r"""(?<![\w-])([\w-]+)\s*=\s*(?:"([^"\n]*)|'([^'\n]*)|([^\s\[{,]+))""", content):
        value = "".join(values)
        if key not in kinds or not redaction.is_harmless(kinds[key], key, value):
            yield key, value


def _without_quoted_settings(journal: str) -> str:
    """Remove the quoted values from the journal's error messages about settings.

    Releases before 0.4 logged invalid values, which may be secrets. The settings file may have changed since then, so
    this function recognizes the values by the format of the message.
    """

    def redact_file(match: re.Match[str]) -> str:
        return match[0] if redaction.is_path(match[2]) else match[1] + REMOVED

    def redact_line(match: re.Match[str]) -> str:
        text = re.sub(r'"(?:[^"\\]|\\.)*"', REMOVED, match[0])
        return re.sub(r"(_file: )(.+)(?=: does not exist|: cannot be read)", redact_file, text)

    return re.sub(r"\.toml: .*", redact_line, journal)


def _secrets_in(file: Path) -> list[str]:
    with suppress(ConfigError):
        lines = [line.strip() for line in read_text(file).splitlines()]
        return [*lines, *(quoted for line in lines for quoted in re.findall(r'"([^"]+)"', line))]
    return []


def _run_command(command: Sequence[str]) -> str:
    # Do not inherit the caller's environment, which may select another controller or make `wg` show private keys.
    path = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
    environment = {"PATH": path, "LC_ALL": "C.UTF-8", "COLUMNS": "200", "NO_COLOR": "1"}
    try:
        result = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=environment,
            timeout=_COMMAND_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return f"(no answer within {_COMMAND_TIMEOUT_S:g} s)"
    except OSError as error:
        return f"(cannot be run: {error.strerror})"
    text = result.stdout.decode(errors="replace")
    if len(text) > _MAX_OUTPUT:
        # Cut at the start of a line, because a partial secret would not be recognized and redacted.
        text = "(shortened)\n" + text[-_MAX_OUTPUT:].partition("\n")[2]
    return text + (f"(exit status {result.returncode})" if result.returncode else "")
