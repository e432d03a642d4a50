"""Measure the web page's performance with a large fleet.

Three nodes that fail over and 500 monitored nodes report to a real controller, which chooses their witnesses. The
agents are models with the settings that a join line writes (`live_agents.py`).

  server    time from request to last byte for the page's HTML, and for a stream's first message (the whole
            fleet, built, encoded and compressed): after an idle period, when navigating between pages, and
            while another client is connected; client-side processing is not counted
  stream    with 50 clients, the time from building a change until the last client has it, and controller CPU
  browser   main-thread CPU time in Chromium per stream message on the fleet page, including rendering
  weight    bytes that a first visit downloads apart from the stream, and the compressed first message
"""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any, BinaryIO, Final

import httpx2
import psutil
from playwright.sync_api import CDPSession, Page

import ingest
import table
from live_agents import LiveAgents
from vagus_controller.api.stream import LINGER_S
from vagus_controller.settings.loader import read_fleet_key
from vagus_lab.chromium import chromium
from vagus_lab.mosquitto import Mosquitto

CLUSTER: Final = 3
# Seconds within which the fleet must become healthy.
_READY_S: Final = 300.0
# Seconds between requests. The controller reuses a snapshot of the fleet for a short time. This pause is longer than
# that time, so each request gets a new snapshot.
_REQUEST_GAP_S: Final = 2.3
# Seconds without requests after which the controller has dropped its cached snapshot of the fleet.
_CACHE_EXPIRY_S: Final = LINGER_S + 1.0
_AT_PATTERN: Final = re.compile(rb'"at":([0-9.]+),"nodes"')
# Milliseconds within which the page has rendered a stream message. The page defers rendering by at most 250 ms.
_RENDER_WINDOW_MS: Final = 600.0
_LONG_TASK_MS: Final = 50.0


# --- server and stream ---------------------------------------------------------------------------------------------


def _build_request(path: str, token: str) -> bytes:
    return f"GET {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\nAccept-Encoding: gzip\r\n\r\n".encode()


def _skip_headers(stream: BinaryIO) -> None:
    """Consume the headers of an HTTP response, and exit unless its status is 200."""
    if b" 200 " not in (first := stream.readline()):
        raise SystemExit(f"refused: {first!r}")
    while stream.readline().strip():
        pass


def time_page_html(port: int, token: str, rounds: int) -> list[float]:
    """Request the page's HTML `rounds` times, and return the seconds that each request took."""
    durations = []
    with httpx2.Client(base_url=f"http://127.0.0.1:{port}", headers={"Authorization": f"Bearer {token}"}) as client:
        client.get("/").raise_for_status()
        for _ in range(rounds):
            started_at = time.perf_counter()
            client.get("/").raise_for_status()
            durations.append(time.perf_counter() - started_at)
    return durations


def time_first_snapshot(port: int, token: str) -> tuple[float, int]:
    """Open a stream, and return the seconds until its first fleet snapshot is complete, and the bytes received."""
    with socket.create_connection(("127.0.0.1", port), timeout=30) as sock, sock.makefile("rb") as stream:
        started_at = time.perf_counter()
        sock.sendall(_build_request("/api/v1/stream", token))
        _skip_headers(stream)
        inflate, body, received = zlib.decompressobj(16 + zlib.MAX_WBITS), b"", 0
        while size := int(stream.readline(), 16):
            packed = stream.read(size + 2)
            elapsed_s = time.perf_counter() - started_at
            received += size
            body += inflate.decompress(packed[:-2])
            if body.endswith(b"\n\n") and b'event: fleet\ndata: {"fleet"' in body:
                return elapsed_s, received
    raise SystemExit("the stream ended before its first snapshot")


def time_snapshots(
    controller: ingest.ControllerProcess, token: str, rounds: int, gap_s: float
) -> tuple[list[tuple[float, int]], list[float]]:
    """Call `time_first_snapshot` `rounds` times. Return its results and the controller's CPU seconds per call."""
    process = psutil.Process(controller.process.pid)
    results, costs = [], []
    for _ in range(rounds):
        time.sleep(gap_s)
        cpu = ingest._cpu_s(process)
        results.append(time_first_snapshot(controller._http_port, token))
        costs.append(ingest._cpu_s(process) - cpu)
    return results, costs


