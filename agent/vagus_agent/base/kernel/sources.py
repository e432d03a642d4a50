"""Asks the kernel which source address it would use."""

from __future__ import annotations

import socket
from functools import lru_cache
from ipaddress import ip_address
from typing import Final

from vagus_agent.base.kernel import netlink
from vagus_agent.config import Address

# The same few addresses occur in every ping, and parsing them costs more than the system calls.
parse_address: Final = lru_cache(maxsize=256)(ip_address)


def source_for(address: Address, mark: int) -> Address | None:
    """Return the source address that the kernel would use for a packet to `address` with the fwmark `mark`.

    Return None if there is no route. No packet is sent.
    """
    try:
        with socket.socket(netlink.FAMILIES[address.version], socket.SOCK_DGRAM) as lookup:
            lookup.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, mark)
            lookup.connect((str(address), 9))
            return parse_address(lookup.getsockname()[0])
    except OSError:
        return None
