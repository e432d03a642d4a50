"""Implements `vagus-agent tunnel up|down` for the paths that have a `tunnel` table in the settings.

`tunnel up` runs as root before the agent starts, and creates the WireGuard interfaces. The interfaces remain after the
agent stops. The running agent uses the same functions to repair the interfaces.
"""

from __future__ import annotations

import errno
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from ipaddress import ip_interface
from pathlib import Path
from time import monotonic, sleep
from typing import Final

from vagus_agent.base.kernel import interfaces, wireguard
from vagus_agent.base.kernel.entries import KEEP_OUT_PRIORITY
from vagus_agent.base.kernel.interfaces import InterfaceRepair
from vagus_agent.base.settings.wireguard_key import is_key
from vagus_agent.config import Config, PathConfig, TunnelConfig
from vagus_agent.failover.wireguard import relay
from vagus_runtime.settings import ConfigError, read_line
from vagus_runtime.text import trimmed

_LOCK_TIMEOUT_S: Final = 10.0
_START_TIMEOUT_S: Final = 5.0


def run(config: Config, action: str, echo: Callable[[str], None]) -> None:
    """Run `tunnel up` or `tunnel down`. Raises ConfigError, or OSError with a readable message."""
    if action == "up":
        _up(config, echo)
    else:
        _down(config, echo)


def _up(config: Config, echo: Callable[[str], None]) -> None:
    """Create missing interfaces and update existing ones to match the settings. Raises ConfigError and OSError."""
    for path, tunnel in _tunnels(config):
        with locked(path.interface):
            configure(path.interface, read_key(tunnel), tunnel.port, config.steering.mark)
            for repair in repairs(path, tunnel):
                try:
                    repair.apply()
                except OSError as error:
                    raise OSError(error.errno, f"{repair.description}: {error.strerror}") from None
        echo(f"{path.interface}: up, with {' and '.join(map(str, tunnel.addresses))}, UDP port {tunnel.port}")


def _down(config: Config, echo: Callable[[str], None]) -> None:
    """Remove the interfaces, the relay, and the rules that keep Tailscale out of the tunnels.

    Anything that is already gone is ignored.
    """
    for path, tunnel in _tunnels(config):
        with locked(path.interface):
            for address in _addresses(path, tunnel):
                interfaces.remove_keep_out(address.network)
            if (link := interfaces.read_link(path.interface)) is not None:
                interfaces.remove_link(link.ifindex)
        relay.remove(path.interface)
        echo(f"{path.interface}: removed")


@contextmanager
def locked(interface: str) -> Iterator[None]:
    """Lock the interface, so that the agent does not repair the interface in the middle of a `tunnel down`.

    To take the lock, a process binds an abstract Unix socket with a fixed name. Any local user could bind that name and
    never release it. After `_LOCK_TIMEOUT_S`, we therefore continue without the lock.
    """
    with socket.socket(socket.AF_UNIX) as lock:
        deadline = monotonic() + _LOCK_TIMEOUT_S
        while monotonic() < deadline:
            with suppress(OSError):
                lock.bind(f"\0vagus-tunnel/{interface}")
                break
            sleep(0.05)
        yield


def was_deleted(path: PathConfig, tunnel: TunnelConfig) -> bool:
    """Return whether something other than `tunnel down` deleted the interface.

    `tunnel down` also removes the rules that keep Tailscale out of the tunnel. If the interface is gone but these rules
    still exist, another program deleted the interface.
    """
    return interfaces.read_link(path.interface) is None and any(
        interfaces.has_keep_out(a.network) for a in _addresses(path, tunnel)
    )


def read_key(tunnel: TunnelConfig) -> str:
    key = trimmed(read_line(Path(tunnel.key_file), secret=True))
    if not is_key(key):
        raise ConfigError([f"{tunnel.key_file}: not a WireGuard private key; generate one with `wg genkey`"])
    return key


