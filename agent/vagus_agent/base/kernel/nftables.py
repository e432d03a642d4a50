"""Builds nftables expressions, commits transactions and lists rules over raw netlink.

Calls block and may raise OSError.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterator
from math import inf
from typing import Final, NamedTuple

from vagus_agent.base.kernel import netlink, nfta
from vagus_agent.base.kernel.netlink import ACK, APPEND, CREATE, attribute, attributes, nested
from vagus_agent.config import Network

INET, IPV4, NETDEV, IPV6 = 1, 2, 5, 10
NEW_TABLE, DELETE_TABLE, NEW_CHAIN, DELETE_CHAIN, NEW_RULE, DELETE_RULE = 0, 2, 3, 5, 6, 8
# This is not a kernel command. `commit` sends it as NEW_RULE without the APPEND flag, so the kernel inserts the new
# rule before an existing rule.
INSERT_RULE: Final = -NEW_RULE
DROP, ACCEPT, JUMP, GOTO, RETURN = 0, 1, -3, -4, -5
OWN_TABLE_PREFIX: Final = "vagus-"
REGISTER: Final = 1
VERDICT_REGISTER: Final = 0
NETWORK_HEADER, TRANSPORT_HEADER = 1, 2
COUNTER_OBJECT: Final = 1
NETDEV_INGRESS: Final = 0
CT_STATE: Final = 0
SOURCE_NAT: Final = 0
INTERNET_CHECKSUM: Final = 1
# The flag that negates a `lookup` or a `limit`.
INVERTED: Final = 1
_INCREMENTAL: Final = 0
_EQUAL, _NOT_EQUAL, AT_MOST, AT_LEAST = 0, 1, 3, 5

_SUBSYSTEM, _BEGIN, _END = 10, 16, 17
_GET_TABLE, _GET_CHAIN, _GET_RULE, _GET_SET_ELEMENTS, _GET_GENERATION = 1, 4, 7, 13, 16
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
        _message(
            family, abs(command), _FLAGS.get(command, CREATE | APPEND) | (ACK if position == len(steps) else 0), body
        )
        for position, (command, body) in enumerate(steps, 1)
    )
    netlink.request(netlink.NETFILTER, begin, *messages, end)


def recreate_table(table: str) -> list[BatchStep]:
    return [(command, attribute(nfta.TABLE_NAME, table)) for command in (NEW_TABLE, DELETE_TABLE, NEW_TABLE)]


def filter_chain(table: str, chain: str, hook: int, priority: int) -> BatchStep:
    """Return the command that creates a chain on a hook. The chain accepts packets that none of its rules match."""
    position = nested(nfta.CHAIN_HOOK, u32(nfta.HOOK_HOOKNUM, hook), u32(nfta.HOOK_PRIORITY, priority))
    return NEW_CHAIN, attribute(nfta.CHAIN_TABLE, table) + attribute(nfta.CHAIN_NAME, chain) + position + attribute(
        nfta.CHAIN_TYPE, "filter"
    )


def table_handle(family: int, table: str) -> bytes:
    """Return the number that the kernel gave the table, or b"" if there is none. A replaced table gets a new number."""
    return _table(family, table).get(nfta.TABLE_HANDLE, b"")


def other_tables(family: int) -> list[str]:
    """Return the names of the family's tables, without vagus's own."""
    return [name for name in _table_names(family) if not name.startswith(OWN_TABLE_PREFIX)]


def own_tables() -> list[str]:
    """Return the names of vagus's tables in all families."""
    return [name for name in _table_names(socket.AF_UNSPEC) if name.startswith(OWN_TABLE_PREFIX)]


def _table_names(family: int) -> list[str]:
    return [table[nfta.TABLE_NAME].rstrip(b"\0").decode(errors="replace") for table in dump(family, _GET_TABLE)]


def is_dormant(family: int, table: str) -> bool:
    """Return whether the table exists, but has been turned off."""
    return bool(int.from_bytes(_table(family, table).get(nfta.TABLE_FLAGS, b"")) & _DORMANT)


def chain_names(family: int, table: str) -> list[str]:
    chains = (
        chain
        for chain in dump(family, _GET_CHAIN, attribute(nfta.CHAIN_TABLE, table))
        if chain[nfta.CHAIN_TABLE] == _name(table)
    )
    return [chain[nfta.CHAIN_NAME].rstrip(b"\0").decode(errors="replace") for chain in chains]


def remove_table(family: int, table: str) -> None:
    try:
        commit(family, (DELETE_TABLE, attribute(nfta.TABLE_NAME, table)))
    except OSError as error:
        if error.errno not in _ABSENT_ERRNOS:
            raise


