"""Reads and configures a WireGuard interface, through wireguard-go's socket or the kernel's netlink API.

Every call blocks briefly and may raise OSError.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
import sys
import threading
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from vagus_agent.base.kernel import interfaces, netlink
from vagus_agent.base.kernel.entries import PeerChange, PeerState
from vagus_agent.base.kernel.netlink import attribute, attributes, nested
from vagus_agent.config import Network
from vagus_protocol.discovery import Endpoint

_TIMEOUT_S: Final = 5.0
# These errors mean that the kernel has no WireGuard, or that the interface is missing or of another type.
_NOT_WIREGUARD: Final = (errno.ENOENT, errno.ENODEV, errno.EOPNOTSUPP)
_LOCKS: Final[dict[str, threading.Lock]] = {}


class WireGuardDevice(NamedTuple):
    """The state of a WireGuard interface.

    `key` is the interface's public key. `mark` is the fwmark of the encrypted packets that the interface sends. `peers`
    maps each peer's public key to the peer's state.
    """

    key: str
    port: int
    mark: int
    peers: dict[str, PeerState]


def peers_lock(interface: str) -> threading.Lock:
    """Return the lock that hides a half-done change from other threads, such as a peer that is removed and re-added."""
    return _LOCKS.setdefault(interface, threading.Lock())


def read(interface: str, timeout_s: float = _TIMEOUT_S) -> WireGuardDevice | None:
    """Return the interface's state, or None if it does not exist or is not a WireGuard interface."""
    try:
        if (response := _uapi_request(interface, ["get=1"], timeout_s)) is not None:
            return parse_uapi(response)
        return parse_kernel(_kernel_request(interface, _GET, netlink.DUMP)) if _is_kernel_wireguard(interface) else None
    except ValueError:
        raise OSError(errno.EPROTO, "unexpected response from WireGuard") from None
    except OSError as error:
        if error.errno in _NOT_WIREGUARD:
            return None
        raise


def private_key(interface: str) -> str:
    """Return the interface's private key in base64, or "" if it has none."""
    if (response := _uapi_request(interface, ["get=1"])) is not None:
        key = bytes.fromhex(response.partition("private_key=")[2][:64])
    else:
        key = dict(attributes(_kernel_request(interface, _GET, netlink.DUMP)[0])).get(_PRIVATE, b"")
    return b64encode(key).decode()


def configure(interface: str, private: str, port: int, mark: int) -> None:
    """Set the interface's private key, listen port and fwmark. Its peers are not changed."""
    key = b64decode(private)
    if _uapi_request(interface, ["set=1", f"private_key={key.hex()}", f"listen_port={port}", f"fwmark={mark}"]) is None:
        _kernel_request(
            interface,
            _SET,
            netlink.ACK,
            attribute(_PRIVATE, key),
            _int_attribute(_PORT, port, 2),
            _int_attribute(_MARK, mark, 4),
        )


def apply(interface: str, change: PeerChange) -> None:
    if _uapi_request(interface, _uapi_change(change)) is None:
        _kernel_request(interface, _SET, netlink.ACK, nested(_PEERS, nested(_LIST_ITEM, *kernel_change(change))))


# --- kernel WireGuard (linux/wireguard.h) ----------------------------------------------------------------------------

_GET, _SET = 0, 1
_IFNAME, _PRIVATE, _PUBLIC, _PORT, _MARK, _PEERS = 2, 3, 4, 6, 7, 8
_KEY, _FLAGS, _ENDPOINT, _KEEPALIVE, _HANDSHAKE, _RX, _TX, _ALLOWED = 1, 3, 4, 5, 6, 7, 8, 9
_REMOVE, _REPLACE_ALLOWED, _UPDATE_ONLY = 1, 2, 4
_FAMILY, _ADDRESS, _MASK = 1, 2, 3
_LIST_ITEM: Final = 0


def _is_kernel_wireguard(interface: str) -> bool:
    """Return whether this is a kernel WireGuard interface.

    Call this before `_kernel_request`. On a kernel without WireGuard, every such request would make the kernel run
    modprobe.
    """
    return (link := interfaces.read_link(interface)) is not None and link.kind == b"wireguard"


