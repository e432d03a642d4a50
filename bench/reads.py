"""Measure how long each read through the API, `vagusctl` and the web page can hold up a failover decision.

A real controller with a month of charts serves a fleet in which all nodes fail over. The agents are models. The
controller lists its own routes and pages, so a new one is measured too, or fails the benchmark.

  held     the read's longest CPU time in one turn of the controller's event loop; the machine's load hardly changes it
  threads  the same with all threads, which share one interpreter lock; a busy machine raises it
  wall     the longest turn in wall time, with the controller's other work and the time that other programs had the CPU
  answer   wall time until the read is complete
  size     the uncompressed answer, the output of a command, or the compressed downloads of a page
  memory   the controller's resident memory: the peak during the read, and the size afterwards

The yardstick is the row "no read", whose wall time shows how long the controller's own work holds the loop. Times are
medians of the rounds, so use `--rounds 1` to see what a first request costs.
"""

from __future__ import annotations

import argparse
import math
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import httpx2
from playwright.sync_api import Browser

import history
import ingest
import table
import usage_history
import watched_controller
from live_agents import LiveAgents
from vagus_controller.api.page import PAGES, assets
from vagus_controller.settings.loader import read_fleet_key
from vagus_lab.chromium import chromium
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until
from vagus_protocol.checks import MAX_CHECKS

_BOUND_MS: Final = 50
_READY_S: Final = 300.0
# Seconds for which the yardstick is measured, a stream is read, and a page stays open once it shows its content.
_WATCH_S: Final = 3.0
# Only these two nodes have charts from before the start, because generating them is slow.
_NODE, _PEER = "pi-001", "pi-002"
_PAIR: Final = f"{_NODE}--{_PEER}"
_CHECK: Final = "shop"
_STREAM: Final = "/api/v1/stream"
_YESTERDAY: Final = int(time.time()) - 86400
# Queries that cost more than a route's defaults, or that a route requires.
_QUERIES: Final = {
    # Litestar adds this route only to answer 404.
    "/api/v1/openapi.json/{path}": (),
    # `--pushes` measures these.
    "/push/{token}": (),
    "/push/{token}/{action}": (),
    "/api/v1/nodes/{name}/history": ("?range=24h", "?range=24h&links=true", "?range=30d&links=true"),
    "/api/v1/nodes/{name}/history.csv": ("?range=24h&links=true",),
    "/api/v1/links/{pair}/history": ("?range=24h",),
    "/api/v1/links/{pair}/history.csv": ("?range=24h",),
    "/api/v1/nodes/{name}/usage": (f"?at={_YESTERDAY}",),
    "/api/v1/nodes/{name}/usage/history": ("?range=24h", "?range=30d"),
    "/api/v1/usage": (f"?at={_YESTERDAY}",),
    "/api/v1/availability": ("?range=30d",),
    "/api/v1/events": ("?limit=1000",),
    "/api/v1/ledger": ("?limit=1000",),
    "/api/v1/timeline": ("?limit=1000",),
    "/api/v1/incidents": ("?show=all",),
}
_COMMANDS: Final = (
    *("status", "nodes", "links", "checks", "quorum", "events", "incidents", "incident {number}", "plans", "drills"),
    *("why {name}", "why {pair}", "survival", "may-reboot {name}", "kubernetes", "notify", "heartbeat", "windows"),
    *("thresholds", "settings versions", "users", "tokens", "top --at 1d"),
)


class ReadFailed(Exception):
    """A read gave no answer that could be measured."""


class WatchedFleet(NamedTuple):
    folder: Path
    pid: int
    client: httpx2.Client
    incident: int

    def fill_in(self, template: str) -> str:
        """Put names from this fleet into a route's path or a command."""
        name = _CHECK if "/checks/" in template else "base.css" if "/static/" in template else _NODE
        values = {"name": name, "pair": _PAIR, "subject": _PAIR, "version": assets().version}
        try:
            return template.format(**values, number=self.incident, incident_id=self.incident)
        except KeyError as error:
            raise ReadFailed(f"no value for {error}; add one to bench/reads.py") from None