class StreamClient:
    """One stream subscriber. It counts bytes, and records when each change arrives, keyed by its server timestamp."""

    def __init__(self) -> None:
        self.arrived_at: dict[bytes, float] = {}
        self.received_bytes = 0

    async def run(self, port: int, token: str) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(_build_request("/api/v1/stream", token))
        head = await reader.readuntil(b"\r\n\r\n")
        if b" 200 " not in head.split(b"\r\n")[0]:
            raise SystemExit(f"the stream is refused: {head!r}")
        inflate = zlib.decompressobj(16 + zlib.MAX_WBITS)
        while size := int(await reader.readline(), 16):
            packed = await reader.readexactly(size + 2)
            now = time.time()
            self.received_bytes += size
            # Each write by the server is one HTTP chunk, which may contain several changes.
            for change in inflate.decompress(packed[:-2]).split(b"event: change\n")[1:]:
                match = _AT_PATTERN.search(change)
                assert match is not None
                self.arrived_at.setdefault(match[1], now)


async def _listen(port: int, token: str, clients: int, seconds: float) -> dict[str, Any]:
    subscribers = [StreamClient() for _ in range(clients)]
    tasks = [asyncio.create_task(client.run(port, token)) for client in subscribers]
    await asyncio.sleep(seconds / 3)
    before, started_at = sum(client.received_bytes for client in subscribers), time.monotonic()
    for client in subscribers:
        client.arrived_at.clear()
    print("begin", flush=True)
    await asyncio.sleep(seconds)
    received, elapsed_s = sum(client.received_bytes for client in subscribers) - before, time.monotonic() - started_at
    for task in tasks:
        task.cancel()
    for result in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(result, Exception):
            raise result
    # Count only changes that every client saw, because the start and end of the measurement may cut some off.
    common = set.intersection(*(set(client.arrived_at) for client in subscribers))
    return {
        "last_s": [max(client.arrived_at[at] for client in subscribers) - float(at) for at in common],
        "changes": len(common),
        "bytes_per_s": received / elapsed_s / clients,
    }


