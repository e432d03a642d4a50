"""Nodes and the two networks between them, inside this machine's kernel: no root, and nothing is left behind.

Linux lets everybody be root of a user namespace, and make network namespaces in it. A node is such a namespace; a
network is a bridge with a wire to each node. All of it ends with the last process that is in it.
"""

from __future__ import annotations

import ctypes
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

# linux/sched.h
_NEWUSER, _NEWNET = 0x10000000, 0x40000000
# A network → its addresses, as node number N has them. In the middle, where broker and controller are, N is MIDDLE.
PREFIXES: Final = {"overlay": "100.64.0.", "backup": "10.88.0."}
SERVICE_PREFIX: Final = "10.99.0."
MIDDLE: Final = 254


class Wire(NamedTuple):
    network: str
    node: str


class Networks:
    """Made by moving this process into the middle of them. There is no way back: ask `obstacle` first."""

    def __init__(self, nodes: Sequence[str]) -> None:
        """Raises OSError."""
        from pyroute2 import IPRoute

        self._libc = ctypes.CDLL(None, use_errno=True)
        user, group = os.geteuid(), os.getegid()
        # Root needs no namespace of users, and in one it could not read what belongs to others.
        self._call("unshare", _NEWNET if user == 0 else _NEWNET | _NEWUSER)
        if user != 0:
            Path("/proc/self/setgroups").write_text("deny")
            Path("/proc/self/uid_map").write_text(f"0 {user} 1")
            Path("/proc/self/gid_map").write_text(f"0 {group} 1")
            # What a capability alone had opened to us is closed in here, and the nodes' Python may be there.
            os.stat(sys.executable)
        self._middle = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        self._nodes = {node: self._namespace() for node in nodes}
        self._wires: dict[Wire, int] = {}
        self._bridges: dict[str, int] = {}
        with _reasons(), IPRoute() as kernel:
            kernel.link("set", index=1, state="up")
            for network, prefix in PREFIXES.items():
                kernel.link("add", ifname=network, kind="bridge")
                (bridge,) = kernel.link_lookup(ifname=network)
                self._bridges[network] = bridge
                kernel.addr("add", index=bridge, address=f"{prefix}{MIDDLE}", prefixlen=24)
                kernel.link("set", index=bridge, state="up")
                for number, (node, namespace) in enumerate(self._nodes.items(), 1):
                    far = {"ifname": f"{network}0", "net_ns_fd": namespace}
                    kernel.link("add", ifname=f"{network}{number}", kind="veth", peer=far)
                    (wire,) = kernel.link_lookup(ifname=f"{network}{number}")
                    kernel.link("set", index=wire, state="up", master=bridge)
                    self._wires[Wire(network, node)] = wire
        for number, node in enumerate(nodes, 1):
            self._set_up(node, number)

    def _set_up(self, node: str, number: int) -> None:
        from pyroute2 import IPRoute

        with self.inside(node), _reasons(), IPRoute() as kernel:
            kernel.link("set", index=1, state="up")
            kernel.addr("add", index=1, address=f"{SERVICE_PREFIX}{number}", prefixlen=32)
            for network, prefix in PREFIXES.items():
                (wire,) = kernel.link_lookup(ifname=f"{network}0")
                kernel.addr("add", index=wire, address=f"{prefix}{number}", prefixlen=24)
                kernel.link("set", index=wire, state="up")
            with suppress(OSError):
                # Where the system is strict, what comes over the backup would be dropped.
                Path("/proc/sys/net/ipv4/conf/all/rp_filter").write_text("0")

    @contextmanager
    def inside(self, node: str) -> Iterator[None]:
        """What is started here runs on `node`."""
        self._call("setns", self._nodes[node], 0)
        try:
            yield
        finally:
            self._call("setns", self._middle, 0)

    def connect(self, network: str, node: str, *, connected: bool) -> None:
        """Cut a wire, or mend it. No interface goes down: packets just do not arrive any more."""
        from pyroute2 import IPRoute

        with _reasons(), IPRoute() as kernel:
            kernel.link(
                "set", index=self._wires[Wire(network, node)], master=self._bridges[network] if connected else 0
            )

    def _namespace(self) -> int:
        self._call("unshare", _NEWNET)
        try:
            return os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        finally:
            self._call("setns", self._middle, 0)

    def _call(self, name: str, *arguments: int) -> None:
        if getattr(self._libc, name)(*arguments) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))


@contextmanager
def _reasons() -> Iterator[None]:
    """The kernel's refusals, as the standard library has them."""
    from pyroute2 import NetlinkError

    try:
        yield
    except NetlinkError as error:
        raise OSError(error.code, os.strerror(error.code)) from None


def obstacle(nodes: Sequence[str]) -> str:
    """Why this system lets us build no networks; "" when it does. A child tries it."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        why = "unknown error"
        try:
            Networks(nodes)
            why = ""
        except OSError as error:
            why = error.strerror or str(error)
        finally:
            os.write(writer, why.encode())
            os._exit(0)
    os.close(writer)
    with os.fdopen(reader) as words:
        why = words.read()
    os.waitpid(child, 0)
    return why
