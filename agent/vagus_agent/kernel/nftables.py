"""Builds nftables expressions, commits transactions and lists rules over raw netlink.

Calls block and may raise OSError. The plain numbers in this module identify netlink attributes. They come from the
enums in linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator
from math import inf
from typing import Final, NamedTuple

from vagus_agent.config import Network
from vagus_agent.kernel import netlink
from vagus_agent.kernel.netlink import ACK, APPEND, CREATE, attribute, attributes, nested

INET, IPV4, NETDEV, IPV6 = 1, 2, 5, 10
NEW_TABLE, DELETE_TABLE, NEW_CHAIN, DELETE_CHAIN, NEW_RULE, DELETE_RULE = 0, 2, 3, 5, 6, 8
# This is not a kernel command. `commit` sends it as NEW_RULE without the APPEND flag, so the kernel inserts the new
# rule before an existing rule.
INSERT_RULE: Final = -NEW_RULE
DROP, ACCEPT, JUMP, GOTO, RETURN = 0, 1, -3, -4, -5
REGISTER: Final = 1
NETWORK_HEADER, TRANSPORT_HEADER = 1, 2
COUNTER_OBJECT: Final = 1
_EQUAL, _NOT_EQUAL, AT_MOST, AT_LEAST = 0, 1, 3, 5

_SUBSYSTEM, _BEGIN, _END = 10, 16, 17
_GET_TABLE, _GET_CHAIN, _GET_RULE, _GET_GENERATION = 1, 4, 7, 16
_DORMANT: Final = 1
_FLAGS: Final = {DELETE_TABLE: 0, DELETE_CHAIN: 0, DELETE_RULE: 0, INSERT_RULE: CREATE}
# These errors mean that the object does not exist, or that this kernel does not support it.
_ABSENT_ERRNOS: Final = (errno.ENOENT, errno.EINVAL, errno.EOPNOTSUPP, errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT)

BatchStep = tuple[int, bytes]
# A chain's name, and the expressions of each of its rules.
ChainRules = tuple[str, list[bytes]]


class RawRule(NamedTuple):
    handle: bytes
    expressions: bytes
    comment: str


def commit(family: int, *steps: BatchStep) -> None:
    """Apply a list of nftables commands as one atomic transaction."""
    begin, end = (netlink.message(kind, 0, _SUBSYSTEM.to_bytes(4)) for kind in (_BEGIN, _END))
    messages = (
        _message(family, abs(command), _FLAGS.get(command, CREATE | APPEND) | ACK * (position == len(steps)), body)
        for position, (command, body) in enumerate(steps, 1)
    )
    netlink.request(netlink.NETFILTER, begin, *messages, end)


def recreate_table(table: str) -> list[BatchStep]:
    return [(command, attribute(1, table)) for command in (NEW_TABLE, DELETE_TABLE, NEW_TABLE)]


def filter_chain(table: str, chain: str, hook: int, priority: int) -> BatchStep:
    """Return the command that creates a chain on a hook. The chain accepts packets that none of its rules match."""
    position = nested(4, u32(1, hook), u32(2, priority))
    return NEW_CHAIN, attribute(1, table) + attribute(3, chain) + position + attribute(7, "filter")


def table_handle(family: int, table: str) -> bytes:
    """Return the number that the kernel gave the table, or b"" if there is none. A replaced table gets a new number."""
    return _table(family, table).get(4, b"")


def is_dormant(family: int, table: str) -> bool:
    """Return whether the table exists, but has been turned off."""
    return bool(int.from_bytes(_table(family, table).get(2, b"")) & _DORMANT)


def chain_names(family: int, table: str) -> list[str]:
    chains = (chain for chain in dump(family, _GET_CHAIN, attribute(1, table)) if chain[1] == _name(table))
    return [chain[3].rstrip(b"\0").decode(errors="replace") for chain in chains]


def remove_table(family: int, table: str) -> None:
    try:
        commit(family, (DELETE_TABLE, attribute(1, table)))
    except OSError as error:
        if error.errno not in _ABSENT_ERRNOS:
            raise


def rules(family: int, table: str, chain: str = "") -> list[RawRule]:
    """Return the rules in evaluation order, or an empty list if the table or chain does not exist."""
    selector = attribute(1, table) + (attribute(2, chain) if chain else b"")
    dumped = dump(family, _GET_RULE, selector)
    return [
        RawRule(fields[3], fields.get(4, b""), fields.get(7, b"")[2:-1].decode(errors="replace")) for fields in dumped
    ]


def dump(family: int, command: int, selector: bytes = b"", *, max_bytes: float = inf) -> list[dict[int, bytes]]:
    """Return the attributes of each object that a GET command lists, or nothing if the table does not exist."""
    try:
        replies = netlink.request(
            netlink.NETFILTER, _message(family, command, netlink.DUMP, selector), max_bytes=max_bytes
        )
    except OSError as error:
        if error.errno not in _ABSENT_ERRNOS:
            raise
        return []
    return [dict(attributes(reply[4:])) for reply in replies]


def generation() -> int:
    """Return a number that changes whenever any program changes the ruleset."""
    try:
        [reply] = netlink.request(netlink.NETFILTER, _message(0, _GET_GENERATION, ACK, b""))
    except OSError as error:
        if error.errno not in _ABSENT_ERRNOS:
            raise
        return 0
    return int.from_bytes(dict(attributes(reply[4:]))[1])


def rule(table: str, chain: str, expressions: bytes, comment: str = "") -> bytes:
    userdata = attribute(7, bytes([0, len(comment) + 1]) + comment.encode() + b"\0") if comment else b""
    return attribute(1, table) + attribute(2, chain) + nested(4, expressions) + userdata


def meta(key: int, register: int = REGISTER) -> bytes:
    return expression("meta", u32(1, register), u32(2, key))


def payload(offset: int, length: int, header: int = NETWORK_HEADER, register: int = REGISTER) -> bytes:
    return expression("payload", u32(1, register), u32(2, header), u32(3, offset), u32(4, length))


def masked(mask: bytes, xor: bytes = b"") -> bytes:
    values = nested(4, attribute(1, mask)), nested(5, attribute(1, xor or bytes(len(mask))))
    return expression("bitwise", u32(1, REGISTER), u32(2, REGISTER), u32(3, len(mask)), *values)


def equals(value: bytes, *, negated: bool = False) -> bytes:
    return compare(_NOT_EQUAL if negated else _EQUAL, value)


def compare(operator: int, value: bytes) -> bytes:
    """Compare the register with `value`, byte by byte. Numbers must therefore be big-endian."""
    return expression("cmp", u32(1, REGISTER), u32(2, operator), nested(3, attribute(1, value)))


def address_in(network: Network, *, source: bool, negated: bool = False) -> bytes:
    """Return expressions that match a source or destination address in `network`.

    The caller must make sure that the packet has the same address family as `network`.
    """
    mask = network.netmask.packed
    offset = (12 if network.version == 4 else 8) + (0 if source else len(mask))
    return payload(offset, len(mask)) + masked(mask) + equals(network.network_address.packed, negated=negated)


def load(value: bytes, register: int = REGISTER) -> bytes:
    return expression("immediate", u32(1, register), nested(2, attribute(1, value)))


def every_nth_packet(n: int) -> bytes:
    """Match one of every `n` packets that reach this expression."""
    return expression("numgen", u32(1, REGISTER), u32(2, n), u32(3, 0)) + equals(bytes(4))


def count(counter: str) -> bytes:
    """Return an expression that adds the packet to a named counter."""
    return expression("objref", u32(1, COUNTER_OBJECT), attribute(2, counter))


def verdict(code: int, chain: str = "") -> bytes:
    target = attribute(2, chain) if chain else b""
    return expression("immediate", u32(1, 0), nested(2, nested(2, u32(1, code), target)))


def expression(name: str, *parts: bytes) -> bytes:
    return nested(1, attribute(1, name), nested(2, *parts))


def parts(rule: RawRule, name: str) -> list[dict[int, bytes]]:
    """Find the expressions called `name` in `rule`, and return the attributes of each one."""
    return [data for expression_name, data in expressions(rule) if expression_name == name]


def expressions(rule: RawRule) -> Iterator[tuple[str, dict[int, bytes]]]:
    """Yield the name and the attributes of each of the rule's expressions."""
    for _, raw in attributes(rule.expressions):
        expression = dict(attributes(raw))
        yield expression[1].rstrip(b"\0").decode(), dict(attributes(expression.get(2, b"")))


def u32(kind: int, value: int) -> bytes:
    return attribute(kind, value.to_bytes(4, signed=True))


def u64(kind: int, value: int) -> bytes:
    return attribute(kind, value.to_bytes(8))


def _table(family: int, table: str) -> dict[int, bytes]:
    return next((found for found in dump(family, _GET_TABLE) if found[1] == _name(table)), {})


def _name(text: str) -> bytes:
    return text.encode() + b"\0"


def _message(family: int, command: int, flags: int, body: bytes) -> bytes:
    return netlink.message(_SUBSYSTEM << 8 | command, flags, bytes([family, 0, 0, 0]), body)
