"""Gathers facts from the hosts before anything is changed, and checks that the release can run on them."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from vagus_inventory.fleet import InventoryFleet
from vagus_inventory.variables import declared_variables
from vagus_protocol.upgrades import OLDEST_COMMIT, OLDEST_RELEASE, is_older

MIN_PYTHON: Final = (3, 11)
# The platforms and Python versions that scripts/build-release supports.
PLATFORMS: Final = ("x86_64", "aarch64", "armv7l")
PYTHONS: Final = ("3.11", "3.12", "3.13", "3.14", "3.15")
# Shell command that prints one line per host fact. It must work in any shell, before anything has been installed on the
# host. Each %s is the path of the host's Python.
_FACTS_COMMAND: Final = (
    "echo user=$(id -u); echo machine=$(uname -m); echo bits=$(getconf LONG_BIT);"
    " echo python=$('%s' -c 'import sys; print(*sys.version_info[:2], sep=\".\")' 2>/dev/null);"
    " echo venv=$('%s' -c 'import venv; print(\"yes\")' 2>/dev/null);"
    " echo systemd=$(test -d /run/systemd/system && echo yes);"
    " echo apt=$(command -v apt-get);"
    ' echo active=$(basename "$(readlink /opt/vagus/current)" 2>/dev/null);'
    " echo wireguard=$( (modprobe -n -q wireguard || test -e /sys/module/wireguard) 2>/dev/null && echo yes);"
    " test -e /etc/vagus/agent.toml && ! grep -sFx -A1 '[steering]' /etc/vagus/agent.toml | grep -qFx 'enabled = false'"
    " && echo failover=yes;"
    " printf 'joined=%%s\\n' \"$(cat /var/lib/vagus-controller/nodes.json 2>/dev/null | tr -d '\\n' | tr '\\0' '?')\";"
)


def facts_command(python: str) -> str:
    """Return the shell command that gathers a host's facts. `python` is `vagus_python`, or "" for the default."""
    python = python or str(declared_variables()["vagus_python"].default)
    return _FACTS_COMMAND % (python, python)


def parse_facts(result: Mapping[str, Any]) -> dict[str, str]:
    """Parse the host's facts from the result of the Ansible task that ran the command from `facts_command`."""
    if result.get("unreachable"):
        reason = str(result.get("msg", "")).strip()
        for prefix in ("Task failed: ", "Failed to connect to the host via ssh: "):
            reason = reason.removeprefix(prefix)
        return {"unreachable": reason or "no answer"}
    lines = str(result.get("stdout", "")).splitlines()
    host_facts = dict(line.strip().split("=", 1) for line in lines if "=" in line)
    if "machine" not in host_facts:
        return {
            "unreachable": str(result.get("stderr") or result.get("msg") or "its shell returned no output").strip()[
                :300
            ]
        }
    return host_facts


def check_hosts(
    facts_by_host: Mapping[str, Mapping[str, str]], fleet: InventoryFleet, version: str, targets: Sequence[str]
) -> Iterator[str]:
    """Yield every reason why the release cannot be installed on the hosts.

    `facts_by_host` maps each host to its facts. `version` and `targets` describe the release.
    """
    for name, host_facts in facts_by_host.items():
        host = fleet.hosts[name]
        if "unreachable" in host_facts:
            yield (
                f"{name}: cannot be reached: {host_facts['unreachable']}. "
                f"Restore the host, or run with --limit '!{name}'"
            )
            continue
        if host_facts.get("user") != "0":
            yield f"{name}: Ansible is not root there: set ansible_user, or ansible_become with its password"
        python = host_facts.get("python", "")
        if not python:
            yield f"{name}: {host['python']} is missing: sudo apt-get install python3, or set vagus_python"
        elif _parse_version(python) < MIN_PYTHON:
            yield (
                f"{name}: Python {python} is too old: vagus needs 3.11 or newer (Debian 12); set vagus_python to "
                "another interpreter"
            )
        elif host_facts.get("venv") != "yes":
            yield f"{name}: Python has no venv module: sudo apt-get install python3-venv"
        elif python not in PYTHONS:
            yield (
                f"{name}: Python {python} is not supported (releases are built for {', '.join(PYTHONS)}): set "
                "vagus_python to another interpreter on the host"
            )
        elif platform(host_facts) not in PLATFORMS:
            yield f"{name}: its processor is {platform(host_facts)}; releases are for {', '.join(PLATFORMS)}"
        elif targets and target(host_facts) not in targets:
            needed = {*(each.partition("-")[0] for each in targets), *map(platform, facts_by_host.values())}
            options = [f"--platform {each}" for each in PLATFORMS if each in needed]
            yield (
                f"{name}: is {target(host_facts)}, but the release is for {', '.join(targets)}: build one with "
                f"`scripts/build-release {' '.join(options)}`"
            )
        if host_facts.get("machine") == "armv6l" and (name in fleet.controllers or "etcd" in host["agent_settings"]):
            yield (
                f"{name}: is an ARMv6 board (Pi 1, Zero or Zero W), and the controller and etcd monitoring need ARMv7 "
                "or newer: move them to another host"
            )
        if host_facts.get("systemd") != "yes":
            yield f"{name}: does not run systemd"
        if not host_facts.get("apt"):
            yield f"{name}: is not Debian, Raspberry Pi OS or Ubuntu: there is no apt-get"
        active = host_facts.get("active", "")
        if active and is_older(active, OLDEST_RELEASE):
            yield (
                f"{name}: release {active} is active, and an upgrade needs {OLDEST_RELEASE} or newer: first upgrade "
                f"the fleet with the release and the playbooks of commit {OLDEST_COMMIT}"
            )
        elif active and active != version and not host["activate"]:
            yield (
                f"{name}: release {active} is active, but vagus_release_dir is {version}: use rollout.yml to upgrade "
                "node by node with rollback, or -e vagus_activate=true to switch at once"
            )


