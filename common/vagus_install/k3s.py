"""Finds k3s on this machine: its role, its data directory, and whether its files exist.

The data directory is taken from the first of these that sets it: the command line, the configuration files,
K3S_DATA_DIR, or the k3s default. Only root's files and processes are trusted, because any user can start a process
named k3s.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from vagus_install import systemd_unit
from vagus_install.machine import K3S_DATA, K3S_DROP_IN, K3s, K3sProblem
from vagus_install.record import digest
from vagus_install.system import LocalSystem
from vagus_install.systemd_unit import SystemdService

_CONFIG: Final = "/etc/rancher/k3s/config.yaml"
_DATA_DIR_OPTIONS: Final = ("data-dir", "d")
_ROLES: Final = ("server", "agent")
# k3s renames its process to k3s-server or k3s-agent.
_PROGRAM: Final = re.compile(r"k3s(-\w+)?")
# Matches the data-dir entry in YAML. Its value may be quoted, plain or folded, and may start on the next line.
_YAML_ENTRY: Final = r"""(?m)^{indent}["']?(?:data-dir|d)["']?[ \t]*:(?:[ \t>|+-]*\n{indent}[ \t])?[ \t]*{value}"""
_YAML_VALUE: Final = r"""(?:"([^"\n]*)"|'([^'\n]*)'|(.*?)(?:[ \t]*(?<=[ \t])#.*|[ \t]*)$)"""


def find(system: LocalSystem) -> K3s | None:
    """Return a description of this machine's k3s installation, or None if there is none.

    k3s counts as installed while its systemd unit exists, because the k3s uninstall script removes the unit. If the
    unit exists but the data directory is missing, either a disk is not mounted or k3s has not started yet.
    """
    units = [unit for unit in systemd_unit.services(system, "*k3s*.service") if _arguments(unit)]
    units.sort(key=lambda unit: (not unit.enabled, _role(unit) != "server"))
    # A running k3s hides its command-line arguments, so read them from its systemd unit as well.
    launchers = [*_running_processes(system), *units[:1]]
    data_dir, source = _data_dir(system, launchers)
    roles = [role for role in _ROLES if os.path.isdir(system.path(f"{data_dir}/{role}"))]
    if not launchers and not roles:
        return None
    role = _role(launchers[0]) if launchers else roles[0]
    install = K3s(data_dir, server=role == "server")
    # On a k3s worker, the vagus agent needs the k3s files only if the user installed `K3S_DROP_IN`, the systemd drop-in
    # that passes these files to the agent. By default, only the agents on k3s servers query Kubernetes.
    if not install.server and not system.path(K3S_DROP_IN).exists():
        return install
    if missing := _missing_path(system, f"{data_dir}/{role}"):
        problem = K3sProblem(
            "k3s-data-missing",
            f"k3s is installed, but {missing} does not exist (the data directory is {source})",
            f"mount its disk or start k3s, or set data-dir in {_CONFIG} to the directory that k3s uses; "
            "then run `sudo vagus-agent discover`",
        )
        return install._replace(problem=problem)
    return install._replace(credentials=digest(system.read(f"{data_dir}/agent/client-kube-proxy.crt") or "") + "\n")


def _missing_path(system: LocalSystem, directory: str) -> str:
    """Return the first required file or directory that is missing from k3s's `directory`, or "" if all exist."""
    needed = [directory]
    # Some users move the database to an SSD and leave a symlink, whose target can be missing.
    if system.path(f"{directory}/db").is_symlink():
        needed.append(f"{directory}/db")
    if os.path.isdir(system.path(f"{directory}/db/etcd/member")):
        needed += [f"{directory}/tls/etcd/{name}" for name in ("server-ca.crt", "client.crt", "client.key")]
    return next((path for path in needed if not os.path.exists(system.path(path))), "")


def _data_dir(system: LocalSystem, launchers: Sequence[SystemdService]) -> tuple[str, str]:
    """Return the k3s data directory, and a phrase for messages that gives its source, such as "set by K3S_DATA_DIR"."""
    environment = {key: value for launcher in launchers for key, value in launcher.environment.items()}
    directory = launchers[-1].directory if launchers else "/"
    configs = [environment.get("K3S_CONFIG_FILE"), *(_option(launcher, ("config", "c")) for launcher in launchers)]
    config = os.path.join(directory, next(filter(None, configs), _CONFIG))
    settings = [
        *((_option(launcher, _DATA_DIR_OPTIONS), launcher.name) for launcher in launchers),
        *((_configured_data_dir(system.read(file) or ""), file) for file in reversed(_config_files(system, config))),
        (environment.get("K3S_DATA_DIR", ""), "K3S_DATA_DIR"),
    ]
    for value, source in settings:
        # Reject unprintable characters. The path is written to a systemd unit file, where a line break would start
        # another setting.
        if value and value.isprintable():
            path = re.sub(r"^(~|\$HOME|\$\{HOME\})(?=/|$)", "/root", value)
            return os.path.normpath(os.path.join(directory, path)), f"set by {source}"
    return K3S_DATA, "k3s' default"


def _arguments(launcher: SystemdService) -> list[str]:
    """Return the k3s arguments starting at `server` or `agent`, or an empty list for any other command."""
    # First look for k3s in the unchanged command. Then split each argument into words and look again, which finds k3s
    # in a command such as `sh -c "k3s server"`.
    for argv in (launcher.command, [part for token in launcher.command for part in systemd_unit.split(token)]):
        for index, token in enumerate(argv):
            if _PROGRAM.fullmatch(os.path.basename(token)):
                # Only options such as --debug can come before the subcommand.
                rest = argv[index + 1 :]
                start = next(
                    (position for position, argument in enumerate(rest) if not argument.startswith("-")), len(rest)
                )
                if rest[start:] and rest[start] in _ROLES:
                    return rest[start:]
    return []


def _role(launcher: SystemdService) -> str:
    return _arguments(launcher)[0]


def _option(launcher: SystemdService, names: Sequence[str]) -> str:
    """Return the last value of an option, given as `--name value` or `--name=value`, with one dash or two."""
    arguments, result = _arguments(launcher), ""
    for argument, following in zip(arguments, [*arguments[1:], ""], strict=True):
        name, equals, value = argument.partition("=")
        if name.startswith("-") and name.lstrip("-") in names:
            result = value if equals else following
    return result


def _config_files(system: LocalSystem, config: str) -> list[str]:
    """Return the configuration file and its drop-ins, in the order in which k3s reads them."""
    directory = system.path(f"{config}.d")
    names = sorted(os.listdir(directory)) if os.path.isdir(directory) else []
    return [config, *(f"{config}.d/{name}" for name in names if name.lower().endswith((".yaml", ".yml")))]


def _configured_data_dir(text: str) -> str:
    """Return the top-level `data-dir` of a YAML file, or "". The file is parsed by hand: nodes have no YAML library."""
    text = text.removeprefix("\ufeff").replace("\r\n", "\n")
    # Rancher writes its drop-ins as JSON, which is valid YAML.
    with suppress(ValueError, AttributeError, RecursionError):
        return str(json.loads(text).get("data-dir") or "")
    if re.search(r"(?m)^(--- )?\{", text):
        text = re.sub(r"\s*[{,}]\s*", "\n", text)  # Turn flow style into one entry a line.
    first_key = re.search(r"""(?m)^( *)["'\w]""", text)
    entries = re.findall(_YAML_ENTRY.format(indent=first_key[1] if first_key else "", value=_YAML_VALUE), text)
    value = "".join(entries[-1]) if entries else ""
    return "" if value in ("~", "null") else value


def _running_processes(system: LocalSystem) -> Iterator[SystemdService]:
    """Yield the k3s servers and agents that root runs outside of containers."""
    for pid, command in system.processes("k3s").items():
        # The process may end at any moment.
        with suppress(OSError):
            status = system.path(f"/proc/{pid}/status").read_text(errors="replace")
            in_container = re.search(r"(?m)^NSpid:\s+\d+[ \t]+\d", status)
            process = SystemdService("the command line of k3s", command, {})
            if re.search(r"(?m)^Uid:\s+0\s", status) and not in_container and _arguments(process):
                yield process
