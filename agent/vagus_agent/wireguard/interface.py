"""`vagus-agent tunnel up|down`: the WireGuard interfaces of the paths that have a table `tunnel`. Root runs it before
the agent starts; the interface stays when the agent ends. The agent repairs it with the same steps."""

from __future__ import annotations

import errno
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from ipaddress import ip_interface
from pathlib import Path as File
from time import monotonic, sleep
from typing import Final

from vagus_agent.config import Config, Path, Tunnel
from vagus_agent.core.ladder import KEEP_OUT_PRIORITY
from vagus_agent.net import host
from vagus_agent.net.host import Repair
from vagus_agent.wireguard import device, peers, relay
from vagus_runtime.settings import ConfigError, read_line
from vagus_runtime.text import trimmed

_LOCK_S: Final = 10.0
_START_S: Final = 5.0


def run(config: Config, action: str, say: Callable[[str], None]) -> None:
    """Raises ConfigError, and OSError in words."""
    if action == "up":
        _up(config, say)
    else:
        _down(config, say)


def _up(config: Config, say: Callable[[str], None]) -> None:
    """Make what is missing; what is there is changed to what the settings say. Raises ConfigError and OSError."""
    for path, tunnel in _tunnels(config):
        with locked(path.interface):
            configure(path.interface, read_key(tunnel), tunnel.port, config.steering.mark)
            for repair in repairs(path, tunnel):
                try:
                    repair.apply()
                except OSError as error:
                    raise OSError(error.errno, f"{repair.what}: {error.strerror}") from None
        say(f"{path.interface}: up, with {' and '.join(map(str, tunnel.addresses))}, UDP port {tunnel.port}")


def _down(config: Config, say: Callable[[str], None]) -> None:
    """Remove the interfaces, the rules and the relay. Removing what is already gone is no error."""
    for path, tunnel in _tunnels(config):
        with locked(path.interface):
            for address in _addresses(path, tunnel):
                host.remove_keep_out(address.network)
            if (link := host.link(path.interface)) is not None:
                host.remove_link(link.number)
        relay.remove(path.interface)
        say(f"{path.interface}: removed")


@contextmanager
def locked(interface: str) -> Iterator[None]:
    """Keeps the agent from repairing half a `tunnel down`. Any user can hold the name, so the wait is bounded."""
    with socket.socket(socket.AF_UNIX) as lock:
        deadline = monotonic() + _LOCK_S
        while monotonic() < deadline:
            with suppress(OSError):
                lock.bind(f"\0vagus-tunnel/{interface}")
                break
            sleep(0.05)
        yield


def was_deleted(path: Path, tunnel: Tunnel) -> bool:
    """Whether the interface is gone, and not by `tunnel down`, which also removes its rules."""
    return host.link(path.interface) is None and any(host.has_keep_out(a.network) for a in _addresses(path, tunnel))


def read_key(tunnel: Tunnel) -> str:
    key = trimmed(read_line(File(tunnel.key_file), secret=True))
    if not peers.is_key(key):
        raise ConfigError([f"{tunnel.key_file}: not a WireGuard private key; generate one with `wg genkey`"])
    return key


def configure(interface: str, key: str, port: int, mark: int) -> None:
    """Makes the interface if it is missing."""
    if host.link(interface) is None:
        _make(interface)
    device.configure(interface, key, port, mark)


def repairs(path: Path, tunnel: Tunnel) -> Iterator[Repair]:
    """What an existing interface lacks, in the order to apply it."""
    name = path.interface
    if (link := host.link(name)) is None:
        return
    if link.mtu != tunnel.mtu:
        yield Repair(f"MTU {tunnel.mtu} of {name}", partial(host.set_mtu, link.number, tunnel.mtu))
    present = host.addresses(link.number)
    for address in _addresses(path, tunnel):
        # Before the address, which Tailscale would use at once: both networks would then fail together.
        if not host.has_keep_out(address.network):
            yield Repair(f"rule {KEEP_OUT_PRIORITY} to {address.network}", partial(host.add_keep_out, address.network))
        # IPv6 cannot have one address with two prefix lengths.
        if not any(each == address or (each.version == 6 and each.ip == address.ip) for each in present):
            yield Repair(f"address {address} on {name}", partial(host.add_address, link.number, address))
    if not link.up:
        yield Repair(f"state up of {name}", partial(host.set_up, link.number))


def _tunnels(config: Config) -> Iterator[tuple[Path, Tunnel]]:
    found = [(path, path.tunnel) for path in config.paths if path.tunnel is not None]
    if not found:
        raise ConfigError(["no path in this node's settings has a `tunnel` table, so vagus manages no interface"])
    yield from found


def _addresses(path: Path, tunnel: Tunnel) -> Iterator[host.Assigned]:
    for address in tunnel.addresses:
        length = next(network.prefixlen for network in path.networks if address in network)
        yield ip_interface(f"{address}/{length}")


def _make(interface: str) -> None:
    """The kernel's, or wireguard-go's where the kernel has none, as in many containers."""
    try:
        host.add_link(interface, "wireguard")
        return
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise OSError(error.errno, f"{interface}: {error.strerror}") from None
    if not File("/dev/net/tun").exists():
        raise OSError(errno.ENODEV, "this kernel has no WireGuard, and wireguard-go needs /dev/net/tun")
    # It goes on in the background, and would hold our pipes open.
    program, quiet = "wireguard-go", subprocess.DEVNULL
    try:
        failed = subprocess.call([program, interface], stdin=quiet, stdout=quiet, stderr=quiet, start_new_session=True)
    except FileNotFoundError:
        raise OSError(errno.EOPNOTSUPP, "this kernel has no WireGuard: apt-get install wireguard-go") from None
    if failed:
        raise OSError(errno.EIO, f"wireguard-go failed to start: run {program} -f {interface} to see why")
    # Its socket must stay as it is: with another owner or mode it ends.
    deadline = monotonic() + _START_S
    while device.read(interface) is None:
        if monotonic() > deadline:
            raise OSError(errno.EIO, f"wireguard-go is not responding: run {program} -f {interface} to see why")
        sleep(0.05)