def _kernel_request(interface: str, command: int, flags: int, *parts: bytes) -> list[bytes]:
    """Send a WireGuard netlink request and return the attribute bytes of each reply."""
    head = bytes([command, 1, 0, 0]), attribute(_IFNAME, interface)
    message = netlink.message(netlink.generic_family("wireguard"), flags, *head, *parts)
    return [reply[4:] for reply in netlink.request(netlink.GENERIC, message)]


def parse_kernel(messages: Iterable[bytes]) -> WireGuardDevice:
    own: dict[int, bytes] = {}
    peers: dict[str, PeerState] = {}
    for message in messages:
        own |= attributes(message)
        for _, peer in attributes(own.pop(_PEERS, b"")):
            fields = dict(attributes(peer))
            key, allowed = b64encode(fields[_KEY]).decode(), _kernel_networks(fields.get(_ALLOWED, b""))
            if key in peers:
                # A peer with many allowed IPs is split across several messages.
                peers[key] = peers[key]._replace(allowed=peers[key].allowed | allowed)
            else:
                endpoint = _kernel_endpoint(fields[_ENDPOINT]) if _ENDPOINT in fields else None
                counters = _read_int(fields, _TX), _read_int(fields, _RX), _read_int(fields, _HANDSHAKE)
                peers[key] = PeerState(allowed, _read_int(fields, _KEEPALIVE), endpoint, *counters)
    return WireGuardDevice(
        b64encode(own.get(_PUBLIC, b"")).decode(), _read_int(own, _PORT), _read_int(own, _MARK), peers
    )


def kernel_change(change: PeerChange) -> Iterator[bytes]:
    yield attribute(_KEY, b64decode(change.key))
    yield _int_attribute(
        _FLAGS, _REMOVE if change.remove else _UPDATE_ONLY if change.allowed is None else _REPLACE_ALLOWED, 4
    )
    if change.endpoint is not None:
        address, port = change.endpoint
        rest = address.packed + bytes(8) if address.version == 4 else bytes(4) + address.packed + bytes(4)
        yield attribute(_ENDPOINT, struct.pack("=H", netlink.FAMILIES[address.version]) + port.to_bytes(2) + rest)
    if change.keepalive_s is not None:
        yield _int_attribute(_KEEPALIVE, change.keepalive_s, 2)
    if change.allowed:
        yield nested(_ALLOWED, *map(_network_attribute, change.allowed))


def _network_attribute(network: Network) -> bytes:
    family, mask = (
        _int_attribute(_FAMILY, netlink.FAMILIES[network.version], 2),
        _int_attribute(_MASK, network.prefixlen, 1),
    )
    return nested(_LIST_ITEM, family, attribute(_ADDRESS, network.network_address.packed), mask)


@lru_cache(maxsize=256)
def _kernel_networks(data: bytes) -> frozenset[Network]:
    entries = (dict(attributes(entry)) for _, entry in attributes(data))
    return frozenset(ip_network((entry[_ADDRESS], entry[_MASK][0]), strict=False) for entry in entries)


@lru_cache(maxsize=256)
def _kernel_endpoint(sockaddr: bytes) -> Endpoint:
    return Endpoint(ip_address(sockaddr[4:8] if len(sockaddr) == 16 else sockaddr[8:24]), int.from_bytes(sockaddr[2:4]))


def _int_attribute(kind: int, value: int, size: int) -> bytes:
    return attribute(kind, value.to_bytes(size, sys.byteorder))


def _read_int(fields: dict[int, bytes], kind: int) -> int:
    return int.from_bytes(fields.get(kind, b"")[:8], sys.byteorder)


# --- wireguard-go: `key=value` lines, keys in hex ---------------------------------------------------------------------


