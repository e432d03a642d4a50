"""Accesses the kernel's connection tracking over netlink. All calls block, so run them in a thread."""

from __future__ import annotations

import errno
import socket
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ipaddress import ip_address
from typing import Any, Final

from vagus_agent.config import Address
from vagus_agent.kernel.entries import NatEntry


class ConntrackError(Exception):
    """A conntrack operation failed. The message gives the reason."""


# The source NAT status bit, from linux/netfilter/nf_conntrack_common.h.
_IPS_SRC_NAT: Final = 1 << 4
_FAMILIES: Final = ((socket.AF_INET, "CTA_IP_V4"), (socket.AF_INET6, "CTA_IP_V6"))
_REASONS: Final = {
    errno.EPERM: "not permitted: needs CAP_NET_ADMIN",
    # nfnetlink returns EINVAL if the conntrack subsystem is missing.
    **dict.fromkeys(
        (errno.EINVAL, errno.EOPNOTSUPP, errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT),
        "this kernel has no nf_conntrack_netlink",
    ),
}


def check() -> None:
    """Raise ConntrackError if conntrack entries cannot be deleted on this machine."""
    with _open_table(socket.AF_INET) as table:
        table.count()


def flush(peer_of: Callable[[NatEntry], str]) -> Counter[str]:
    """Delete selected conntrack entries of connections that use source NAT.

    `peer_of` is called for each such entry. It returns a peer's name to delete the entry, or "" to keep the entry.
    Return the number of deleted entries for each peer. Raises ConntrackError.
    """
    deleted: Counter[str] = Counter()
    for family, prefix in _FAMILIES:
        with _open_table(family) as table:
            # Check the source NAT bit here too, because kernels older than 5.15 ignore the filter and return all
            # entries.
            stale = [
                (owner, entry)
                for entry in table.dump(status=_IPS_SRC_NAT, status_mask=_IPS_SRC_NAT)
                if entry.get_attr("CTA_STATUS") & _IPS_SRC_NAT and (owner := peer_of(_to_nat_entry(entry, prefix)))
            ]
            for owner, entry in stale:
                deleted[owner] += _delete(table, entry)
    return deleted


def _to_nat_entry(entry: Any, prefix: str) -> NatEntry:
    def address_of(direction: str, which: str) -> Address:
        addresses = entry.get_attr(f"CTA_TUPLE_{direction}").get_attr("CTA_TUPLE_IP")
        return ip_address(addresses.get_attr(f"{prefix}_{which}"))

    return NatEntry(
        source=address_of("ORIG", "SRC"), translated=address_of("REPLY", "DST"), target=address_of("REPLY", "SRC")
    )


def _delete(table: Any, entry: Any) -> int:
    """Delete a conntrack entry, and return the number of deleted entries: 0 if the entry was already gone, else 1."""
    from pyroute2.netlink.exceptions import NetlinkError

    zone = entry.get_attr("CTA_ZONE")
    zone_filter = {} if zone is None else {"zone": zone}
    try:
        table.entry("del", tuple_orig=entry.get_attr("CTA_TUPLE_ORIG"), id=entry.get_attr("CTA_ID"), **zone_filter)
    except NetlinkError as error:
        if error.code != errno.ENOENT:
            raise
        return 0
    return 1


@contextmanager
def _open_table(family: int) -> Iterator[Any]:
    from pyroute2 import NFCTSocket
    from pyroute2.netlink.exceptions import NetlinkError

    try:
        with NFCTSocket(nfgen_family=family) as table:
            yield table
    except (NetlinkError, OSError) as error:
        code = error.code if isinstance(error, NetlinkError) else error.errno
        raise ConntrackError(_REASONS.get(code or 0, str(error))) from error
