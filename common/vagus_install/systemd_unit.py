"""Reads the command line and environment of a systemd service from its unit file and drop-ins."""

from __future__ import annotations

import re
import shlex
from typing import Final, NamedTuple

from vagus_install.machine import UNITS
from vagus_install.system import LocalSystem

# A file in an earlier directory hides one of the same name in a later directory.
_DIRECTORIES: Final = (
    UNITS,
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
)


class SystemdService(NamedTuple):
    """A systemd service. `command` has its variables expanded, and `directory` is the working directory."""

    name: str
    command: list[str]
    environment: dict[str, str]
    directory: str = "/"
    enabled: bool = False


def services(system: LocalSystem, pattern: str) -> list[SystemdService]:
    """Return the services whose names match a glob pattern."""
    return [_load_service(system, name, file) for name, file in _find_files(system, pattern).items()]


def split(text: str) -> list[str]:
    """Split a command line into words. Unbalanced quotes count as ordinary characters."""
    try:
        return shlex.split(text)
    except ValueError:
        return text.split()


def _find_files(system: LocalSystem, pattern: str) -> dict[str, str]:
    """Map the name of each file that matches `pattern` to the file's path. The result is sorted by name."""
    matches = (path for directory in reversed(_DIRECTORIES) for path in system.glob(f"{directory}/{pattern}"))
    return dict(sorted({path.name: f"/{path.relative_to(system.root)}" for path in matches}.items()))


def _load_service(system: LocalSystem, name: str, file: str) -> SystemdService:
    settings: dict[str, list[str]] = {}
    for path in (file, *_find_files(system, f"{name}.d/*.conf").values()):
        for key, value in _parse_assignments(system.read(path) or ""):
            # In systemd, an empty value such as `ExecStart=` discards all earlier values of that setting.
            settings[key] = [*settings.get(key, ()), _expand_specifiers(value, name)] if value else []
    pairs = (token.partition("=") for line in settings.get("Environment", ()) for token in split(line))
    environment = {key: value for key, _, value in pairs}
    for path in settings.get("EnvironmentFile", ()):
        for key, value in _parse_assignments(system.read(path.removeprefix("-")) or ""):
            environment[key] = " ".join(split(value))
    tokens = split(" ".join(settings.get("ExecStart", ())))
    command = [expanded for token in tokens for expanded in _expand_variables(token, environment)]
    directory = (settings.get("WorkingDirectory") or ["/"])[-1].removeprefix("-")
    return SystemdService(name, command, environment, directory, bool(system.glob(f"{UNITS}/*.wants/{name}")))


def _parse_assignments(text: str) -> list[tuple[str, str]]:
    """Return the KEY=VALUE lines, with continued lines joined and comments removed."""
    lines = (line.strip() for line in text.splitlines())
    joined = "".join(f"{line}\n" for line in lines if not line.startswith(("#", ";"))).replace("\\\n", " ")
    parts = (line.partition("=") for line in joined.splitlines())
    return [(key.strip(), value.strip()) for key, equals, value in parts if equals]


def _expand_specifiers(value: str, name: str) -> str:
    specifiers = {"%%": "%", "%n": name, "%N": name.removesuffix(".service"), "%h": "/root"}
    return re.sub("%.", lambda match: specifiers.get(match[0], match[0]), value)


def _expand_variables(token: str, environment: dict[str, str]) -> list[str]:
    """Expand the environment variables in one word of a command line, as systemd does.

    If the whole word is `$NAME`, the value is split into several words. The value of `${NAME}` is never split.
    """
    if re.fullmatch(r"\$\w+", token):
        return split(environment.get(token[1:], ""))
    return [re.sub(r"\$\{(\w+)\}", lambda match: environment.get(match[1], ""), token)]
