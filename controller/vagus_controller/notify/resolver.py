"""Resolves the host names of channels and of the heartbeat, even while DNS hangs or fails.

Tailscale is usually the machine's resolver, so DNS tends to fail just when there is an outage to report. Names are
therefore looked up in advance, and their last known addresses are kept in memory and in a file.

Apprise's plugins use several network libraries, none of which accepts a resolver. This module therefore wraps
`socket.getaddrinfo`. The wrapper handles only the names that deliveries use. The libraries still connect by name, so
they verify TLS certificates against that name.
"""

from __future__ import annotations

import logging
import socket
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from ipaddress import ip_address
from pathlib import Path
from time import monotonic
from typing import Any, Final

import msgspec

from vagus_controller.storage import formats
from vagus_controller.storage.state_file import StateFile
from vagus_runtime.settings import ConfigError

log = logging.getLogger("vagus.notify")

FILE_NAME: Final = "addresses.cache"
# Seconds between lookups of a name that resolves, and of one that does not.
_REFRESH_S: Final = 600.0
RETRY_S: Final = 30.0
# Seconds that a delivery waits for DNS, with and without a known address. A later answer is kept for the next attempt.
_KNOWN_WAIT_S: Final = 1.0
_UNKNOWN_WAIT_S: Final = 6.0
# Each lookup needs a thread, and systemd limits their number. Deliveries may exceed this limit.
_MAX_LOOKUPS: Final = 24
_MAX_NAMES: Final = 500

_system_getaddrinfo = socket.getaddrinfo
# While the current thread is delivering, this function is called with each host before its lookup.
_on_lookup: ContextVar[Callable[[str], None] | None] = ContextVar("on_lookup", default=None)