@contextmanager
def start_fleet(size: int, *, outage: bool) -> Iterator[WatchedFleet]:
    with ExitStack() as stack:
        broker = stack.enter_context(Mosquitto(options=("max_queued_messages 0",)))
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="vagus-reads-")))
        reports = [node.latest for node in history.record_fleet(size, 0) if node.name in (_NODE, _PEER)]
        history.fill(folder, reports, seed=1, days=history.DAYS, containers=max(usage_history.CONTAINERS))
        controller = ingest.ControllerProcess(broker.port, folder, program=[watched_controller.__file__])
        stack.callback(controller.stop)
        url, headers = f"http://127.0.0.1:{controller._http_port}", {"Authorization": f"Bearer {controller._token}"}
        client = stack.enter_context(httpx2.Client(base_url=url, headers=headers, timeout=_READY_S))
        live = stack.enter_context(LiveAgents(broker.port, ingest.FLEET, read_fleet_key(folder / "fleet.key"), size, 0))
        live.agents[_PEER].disk_used = 0.99

        def all_use(path: str) -> bool:
            pairs = client.get("/api/v1/links").json()
            proven = [pair for pair in pairs for each in pair["paths"] if each["path"] == path and each["proven"]]
            return sum(pair["assigned"] == path for pair in proven) == size * (size - 1) // 2

        until(lambda: all_use("overlay"), "every pair works", _READY_S, every_s=5)
        incidents = until(lambda: client.get("/api/v1/incidents").json(), "the full disk is found", _READY_S, every_s=2)
        added = client.post("/api/v1/checks", json={"name": _CHECK, "target": url, "node": _NODE, "public": True})
        if added.is_error:
            raise SystemExit(f"cannot add a check: {added.text}")
        if outage:
            for agent in live.agents.values():
                agent.has_overlay = False
            until(lambda: all_use("backup"), "every pair has failed over", _READY_S, every_s=5)
        yield WatchedFleet(folder, controller.process.pid, client, incidents[0]["id"])


def add_jobs(fleet: WatchedFleet) -> Callable[[], int]:
    """Fill the fleet's checks up with push checks, and return a read in which each gets a push."""
    paths = []
    for number in range(MAX_CHECKS - 1):
        fields = {"name": f"job {number}", "schedule": "* * * * *", "timezone": "Europe/Berlin"}
        added = fleet.client.post("/api/v1/checks", json=fields).raise_for_status()
        paths.append(httpx2.URL(added.json()["push"]["url"]).path)
    return lambda: sum(get(fleet, f"{path}/0") for path in paths)


def wait_idle() -> int:
    time.sleep(_WATCH_S)
    return 0


def get(fleet: WatchedFleet, path: str) -> int:
    with fleet.client.stream("GET", fleet.fill_in(path)) as response:
        if response.status_code >= 400:
            raise ReadFailed(f"status {response.status_code}: {response.read().decode()}")
        size = 0
        deadline = math.inf
        for chunk in response.iter_bytes():
            size += len(chunk)
            deadline = min(deadline, time.monotonic() + _WATCH_S)
            if path == _STREAM and time.monotonic() > deadline:
                break
        return size


def run_command(fleet: WatchedFleet, command: str) -> int:
    options = ["--url", str(fleet.client.base_url), "--token-file", str(fleet.folder / "token")]
    argv = [str(Path(sys.executable).with_name("vagusctl")), *options, *fleet.fill_in(command).split()]
    result = subprocess.run(argv, capture_output=True, timeout=_READY_S, check=False)
    # Some commands report a fault of the fleet with their exit status.
    if result.returncode and not result.stdout:
        raise ReadFailed(f"exit status {result.returncode}: {result.stderr.decode()}")
    return len(result.stdout)


def visit(fleet: WatchedFleet, browser: Browser, path: str) -> int:
    with browser.new_context(extra_http_headers={"Authorization": fleet.client.headers["Authorization"]}) as context:
        page = context.new_page()
        page.goto(str(fleet.client.base_url.join(fleet.fill_in(path))), timeout=_READY_S * 1000)
        page.wait_for_selector("#content:not([hidden])", timeout=_READY_S * 1000)
        page.wait_for_timeout(_WATCH_S * 1000)
        return int(page.evaluate("performance.getEntries().reduce((sum, each) => sum + (each.transferSize ?? 0), 0)"))