def rules(family: int, table: str, chain: str = "") -> list[RawRule]:
    """Return the rules in evaluation order, or an empty list if the table or chain does not exist."""
    selector = attribute(nfta.RULE_TABLE, table) + (attribute(nfta.RULE_CHAIN, chain) if chain else b"")
    dumped = dump(family, _GET_RULE, selector)
    return [
        RawRule(
            fields[nfta.RULE_HANDLE],
            fields.get(nfta.RULE_EXPRESSIONS, b""),
            fields.get(nfta.RULE_USERDATA, b"")[2:-1].decode(errors="replace"),
        )
        for fields in dumped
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


def element_lists(family: int, table: str, name: str, max_bytes: int) -> list[bytes]:
    """Return a set's elements, as lists of attributes. Reading stops after about `max_bytes`."""
    selector = attribute(nfta.SET_ELEM_LIST_TABLE, table) + attribute(nfta.SET_ELEM_LIST_SET, name)
    batches = dump(family, _GET_SET_ELEMENTS, selector, max_bytes=max_bytes)
    return [batch.get(nfta.SET_ELEM_LIST_ELEMENTS, b"") for batch in batches]


def generation() -> int:
    """Return a number that changes whenever any program changes the ruleset."""
    try:
        [reply] = netlink.request(netlink.NETFILTER, _message(0, _GET_GENERATION, ACK, b""))
    except OSError as error:
        if error.errno not in _ABSENT_ERRNOS:
            raise
        return 0
    return int.from_bytes(dict(attributes(reply[4:]))[nfta.GEN_ID])


def rule(table: str, chain: str, expressions: bytes, comment: str = "") -> bytes:
    userdata = (
        attribute(nfta.RULE_USERDATA, bytes([0, len(comment) + 1]) + comment.encode() + b"\0") if comment else b""
    )
    return (
        attribute(nfta.RULE_TABLE, table)
        + attribute(nfta.RULE_CHAIN, chain)
        + nested(nfta.RULE_EXPRESSIONS, expressions)
        + userdata
    )


def meta(key: int, register: int = REGISTER) -> bytes:
    return expression("meta", u32(nfta.META_DREG, register), u32(nfta.META_KEY, key))


def payload(offset: int, length: int, header: int = NETWORK_HEADER, register: int = REGISTER) -> bytes:
    return expression(
        "payload",
        u32(nfta.PAYLOAD_DREG, register),
        u32(nfta.PAYLOAD_BASE, header),
        u32(nfta.PAYLOAD_OFFSET, offset),
        u32(nfta.PAYLOAD_LEN, length),
    )


def masked(mask: bytes, xor: bytes = b"") -> bytes:
    values = (
        nested(nfta.BITWISE_MASK, attribute(nfta.DATA_VALUE, mask)),
        nested(nfta.BITWISE_XOR, attribute(nfta.DATA_VALUE, xor or bytes(len(mask)))),
    )
    return expression(
        "bitwise",
        u32(nfta.BITWISE_SREG, REGISTER),
        u32(nfta.BITWISE_DREG, REGISTER),
        u32(nfta.BITWISE_LEN, len(mask)),
        *values,
    )


def equals(value: bytes, *, negated: bool = False) -> bytes:
    return compare(_NOT_EQUAL if negated else _EQUAL, value)


def compare(operator: int, value: bytes) -> bytes:
    """Compare the register with `value`, byte by byte. Numbers must therefore be big-endian."""
    return expression(
        "cmp",
        u32(nfta.CMP_SREG, REGISTER),
        u32(nfta.CMP_OP, operator),
        nested(nfta.CMP_DATA, attribute(nfta.DATA_VALUE, value)),
    )


def address_in(network: Network, *, source: bool, negated: bool = False) -> bytes:
    """Return expressions that match a source or destination address in `network`.

    The caller must make sure that the packet has the same address family as `network`.
    """
    mask = network.netmask.packed
    offset = (12 if network.version == 4 else 8) + (0 if source else len(mask))
    return payload(offset, len(mask)) + masked(mask) + equals(network.network_address.packed, negated=negated)


def load(value: bytes, register: int = REGISTER) -> bytes:
    return expression(
        "immediate", u32(nfta.IMMEDIATE_DREG, register), nested(nfta.IMMEDIATE_DATA, attribute(nfta.DATA_VALUE, value))
    )


def every_nth_packet(n: int) -> bytes:
    """Match one of every `n` packets that reach this expression."""
    return expression(
        "numgen", u32(nfta.NG_DREG, REGISTER), u32(nfta.NG_MODULUS, n), u32(nfta.NG_TYPE, _INCREMENTAL)
    ) + equals(bytes(4))


def count(counter: str) -> bytes:
    """Return an expression that adds the packet to a named counter."""
    return expression("objref", u32(nfta.OBJREF_IMM_TYPE, COUNTER_OBJECT), attribute(nfta.OBJREF_IMM_NAME, counter))


def verdict(code: int, chain: str = "") -> bytes:
    target = attribute(nfta.VERDICT_CHAIN, chain) if chain else b""
    return expression(
        "immediate",
        u32(nfta.IMMEDIATE_DREG, VERDICT_REGISTER),
        nested(nfta.IMMEDIATE_DATA, nested(nfta.DATA_VERDICT, u32(nfta.VERDICT_CODE, code), target)),
    )


def expression(name: str, *parts: bytes) -> bytes:
    return nested(nfta.LIST_ELEM, attribute(nfta.EXPR_NAME, name), nested(nfta.EXPR_DATA, *parts))


def parts(rule: RawRule, name: str) -> list[dict[int, bytes]]:
    """Find the expressions called `name` in `rule`, and return the attributes of each one."""
    return [data for expression_name, data in expressions(rule) if expression_name == name]


def expressions(rule: RawRule) -> Iterator[tuple[str, dict[int, bytes]]]:
    """Yield the name and the attributes of each of the rule's expressions."""
    for _, raw in attributes(rule.expressions):
        expression = dict(attributes(raw))
        yield expression[nfta.EXPR_NAME].rstrip(b"\0").decode(), dict(attributes(expression.get(nfta.EXPR_DATA, b"")))


def u32(kind: int, value: int) -> bytes:
    return attribute(kind, value.to_bytes(4, signed=True))


def u64(kind: int, value: int) -> bytes:
    return attribute(kind, value.to_bytes(8))


def _table(family: int, table: str) -> dict[int, bytes]:
    return next((found for found in dump(family, _GET_TABLE) if found[nfta.TABLE_NAME] == _name(table)), {})


def _name(text: str) -> bytes:
    return text.encode() + b"\0"


def _message(family: int, command: int, flags: int, body: bytes) -> bytes:
    return netlink.message(_SUBSYSTEM << 8 | command, flags, bytes([family, 0, 0, 0]), body)
