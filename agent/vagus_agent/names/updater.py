"""The program of vagus-names.service: `python -m vagus_agent.names.updater AGENT_TOML STATE_DIR`.

Names and addresses come only from this node's tailscaled. vagus' routes select the devices that belong to the fleet.
The process runs all the time, so it avoids asyncio and the agent's settings loader to save memory.
"""

from __future__ import annotations

import os
import socket
import stat
import sys
import time
import tomllib
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from vagus_agent.config import SteeringConfig, TailscaleConfig
from vagus_agent.kernel import route_socket
from vagus_agent.names import hosts
from vagus_protocol.json_text import from_json
from vagus_runtime import durable
from vagus_runtime.sdnotify import Notifier

_POLL_S: Final = 5.0
_MAX_RESPONSE_BYTES: Final = 8 << 20


class _NamedDevice(Struct, rename="pascal"):
    dns_name: str = msgspec.field(name="DNSName", default="")
    addresses: list[str] | None = msgspec.field(name="TailscaleIPs", default=None)
    online: bool = False


class _TailnetDns(Struct):
    suffix: str = msgspec.field(name="MagicDNSSuffix", default="")
    enabled: bool = msgspec.field(name="MagicDNSEnabled", default=False)


class _NamesStatus(Struct, rename="pascal"):
    backend_state: str
    current_tailnet: _TailnetDns | None = None
    self: _NamedDevice | None = None
    peer: dict[str, _NamedDevice] | None = None


class _DnsPrefs(Struct):
    accepts_dns: bool = msgspec.field(name="CorpDNS", default=False)


class _UpdaterSettings(Struct):
    """The tables of agent.toml that this program needs."""

    tailscale: TailscaleConfig = TailscaleConfig()
    steering: SteeringConfig = SteeringConfig()


class HostsUpdater:
    def __init__(self, tailscale: TailscaleConfig, state_dir: Path, hosts_file: Path) -> None:
        self._tailscale = tailscale
        self._hosts_file = hosts_file
        # The names are saved because tailscaled knows none after a reboot during an outage.
        self._file = state_dir / "names.json"
        self._saved: dict[str, str] = {}
        with suppress(OSError, msgspec.MsgspecError):
            self._saved = from_json(self._file.read_bytes(), dict[str, str])
        self._names = self._saved

    def update(self, routed: Collection[str], resolver: hosts.LocalResolver) -> None:
        """Bring the hosts file up to date. `routed` holds the addresses that vagus routes. Raises OSError."""
        is_running = False
        with suppress(OSError, msgspec.MsgspecError):
            status = from_json(self._get("status"), _NamesStatus)
            is_running = status.backend_state == "Running"
            if is_running and not from_json(self._get("prefs"), _DnsPrefs).accepts_dns:
                self._names = {}
            elif is_running and status.self is not None and status.self.online:
                # There are no routes until the agent has started, so keep to the same nodes until then.
                self._names = _fleet_names(status, routed or set(self._names.values()))
        self._write_hosts(resolver, outage=not is_running)
        if self._names != self._saved:
            durable.write(self._file, msgspec.json.encode(self._names))
            self._saved = self._names

    def _write_hosts(self, resolver: hosts.LocalResolver, *, outage: bool) -> None:
        file = self._hosts_file.resolve()
        old = file.read_bytes()
        # Latin-1 passes every byte of the user's lines through unchanged.
        new = hosts.with_names(old.decode("latin-1"), self._names, resolver, outage=outage).encode("latin-1")
        if new != old:
            with durable.replacing(file, stat.S_IMODE(file.stat().st_mode)) as stream:
                stream.write(new)
                if file.read_bytes() != old:
                    raise OSError(0, "another program is changing it")

    def _get(self, resource: str) -> bytes:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(self._tailscale.timeout_s)
            connection.connect(self._tailscale.socket)
            # An HTTP/1.0 response is not chunked, and ends when the server closes the connection.
            connection.sendall(f"GET /localapi/v0/{resource} HTTP/1.0\r\nHost: local-tailscaled.sock\r\n\r\n".encode())
            with connection.makefile("rb") as response:
                head, _, body = response.read(_MAX_RESPONSE_BYTES).partition(b"\r\n\r\n")
        if head.split()[1:2] != [b"200"]:
            raise OSError(0, "tailscaled refused the request")
        return body


def _fleet_names(status: _NamesStatus, routed: Collection[str]) -> dict[str, str]:
    tailnet, names = status.current_tailnet or _TailnetDns(), {}
    for device in filter(None, (status.self, *(status.peer or {}).values())):
        name = device.dns_name.rstrip(".").lower()
        # MagicDNS answers with the IPv4 address alone, if the device has one.
        address = min(device.addresses or [""], key=lambda each: ":" in each)
        is_fleet = device is status.self or address in routed
        if tailnet.enabled and is_fleet and name.partition(".")[2] == tailnet.suffix.lower():
            names[name] = address
    return names


def _routed_addresses(steering: SteeringConfig) -> set[str]:
    entries = []
    with route_socket.open_socket() as kernel:
        for family in (4, 6):
            # The kernel may lack IPv6, or the table.
            with suppress(OSError):
                entries += route_socket.show(kernel, family, str, steering.table)
    return {entry.route.destination.partition("/")[0] for entry in entries if entry.table == steering.table}


def _read_resolver() -> hosts.LocalResolver:
    def read(path: str) -> str:
        with suppress(OSError):
            return Path(path).read_text(errors="replace")
        return ""

    # The kernel writes port 53 as "0035", and loopback addresses with a final "7F".
    local = [line.split()[1] for line in read("/proc/self/net/udp").splitlines()]
    serves_dns = any(address.endswith(":0035") and not address.endswith("7F:0035") for address in local)
    host_name = socket.gethostname().partition(".")[0].lower()
    return hosts.LocalResolver(hosts.search_domains(read("/etc/resolv.conf")), host_name, serves_dns)


def main(settings_file: str, state_dir: str) -> None:
    try:
        settings = msgspec.convert(tomllib.loads(Path(settings_file).read_text("utf-8-sig")), _UpdaterSettings)
    except (OSError, ValueError, msgspec.MsgspecError, RecursionError):
        sys.stderr.write(f"{settings_file} is invalid; assuming the default routing table and Tailscale socket\n")
        settings = _UpdaterSettings()
    updater, last_error = HostsUpdater(settings.tailscale, Path(state_dir), Path(hosts.HOSTS_FILE)), None
    while True:
        message = ""
        try:
            updater.update(_routed_addresses(settings.steering), _read_resolver())
        except OSError as error:
            message = f"cannot update {error.filename or hosts.HOSTS_FILE}: {error.strerror}; will keep trying\n"
        if last_error is None:
            Notifier(os.environ).ready()
        if message != last_error:
            sys.stderr.write(last_error := message)
        time.sleep(_POLL_S)


if __name__ == "__main__":
    main(*sys.argv[1:])
