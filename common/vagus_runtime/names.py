"""Resolves host names with a timeout.

The system's resolver accepts no timeout, and takes 10 s or more if no DNS server answers. This module therefore
remembers the last addresses of each name. If DNS does not answer quickly, the remembered addresses are used.
"""

from __future__ import annotations

import asyncio
import socket
import threading
from collections import deque
from collections.abc import Sequence
from concurrent.futures import Future
from ipaddress import ip_address
from typing import Final

# Seconds to wait for DNS before using a name's cached addresses. If the answer comes later, it updates the cache.
_CACHED_TIMEOUT_S: Final = 0.3
# The maximum number of concurrent lookups. Each lookup needs a thread, and systemd limits the number of threads in a
# service.
_MAX_THREADS: Final = 8

Addresses = Sequence[str]


class _CachingResolver:
    def __init__(self) -> None:
        self.cache: dict[str, Addresses] = {}
        self._lock = threading.Lock()
        self._pending: dict[str, Future[Addresses]] = {}
        self._waiting: deque[str] = deque()
        self._threads = 0

    def submit(self, host: str) -> Future[Addresses]:
        """Start a lookup of `host` and return its future. Concurrent callers share one lookup."""
        with self._lock:
            if (future := self._pending.get(host)) is not None:
                return future
            future = self._pending[host] = Future()
            # Mark the future as running, so that a caller that times out cannot cancel it for the other callers.
            future.set_running_or_notify_cancel()
            self._waiting.append(host)
            if self._threads < _MAX_THREADS:
                self._threads += 1
                threading.Thread(target=self._work, name="look-up", daemon=True).start()
            return future

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._threads -= 1
                    return
                host = self._waiting.popleft()
            try:
                addresses = _getaddrinfo(host)
            except OSError as error:
                if error.errno == socket.EAI_NONAME:
                    self.cache.pop(host, None)
                self._pending.pop(host).set_exception(error)
            else:
                self.cache[host] = addresses
                self._pending.pop(host).set_result(addresses)


def _getaddrinfo(host: str) -> Addresses:
    try:
        # Pass the name as bytes if possible. A str would make Python load the IDNA codec, which takes 0.3 MB of memory.
        results = socket.getaddrinfo(host.encode() if host.isascii() else host, None, type=socket.SOCK_STREAM)
    except UnicodeError as error:
        raise socket.gaierror(socket.EAI_NONAME, str(error)) from None
    return [str(result[4][0]) for result in results]


_resolver: Final = _CachingResolver()


async def resolve(host: str, timeout_s: float) -> Addresses:
    """Return the addresses of `host`, best first. An IP address is returned as it is. Raises OSError."""
    if _is_address(host):
        return [host]
    cached = _resolver.cache.get(host)
    try:
        future = asyncio.wrap_future(_resolver.submit(host))
        return await asyncio.wait_for(future, _CACHED_TIMEOUT_S if cached else timeout_s)
    except OSError as error:
        return _cached_or_raise(host, error)


def connect(host: str, port: int, timeout_s: float) -> socket.socket:
    """Connect like `socket.create_connection`. This call blocks. Raises OSError.

    The name lookup may take up to `timeout_s`, in addition to the time for connecting.
    """
    addresses: Addresses = [host]
    if not _is_address(host):
        try:
            addresses = _resolver.submit(host).result(_CACHED_TIMEOUT_S if host in _resolver.cache else timeout_s)
        except OSError as error:
            addresses = _cached_or_raise(host, error)
    last_error = OSError(f"{host} has no address")
    for address in addresses:
        try:
            return socket.create_connection((address, port), timeout_s)
        except OSError as error:
            last_error = error
    raise last_error


def _cached_or_raise(host: str, error: OSError) -> Addresses:
    """Return the cached addresses of `host` after a failed lookup, or raise if there are none."""
    if cached := _resolver.cache.get(host):
        return cached
    if isinstance(error, TimeoutError):
        raise socket.gaierror(socket.EAI_AGAIN, "no DNS server responds") from None
    raise error


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
