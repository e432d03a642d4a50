"""Builds nftables sets that rules fill at run time, and the expressions that use them."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import reduce
from typing import Final, NamedTuple

from vagus_agent.base.kernel import nfta
from vagus_agent.base.kernel import nftables as nft
from vagus_agent.base.kernel.netlink import attribute, nested

# The data types of the `nft` program. The kernel only stores them, so that `nft list` can format a set's elements.
NUMBER, IPV4_ADDRESS, IPV6_ADDRESS, PROTOCOL, PORT, INTERFACE_NAME = 4, 7, 8, 12, 13, 41
_TYPE_BITS: Final = 6

_NEW_SET: Final = 9
_META_MARK: Final = 3
_LIMIT_BYTES: Final = 1
_TIMEOUT_FLAG, _DYNAMIC_FLAG = 0x10, 0x20
_ADD, _UPDATE, _DELETE = 0, 1, 2
# A key is loaded into consecutive registers of 4 bytes each, starting with this one (NFT_REG32_00).
_FIRST_REGISTER: Final = 8
_HOUR_S: Final = 3600


class KeyField(NamedTuple):
    """One part of a set's key. `load(register)` returns the expressions that put the value into `register`."""

    size: int
    data_type: int
    load: Callable[[int], bytes]


Key = Sequence[KeyField]


def meta_field(key: int, size: int, data_type: int) -> KeyField:
    return KeyField(size, data_type, lambda register: nft.meta(key, register))


def packet_field(header: int, offset: int, size: int, data_type: int = NUMBER) -> KeyField:
    return KeyField(size, data_type, lambda register: nft.payload(offset, size, header, register))


def address_fields(version: int) -> tuple[KeyField, KeyField]:
    """Return a packet's source and destination address."""
    offset, size, data_type = (12, 4, IPV4_ADDRESS) if version == 4 else (8, 16, IPV6_ADDRESS)
    source, destination = (
        packet_field(nft.NETWORK_HEADER, start, size, data_type) for start in (offset, offset + size)
    )
    return source, destination


def constant(number: int) -> KeyField:
    """Return a fixed number, in the host's byte order.

    The number is written as a hash modulo 1 plus an offset. People save their firewall with `nft list ruleset`, and one
    rule that `nft` cannot read back makes it reject the whole file. It cannot read back a plain constant in a key.
    """
    return hashed((meta_field(_META_MARK, 4, NUMBER),), modulus=1, offset=number)


def hashed(key: Key, *, modulus: int = 0xFFFFFFFF, offset: int = 0) -> KeyField:
    """Return `offset` plus a hash of `key`. The result cannot be combined with other fields into one key."""

    def load(register: int) -> bytes:
        registers = (
            nft.u32(nfta.HASH_SREG, register) + nft.u32(nfta.HASH_DREG, register) + nft.u32(nfta.HASH_LEN, _size(key))
        )
        # Without a seed, the kernel would choose another one for each rule.
        numbers = (
            attribute(nfta.HASH_MODULUS, modulus.to_bytes(4))
            + nft.u32(nfta.HASH_SEED, 1)
            + nft.u32(nfta.HASH_OFFSET, offset)
        )
        return _load(key, register) + nft.expression("hash", registers, numbers)

    return KeyField(4, NUMBER, load)