def hosts_with_release(facts_by_host: Mapping[str, Mapping[str, str]]) -> list[str]:
    """Return the hosts on which a vagus release is already installed and active."""
    return [name for name, host_facts in facts_by_host.items() if host_facts.get("active")]


def platform(host_facts: Mapping[str, str]) -> str:
    """Return the host's platform, as one of the names in `PLATFORMS` if the platform is supported.

    The armv7l build also serves ARMv6, and a 32-bit system on a 64-bit ARM kernel.
    """
    machine = host_facts.get("machine", "")
    return "armv7l" if host_facts.get("bits") == "32" and machine in ("aarch64", "armv8l", "armv6l") else machine


def target(host_facts: Mapping[str, str]) -> str:
    """Return the host's platform and Python version, such as `aarch64-cp311`. This selects the wheels to install."""
    return f"{platform(host_facts)}-cp{host_facts.get('python', '').replace('.', '')}"


def runnable_parts(host_facts: Mapping[str, str], parts: Sequence[str]) -> list[str]:
    """Return those of `parts` that the host can run. The etcd client, which nodes get by default, needs ARMv7."""
    return [part for part in parts if part == "agent" or host_facts.get("machine") != "armv6l"]


def has_parts(slurped: Mapping[str, Any], parts: Sequence[str]) -> bool:
    """Return whether the release installed on a host includes all of `parts`, such as "agent" and "controller".

    `slurped` is Ansible's result of reading the file in which the installer lists the installed parts. Return False if
    that file is missing or corrupt.
    """
    try:
        record = json.loads(base64.b64decode(slurped["content"]))
        return set(parts) <= set(record["parts"])
    except (KeyError, ValueError, TypeError):
        return False


def release_version(directory: str) -> str:
    """Return the version of the release in `directory`, or "" if it is not named like a release.

    A release that was built in a clone adds its commit to the version in the directory's name, as in `0.11.0+g1a2b3c4`.
    """
    name = Path(directory).name
    named = name.removeprefix("vagus-") if name.startswith("vagus-") else ""
    try:
        version = str(json.loads(Path(directory, "release.json").read_text())["version"])
    except (OSError, ValueError, KeyError, TypeError):
        return named
    return version if version.partition("+")[0] == named else named


def inspect_release(directory: Path) -> tuple[list[str], list[str]]:
    """Return the wheel targets of the release in `directory`, and a list of problems with that release."""
    remedy = "scripts/build-release builds one in dist/vagus-VERSION"
    try:
        manifest = json.loads((directory / "release.json").read_text())
        if manifest["version"] == release_version(str(directory)):
            return sorted(manifest["targets"]), []
    except FileNotFoundError:
        return [], [f"vagus_release_dir: there is no release in {directory}: {remedy}"]
    except (OSError, ValueError, KeyError, TypeError):
        pass
    return [], [f"vagus_release_dir: the release in {directory} is damaged: {remedy}"]


def _parse_version(text: str) -> tuple[int, ...]:
    return tuple(int(part) for part in text.split(".") if part.isdecimal())
