"""Works out what the firewall rules would do with a packet.

The packet's source and destination can be address ranges, so one evaluation can cover a whole network.

This module can evaluate only the packet fields listed in `Field`. A rule that also depends on something else, such as a
rate, is skipped. So is a rule for a port or TCP flags, unless the packet has ports. The verdict then describes an
ordinary connection, for which the firewall has no special rule. The skipped rules are listed in `Trace.exceptions`.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple

from vagus_agent.config import Network

# An inclusive range of values of a packet field. To get a value, take the field's bytes as the kernel stores them and
# read them as a big-endian number.
Range = tuple[int, int]

INTERFACE_NAME_BYTES: Final = 16
TCP, UDP = 6, 17
# Maps an IP version to NFPROTO_IPV4 or NFPROTO_IPV6.
_FAMILIES: Final = {4: 2, 6: 10}
# The bits that nftables uses for the conntrack states "established" and "new".
_ESTABLISHED, _NEW = 2, 8
_SYN: Final = 0x02


class Field(Enum):
    SOURCE = auto()
    DESTINATION = auto()
    IN_INTERFACE = auto()
    OUT_INTERFACE = auto()
    IN_INDEX = auto()
    OUT_INDEX = auto()
    FAMILY = auto()
    PROTOCOL = auto()
    SOURCE_PORT = auto()
    DESTINATION_PORT = auto()
    TCP_FLAGS = auto()
    STATE = auto()
    MARK = auto()
    UNKNOWN = auto()


_INTERFACE_FIELDS: Final = (Field.IN_INTERFACE, Field.OUT_INTERFACE, Field.IN_INDEX, Field.OUT_INDEX)


class Action(Enum):
    ACCEPT = auto()
    DROP = auto()
    MASQUERADE = auto()
    SNAT = auto()
    JUMP = auto()
    GOTO = auto()
    RETURN = auto()


class Condition(NamedTuple):
    """Matches if the field's value, after `mask` is applied, is in one of `ranges`."""

    field: Field
    mask: int = -1
    ranges: tuple[Range, ...] = ()
    negated: bool = False


class ChainRule(NamedTuple):
    # Position in the chain, from 1, as `iptables --line-numbers` counts.
    number: int
    conditions: tuple[Condition, ...]
    action: Action | None = None
    # The chain that JUMP and GOTO lead to.
    target: str = ""
    # (mask, xor): the packet's mark becomes `mark & mask ^ xor`.
    set_mark: tuple[int, int] | None = None


class Hook(NamedTuple):
    """A base chain, together with all the chains that it can jump to.

    `table` is the table's family and name, such as "ip filter".
    """

    table: str
    chain: str
    policy: Action
    chains: Mapping[str, tuple[ChainRule, ...]]


class FirewallInterface(NamedTuple):
    name: str
    # The interface index, or 0 if the interface does not exist.
    number: int = 0


class TracedPacket(NamedTuple):
    source: Range
    destination: Range
    version: int
    # The interface on which the packet arrives, or None for any interface.
    in_interface: FirewallInterface | None
    out_interface: FirewallInterface
    protocol: int = TCP
    is_reply: bool = False
    # The source and destination port of a connection's first packet, or None for any packet.
    ports: tuple[int, int] | None = None
    # False if the packet may have any mark, at every rule.
    is_unmarked: bool = True


class FirewallVerdict(NamedTuple):
    """A firewall action and the rule that triggers it. If `rule` is 0, the action is the chain's default policy."""

    action: Action
    table: str = ""
    chain: str = ""
    rule: int = 0
    # True if the rule applies only to particular interfaces.
    names_interface: bool = False


@dataclass(slots=True)
class Trace:
    verdict: FirewallVerdict = field(default_factory=lambda: FirewallVerdict(Action.ACCEPT))
    # The verdicts of rules that were skipped because they may match only part of the traced traffic, such as the
    # packets to one port.
    exceptions: list[FirewallVerdict] = field(default_factory=list)
    # Holds SOURCE or DESTINATION if a rule matched only part of that address range. The caller can then split the range
    # and trace each part.
    splits: set[Field] = field(default_factory=set)


def address_range(network: Network) -> Range:
    return int(network.network_address), int(network.broadcast_address)


def _name_value(name: str) -> int:
    return int.from_bytes(name.encode().ljust(INTERFACE_NAME_BYTES, b"\0"))


def host_order(number: int) -> int:
    """Convert a 32-bit number to the form in which rules compare it, for fields that are stored in host byte order."""
    return int.from_bytes(struct.pack("=I", number))