class DeliveryResolver:
    """Remembers the addresses of host names. All methods are thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._addresses: dict[str, list[str]] = {}
        self._lookups: dict[str, Future[None]] = {}
        # Every name that deliveries use, with the time of its next lookup.
        self._due: dict[str, float] = {}
        self._stale: set[str] = set()
        # The servers that a channel names by their address.
        self._numeric: set[str] = set()
        self._changed = threading.Event()
        self._loaded = threading.Event()
        self._loaded.set()

    def keep_in(self, file: Path) -> None:
        """Load the addresses from `file`, and save them there when they change. Never waits for the disk."""
        self._loaded.clear()
        threading.Thread(target=self._keep_file, args=(cache_file(file),), name="vagus-addresses", daemon=True).start()

    def watch(self, hosts: Iterable[str]) -> None:
        """Handle these names from now on, and look up in the background those that are due. Call this regularly."""
        socket.getaddrinfo = self._getaddrinfo
        for host in hosts:
            if not (name := _dns_name(host)):
                with self._lock, suppress(ValueError):
                    self._numeric.add(str(ip_address(host.strip("[]"))))
            elif monotonic() >= self._due.setdefault(name, 0.0) and len(self._lookups) < _MAX_LOOKUPS:
                self._start_lookup(name)

    @contextmanager
    def handling(self, on_lookup: Callable[[str], None]) -> Iterator[None]:
        """Handle every name that this thread looks up within the block. Each host is first passed to `on_lookup`."""
        socket.getaddrinfo = self._getaddrinfo
        token = _on_lookup.set(on_lookup)
        try:
            yield
        finally:
            _on_lookup.reset(token)

    def known(self) -> dict[str, list[str]]:
        """Return the last known addresses of the servers that deliveries use."""
        with self._lock:
            named = {name: addresses for name, addresses in self._addresses.items() if name in self._due}
            return named | {address: [address] for address in self._numeric}

    def resolves(self, name: str, timeout_s: float) -> bool:
        """Look up a watched name now, and return whether DNS has answered in time. This call blocks."""
        try:
            self._start_lookup(name).result(timeout_s)
        except OSError:
            return False
        return True

    def is_stale(self, host: str) -> bool:
        """Return whether DNS failed for the latest connection to `host`, which then used the last known address."""
        return _dns_name(host) in self._stale

    def _getaddrinfo(
        self, host: Any, port: Any, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0
    ) -> list[Any]:
        text = host.decode(errors="replace") if isinstance(host, bytes) else host or ""
        if on_lookup := _on_lookup.get():
            on_lookup(text)
        name = _dns_name(text)
        if not name or flags & socket.AI_NUMERICHOST or not (on_lookup or name in self._due):
            return _system_getaddrinfo(host, port, family, type, proto, flags)
        results: list[Any] = []
        for address in self._resolve(name):
            # This skips the addresses of another family.
            with suppress(socket.gaierror, UnicodeError):
                results += _system_getaddrinfo(address, port, family, type, proto, flags | socket.AI_NUMERICHOST)
        if not results:
            raise socket.gaierror(socket.EAI_NONAME, "no usable address")
        return results

    def _resolve(self, name: str) -> list[str]:
        lookup = self._start_lookup(name)
        self._loaded.wait(_KNOWN_WAIT_S)
        try:
            lookup.result(_KNOWN_WAIT_S if name in self._addresses else _UNKNOWN_WAIT_S)
            self._stale.discard(name)
        except OSError as error:
            # Do not even trust "no such name": a resolver that has lost its upstream server may give that answer.
            if name not in self._addresses:
                code = error.errno if isinstance(error, socket.gaierror) else socket.EAI_AGAIN
                raise socket.gaierror(code, error.strerror or "DNS is not responding") from None
            self._stale.add(name)
        return self._addresses.get(name, [])

    def _start_lookup(self, name: str) -> Future[None]:
        with self._lock:
            if name not in self._lookups:
                threading.Thread(target=self._look_up, args=(name,), name="vagus-look-up", daemon=True).start()
                self._lookups[name] = Future()
                self._due[name] = monotonic() + RETRY_S
            return self._lookups[name]

    def _look_up(self, name: str) -> None:
        try:
            addresses = [str(result[4][0]) for result in _system_getaddrinfo(name, None, 0, socket.SOCK_STREAM)]
        except Exception as error:
            with self._lock:
                self._lookups.pop(name).set_exception(error)
            return
        with self._lock:
            if set(self._addresses.get(name, ())) != set(addresses):
                self._changed.set()
            self._addresses[name] = addresses
            if len(self._addresses) > _MAX_NAMES:
                del self._addresses[min(self._addresses, key=lambda known: self._due.get(known, 0.0))]
            self._due[name] = monotonic() + _REFRESH_S
            self._lookups.pop(name).set_result(None)

    def _keep_file(self, file: StateFile) -> None:
        # A missing or damaged file is replaced after the next lookup.
        with suppress(ConfigError):
            saved = _parse_cache(file.read() or b"{}")
            with self._lock:
                self._addresses = saved | self._addresses
        self._loaded.set()
        failed = False
        while True:
            self._changed.wait(RETRY_S if failed else None)
            with self._lock:
                self._changed.clear()
                content = msgspec.json.encode(self._addresses)
            try:
                file.write(content)
                failed = False
            except OSError as error:
                if not failed:
                    log.warning("%s: %s; the channels' addresses are kept in memory only", file.path, error.strerror)
                failed = True


def cache_file(path: Path) -> StateFile:
    return StateFile(path.parent, path.name, _parse_cache, is_secret=False, is_disposable=True)


def _parse_cache(data: bytes) -> dict[str, list[str]]:
    return formats.parse(data, dict[str, list[str]])


def _dns_name(host: str) -> str:
    """Return `host` in the form that DNS uses, or "" if it is an IP address or invalid."""
    with suppress(ValueError):
        ip_address(host.strip("[]"))
        return ""
    try:
        return host.encode("idna").decode().lower()
    except UnicodeError:
        return ""


# The resolver replaces `socket.getaddrinfo` for the whole process, so all senders must share this instance.
RESOLVER: Final = DeliveryResolver()