class TimedSet(NamedTuple):
    """A set whose elements expire. The kernel limits it to 65,535 elements, and a rule that would add more stops.

    `layout` is any key with the right sizes and types.
    """

    name: str
    layout: Key
    timeout_ms: int

    def create(self, table: str) -> nft.BatchStep:
        data_type = reduce(lambda types, field: types << _TYPE_BITS | field.data_type, self.layout, 0)
        names = attribute(nfta.SET_TABLE, table) + attribute(nfta.SET_NAME, self.name) + nft.u32(nfta.SET_ID, 0)
        key = nft.u32(nfta.SET_KEY_TYPE, data_type) + nft.u32(nfta.SET_KEY_LEN, _size(self.layout))
        if data_type == NUMBER:
            key += attribute(nfta.SET_USERDATA, _number_type())
        return _NEW_SET, names + nft.u32(nfta.SET_FLAGS, _TIMEOUT_FLAG | _DYNAMIC_FLAG) + key + nft.u64(
            nfta.SET_TIMEOUT, self.timeout_ms
        )

    def has(self, key: Key) -> bytes:
        return self._look_up(key, negated=False)

    def lacks(self, key: Key) -> bytes:
        return self._look_up(key, negated=True)

    def add(self, key: Key) -> bytes:
        """Add `key`. An existing element keeps its expiry time."""
        return self._change(_ADD, key)

    def renew(self, key: Key, timeout_ms: int | None = None) -> bytes:
        """Add `key` if necessary, and make it expire after `timeout_ms`, or after the set's own timeout."""
        return self._change(_UPDATE, key, b"" if timeout_ms is None else nft.u64(nfta.DYNSET_TIMEOUT, timeout_ms))

    def remove(self, key: Key) -> bytes:
        return self._change(_DELETE, key)

    def exceeds(self, key: Key, bytes_per_s: int, burst_bytes: int) -> bytes:
        """Match a packet if the token bucket of `key` is empty. Otherwise take the packet's size from the bucket."""
        by_bytes = nft.u32(nfta.LIMIT_TYPE, _LIMIT_BYTES)
        return self._change(_UPDATE, key, _over_limit(bytes_per_s, 1, burst_bytes, by_bytes))

    def exceeds_packets(self, key: Key, packets: int, burst: int, per_s: int = 1) -> bytes:
        """Like `exceeds`, but each packet takes one token, and the bucket gains `packets` tokens every `per_s`."""
        return self._change(_UPDATE, key, _over_limit(packets, per_s, burst))

    def is_repeated(self, key: Key) -> bytes:
        """Add `key`, and match every packet except the one that added it.

        Unlike `has` followed by `add`, this is atomic when two CPUs handle the same key at once. Each element gets a
        token bucket that holds a single packet.
        """
        return self._change(_ADD, key, _over_limit(1, _HOUR_S, 1))

    def _look_up(self, key: Key, *, negated: bool) -> bytes:
        parts = (
            attribute(nfta.LOOKUP_SET, self.name),
            nft.u32(nfta.LOOKUP_SREG, _FIRST_REGISTER),
            nft.u32(nfta.LOOKUP_FLAGS, negated),
        )
        return _load(key) + nft.expression("lookup", *parts)

    def _change(self, operation: int, key: Key, options: bytes = b"") -> bytes:
        parts = (
            attribute(nfta.DYNSET_SET_NAME, self.name),
            nft.u32(nfta.DYNSET_OP, operation),
            nft.u32(nfta.DYNSET_SREG_KEY, _FIRST_REGISTER),
            options,
        )
        return _load(key) + nft.expression("dynset", *parts)


def _over_limit(rate: int, per_s: int, burst: int, unit: bytes = b"") -> bytes:
    """Return the option that gives each new element a token bucket. The rule continues only if the bucket is empty."""
    inverted = nft.u32(nfta.LIMIT_FLAGS, nft.INVERTED)
    bucket = nested(
        nfta.EXPR_DATA,
        nft.u64(nfta.LIMIT_RATE, rate),
        nft.u64(nfta.LIMIT_UNIT, per_s),
        nft.u32(nfta.LIMIT_BURST, burst),
        unit,
        inverted,
    )
    return nested(nfta.DYNSET_EXPR, attribute(nfta.EXPR_NAME, "limit"), bucket)


def _number_type() -> bytes:
    """Return the user data that `nft` stores for a set with `typeof tcp sequence`, which is a 32-bit number.

    `nft` has no type name for plain numbers. Without this data, it could not read back its own listing of the set.
    """

    def entry(kind: int, value: int | bytes) -> bytes:
        data = value.to_bytes(4, sys.byteorder) if isinstance(value, int) else value
        return bytes([kind, len(data)]) + data

    big_endian, payload_expression, tcp_sequence = 2, 7, entry(0, 8) + entry(1, 3) + entry(4, 32)
    return entry(0, big_endian) + entry(3, entry(0, payload_expression) + entry(1, tcp_sequence))


def _size(key: Key) -> int:
    """Return the size of `key` in bytes. Each field is padded to a whole register."""
    return sum(-(-field.size // 4) * 4 for field in key)


def _load(key: Key, register: int = _FIRST_REGISTER) -> bytes:
    return b"".join(field.load(register + _size(key[:index]) // 4) for index, field in enumerate(key))