def configure(interface: str, key: str, port: int, mark: int) -> None:
    """Set the interface's key, port and mark, creating the interface if it is missing."""
    if (link := interfaces.read_link(interface)) is None:
        _create(interface)
    elif link.kind == b"tun" and not link.up and wireguard.read(interface) is None:
        # vagus-nftables.service has created this placeholder, so that a saved firewall loads.
        interfaces.remove_link(link.ifindex)
        _create(interface)
    wireguard.configure(interface, key, port, mark)


def repairs(path: PathConfig, tunnel: TunnelConfig) -> Iterator[InterfaceRepair]:
    """Yield the repairs that an existing interface needs, in the order in which to apply them."""
    name = path.interface
    if (link := interfaces.read_link(name)) is None:
        return
    if link.mtu != tunnel.mtu:
        yield InterfaceRepair(f"MTU {tunnel.mtu} of {name}", partial(interfaces.set_mtu, link.ifindex, tunnel.mtu))
    present = interfaces.addresses(link.ifindex)
    for address in _addresses(path, tunnel):
        # Add the rule that keeps Tailscale out of the tunnel before adding the address. Otherwise Tailscale would start
        # using the tunnel, and both networks would fail together.
        if not interfaces.has_keep_out(address.network):
            yield InterfaceRepair(
                f"rule {KEEP_OUT_PRIORITY} to {address.network}", partial(interfaces.add_keep_out, address.network)
            )
        # An IPv6 address counts as present even if its prefix length differs. The kernel would refuse to add the same
        # address with a second prefix length.
        if not any(
            existing == address or (existing.version == 6 and existing.ip == address.ip) for existing in present
        ):
            yield InterfaceRepair(
                f"address {address} on {name}", partial(interfaces.add_address, link.ifindex, address)
            )
    if not link.up:
        yield InterfaceRepair(f"state up of {name}", partial(interfaces.bring_up, link.ifindex))


def _tunnels(config: Config) -> Iterator[tuple[PathConfig, TunnelConfig]]:
    tunnels = [(path, path.tunnel) for path in config.paths if path.tunnel is not None]
    if not tunnels:
        raise ConfigError(["no path in this node's settings has a `tunnel` table, so vagus manages no interface"])
    yield from tunnels


def _addresses(path: PathConfig, tunnel: TunnelConfig) -> Iterator[interfaces.InterfaceAddress]:
    for address in tunnel.addresses:
        length = next(network.prefixlen for network in path.networks if address in network)
        yield ip_interface(f"{address}/{length}")


def _create(interface: str) -> None:
    """Create a kernel WireGuard interface.

    If the kernel has no WireGuard, as in many containers, start wireguard-go instead.
    """
    try:
        interfaces.add_link(interface, "wireguard")
        return
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise OSError(error.errno, f"{interface}: {error.strerror}") from None
    if not Path("/dev/net/tun").exists():
        raise OSError(errno.ENODEV, "this kernel has no WireGuard, and wireguard-go needs /dev/net/tun")
    # Discard wireguard-go's output, because it keeps running in the background and would hold our pipes open.
    program, quiet = "wireguard-go", subprocess.DEVNULL
    try:
        failed = subprocess.call([program, interface], stdin=quiet, stdout=quiet, stderr=quiet, start_new_session=True)
    except FileNotFoundError:
        raise OSError(errno.EOPNOTSUPP, "this kernel has no WireGuard: sudo apt-get install wireguard-go") from None
    if failed:
        raise OSError(errno.EIO, f"wireguard-go failed to start: run {program} -f {interface} to see why")
    # Wait for wireguard-go's socket. Do not change the socket's owner or mode, because wireguard-go then exits.
    deadline = monotonic() + _START_TIMEOUT_S
    while wireguard.read(interface) is None:
        if monotonic() > deadline:
            raise OSError(errno.EIO, f"wireguard-go is not responding: run {program} -f {interface} to see why")
        sleep(0.05)
    # Debian 13's wireguard-go sends packets in batches, which the kernel refuses to fragment. On a line with a small
    # MTU, TCP would then stall although the agent's probes get through.
    interfaces.disable_batches(socket.if_nametoindex(interface))
