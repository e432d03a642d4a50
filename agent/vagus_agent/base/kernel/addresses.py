"""Waits until the node's service addresses exist. At boot, the agent may start before the addresses are added."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable, Sequence
from typing import Final

from vagus_agent.config import Address

# The netlink groups for IPv4 and IPv6 address changes, from linux/rtnetlink.h.
_RTMGRP_IFADDR: Final = 0x10 | 0x100


def missing_addresses(addresses: Sequence[Address]) -> list[Address]:
    """Return the addresses that cannot be used yet, because they are missing or still tentative (IPv6)."""
    return [address for address in addresses if _is_missing(address)]


def _is_missing(address: Address) -> bool:
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((str(address), 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL  # waiting would not fix any other error
    return False


async def wait_for_addresses(addresses: Sequence[Address], on_missing: Callable[[Sequence[Address]], None]) -> None:
    """Wait until all `addresses` exist.

    `on_missing` is called with the list of missing addresses, first at the start and then whenever that list changes.
    Raises OSError if the kernel does not provide address notifications.
    """
    loop = asyncio.get_running_loop()
    reported: list[Address] = []
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as notifications:
        notifications.setblocking(False)
        notifications.bind((0, _RTMGRP_IFADDR))
        while missing := missing_addresses(addresses):
            if missing != reported:
                reported = missing
                on_missing(missing)
            try:
                await loop.sock_recv(notifications, 65536)
            except OSError as error:
                if error.errno != errno.ENOBUFS:  # ENOBUFS means lost notifications, so just check again
                    raise