def trace(hooks: tuple[Hook, ...], packet: TracedPacket) -> Trace:
    """Pass the packet through the base chains in order, until one drops or translates it."""
    tracer = _Tracer(packet)
    for hook in hooks:
        verdict = tracer.walk(hook, hook.chain, certain=True) or FirewallVerdict(hook.policy, hook.table, hook.chain)
        if verdict.action is not Action.ACCEPT:
            tracer.result.verdict = verdict
            break
    return tracer.result


class _Tracer:
    def __init__(self, packet: TracedPacket) -> None:
        self.result = Trace()
        self._explored: set[tuple[str, str]] = set()
        exact = {
            Field.OUT_INTERFACE: _name_value(packet.out_interface.name),
            Field.OUT_INDEX: host_order(packet.out_interface.number),
            Field.FAMILY: _FAMILIES[packet.version],
            Field.PROTOCOL: packet.protocol,
            Field.STATE: host_order(_ESTABLISHED if packet.is_reply else _NEW),
        }
        if packet.is_unmarked:
            exact[Field.MARK] = 0
        if packet.in_interface is not None:
            exact[Field.IN_INTERFACE] = _name_value(packet.in_interface.name)
            exact[Field.IN_INDEX] = host_order(packet.in_interface.number)
        if packet.ports is not None:
            exact[Field.SOURCE_PORT], exact[Field.DESTINATION_PORT] = packet.ports
            exact[Field.TCP_FLAGS] = _SYN
        self._values = {name: (value, value) for name, value in exact.items()}
        self._values |= {Field.SOURCE: packet.source, Field.DESTINATION: packet.destination}

    def walk(self, hook: Hook, chain: str, *, certain: bool) -> FirewallVerdict | None:
        """Return the chain's verdict, or None if the packet leaves the chain without one.

        The recursion always ends, because the kernel refuses rules that form a loop.
        """
        for rule in hook.chains.get(chain, ()):
            matches = self._matches(rule)
            if matches is None:
                self._add_exception(hook, chain, rule)
            if not matches:
                continue
            if rule.set_mark is not None and certain and Field.MARK in self._values:
                mark = self._values[Field.MARK][0] & rule.set_mark[0] ^ rule.set_mark[1]
                self._values[Field.MARK] = mark, mark
            if rule.action in (Action.JUMP, Action.GOTO):
                verdict = self.walk(hook, rule.target, certain=certain)
                if verdict is not None or rule.action is Action.GOTO:
                    return verdict
            elif rule.action is not None:
                return _verdict(hook, chain, rule)
        return None

    def _add_exception(self, hook: Hook, chain: str, rule: ChainRule) -> None:
        verdict = None
        if rule.action is Action.RETURN:
            verdict = FirewallVerdict(Action.RETURN, hook.table, chain, rule.number)
        elif rule.action not in (Action.JUMP, Action.GOTO):
            verdict = _verdict(hook, chain, rule)
        elif (hook.table, rule.target) not in self._explored:
            self._explored.add((hook.table, rule.target))
            verdict = self.walk(hook, rule.target, certain=False)
        if verdict is not None:
            self.result.exceptions.append(verdict)

    def _matches(self, rule: ChainRule) -> bool | None:
        """Return whether the rule matches the packet, or None if it may match only part of the traced traffic."""
        undecided = set()
        for condition in rule.conditions:
            holds = _holds(condition, self._values.get(condition.field))
            if holds is None:
                undecided.add(condition.field)
            elif not holds:
                return False
        if undecided <= {Field.SOURCE, Field.DESTINATION}:
            self.result.splits |= undecided
        return None if undecided else True


def _verdict(hook: Hook, chain: str, rule: ChainRule) -> FirewallVerdict | None:
    if rule.action is None or rule.action is Action.RETURN:
        return None
    names_interface = any(condition.field in _INTERFACE_FIELDS for condition in rule.conditions)
    return FirewallVerdict(rule.action, hook.table, chain, rule.number, names_interface)


def _holds(condition: Condition, value: Range | None) -> bool | None:
    if value is None:
        return None
    # An address mask keeps only the leading bits, so `low` is still at most `high` after masking.
    low, high = value[0] & condition.mask, value[1] & condition.mask
    if any(first <= low and high <= last for first, last in condition.ranges):
        return not condition.negated
    if any(first <= high and low <= last for first, last in condition.ranges):
        return None
    return condition.negated