def list_reads(fleet: WatchedFleet, browser: Browser) -> dict[str, Callable[[], int]]:
    """Return every read by its name. A read returns its size in bytes."""
    routes = watched_controller.read_routes(fleet.folder)
    if unknown := _QUERIES.keys() - routes:
        raise SystemExit(f"the controller has no route {', '.join(unknown)}; correct bench/reads.py")
    pages = [re.sub(r":\w+", "", path) for page in PAGES.values() for path in page.paths]
    paths = [route + query for route in routes if route not in pages for query in _QUERIES.get(route, ("",))]
    return {
        **{path: partial(get, fleet, path) for path in paths if path != _STREAM},
        **{f"vagusctl {command}": partial(run_command, fleet, command) for command in _COMMANDS},
        # These come last, because the controller keeps checking for changes for a while after a stream has closed.
        _STREAM: partial(get, fleet, _STREAM),
        **{f"page {path}": partial(visit, fleet, browser, path) for path in pages},
    }


def measure(fleet: WatchedFleet, read: Callable[[], int], rounds: int) -> dict[str, float]:
    # Reset the peak of the resident memory.
    Path(f"/proc/{fleet.pid}/clear_refs").write_text("5")
    times = []
    for _ in range(rounds):
        started_at = time.monotonic()
        size = read()
        answer_s = time.monotonic() - started_at
        # The watcher has recorded the last delay once the controller answers again.
        fleet.client.get("/api/v1/me").raise_for_status()
        delays = [watched_controller.Delay(0, 0, 0, 0), *watched_controller.read_delays(fleet.folder, started_at)]
        _, *longest = map(max, zip(*delays, strict=True))
        times.append((*longest, answer_s))
    wall, held, threads, answer = (1000 * statistics.median(column) for column in zip(*times, strict=True))
    status = dict(re.findall(r"(Vm\w+):\s+(\d+) kB", Path(f"/proc/{fleet.pid}/status").read_text()))
    return {
        "held, ms": held,
        "threads, ms": threads,
        "wall, ms": wall,
        "answer, ms": answer,
        "size, kB": size / 1000,
        "peak, MB": int(status["VmHWM"]) / 1000,
        "afterwards, MB": int(status["VmRSS"]) / 1000,
    }


def main() -> None:
    parser = argparse.ArgumentParser("bench/reads", None, __doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("sizes", type=int, nargs="*", default=[5, 50], help="numbers of nodes (default: 5 and 50)")
    parser.add_argument("--only", default="", metavar="TEXT", nargs="+", help="only the reads whose names contain one")
    parser.add_argument("--rounds", type=int, default=3, help="repetitions of each read (default: 3)")
    parser.add_argument("--outage", action="store_true", help="read while Tailscale is down everywhere")
    parser.add_argument("--pushes", action="store_true", help=f"read with {MAX_CHECKS} checks, and send their pushes")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    if min(options.sizes) < 3 or options.rounds < 1:
        parser.error("a fleet needs at least 3 nodes, and --rounds must be at least 1")
    figures, failures = {}, []
    for size in options.sizes:
        with start_fleet(size, outage=options.outage) as fleet, chromium() as browser:
            pushes = {"a push to each check": add_jobs(fleet)} if options.pushes else {}
            rows = figures[str(size)] = {"no read": measure(fleet, wait_idle, options.rounds)}
            for name, read in (pushes | list_reads(fleet, browser)).items():
                if not options.only or any(text in name for text in options.only):
                    print(f"  {name}", file=sys.stderr, flush=True)
                    try:
                        rows[name] = measure(fleet, read, options.rounds)
                    except ReadFailed as error:
                        failures.append(f"{name}, with {size} nodes: {error}")
        over = sum(row["held, ms"] > _BOUND_MS for row in rows.values())
        table.show(
            f"{size} nodes that fail over: {over} of {len(rows)} rows hold the loop for more than {_BOUND_MS} ms",
            ["", *rows["no read"]],
            [[name, *(f"{value:,.0f}" for value in row.values())] for name, row in rows.items()],
        )
    table.write(options.json, figures)
    if failures:
        raise SystemExit("\n".join(("These reads were not measured:", *failures)))


if __name__ == "__main__":
    main()
