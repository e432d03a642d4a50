"""Watches the host's nftables rules for all parts of the agent, over one socket.

A firewall reload removes vagus' tables, or brings back outdated ones from a file. A table is therefore watched even
while its feature is off.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable, Mapping
from typing import Final

from vagus_agent.base.kernel import netlink
from vagus_agent.base.schedule import periods, ticks

# The multicast group NFNLGRP_NFTABLES from linux/netfilter/nfnetlink.h.
_NFTABLES_GROUP: Final = 1 << 6
# The name that matches every table and chain.
ANY: Final = ""
# These errors mean that the agent cannot have any table. It then retries rarely, because an attempt may start modprobe.
_UNAVAILABLE: Final = (errno.EPERM, errno.EPROTONOSUPPORT)
_UNAVAILABLE_RETRY_S: Final = 600.0


async def watch_firewall(callbacks: Mapping[str, Callable[[], None]]) -> None:
    """Call a callback whenever the table or chain with its name may have changed. Runs until cancelled.

    All callbacks are called once at the start, and again whenever notifications may have been lost.
    """
    loop = asyncio.get_running_loop()
    while True:
        try:
            with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, netlink.NETFILTER) as notices:
                notices.setblocking(False)
                notices.bind((0, _NFTABLES_GROUP))
                for callback in callbacks.values():
                    callback()
                while True:
                    notice = await loop.sock_recv(notices, 65536)
                    for name, callback in callbacks.items():
                        if name.encode() in notice:
                            callback()
                    # kube-proxy can change thousands of rules at once. Let other tasks run between the notifications,
                    # so that link probes are not delayed.
                    await asyncio.sleep(0)
        except OSError as error:
            if error.errno in _UNAVAILABLE:
                await ticks.sleep(_UNAVAILABLE_RETRY_S)
            elif error.errno != errno.ENOBUFS:
                for callback in callbacks.values():
                    callback()
                await ticks.sleep(periods.RESUBSCRIBE_S)
