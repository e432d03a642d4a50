"""Implements `ip rule show`, `add` and `del` with pyroute2's rule messages.

The messages travel over a socket from `route_socket.open_socket`, so the functions work both in the event loop and in a
thread. pyroute2's own sockets work in only one of the two. Every function may raise OSError.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_network
from typing import Any, Final

from vagus_agent.base.kernel import netlink, route_socket
from vagus_agent.base.kernel.entries import Rule

# Constants from linux/rtnetlink.h and linux/fib_rules.h.
_RTM_NEWRULE, _RTM_DELRULE, _RTM_GETRULE = 32, 33, 34
_RULE_HEADER_BYTES: Final = 12
_FIB_RULE_INVERT: Final = 2
_RULE_ACTIONS: Final = {1: "lookup", 2: "goto", 3: "nop", 6: "blackhole", 7: "unreachable", 8: "prohibit"}
_ACTION_NUMBERS: Final = {action: number for number, action in _RULE_ACTIONS.items()}
# Rule conditions other than the mark, named as in `ip rule`.
_SELECTORS: Final = {
    "FRA_SRC": "from",
    "FRA_DST": "to",
    "FRA_IIFNAME": "iif",
    "FRA_OIFNAME": "oif",
    "FRA_UID_RANGE": "uidrange",
    "FRA_IP_PROTO": "ipproto",
    "FRA_SPORT_RANGE": "sport",
    "FRA_DPORT_RANGE": "dport",
    "FRA_TUN_ID": "tun_id",
    "FRA_L3MDEV": "l3mdev",
}


def show(kernel: socket.socket) -> list[Rule]:
    """List the IPv4 and IPv6 rules of all programs."""
    bodies = route_socket.dump(kernel, _RTM_GETRULE, bytes(_RULE_HEADER_BYTES))
    # The first byte is the address family. Multicast routing has rules too, under other families.
    return [_decode(body) for body in bodies if body[0] in netlink.FAMILIES.values()]


def tables_in_use(kernel: socket.socket) -> set[tuple[int, int]]:
    """Return the IP version and the table of each rule that applies to every source address.

    This reads only the headers, which is much cheaper than decoding the rules. Every table above 255 appears as 252.
    """
    versions: dict[int, int] = {family: version for version, family in netlink.FAMILIES.items()}
    headers = (body[:5] for body in route_socket.dump(kernel, _RTM_GETRULE, bytes(_RULE_HEADER_BYTES)))
    return {(versions[family], table) for family, _, source, _, table in headers if family in versions and not source}


def add(kernel: socket.socket, rule: Rule) -> None:
    """Add a rule, unless it already exists."""
    with suppress(FileExistsError):
        route_socket.request(kernel, _RTM_NEWRULE, netlink.ACK | netlink.CREATE | netlink.EXCLUSIVE, _encode(rule))


def delete(kernel: socket.socket, rule: Rule) -> None:
    """Delete a rule, if it exists."""
    with suppress(FileNotFoundError):
        route_socket.request(kernel, _RTM_DELRULE, netlink.ACK, _encode(rule))


def _rule_message(data: bytes | None = None) -> Any:
    from pyroute2.netlink.rtnl.fibmsg import fibmsg

    return fibmsg(data)


# Decoding is slow, and the agent reads the same rules at every check.
@lru_cache(maxsize=256)
def _decode(body: bytes) -> Rule:
    message = _rule_message(netlink.message(_RTM_NEWRULE, 0, body))
    message.decode()
    attributes = dict(message["attrs"])
    lengths = {"FRA_SRC": message["src_len"], "FRA_DST": message["dst_len"]}
    selector = [
        f"{keyword} {attributes[name]}{f'/{lengths[name]}' if name in lengths else ''}"
        for name, keyword in _SELECTORS.items()
        if name in attributes
    ]
    if message["tos"]:
        selector.append(f"tos {message['tos']}")
    if suppresses := attributes.get("FRA_SUPPRESS_PREFIXLEN", 0xFFFFFFFF) != 0xFFFFFFFF:
        selector.append(f"suppress_prefixlength {attributes['FRA_SUPPRESS_PREFIXLEN']}")
    mark = attributes.get("FRA_FWMARK", 0)
    return Rule(
        family=4 if message["family"] == socket.AF_INET else 6,
        priority=attributes.get("FRA_PRIORITY", 0),
        table=attributes.get("FRA_TABLE", message["table"]),
        mark=mark,
        mask=attributes.get("FRA_FWMASK", 0xFFFFFFFF if mark else 0),
        inverted=bool(message["flags"] & _FIB_RULE_INVERT),
        protocol=attributes.get("FRA_PROTOCOL", 0),
        selector=" ".join(selector),
        action=_RULE_ACTIONS.get(message["action"], f"action {message['action']}"),
        destination=f"{attributes['FRA_DST']}/{message['dst_len']}" if "FRA_DST" in attributes else "",
        source=f"{attributes['FRA_SRC']}/{message['src_len']}" if "FRA_SRC" in attributes else "",
        ip_protocol=attributes.get("FRA_IP_PROTO", 0),
        suppresses=suppresses,
    )


def _encode(rule: Rule) -> bytes:
    message = _rule_message()
    message["family"], message["action"] = netlink.FAMILIES[rule.family], _ACTION_NUMBERS[rule.action]
    message["flags"] = _FIB_RULE_INVERT if rule.inverted else 0
    attributes: dict[str, int | str] = {
        "FRA_PRIORITY": rule.priority,
        "FRA_TABLE": rule.table,
        "FRA_PROTOCOL": rule.protocol,
    }
    if rule.mask:
        attributes |= {"FRA_FWMARK": rule.mark, "FRA_FWMASK": rule.mask}
    if rule.ip_protocol:
        attributes["FRA_IP_PROTO"] = rule.ip_protocol
    for name, length, prefix in (("FRA_SRC", "src_len", rule.source), ("FRA_DST", "dst_len", rule.destination)):
        if prefix:
            attributes[name], message[length] = prefix.partition("/")[0], ip_network(prefix, strict=False).prefixlen
    message["attrs"] = list(attributes.items())
    message.encode()
    return next(netlink.parse(bytes(message.data))).body