def start_listeners(
    controller: ingest.ControllerProcess, token: str, clients: int, seconds: float
) -> subprocess.Popen[str]:
    """Start a process with `clients` stream subscribers, and return it once they have warmed up.

    They then keep listening for `seconds`.
    """
    argv = [
        sys.executable,
        __file__,
        "--listen",
        str(clients),
        "--port",
        str(controller._http_port),
        "--token",
        token,
        "--seconds",
        str(seconds),
    ]
    process = subprocess.Popen(argv, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    if process.stdout.readline() != "begin\n":
        raise SystemExit("the listening clients did not start")
    return process


def fan_out(controller: ingest.ControllerProcess, token: str, clients: int, seconds: float) -> dict[str, Any]:
    listening = start_listeners(controller, token, clients, seconds)
    assert listening.stdout is not None
    process = psutil.Process(controller.process.pid)
    cpu, started_at = ingest._cpu_s(process), time.monotonic()
    result: dict[str, Any] = json.loads(listening.stdout.readline())
    result["cpu_share"] = (ingest._cpu_s(process) - cpu) / (time.monotonic() - started_at)
    listening.wait(30)
    if not result["last_s"]:
        raise SystemExit("no change reached all clients")
    return result


# --- browser -------------------------------------------------------------------------------------------------------


class ChromiumTrace:
    """A Chromium trace of the tasks on the page's main thread. Times are milliseconds on the trace's clock."""

    def __init__(self, session: CDPSession) -> None:
        self._session = session
        self._events: list[dict[str, Any]] = []
        self._complete = False
        session.on("Tracing.dataCollected", lambda message: self._events.extend(message["value"]))
        session.on("Tracing.tracingComplete", lambda _: setattr(self, "_complete", True))

    def record(self, page: Page, seconds: float) -> None:
        categories = ["toplevel", "devtools.timeline", "disabled-by-default-devtools.timeline", "blink.user_timing"]
        config = {"includedCategories": categories, "excludedCategories": ["*"]}
        self._session.send("Tracing.start", {"traceConfig": config, "transferMode": "ReportEvents"})
        page.wait_for_timeout(seconds * 1000)
        self._session.send("Tracing.end")
        while not self._complete:
            page.wait_for_timeout(100)

    def tasks(self) -> list[tuple[float, float]]:
        """Return (start, CPU time) for each task on the thread that renders the page."""
        marks = [event for event in self._events if event.get("name") == "vagus message"]
        if not marks:
            raise SystemExit("the trace has no message of the stream")
        threads = {(event["pid"], event["tid"]) for event in marks}
        return sorted(
            # Use the thread's CPU time, which excludes tracing overhead and time spent waiting on a busy machine.
            (event["ts"] / 1000, event.get("tdur", event["dur"]) / 1000)
            for event in self._events
            if (event["pid"], event["tid"]) in threads
            and event.get("ph") == "X"
            and event["name"] == "ThreadControllerImpl::RunTask"
        )

    def messages(self) -> list[float]:
        return sorted(event["ts"] / 1000 for event in self._events if event.get("name") == "vagus message")


# JavaScript that marks each change message in the trace, before the page's own listener receives it.
_MARK_SCRIPT: Final = """
const add = EventSource.prototype.addEventListener;
EventSource.prototype.addEventListener = function (topic, listener, ...more) {
  if (topic !== 'change') return add.call(this, topic, listener, ...more);
  return add.call(this, topic, (message) => { performance.mark('vagus message'); listener(message); }, ...more);
};
"""


def browse(url: str, token: str, seconds: float) -> dict[str, Any]:
    # Use the full Chromium browser, as real users do, instead of its headless shell.
    with chromium(windows=True) as browser:
        context = browser.new_context(
            viewport={"width": 1360, "height": 900}, extra_http_headers={"Authorization": f"Bearer {token}"}
        )
        page = context.new_page()
        page.add_init_script(_MARK_SCRIPT)
        session = context.new_cdp_session(page)
        session.send("Network.enable")
        sizes: list[float] = []
        session.on("Network.loadingFinished", lambda message: sizes.append(message["encodedDataLength"]))
        page.goto(url + "/", timeout=60_000)
        page.wait_for_selector("#content:not([hidden])", timeout=60_000)
        page.wait_for_timeout(3000)
        weight = sum(sizes)
        trace = ChromiumTrace(session)
        trace.record(page, seconds)
        rows = page.locator("#nodes tbody").count()
    tasks, messages = trace.tasks(), trace.messages()
    work, between = [], 0.0
    for start, end in pairwise(messages):
        until = min(end, start + _RENDER_WINDOW_MS)
        work.append(sum(length for at, length in tasks if start - 1 <= at < until - 1))
        between += sum(length for at, length in tasks if until - 1 <= at < end - 1)
    return {
        "weight_bytes": weight,
        "work_ms": work,
        "task_ms": [length for at, length in tasks if messages[0] <= at < messages[-1]],
        "between_ms": between,
        "messages": len(messages),
        "seconds": seconds,
        "rows": rows,
    }


# --- running all measurements ----------------------------------------------------------------------------------------


@contextmanager
def healthy_fleet(monitored: int) -> Iterator[tuple[ingest.ControllerProcess, int]]:
    """Start a broker, a controller and the agents. Yield the controller and the number of pairs once all is well."""
    with ExitStack() as stack:
        broker = stack.enter_context(Mosquitto(options=("max_queued_messages 0",)))
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="vagus-page-")))
        controller = ingest.ControllerProcess(broker.port, folder)
        stack.callback(controller.stop)
        key = read_fleet_key(folder / "fleet.key")
        stack.enter_context(LiveAgents(broker.port, ingest.FLEET, key, CLUSTER, monitored))
        deadline = time.monotonic() + _READY_S
        while True:
            time.sleep(10)
            fleet = json.loads(controller._get("/api/v1/fleet"))
            is_complete = len(fleet["nodes"]) == CLUSTER + monitored and len(fleet["pairs"]) >= 2 * monitored
            if is_complete and all(each["severity"] in ("ok", "info") for each in (*fleet["nodes"], *fleet["pairs"])):
                break
            if time.monotonic() > deadline:
                raise SystemExit(f"the fleet is not healthy after {_READY_S:.0f} s: {fleet['summary']}")
        yield controller, len(fleet["pairs"])


