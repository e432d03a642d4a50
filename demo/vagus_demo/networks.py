"""Builds the demo's nodes and their two networks from Linux namespaces, without root.

Any user can be root in a user namespace and create network namespaces there. Each node is a network namespace, and each
network is a bridge with a veth pair to every node. The kernel removes all of it when the last process inside exits.
"""

from __future__ import annotations

import ctypes
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

# CLONE_NEWUSER and CLONE_NEWNET from linux/sched.h.
_NEWUSER, _NEWNET = 0x10000000, 0x40000000
# The first three bytes of each network's addresses. The last byte is the node's number, or `HUB_HOST` for the central
# namespace, where the broker and the controller run.
PREFIXES: Final = {"tailscale": "100.64.0.", "backup": "10.88.0."}
SERVICE_PREFIX: Final = "10.99.0."
HUB_HOST: Final = 254


class Attachment(NamedTuple):
    network: str
    node: str


class Networks:
    """The demo's networks. Creating an instance moves this process into a new network namespace, for good.

    Call `obstacle()` first: it checks in a child process whether the networks can be built.
    """

    def __init__(self, nodes: Sequence[str]) -> None:
        """Create the namespaces, bridges and veth pairs. Raises OSError."""
        from pyroute2 import IPRoute

        self._libc = ctypes.CDLL(None, use_errno=True)
        user, group = os.geteuid(), os.getegid()
        # Create a user namespace only for ordinary users. Root does not need one, and inside a user namespace root
        # could no longer read other users' files.
        self._call("unshare", _NEWNET if user == 0 else _NEWNET | _NEWUSER)
        if user != 0:
            Path("/proc/self/setgroups").write_text("deny")
            Path("/proc/self/uid_map").write_text(f"0 {user} 1")
            Path("/proc/self/gid_map").write_text(f"0 {group} 1")
            # Check that this process can still reach the Python executable. The access may have depended on a Linux
            # capability that has no effect inside the user namespace.
            os.stat(sys.executable)
        self._hub_namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        self._nodes = {node: self._create_namespace() for node in nodes}
        self._veths: dict[Attachment, int] = {}
        self._bridges: dict[str, int] = {}
        with _netlink_errors(), IPRoute() as kernel:
            kernel.link("set", index=1, state="up")
            for network, prefix in PREFIXES.items():
                kernel.link("add", ifname=network, kind="bridge")
                (bridge,) = kernel.link_lookup(ifname=network)
                self._bridges[network] = bridge
                kernel.addr("add", index=bridge, address=f"{prefix}{HUB_HOST}", prefixlen=24)
                kernel.link("set", index=bridge, state="up")
                for number, (node, namespace) in enumerate(self._nodes.items(), 1):
                    peer = {"ifname": f"{network}0", "net_ns_fd": namespace}
                    kernel.link("add", ifname=f"{network}{number}", kind="veth", peer=peer)
                    (veth,) = kernel.link_lookup(ifname=f"{network}{number}")
                    kernel.link("set", index=veth, state="up", master=bridge)
                    self._veths[Attachment(network, node)] = veth
        for number, node in enumerate(nodes, 1):
            self._set_up(node, number)

    def _set_up(self, node: str, number: int) -> None:
        from pyroute2 import IPRoute

        with self.inside(node), _netlink_errors(), IPRoute() as kernel:
            kernel.link("set", index=1, state="up")
            kernel.addr("add", index=1, address=f"{SERVICE_PREFIX}{number}", prefixlen=32)
            for network, prefix in PREFIXES.items():
                (veth,) = kernel.link_lookup(ifname=f"{network}0")
                kernel.addr("add", index=veth, address=f"{prefix}{number}", prefixlen=24)
                kernel.link("set", index=veth, state="up")
            with suppress(OSError):
                # Strict reverse path filtering would drop packets that arrive over the backup.
                Path("/proc/sys/net/ipv4/conf/all/rp_filter").write_text("0")

    @contextmanager
    def inside(self, node: str) -> Iterator[None]:
        """Enter the network namespace of `node`, so that processes started in this block run on that node."""
        self._call("setns", self._nodes[node], 0)
        try:
            yield
        finally:
            self._call("setns", self._hub_namespace, 0)

    def connect(self, network: str, node: str, *, connected: bool) -> None:
        """Connect a node to a network, or disconnect it. The interfaces stay up, so packets are dropped silently."""
        from pyroute2 import IPRoute

        with _netlink_errors(), IPRoute() as kernel:
            kernel.link(
                "set", index=self._veths[Attachment(network, node)], master=self._bridges[network] if connected else 0
            )

    def _create_namespace(self) -> int:
        self._call("unshare", _NEWNET)
        try:
            return os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        finally:
            self._call("setns", self._hub_namespace, 0)

    def _call(self, name: str, *arguments: int) -> None:
        if getattr(self._libc, name)(*arguments) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))


@contextmanager
def _netlink_errors() -> Iterator[None]:
    """Convert pyroute2's NetlinkError to OSError."""
    from pyroute2 import NetlinkError

    try:
        yield
    except NetlinkError as error:
        raise OSError(error.code, os.strerror(error.code)) from None


def obstacle(nodes: Sequence[str]) -> str:
    """Try to build the networks in a child process. Return the error message, or "" if it works."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        reason = "unknown error"
        try:
            Networks(nodes)
            reason = ""
        except OSError as error:
            reason = error.strerror or str(error)
        finally:
            os.write(writer, reason.encode())
            os._exit(0)
    os.close(writer)
    with os.fdopen(reader) as pipe:
        reason = pipe.read()
    os.waitpid(child, 0)
    return reason
