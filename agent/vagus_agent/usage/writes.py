"""Counts the bytes that the threads of each workload write, from the kernel's task statistics, as iotop does.

A cgroup knows who has caused a buffered write only if it has both the I/O and the memory controller. Raspberry Pi OS
has no memory controller. /proc/PID/io is closed to the agent, but task statistics need only its CAP_NET_ADMIN.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from vagus_agent.base.kernel import netlink
from vagus_runtime.system_files import read

# From linux/taskstats.h.
_GET, _PID, _REGISTER_CPUS = 1, 1, 3
_OF_THREAD, _STATISTICS = 4, 3
_FIELDS: Final = struct.Struct("=H126xII8xQ104xQQ")
# Since version 12, the statistics have the ID of the thread's process at this offset.
_PROCESS_VERSION, _PROCESS_AT = 12, 368
# This version, of Linux 6.14, has its fields at other offsets.
_MOVED_VERSION: Final = 15
_SO_RCVBUFFORCE: Final = 33
# The kernel queues the statistics of about 1,600 threads that have ended, and drops the others.
_QUEUE_BYTES: Final = 1 << 20
_MAX_ENDED: Final = 4000


class _ThreadStats(NamedTuple):
    """`written` leaves out the data that the thread has deleted before it reached the disk."""

    id: int
    process: int
    parent: int
    age_s: float
    written: int


class ThreadWrites:
    def __init__(self, sys: str) -> None:
        self._sys = sys
        self._family = 0
        self._listener: socket.socket | None = None
        # The workload of each thread at the last call, and its bytes.
        self._seen: dict[int, tuple[str, int]] = {}

    def close(self) -> None:
        if self._listener is not None:
            self._listener.close()
        self._listener, self._seen = None, {}

    def written(self, threads: Mapping[str, Iterable[int]], launchers: Container[int], span_s: float) -> dict[str, int]:
        """Return each workload's bytes since the last call, `span_s` seconds ago, or {} if the kernel does not tell.

        A thread that has come and gone meanwhile counts for its process or its parent, unless that is one of the
        `launchers`, which start other workloads.
        """
        try:
            self._family = self._family or netlink.generic_family("TASKSTATS")
            owners = {thread: name for name, ids in threads.items() for thread in ids}
            # In this order, a thread that ends meanwhile is in at least one of the lists.
            running, ended = list(self._query(owners)), list(self._ended())
        except OSError:
            self.close()
            return {}
        before, self._seen = self._seen, {each.id: (owners[each.id], each.written) for each in running}
        owners = {thread: name for thread, (name, _) in before.items()} | owners
        totals = dict.fromkeys(threads, 0)
        # A parent ends after its children, so go backwards.
        for each in (*running, *(each for each in reversed(ended) if each.id not in self._seen)):
            parent = None if each.parent in launchers else owners.get(each.parent)
            if name := owners.get(each.id) or owners.get(each.process) or parent:
                owners[each.id] = owners[each.process] = name
                # An old thread that is seen for the first time may have written its bytes long ago.
                _, earlier = before.get(each.id, (name, 0 if each.age_s < span_s else each.written))
                totals[name] = totals.get(name, 0) + each.written - earlier
        return {name: max(total, 0) for name, total in totals.items()}

    def _request(self, kind: int, value: bytes | str, flags: int = 0) -> bytes:
        return netlink.message(self._family, flags, bytes([_GET, 1, 0, 0]), netlink.attribute(kind, value))

    def _query(self, threads: Iterable[int]) -> Iterator[_ThreadStats]:
        with _open() as kernel:
            for thread in threads:
                kernel.send(self._request(_PID, struct.pack("=I", thread)))
                yield from _parse(kernel.recv(4096))

    def _ended(self) -> Iterator[_ThreadStats]:
        if self._listener is None:
            self._listener = _open()
            self._listener.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _QUEUE_BYTES)
            # The kernel refuses this in a container, where only the running threads count.
            cpus = (read(f"{self._sys}/devices/system/cpu/possible") or "0").strip()
            self._listener.send(self._request(_REGISTER_CPUS, cpus))
        for _ in range(_MAX_ENDED):
            try:
                yield from _parse(self._listener.recv(4096))
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno not in (errno.ENOBUFS, errno.EINVAL):
                    raise


def _open() -> socket.socket:
    # The kernel answers before `send` returns.
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, netlink.GENERIC)


def _parse(datagram: bytes) -> Iterator[_ThreadStats]:
    for message in netlink.parse(datagram):
        if message.is_last:
            if message.errno not in (0, errno.ESRCH):
                raise OSError(message.errno, "task statistics")
            continue
        with suppress(KeyError, struct.error):
            data = dict(netlink.attributes(dict(netlink.attributes(message.body[4:]))[_OF_THREAD]))[_STATISTICS]
            version, thread, parent, age_us, written, cancelled = _FIELDS.unpack_from(data)
            if version == _MOVED_VERSION:
                raise OSError(errno.EPROTO, "task statistics")
            process = struct.unpack_from("=I", data, _PROCESS_AT)[0] if version >= _PROCESS_VERSION else thread
            yield _ThreadStats(thread, process, parent, age_us / 1e6, written - cancelled)
