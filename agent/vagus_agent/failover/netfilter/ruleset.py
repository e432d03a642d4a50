"""Reads the kernel's nftables rules over netlink and decodes them for `trace`.

Calls block and may raise OSError.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from vagus_agent.base.kernel import nfta
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.netlink import attributes
from vagus_agent.failover.netfilter.trace import (
    INTERFACE_NAME_BYTES,
    Action,
    ChainRule,
    Condition,
    Field,
    Hook,
    Range,
    host_order,
)

_GET_CHAIN: Final = 4
_PREROUTING, _INPUT, _FORWARD, _OUTPUT, _POSTROUTING = range(5)
_FAMILY_NAMES: Final = {nft.INET: "inet", nft.IPV4: "ip", nft.IPV6: "ip6"}
# The maximum size of an nftables set that the agent reads. Larger sets are usually block lists, and reading one would
# exceed the agent's memory limit. The contents of a larger set count as unknown.
_MAX_SET_BYTES: Final = 64 * 1024
_INTERVAL_END: Final = 1
_FIRST_ATTRIBUTE: Final = 1

# Maps the number of each nftables `meta` key to the packet field that it loads, and to the field's size in bytes.
_META: Final = {
    3: (Field.MARK, 4),
    4: (Field.IN_INDEX, 4),
    5: (Field.OUT_INDEX, 4),
    6: (Field.IN_INTERFACE, INTERFACE_NAME_BYTES),
    7: (Field.OUT_INTERFACE, INTERFACE_NAME_BYTES),
    15: (Field.FAMILY, 1),
    16: (Field.PROTOCOL, 1),
}
# The IP header fields for each IP version, as (field, offset, size in bytes).
_HEADER: Final = {
    4: ((Field.PROTOCOL, 9, 1), (Field.SOURCE, 12, 4), (Field.DESTINATION, 16, 4)),
    6: ((Field.PROTOCOL, 6, 1), (Field.SOURCE, 8, 16), (Field.DESTINATION, 24, 16)),
}
_PORTS: Final = ((Field.SOURCE_PORT, 0, 2), (Field.DESTINATION_PORT, 2, 2))
_TRANSPORT: Final = (*_PORTS, (Field.TCP_FLAGS, 13, 1))
_VERDICTS: Final = {0: Action.DROP, 1: Action.ACCEPT, -3: Action.JUMP, -4: Action.GOTO, -5: Action.RETURN}
_STATEMENTS: Final = {"masq": Action.MASQUERADE, "nat": Action.SNAT, "reject": Action.DROP}
_IPTABLES_TARGETS: Final = {"MASQUERADE": Action.MASQUERADE, "SNAT": Action.SNAT, "REJECT": Action.DROP}
# These nftables expressions depend on rates or counts, so we cannot predict whether they match a packet.
_OTHER_MATCHES: Final = ("limit", "quota", "connlimit")
_UNKNOWN: Final = Condition(Field.UNKNOWN)
# The three fields that we need from struct xt_conntrack_mtinfo2 or xt_conntrack_mtinfo3: the match flags, the inverted
# flags and the state mask.
_CONNTRACK_MATCH: Final = struct.Struct("=146xHHH")
_MATCH_STATE, _STATE_ALIAS, _PLAIN_STATES = 1, 1 << 13, 0x0F
# struct xt_tcp and xt_udp start with the ranges of source and destination ports. Flags follow.
_PORT_RANGES: Final = struct.Struct("=4H")
# The rest of struct xt_tcp: an option, the flags to examine, their values, and the inversions.
_TCP_MATCH: Final = struct.Struct("=8x4B")
_INVERTED_FLAGS: Final = 4
# struct xt_multiport_v1: which port to compare, the count, the ports, whether each starts a range, and the inversion.
_MULTIPORT: Final = struct.Struct("=BB30s15sB")

_Attributes = dict[int, bytes]


class Ruleset(NamedTuple):
    """The base chains that see forwarded packets of one IP version, in the order in which they run."""

    forward: tuple[Hook, ...] = ()
    source_nat: tuple[Hook, ...] = ()


class _Register(NamedTuple):
    """A packet field that a rule has loaded into a register.

    The loaded bytes start `offset` bytes into a field of `size` bytes.
    """

    field: Field = Field.UNKNOWN
    size: int = 0
    offset: int = 0
    mask: int = -1
    xor: int = 0

    def value(self, data: bytes) -> int:
        """Return `data` as a value of the whole packet field. The rule may have loaded only a part of the field."""
        return int.from_bytes(data) << 8 * max(self.size - self.offset - len(data), 0)

    def condition(self, length: int, ranges: tuple[Range, ...], negated: bool) -> Condition:
        # A value that extends past the end of the field is a concatenation of several fields, which we cannot evaluate.
        if self.offset + length > self.size or self.xor:
            return _UNKNOWN
        return Condition(self.field, self.mask & self.value(b"\xff" * length), ranges, negated)


def read(version: int) -> Ruleset:
    """Read the forward and source NAT chains for one IP version, skipping vagus's own tables."""
    return Ruleset(*_read_hooks(version, (_FORWARD, b"filter\0"), (_POSTROUTING, b"nat\0")))