def _uapi_request(interface: str, lines: Iterable[str], timeout_s: float = _TIMEOUT_S) -> str | None:
    """Send a request to wireguard-go and return its answer, or None if wireguard-go does not serve this interface."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as control:
        control.settimeout(timeout_s)
        try:
            control.connect(f"/run/wireguard/{interface}.sock")
        except (FileNotFoundError, ConnectionRefusedError):
            return None
        control.sendall("\n".join((*lines, "\n")).encode())
        response = b""
        while not response.endswith(b"\n\n") and (more := control.recv(65536)):
            response += more
    text, _, status = response.decode(errors="replace").rpartition("errno=")
    digits = status.strip("-\n")
    if code := int(digits) if digits.isdecimal() else errno.EPROTO:
        raise OSError(code, os.strerror(code))
    return text


def parse_uapi(response: str) -> WireGuardDevice:
    head, *sections = response.split("public_key=")
    peers = {}
    for section in sections:
        key, *lines = section.split()
        fields = dict(line.split("=", 1) for line in lines)
        peers[b64encode(bytes.fromhex(key)).decode()] = PeerState(
            _uapi_networks(*(line for line in lines if line.startswith("allowed_ip="))),
            int(fields.get("persistent_keepalive_interval", 0)),
            parse_endpoint(fields["endpoint"]) if "endpoint" in fields else None,
            *(int(fields.get(name, 0)) for name in ("tx_bytes", "rx_bytes", "last_handshake_time_sec")),
        )
    own = dict(line.split("=", 1) for line in head.split())
    public = public_key(bytes.fromhex(own["private_key"])) if "private_key" in own else ""
    return WireGuardDevice(public, int(own.get("listen_port", 0)), int(own.get("fwmark", 0)), peers)


def _uapi_change(change: PeerChange) -> Iterator[str]:
    yield from ("set=1", f"public_key={b64decode(change.key).hex()}")
    if change.remove:
        yield "remove=true"
    elif change.allowed is None:
        yield "update_only=true"
    else:
        yield from ("replace_allowed_ips=true", *(f"allowed_ip={network}" for network in change.allowed))
    if change.endpoint is not None:
        yield f"endpoint={change.endpoint}"
    if change.keepalive_s is not None:
        yield f"persistent_keepalive_interval={change.keepalive_s}"


@lru_cache(maxsize=256)
def _uapi_networks(*lines: str) -> frozenset[Network]:
    return frozenset(ip_network(line.partition("=")[2], strict=False) for line in lines)


@lru_cache(maxsize=256)
def parse_endpoint(text: str) -> Endpoint:
    """Parse an endpoint such as "192.0.2.1:5" or "[fe80::1%eth0]:5". Raises ValueError."""
    host, _, port = text.rpartition(":")
    if not 0 <= int(port) <= 0xFFFF:
        raise ValueError(f"{port} is not a port")
    return Endpoint(ip_address(host.strip("[]").partition("%")[0]), int(port))


@lru_cache(maxsize=8)
def public_key(private: bytes) -> str:
    """Derive a WireGuard public key from its private key. wireguard-go reports only the private key.

    Python loads OpenSSL but does not expose X25519, so this calls OpenSSL through ctypes.
    """
    import _hashlib
    from ctypes import CDLL, byref, c_size_t, c_void_p, create_string_buffer

    x25519 = 1034
    # `_hashlib` links to OpenSSL, so loading its file gives access to OpenSSL's functions. If `_hashlib` is built into
    # Python and has no file, load the system's libcrypto instead.
    openssl = CDLL(getattr(_hashlib, "__file__", "libcrypto.so.3"))
    if not hasattr(openssl, "EVP_PKEY_new_raw_private_key"):
        openssl = CDLL("libcrypto.so.3")
    openssl.EVP_PKEY_new_raw_private_key.restype = c_void_p
    pair = c_void_p(openssl.EVP_PKEY_new_raw_private_key(x25519, None, private, c_size_t(len(private))))
    public = create_string_buffer(32)
    derived = pair and openssl.EVP_PKEY_get_raw_public_key(pair, public, byref(c_size_t(32)))
    openssl.EVP_PKEY_free(pair)
    if not derived:
        raise OSError(errno.EINVAL, "OpenSSL cannot derive the interface's public key")
    return b64encode(public.raw).decode()
