"""The program of vagus-names.service: `python -m vagus_agent.names.updater AGENT_TOML STATE_DIR [--once]`.

It updates the hosts file, and then replaces itself with wait.sh, which runs it with `--once` whenever that is needed.
The program avoids asyncio and the agent's settings loader, so that it starts quickly.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
import time
import tomllib
import zlib
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

import msgspec
from msgspec import Struct

from vagus_agent.base.kernel import route_socket
from vagus_agent.config import DEFAULT_STATE_DIR, SteeringConfig, TailscaleConfig
from vagus_agent.names import dns_servers, hosts, hosts_file, magicdns, resolver
from vagus_protocol.json_text import from_json
from vagus_protocol.schemas import prepared
from vagus_runtime import durable, lazy, text
from vagus_runtime.sdnotify import Notifier

_ONCE: Final = "--once"
_SHELL: Final = "/bin/bash"
# systemd keeps this link while the agent runs.
_AGENT_LINK: Final = "/run/systemd/units/invocation:vagus-agent.service"
# These folders change when a container gets its own network, in which a DNS server may start.
_NETWORK_NAMESPACES: Final = ("/run/netns", "/run/docker/netns")

_Saved = TypeVar("_Saved")


class _UpdaterSettings(Struct):
    """The parts of agent.toml that this program needs."""

    tailscale: TailscaleConfig = TailscaleConfig()
    steering: SteeringConfig = SteeringConfig()
    state_dir: str = DEFAULT_STATE_DIR


class _MachineMemory(Struct, frozen=True, kw_only=True):
    """What earlier runs have learned about this machine."""

    short_names: resolver.ShortNames = resolver.ShortNames()
    dns_server: dns_servers.SeenServer | None = None
    # The version of the hosts file after the last update, and a checksum of that update's inputs.
    updated: tuple[hosts_file.Version, int] | None = None


class HostsUpdater:
    def __init__(self, tailscale: TailscaleConfig, state_dir: Path, root: Path = Path("/")) -> None:
        self._tailscale = tailscale
        self._root = root
        self._hosts_file = root / hosts.HOSTS_FILE.lstrip("/")
        # The names are saved because tailscaled knows none after a reboot during an outage.
        self._names_file = state_dir / "names.json"
        self._memory_file = state_dir / "resolver.json"

    def update(self, routed: Collection[str], now: float, *, at_start: bool = False) -> None:
        """Bring the hosts file up to date. `routed` holds the addresses that vagus routes. Raises OSError."""
        saved = _load(self._names_file, dict[str, str], {})
        before = _load(self._memory_file, _MachineMemory, _MachineMemory())
        known = {name: address for name, address in saved.items() if hosts.is_valid(name, address)}
        names, state = magicdns.read_names(self._tailscale, known, routed)
        search = hosts.search_domains(self._read("etc/resolv.conf"))
        short_names = resolver.learn(before.short_names, names, search, state, at_start=at_start)
        servers = dns_servers.serving_processes(self._root / "proc", self._hosts_file)
        boot = self._read("proc/sys/kernel/random/boot_id").strip()
        seen = dns_servers.remember(before.dns_server, boot, now, is_running=bool(servers))
        local = hosts.LocalResolver(
            host_name=hosts.short_name(socket.gethostname()).lower(),
            serves_dns=seen is not None or dns_servers.is_installed(self._root),
            tailnet_is_first=resolver.tailnet_is_first(short_names, search),
            asks_tailscale=resolver.asks_tailscale(names, search, state),
            lan_names=frozenset(map(hosts.short_name, short_names.answered)),
        )
        updated = None
        try:
            updated = self._write_hosts(names, local, before.updated)
            # A new server has already read the names, if it started while they were listed.
            if names and servers and (before.dns_server is None or before.updated is None):
                self._withdraw_from(servers)
        finally:
            if names != saved:
                durable.write(self._names_file, msgspec.json.encode(names))
            if (memory := _MachineMemory(short_names=short_names, dns_server=seen, updated=updated)) != before:
                durable.write(self._memory_file, msgspec.json.encode(memory))

    def _write_hosts(
        self, names: dict[str, str], local: hosts.LocalResolver, last: tuple[hosts_file.Version, int] | None
    ) -> tuple[hosts_file.Version, int]:
        inputs = zlib.crc32("\n".join(hosts.own_lines(names, (), local)).encode())
        if last == (current := (hosts_file.version(self._hosts_file), inputs)):
            return current
        return hosts_file.update(self._hosts_file, names, lambda taken: hosts.own_lines(names, taken, local)), inputs

    def _withdraw_from(self, servers: list[Path]) -> None:
        sys.stderr.write("no names are listed, because a DNS server runs on this machine\n")
        for copy in dns_servers.hosts_copies(self._root / "proc", servers):
            try:
                if not copy.samefile(self._hosts_file):
                    hosts_file.clear(copy)
            except OSError as error:
                sys.stderr.write(f"cannot remove the names from {copy}: {error.strerror}; restart its container\n")
        dns_servers.reload(servers)

    def _read(self, path: str) -> str:
        with suppress(OSError):
            return (self._root / path).read_text(errors="replace")
        return ""


def _load(file: Path, kind: type[_Saved], default: _Saved) -> _Saved:
    with suppress(OSError, msgspec.MsgspecError):
        return from_json(file.read_bytes(), kind)
    return default


def _routed_addresses(steering: SteeringConfig) -> set[str]:
    entries = []
    with route_socket.open_socket() as kernel:
        for family in (4, 6):
            # The kernel may lack IPv6, or the table.
            with suppress(OSError):
                entries += route_socket.show(kernel, family, str, steering.table)
    return {entry.route.destination.partition("/")[0] for entry in entries if entry.table == steering.table}


def _wait(settings_file: str, settings: _UpdaterSettings) -> None:
    """Replace this process with wait.sh, which needs a fraction of the memory."""
    watched = [hosts.HOSTS_FILE, "/etc/resolv.conf", settings_file, settings.tailscale.socket]
    # The agent writes to its folder when the fleet, the tailnet's devices or a peer's path change.
    watched += [settings.state_dir, *_NETWORK_NAMESPACES]
    script = str(Path(__file__).resolve().with_name("wait.sh"))
    # Python ignores SIGPIPE, and the shell would inherit that.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    os.execv(_SHELL, [_SHELL, script, _AGENT_LINK, "\n".join(watched), sys.executable, *sys.orig_argv[1:], _ONCE])


def main(settings_file: str, state_dir: str, *options: str) -> None:
    at_start = _ONCE not in options
    try:
        settings = msgspec.convert(
            tomllib.loads(text.decode(Path(settings_file).read_bytes())), prepared(_UpdaterSettings)
        )
    except (OSError, ValueError, msgspec.MsgspecError, RecursionError):
        sys.stderr.write(f"{settings_file} is invalid; assuming the default routing table and Tailscale socket\n")
        settings = _UpdaterSettings()
    try:
        updater = HostsUpdater(settings.tailscale, Path(state_dir))
        updater.update(_routed_addresses(settings.steering), time.monotonic(), at_start=at_start)
    except OSError as error:
        sys.stderr.write(f"cannot update {error.filename or hosts.HOSTS_FILE}: {error.strerror}; will keep trying\n")
    if at_start:
        Notifier(os.environ).ready()
        _wait(settings_file, settings)


if __name__ == "__main__":
    lazy.postpone_init("pyroute2")
    main(*sys.argv[1:])