def measure(size: int, clients: int, seconds: float, rounds: int) -> dict[str, Any]:
    with healthy_fleet(size) as (controller, pairs):
        url, token = f"http://127.0.0.1:{controller._http_port}", controller._token
        process = psutil.Process(controller.process.pid)
        html_times = time_page_html(controller._http_port, token, rounds)
        first, costs = time_snapshots(controller, token, rounds, _CACHE_EXPIRY_S)
        _echo(f"first pictures: {statistics.median(elapsed_s for elapsed_s, _ in first) * 1000:.0f} ms")
        navigated, navigated_costs = time_snapshots(controller, token, rounds, _REQUEST_GAP_S)
        _echo(f"from one page to another: {statistics.median(elapsed_s for elapsed_s, _ in navigated) * 1000:.0f} ms")
        other = start_listeners(controller, token, 1, 2 * rounds * _REQUEST_GAP_S)
        second, second_costs = time_snapshots(controller, token, rounds, _REQUEST_GAP_S)
        other.terminate()
        other.wait(30)
        _echo(f"while another listens: {statistics.median(elapsed_s for elapsed_s, _ in second) * 1000:.0f} ms")
        time.sleep(_CACHE_EXPIRY_S)
        cpu, started_at = ingest._cpu_s(process), time.monotonic()
        time.sleep(seconds / 2)
        idle_cpu_share = (ingest._cpu_s(process) - cpu) / (time.monotonic() - started_at)
        spread = fan_out(controller, token, clients, seconds)
        _echo(f"{clients} clients: the last has a change after {statistics.median(spread['last_s']) * 1000:.0f} ms")
        browser_result = browse(url, token, seconds)
    return {
        "nodes": size,
        "pairs": pairs,
        "clients": clients,
        "shell_s": table.spread(html_times),
        "picture_s": table.spread([elapsed_s for elapsed_s, _ in first]),
        "picture_cpu_s": table.spread(costs),
        "picture_bytes": statistics.median(count for _, count in first),
        "led_picture_s": table.spread([elapsed_s for elapsed_s, _ in navigated]),
        "led_picture_cpu_s": table.spread(navigated_costs),
        "second_picture_s": table.spread([elapsed_s for elapsed_s, _ in second]),
        "second_picture_cpu_s": table.spread(second_costs),
        "last_client_s": table.spread(spread["last_s"]),
        "last_client_p95_s": _p95(spread["last_s"]),
        "client_bytes_per_s": spread["bytes_per_s"],
        "cpu_share_without": idle_cpu_share,
        "cpu_share_with": spread["cpu_share"],
        "weight_bytes": browser_result["weight_bytes"],
        "update_ms": table.spread(browser_result["work_ms"]),
        "update_p95_ms": _p95(browser_result["work_ms"]),
        "between_ms_per_s": browser_result["between_ms"] / browser_result["seconds"],
        "long_tasks": sum(length > _LONG_TASK_MS for length in browser_result["task_ms"]),
        "updates_per_s": browser_result["messages"] / browser_result["seconds"],
    }


def _p95(values: Sequence[float]) -> float:
    return sorted(values)[int(len(values) * 0.95)]


def _row(name: str, spread: dict[str, float], bound: str = "") -> list[str]:
    return [name, table.milliseconds(spread["median"]), table.milliseconds(spread["max"]), bound]


def show(figures: dict[str, Any]) -> None:
    last, update = figures["last_client_s"], figures["update_ms"]
    rows = [
        _row("the page's HTML", figures["shell_s"], "150 ms"),
        _row("the full snapshot, from request to last byte", figures["picture_s"], "150 ms"),
        _row("CPU of the controller for it", figures["picture_cpu_s"]),
        _row("the same, when another page led there", figures["led_picture_s"], "150 ms"),
        _row("CPU of the controller for it", figures["led_picture_cpu_s"]),
        _row("the same, while another client listens", figures["second_picture_s"], "150 ms"),
        _row("CPU of the controller for it", figures["second_picture_cpu_s"]),
        [
            f"a change, until the last of {figures['clients']} clients has it",
            table.milliseconds(last["median"]),
            table.milliseconds(figures["last_client_p95_s"]),
            "",
        ],
        [
            "CPU of the browser's main thread per message",
            f"{update['median']:.1f} ms",
            f"{figures['update_p95_ms']:.1f} ms",
            "16 ms",
        ],
    ]
    table.show(
        f"{CLUSTER} nodes that fail over and {figures['nodes']:,} monitored nodes, in {figures['pairs']:,} pairs",
        ["", "median", "worst or 95 %", "bound"],
        rows,
    )
    sizes = [
        ["a first visit, compressed", f"{figures['weight_bytes'] / 1000:.0f} kB"],
        ["the first snapshot, compressed", f"{figures['picture_bytes'] / 1000:.0f} kB"],
        ["each client, a second", f"{figures['client_bytes_per_s'] / 1000:.0f} kB"],
        ["messages a second", f"{figures['updates_per_s']:.1f}"],
        ["the browser between messages, a second", f"{figures['between_ms_per_s']:.1f} ms"],
        ["tasks of the browser over 50 ms", figures["long_tasks"]],
        ["controller, no client", f"{figures['cpu_share_without']:.0%} of a core"],
        [f"controller, {figures['clients']} clients", f"{figures['cpu_share_with']:.0%} of a core"],
    ]
    table.show("What it costs", ["", ""], sizes)


def _echo(text: str) -> None:
    print(f"  {text}", file=sys.stderr, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=500, help="monitored nodes (default 500)")
    parser.add_argument("--clients", type=int, default=50)
    parser.add_argument("--seconds", type=float, default=30.0, help="how long to stream and to browse (default 30)")
    parser.add_argument("--rounds", type=int, default=9, help="number of first snapshots to time (default 9)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    parser.add_argument("--listen", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--port", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--token", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.listen:
        print(
            json.dumps(asyncio.run(_listen(options.port, options.token, options.listen, options.seconds))), flush=True
        )
        return
    figures = measure(options.nodes, options.clients, options.seconds, options.rounds)
    show(figures)
    table.write(options.json, figures)


if __name__ == "__main__":
    main()
