"""Context managers that send test traffic between lab hosts and measure its interruptions, or watch etcd's leader."""

from __future__ import annotations

import dataclasses
import itertools
import json
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple

from vagus_lab import polling
from vagus_lab.harness.hosts import HERE, LabHost
from vagus_lab.harness.lab import Lab
from vagus_lab.harness.namespaces import LabError, LabProcess
from vagus_lab.harness.stream import ARRIVAL
from vagus_lab.polling import DEFAULT_TIMEOUT_S

_SCRIPT = HERE / "stream.py"
_ports = itertools.count(15000)


class DatagramArrival(NamedTuple):
    seq: int
    arrived: float
    sent: float


@dataclasses.dataclass(frozen=True)
class TrafficGap:
    """An interval in monotonic time in which nothing arrived. `lost` counts the datagrams that never arrived."""

    start: float
    end: float
    lost: int = 0

    @property
    def seconds(self) -> float:
        return self.end - self.start


class Receipt(NamedTuple):
    seq: int
    sent: float
    received: float


class _Measurement:
    """Base class for a measurement that starts processes in lab hosts on entry and kills them on exit."""

    def __init__(self) -> None:
        self._processes: list[LabProcess] = []

    def __enter__(self) -> Any:
        self._start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.stop()

    def _start(self) -> None:
        raise NotImplementedError

    def stop(self) -> None:
        for process in self._processes:
            process.kill()

    def _run(self, host: LabHost, *args: object) -> LabProcess:
        process = host.python(_SCRIPT, *args, name=f"{args[0]}-{next(_ports)}")
        self._processes.append(process)
        return process

    def _wait(self, ready: Callable[[], object], timeout_s: float, description: str) -> None:
        def poll() -> bool:
            if ready():
                return True
            for process in self._processes:
                if not process.alive:
                    raise LabError(f"{description}: {process.name} ended with {process.returncode}:\n{process.tail()}")
            return False

        try:
            polling.until(poll, description, timeout_s, every_s=0.05)
        except polling.PollTimeout:
            raise LabError(f"{description}: no data after {timeout_s} s") from None


