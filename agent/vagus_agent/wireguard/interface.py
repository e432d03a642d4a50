"""`vagus-agent tunnel up|down`: the WireGuard interfaces of the paths that have a table `tunnel`. Root runs it before
the agent starts; the interface stays when the agent ends."""

from __future__ import annotations

import errno
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from ipaddress import ip_interface
from pathlib import Path as File
from time import monotonic, sleep
from typing import Any, Final

from vagus_agent.config import Config, Path, Tunnel
from vagus_agent.wireguard import device, peers, relay
from vagus_runtime.settings import ConfigError, read_line
from vagus_runtime.text import trimmed

# Tailscale's own packets stay out of the tunnel, or both networks would fail together. Behind the agent's rule, before
# Tailscale's.
_KEEP_OUT: Final = {"priority": 5190, "fwmark": 0x80000, "fwmask": 0xFF0000, "action": "prohibit"}
_FAMILIES: Final = {4: 2, 6: 10}
_START_S: Final = 5.0


def run(config: Config, action: str, say: Callable[[str], None]) -> None:
    """Raises ConfigError, and OSError in words."""
    if action == "up":
        _up(config, say)
    else:
        _down(config, say)


def _up(config: Config, say: Callable[[str], None]) -> None:
    """Make what is missing; what is there is changed to what the settings say. Raises ConfigError and OSError."""
    from pyroute2 import IPRoute

    for path, tunnel in _tunnels(config):
        key = trimmed(read_line(File(tunnel.key_file), secret=True))
        if not peers.is_key(key):
            raise ConfigError([f"{tunnel.key_file}: not a WireGuard private key; `wg genkey` prints one"])
        with IPRoute() as kernel:
            if not kernel.link_lookup(ifname=path.interface):
                _make(kernel, path.interface)
            device.configure(path.interface, key, tunnel.port, config.steering.mark)
            index = kernel.link_lookup(ifname=path.interface)[0]
            for address in tunnel.addresses:
                length = next(network.prefixlen for network in path.networks if address in network)
                kernel.addr("replace", index=index, address=str(address), prefixlen=length)
            kernel.link("set", index=index, mtu=tunnel.mtu, state="up")
            for family, network in _networks(path, tunnel):
                _rule(kernel, "add", family, network, but=errno.EEXIST)
        say(f"{path.interface}: up, with {' and '.join(map(str, tunnel.addresses))}, UDP port {tunnel.port}")


def _down(config: Config, say: Callable[[str], None]) -> None:
    """Remove the interfaces, the rules and the relay. Removing what is already gone is no error."""
    from pyroute2 import IPRoute

    for path, tunnel in _tunnels(config):
        with IPRoute() as kernel:
            for family, network in _networks(path, tunnel):
                _rule(kernel, "del", family, network, but=errno.ENOENT)
            for index in kernel.link_lookup(ifname=path.interface):
                kernel.link("del", index=index)
        relay.remove(path.interface)
        say(f"{path.interface}: removed")


def _tunnels(config: Config) -> Iterator[tuple[Path, Tunnel]]:
    found = [(path, path.tunnel) for path in config.paths if path.tunnel is not None]
    if not found:
        raise ConfigError(["no path in this node's settings has a table `tunnel`: its interfaces are made elsewhere"])
    yield from found


def _networks(path: Path, tunnel: Tunnel) -> list[tuple[int, str]]:
    """Family and network of each address, for the rules."""
    found = []
    for address in tunnel.addresses:
        length = next(network.prefixlen for network in path.networks if address in network)
        found.append((_FAMILIES[address.version], str(ip_interface(f"{address}/{length}").network)))
    return found


def _make(kernel: Any, interface: str) -> None:
    """The kernel's, or wireguard-go's where the kernel has none, as in many containers."""
    from pyroute2.netlink.exceptions import NetlinkError

    try:
        kernel.link("add", ifname=interface, kind="wireguard")
        return
    except NetlinkError as error:
        if error.code != errno.EOPNOTSUPP:
            raise OSError(error.code, f"{interface}: {os.strerror(error.code)}") from None
    program = shutil.which("wireguard-go")
    if program is None:
        raise OSError(errno.EOPNOTSUPP, "this kernel has no WireGuard: apt-get install wireguard-go")
    # It goes on in the background, and would hold our pipes open.
    quiet = subprocess.DEVNULL
    if subprocess.run([program, interface], check=False, stdin=quiet, stdout=quiet, stderr=quiet).returncode != 0:
        raise OSError(errno.EIO, f"wireguard-go does not start: run {program} -f {interface} to see why")
    # Its socket must stay as it is: with another owner or mode it ends.
    deadline = monotonic() + _START_S
    while device.read(interface) is None:
        if monotonic() > deadline:
            raise OSError(errno.EIO, f"wireguard-go does not answer: run {program} -f {interface} to see why")
        sleep(0.05)


def _rule(kernel: Any, action: str, family: int, network: str, *, but: int) -> None:
    """`but`: the error that is none."""
    from pyroute2.netlink.exceptions import NetlinkError

    try:
        kernel.rule(action, family=family, dst=network, **_KEEP_OUT)
    except NetlinkError as error:
        if error.code != but:
            raise OSError(error.code, f"rule to {network}: {os.strerror(error.code)}") from None