def read_input(version: int) -> tuple[Hook, ...]:
    """Read the chains that filter packets to this host, skipping vagus's own tables."""
    before_routing, after_routing = _read_hooks(version, (_PREROUTING, b"filter\0"), (_INPUT, b"filter\0"))
    return before_routing + after_routing


def read_outgoing(version: int, *, forwarded: bool) -> tuple[Hook, ...]:
    """Read the chains that filter the packets that this host forwards, or else those that it sends."""
    forwarding = (_PREROUTING, b"filter\0"), (_FORWARD, b"filter\0")
    sending = (_OUTPUT, b"route\0"), (_OUTPUT, b"filter\0")
    found = _read_hooks(version, *(forwarding if forwarded else sending), (_POSTROUTING, b"filter\0"))
    return tuple(hook for hooks in found for hook in hooks)


def _read_hooks(version: int, *types: tuple[int, bytes]) -> list[tuple[Hook, ...]]:
    """Return the base chains of each hook number and chain type, in the order in which they run."""
    hooks_by_type: dict[tuple[int, bytes], list[tuple[int, Hook]]] = {each: [] for each in types}
    for family in (nft.INET, nft.IPV4 if version == 4 else nft.IPV6):
        for chain in nft.dump(family, _GET_CHAIN):
            hook, table, name = (
                dict(attributes(chain.get(nfta.CHAIN_HOOK, b""))),
                _text(chain[nfta.CHAIN_TABLE]),
                _text(chain[nfta.CHAIN_NAME]),
            )
            hooks = hooks_by_type.get((_number(hook, nfta.HOOK_HOOKNUM), chain.get(nfta.CHAIN_TYPE, b"")))
            if hooks is not None and not table.startswith(nft.OWN_TABLE_PREFIX):
                chains = _TableDecoder(family, table, version).reachable_from(name)
                policy = _VERDICTS[_number(chain, nfta.CHAIN_POLICY)]
                hooks.append(
                    (_number(hook, nfta.HOOK_PRIORITY), Hook(f"{_FAMILY_NAMES[family]} {table}", name, policy, chains))
                )
    return [tuple(hook for _, hook in sorted(hooks, key=lambda entry: entry[0])) for hooks in hooks_by_type.values()]