class UdpStream(_Measurement):
    """Sends a datagram every `interval_s` from the service address of host `a` to that of host `b`.

    By default, each stream gets a new destination port.
    """

    def __init__(
        self, lab: Lab, a: str, b: str, *, interval_s: float = 0.005, ipv6: bool = False, port: int = 0
    ) -> None:
        super().__init__()
        self._a, self._b, self.interval_s = lab[a], lab[b], interval_s
        self._addresses = (self._a.service6, self._b.service6) if ipv6 else (self._a.service, self._b.service)
        self._port = port or next(_ports)
        self._file = self._b.directory / f"udp-{next(_ports)}.arrivals"

    def _start(self) -> None:
        src, dst = self._addresses
        self._file.touch()
        self._run(self._b, "udp-recv", dst, self._port, self._file)
        self._run(self._a, "udp-send", src, dst, self._port, self.interval_s)
        self._wait(self._has_arrivals, DEFAULT_TIMEOUT_S, f"UDP {self._a.name} → {self._b.name}")

    def _has_arrivals(self) -> bool:
        return self._file.stat().st_size > 0

    def arrivals(self) -> list[DatagramArrival]:
        data = self._file.read_bytes()
        return [
            DatagramArrival(*fields) for fields in ARRIVAL.iter_unpack(data[: len(data) // ARRIVAL.size * ARRIVAL.size])
        ]

    def gap(self, since: float, until: float | None = None) -> TrafficGap:
        """Return the longest interval in which no datagram arrived.

        Only intervals that overlap [`since`, `until`] count. `until` defaults to now. If the stream has not resumed,
        the interval extends to `until`.
        """
        # Take the time before reading the log of arrivals. Reading a long log takes tens of milliseconds, which would
        # otherwise look like a pause in the traffic.
        until = time.monotonic() if until is None else until
        return worst_gap(self.arrivals(), since, until)

    def lost_s(self, since: float) -> float:
        """Return the seconds of traffic lost since `since`: the number of missing datagrams times the interval.

        Unlike `gap`, this ignores stalls of the test machine, which delay datagrams but lose none.
        """
        now = time.monotonic()
        self._wait(lambda: self.arrivals()[-1].sent > now, DEFAULT_TIMEOUT_S, f"UDP {self._a.name} → {self._b.name}")
        numbers = [arrival.seq for arrival in self.arrivals()]
        first = max((arrival.seq for arrival in self.arrivals() if arrival.sent < since), default=-1)
        return (max(numbers) - first - len({arrival for arrival in numbers if arrival > first})) * self.interval_s


def worst_gap(arrivals: Sequence[DatagramArrival], since: float, until: float) -> TrafficGap:
    """Return the longest gap between two arrivals, and the number of datagrams lost in that gap.

    Only gaps that overlap [`since`, `until`] count.
    """
    worst = TrafficGap(since, since)
    for previous, current in itertools.pairwise(arrivals):
        if (
            current.arrived >= since
            and previous.arrived <= until
            and current.arrived - previous.arrived > worst.seconds
        ):
            worst = TrafficGap(previous.arrived, current.arrived, max(0, current.seq - previous.seq - 1))
    if not arrivals:
        return TrafficGap(since, until)
    if until - arrivals[-1].arrived > worst.seconds:
        worst = TrafficGap(arrivals[-1].arrived, until)
    return worst


class TcpStream(_Measurement):
    """A single TCP connection between service addresses that is never reopened. The server echoes each chunk."""

    def __init__(self, lab: Lab, a: str, b: str, *, interval_s: float = 0.1, ipv6: bool = False, port: int = 0) -> None:
        super().__init__()
        self._a, self._b, self.interval_s = lab[a], lab[b], interval_s
        self._addresses = (self._a.service6, self._b.service6) if ipv6 else (self._a.service, self._b.service)
        self._port = port or next(_ports)
        self._file = self._a.directory / f"tcp-{next(_ports)}.receipts"

    def _start(self) -> None:
        src, dst = self._addresses
        self._file.touch()
        server = self._run(self._b, "tcp-serve", dst, self._port)
        self._wait(lambda: self._b.is_listening(self._port), DEFAULT_TIMEOUT_S, f"TCP server on {self._b.name}")
        self._server_log = server.log
        self._client = self._run(self._a, "tcp-send", src, dst, self._port, self.interval_s, self._file)
        self._wait(self.receipts, DEFAULT_TIMEOUT_S, f"TCP {self._a.name} → {self._b.name}")

    def _lines(self) -> list[Any]:
        return list(_json_lines(self._file))

    @property
    def alive(self) -> bool:
        """Whether the original TCP connection is still open."""
        return self._client.alive

    @property
    def four_tuple(self) -> tuple[str, int, str, int]:
        first = self._lines()[0]
        return (*first["from"], *first["to"])

    def connections(self) -> int:
        """Return how many connections the server has accepted. More than 1 means that the client reconnected."""
        return self._server_log.read_text().count("connection from")

    def ended(self) -> str:
        """Return why the connection ended, or "" while it is open."""
        last = self._lines()[-1]
        return str(last["ended"]) if isinstance(last, dict) and "ended" in last else ""

    def receipts(self) -> list[Receipt]:
        return [Receipt(*line) for line in self._lines() if isinstance(line, list)]

    def stall(self, since: float, until: float | None = None) -> TrafficGap:
        """Return the longest gap between two echoes. Only gaps that overlap [`since`, `until` or now] count."""
        until = time.monotonic() if until is None else until
        return worst_gap(
            [DatagramArrival(receipt.seq, receipt.received, receipt.sent) for receipt in self.receipts()], since, until
        )


class EtcdReading(NamedTuple):
    """The result of polling one etcd member once.

    `read_s` is None if the linearizable read failed, and `error` then gives the reason. `leader` is "" if the member
    did not report one, and "0" if it has no leader.
    """

    member: str
    t: float
    read_s: float | None
    leader: str
    term: int
    error: str


class EtcdWatch(_Measurement):
    """Polls each etcd member from its own host every `interval_s`, with a linearizable read and a leader query."""

    def __init__(self, lab: Lab, *, interval_s: float = 0.2, timeout_s: float = 2.0) -> None:
        super().__init__()
        self._hosts = lab.with_role("etcd")
        self._interval_s, self._timeout_s = interval_s, timeout_s
        number = next(_ports)
        self._files = {host.name: host.directory / f"etcd-{number}.readings" for host in self._hosts}

    def _start(self) -> None:
        for host in self._hosts:
            self._files[host.name].touch()
            self._run(host, "etcd-watch", self._interval_s, self._timeout_s, self._files[host.name])
        self._wait(lambda: all(file.stat().st_size for file in self._files.values()), DEFAULT_TIMEOUT_S, "etcd watch")

    def readings(self, since: float = 0.0, until: float | None = None) -> list[EtcdReading]:
        results = [
            EtcdReading(member, *(line[key] for key in ("t", "read_s", "leader", "term", "error")))
            for member, file in self._files.items()
            for line in _json_lines(file)
        ]
        return sorted(
            (reading for reading in results if reading.t >= since and (until is None or reading.t <= until)),
            key=lambda reading: reading.t,
        )

    def failed_reads(self, since: float = 0.0, until: float | None = None) -> list[EtcdReading]:
        return [reading for reading in self.readings(since, until) if reading.read_s is None]

    def leaders(self, since: float = 0.0, until: float | None = None) -> set[tuple[str, int]]:
        """Return every (leader, term) that any member reported.

        A single element means that the leader never changed. The leader "0" means no leader.
        """
        return {(reading.leader, reading.term) for reading in self.readings(since, until) if reading.leader}


def _json_lines(file: Path) -> Iterator[Any]:
    for line in file.read_text().splitlines(keepends=True):
        if line.endswith("\n"):
            yield json.loads(line)
