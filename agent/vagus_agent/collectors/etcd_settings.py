"""Finds the startup settings of this machine's etcd member, because no RPC returns etcd's timers.

The settings come from etcd's command line, environment and configuration file. The agent is unprivileged, so it skips
every source that it may not read.

k3s is a special case, because etcd runs inside the k3s process. k3s erases its own command line, and the agent may not
read the etcd configuration that k3s generates. The agent therefore looks for `etcd-arg` in the systemd unit and the
configuration files of k3s.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

HEARTBEAT_MS: Final = "heartbeat-interval"
ELECTION_MS: Final = "election-timeout"
QUOTA_BYTES: Final = "quota-backend-bytes"

_NUMERIC_SETTINGS: Final = (HEARTBEAT_MS, ELECTION_MS, QUOTA_BYTES)
# Matches an etcd setting and its value, written as a command-line flag, a YAML key, or an item of k3s' `etcd-arg`.
_SETTING: Final = re.compile(
    rf"""(?<![\w-])-{{0,2}}({"|".join(_NUMERIC_SETTINGS)}|name|config-file)"""
    r"""["']?(?:[=\0]|:[ \t]*)["']?([^\s\0"',\]}]+)"""
)
_VARIABLE: Final = re.compile(r"\bETCD_([A-Z_]+)=")
_COMMENT: Final = re.compile(r"(?:^|[ \t])#.*", re.MULTILINE)
# Accept at most 15 digits, because longer numbers do not fit into a report.
_NUMBER: Final = re.compile(r"[1-9][0-9]{0,14}")
_MAX_CHARACTERS: Final = 256 * 1024
_K3S_DEFAULTS: Final = {HEARTBEAT_MS: "500", ELECTION_MS: "5000"}
# The k3s files under /etc that can contain options for etcd. Later files override earlier ones.
_K3S_FILES: Final = (
    "rancher/k3s/config.yaml",
    "rancher/k3s/config.yaml.d/*.yaml",
    "systemd/system/k3s.service",
    "systemd/system/k3s.service.d/*.conf",
)
# The files under /etc in which Debian's etcd package and kubespray set etcd's environment variables.
_ENVIRONMENT_FILES: Final = ("default/etcd", "etcd.env")


def find(member: str = "", proc: str = "/proc", etc: str = "/etc") -> dict[str, int]:
    """Return the numeric settings of the etcd member named `member`, keyed by flag name.

    A setting that is not found is left out.
    """
    named: list[dict[str, str]] = []
    k3s: list[dict[str, str]] = []
    unnamed: list[dict[str, str]] = []
    for process in Path(proc).glob("[0-9]*"):
        program = _read(process / "comm").strip()
        if program == "etcd":
            settings = _etcd_settings(process, Path(etc))
            if not member or "name" not in settings:
                unnamed.append(settings)
            elif settings["name"] == member:
                named.append(settings)
        elif program in ("k3s", "k3s-server") and "server" in re.split("[\0 ]", _read(process / "cmdline")):
            k3s.append(_k3s_settings(process, Path(etc)))
    # Pods may run other etcd processes on this machine. Prefer the process with the member's name, then k3s, then an
    # etcd without a name.
    best = next(iter(named + k3s + unnamed), {})
    return {key: int(best[key]) for key in _NUMERIC_SETTINGS if _NUMBER.fullmatch(best.get(key, ""))}


def _etcd_settings(process: Path, etc: Path) -> dict[str, str]:
    environment = _read(process / "environ") or "\n".join(_read(etc / name) for name in _ENVIRONMENT_FILES)
    as_flags = _VARIABLE.sub(lambda match: f"{match[1].lower().replace('_', '-')}=", environment)
    settings = _parse(as_flags) | _parse(_read(process / "cmdline"))
    # With a configuration file, etcd ignores its flags and its environment.
    return _parse(_read(Path(settings["config-file"]))) if "config-file" in settings else settings


def _k3s_settings(process: Path, etc: Path) -> dict[str, str]:
    files = [file for pattern in _K3S_FILES for file in sorted(etc.glob(pattern))]
    return _K3S_DEFAULTS | _parse("\n".join(map(_read, (*files, process / "cmdline"))))


def _parse(text: str) -> dict[str, str]:
    return dict(_SETTING.findall(_COMMENT.sub("", text)))


def _read(file: Path) -> str:
    """Return the start of a regular file, or "" if it cannot be read."""
    try:
        if not file.is_file():
            return ""
        with file.open(errors="replace") as opened:
            return opened.read(_MAX_CHARACTERS)
    except OSError:
        return ""