class _TableDecoder:
    def __init__(self, family: int, name: str, version: int) -> None:
        self._family, self._name, self._version = family, name, version

    def reachable_from(self, chain: str) -> dict[str, tuple[ChainRule, ...]]:
        chains: dict[str, tuple[ChainRule, ...]] = {}
        pending = [chain]
        while pending:
            if (name := pending.pop()) not in chains:
                raw = enumerate(nft.rules(self._family, self._name, name), 1)
                chains[name] = tuple(rule for number, raw_rule in raw for rule in self._decode(number, raw_rule))
                pending += (rule.target for rule in chains[name] if rule.target)
        return chains

    def _decode(self, number: int, raw: nft.RawRule) -> Iterator[ChainRule]:
        """Decode one kernel rule. A rule with a verdict map yields a separate `ChainRule` for each entry of the map."""
        rule = ChainRule(number, ())
        registers: dict[int, _Register] = {}
        constants: dict[int, bytes] = {}
        for name, data in nft.expressions(raw):
            condition = None
            if name == "cmp":
                condition = _compare(
                    registers.get(_number(data, nfta.CMP_SREG), _Register()),
                    _number(data, nfta.CMP_OP),
                    _value(data[nfta.CMP_DATA]),
                )
            elif name == "range":
                register, low, high = (
                    registers.get(_number(data, nfta.RANGE_SREG), _Register()),
                    _value(data[nfta.RANGE_FROM_DATA]),
                    _value(data[nfta.RANGE_TO_DATA]),
                )
                bounds = register.value(low), register.value(high)
                condition = register.condition(len(low), (bounds,), bool(_number(data, nfta.RANGE_OP)))
            elif name == "lookup" and _number(data, nfta.LOOKUP_DREG) == nft.VERDICT_REGISTER:
                yield from self._verdict_map(
                    rule, registers.get(_number(data, nfta.LOOKUP_SREG), _Register()), _text(data[nfta.LOOKUP_SET])
                )
                return
            elif name == "lookup":
                condition = self._in_set(registers.get(_number(data, nfta.LOOKUP_SREG), _Register()), data)
                registers.pop(_number(data, nfta.LOOKUP_DREG), None)
            elif name == "match":
                match = _text(data[nfta.MATCH_NAME]), _number(data, nfta.MATCH_REV), data[nfta.MATCH_INFO]
                rule = rule._replace(conditions=(*rule.conditions, *_iptables_ports(*match)))
                condition = _iptables_match(*match)
            elif name in _OTHER_MATCHES:
                condition = _UNKNOWN
            elif name == "target":
                rule = _iptables_target(
                    rule, _text(data[nfta.TARGET_NAME]), _number(data, nfta.TARGET_REV), data[nfta.TARGET_INFO]
                )
            elif name in _STATEMENTS:
                rule = rule._replace(action=_STATEMENTS[name])
            elif name == "immediate" and _number(data, nfta.IMMEDIATE_DREG) == nft.VERDICT_REGISTER:
                rule = _with_verdict(rule, data[nfta.IMMEDIATE_DATA])
            elif name == "meta" and nfta.META_SREG in data:
                rule = _with_meta(rule, data, registers, constants)
            elif name == "bitwise":
                registers[_number(data, nfta.BITWISE_DREG)] = _masked(
                    registers.get(_number(data, nfta.BITWISE_SREG), _Register()), data
                )
                constants.pop(_number(data, nfta.BITWISE_DREG), None)
            elif (
                name not in ("counter", "log")
                and (target := _number(data, nfta.BYTEORDER_DREG if name == "byteorder" else _FIRST_ATTRIBUTE)) > 0
            ):
                # Every remaining expression loads a value into a register. The expression's first attribute holds the
                # register's number, except for `byteorder`, which uses the second attribute.
                registers[target] = self._load(name, data)
                constants.pop(target, None)
                if name == "immediate":
                    constants[target] = _value(data[nfta.IMMEDIATE_DATA])
            if condition is not None:
                rule = rule._replace(conditions=(*rule.conditions, condition))
        if rule.action is not None or rule.set_mark is not None:
            yield rule

    def _load(self, name: str, data: _Attributes) -> _Register:
        if name == "meta" and _number(data, nfta.META_KEY) in _META:
            return _Register(*_META[_number(data, nfta.META_KEY)])
        if name == "ct" and _number(data, nfta.CT_KEY) == nft.CT_STATE:
            return _Register(Field.STATE, 4)
        if name == "payload":
            headers = {nft.NETWORK_HEADER: _HEADER[self._version], nft.TRANSPORT_HEADER: _TRANSPORT}
            offset, length = _number(data, nfta.PAYLOAD_OFFSET), _number(data, nfta.PAYLOAD_LEN)
            for field, start, size in headers.get(_number(data, nfta.PAYLOAD_BASE), ()):
                if start <= offset and offset + length <= start + size:
                    return _Register(field, size, offset - start)
        return _Register()

    def _in_set(self, register: _Register, data: _Attributes) -> Condition:
        entries = self._entries(register, _text(data[nfta.LOOKUP_SET]))
        if entries is None:
            return _UNKNOWN
        length = entries[0][0] if entries else 0
        return register.condition(
            length, tuple(bounds for _, bounds, _ in entries), _number(data, nfta.LOOKUP_FLAGS) == nft.INVERTED
        )

    def _verdict_map(self, rule: ChainRule, register: _Register, name: str) -> Iterator[ChainRule]:
        for length, bounds, verdict in self._entries(register, name) or ():
            condition = register.condition(length, (bounds,), False)
            yield _with_verdict(rule._replace(conditions=(*rule.conditions, condition)), verdict)

    def _entries(self, register: _Register, name: str) -> list[tuple[int, Range, bytes]] | None:
        """Return the entries of the nftables set or map `name`, or None if it is too large to read.

        Each entry is (the key's length in bytes, the range of keys that it matches, the mapped data).
        """
        elements = self._elements(name)
        if elements is None:
            return None
        ends = sorted(register.value(key) for key, is_end, _ in elements if is_end)
        entries = []
        for key, is_end, data in elements:
            if not is_end:
                first = last = register.value(key)
                if ends:
                    # The kernel stores a range in a set as two elements: its first value, and an end marker just after
                    # its last value. A range without an end marker extends to the largest possible value.
                    last = next((end - 1 for end in ends if end > first), register.value(b"\xff" * len(key)))
                entries.append((len(key), (first, last), data))
        return entries

    def _elements(self, name: str) -> list[tuple[bytes, bool, bytes]] | None:
        lists = nft.element_lists(self._family, self._name, name, _MAX_SET_BYTES)
        if sum(map(len, lists)) > _MAX_SET_BYTES // 2:
            return None
        elements = (dict(attributes(element)) for item in lists for _, element in attributes(item))
        return [
            (
                _value(item[nfta.SET_ELEM_KEY]),
                _number(item, nfta.SET_ELEM_FLAGS) == _INTERVAL_END,
                item.get(nfta.SET_ELEM_DATA, b""),
            )
            for item in elements
            if nfta.SET_ELEM_KEY in item
        ]


