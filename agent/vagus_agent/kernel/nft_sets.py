"""Builds nftables sets that rules fill at run time, and the expressions that use them.

The plain numbers in this module identify netlink attributes. They come from linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import reduce
from typing import Final, NamedTuple

from vagus_agent.kernel import nftables as nft
from vagus_agent.kernel.netlink import attribute, nested

# The data types of the `nft` program. The kernel only stores them, so that `nft list` can format a set's elements.
IPV4_ADDRESS, IPV6_ADDRESS, PROTOCOL, PORT, NUMBER, INTERFACE_NAME = 7, 8, 12, 13, 19, 41
_TYPE_BITS: Final = 6

_NEW_SET: Final = 9
_TIMEOUT_FLAG, _DYNAMIC_FLAG = 0x10, 0x20
_ADD, _UPDATE, _DELETE = 0, 1, 2
# A key is loaded into consecutive registers of 4 bytes each, starting with this one (NFT_REG32_00).
_FIRST_REGISTER: Final = 8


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


def constant(number: int) -> KeyField:
    return KeyField(4, NUMBER, lambda register: nft.load(number.to_bytes(4), register))


def hashed(key: Key, seed: int) -> KeyField:
    """Return a 32-bit hash of `key`. The hash must be the only field of its own key."""

    def load(register: int) -> bytes:
        source = nft.u32(1, _FIRST_REGISTER) + nft.u32(3, _size(key))
        modulus = attribute(4, b"\xff" * 4)
        return _load(key) + nft.expression("hash", source, nft.u32(2, register), modulus, nft.u32(5, seed))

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
        names = attribute(1, table) + attribute(2, self.name) + nft.u32(10, 0)
        key = nft.u32(4, data_type) + nft.u32(5, _size(self.layout))
        return _NEW_SET, names + nft.u32(3, _TIMEOUT_FLAG | _DYNAMIC_FLAG) + key + nft.u64(11, self.timeout_ms)

    def has(self, key: Key) -> bytes:
        return self._look_up(key, negated=False)

    def lacks(self, key: Key) -> bytes:
        return self._look_up(key, negated=True)

    def add(self, key: Key) -> bytes:
        """Add `key`. An existing element keeps its expiry time."""
        return self._change(_ADD, key)

    def renew(self, key: Key, timeout_ms: int | None = None) -> bytes:
        """Add `key` if necessary, and make it expire after `timeout_ms`, or after the set's own timeout."""
        return self._change(_UPDATE, key, b"" if timeout_ms is None else nft.u64(6, timeout_ms))

    def remove(self, key: Key) -> bytes:
        return self._change(_DELETE, key)

    def exceeds(self, key: Key, bytes_per_s: int, burst_bytes: int) -> bytes:
        """Match a packet if the token bucket of `key` is empty. Otherwise take the packet's size from the bucket."""
        by_bytes, inverted = nft.u32(4, 1), nft.u32(5, 1)
        bucket = nested(2, nft.u64(1, bytes_per_s), nft.u64(2, 1), nft.u32(3, burst_bytes), by_bytes, inverted)
        return self._change(_UPDATE, key, nested(7, attribute(1, "limit"), bucket))

    def _look_up(self, key: Key, *, negated: bool) -> bytes:
        parts = attribute(1, self.name), nft.u32(2, _FIRST_REGISTER), nft.u32(5, negated)
        return _load(key) + nft.expression("lookup", *parts)

    def _change(self, operation: int, key: Key, options: bytes = b"") -> bytes:
        parts = attribute(1, self.name), nft.u32(3, operation), nft.u32(4, _FIRST_REGISTER), options
        return _load(key) + nft.expression("dynset", *parts)


def _size(key: Key) -> int:
    """Return the size of `key` in bytes. Each field is padded to a whole register."""
    return sum(-(-field.size // 4) * 4 for field in key)


def _load(key: Key) -> bytes:
    return b"".join(field.load(_FIRST_REGISTER + _size(key[:index]) // 4) for index, field in enumerate(key))