def _compare(register: _Register, operator: int, data: bytes) -> Condition:
    value, largest = register.value(data), register.value(b"\xff" * len(data))
    equal, less, at_most = (value, value), (0, value - 1), (0, value)
    bounds = (equal, equal, less, at_most, (value + 1, largest), (value, largest))[operator]
    return register.condition(len(data), (bounds,), operator == 1)


def _masked(register: _Register, data: _Attributes) -> _Register:
    if _number(data, nfta.BITWISE_OP) > 0 or nfta.BITWISE_MASK not in data or nfta.BITWISE_XOR not in data:
        # We cannot evaluate a shift or an operation on two registers.
        return _Register()
    mask, xor = register.value(_value(data[nfta.BITWISE_MASK])), register.value(_value(data[nfta.BITWISE_XOR]))
    return register._replace(mask=register.mask & mask, xor=register.xor & mask ^ xor)


def _with_verdict(rule: ChainRule, data: bytes) -> ChainRule:
    verdict = dict(attributes(dict(attributes(data)).get(nfta.DATA_VERDICT, b"")))
    return rule._replace(
        action=_VERDICTS.get(_number(verdict, nfta.VERDICT_CODE)), target=_text(verdict.get(nfta.VERDICT_CHAIN, b""))
    )


def _with_meta(
    rule: ChainRule, data: _Attributes, registers: dict[int, _Register], constants: dict[int, bytes]
) -> ChainRule:
    """Apply a `meta mark set` statement to `rule`. Other `meta ... set` statements do not affect the verdict."""
    source = _number(data, nfta.META_SREG)
    if _META.get(_number(data, nfta.META_KEY)) != (Field.MARK, 4):
        return rule
    if source in constants:
        return rule._replace(set_mark=(0, int.from_bytes(constants[source])))
    register = registers.get(source, _Register())
    return rule._replace(set_mark=(register.mask, register.xor)) if register.field is Field.MARK else rule


def _iptables_match(name: str, revision: int, info: bytes) -> Condition | None:
    """Decode an iptables match that iptables-nft has not translated to native nftables expressions.

    Return None if the match has no condition other than those of `_iptables_ports`.
    """
    if name in ("comment", "udp") or (name == "multiport" and revision == 1 and info[0] < len(_PORTS)):
        return None
    if name == "tcp":
        option, mask, expected, inverted = _TCP_MATCH.unpack_from(info)
        condition = Condition(Field.TCP_FLAGS, mask, ((expected, expected),), bool(inverted & _INVERTED_FLAGS))
        return _UNKNOWN if option else condition if mask else None
    if name == "mark" and revision == 1:
        mark = int.from_bytes(info[:4])
        return Condition(Field.MARK, int.from_bytes(info[4:8]), ((mark, mark),), bool(info[8]))
    if name == "conntrack" and revision >= 2:
        flags, inverted, states = _CONNTRACK_MATCH.unpack_from(info)
        if flags & ~_STATE_ALIAS == _MATCH_STATE and states & _PLAIN_STATES:
            return Condition(Field.STATE, host_order(states & _PLAIN_STATES), ((0, 0),), not inverted & _MATCH_STATE)
    return _UNKNOWN


def _iptables_ports(name: str, revision: int, info: bytes) -> Iterator[Condition]:
    if name in ("tcp", "udp"):
        bounds, inverted = _PORT_RANGES.unpack_from(info), info[_PORT_RANGES.size + (3 if name == "tcp" else 0)]
        for index, (field, _, _) in enumerate(_PORTS):
            low, high = bounds[2 * index : 2 * index + 2]
            if (low, high) != (0, 0xFFFF):
                yield Condition(field, -1, ((low, high),), bool(inverted >> index & 1))
    elif name == "multiport" and revision == 1 and info[0] < len(_PORTS):
        which, count, packed, starts_range, inverted = _MULTIPORT.unpack_from(info)
        ports = struct.unpack("=15H", packed)
        ranges = tuple((ports[index], ports[index + bool(starts_range[index])]) for index in range(count))
        yield Condition(_PORTS[which][0], -1, ranges, bool(inverted))


def _iptables_target(rule: ChainRule, name: str, revision: int, info: bytes) -> ChainRule:
    if name == "MARK" and revision == 2:
        return rule._replace(set_mark=(~int.from_bytes(info[4:8]), int.from_bytes(info[:4])))
    return rule._replace(action=_IPTABLES_TARGETS.get(name))


def _number(data: _Attributes, key: int) -> int:
    """Return a 32-bit attribute, or -1 if it is absent."""
    value = data.get(key, b"")
    return int.from_bytes(value, signed=True) if len(value) == 4 else -1


def _value(data: bytes) -> bytes:
    return dict(attributes(data)).get(nfta.DATA_VALUE, b"")


def _text(data: bytes) -> str:
    return data.rstrip(b"\0").decode(errors="replace")
