"""The demo's interactive prompt, whose commands break the fleet and show how vagus reacts."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from vagus_demo.fleet import TIMEOUT_S, DemoFleet
from vagus_demo.settings import FAILBACK_HOLD_S
from vagus_protocol.path_names import path_label

HELP: Final = (
    "  cut [NODE]   silently drop Tailscale's traffic, everywhere or at one node\n"
    f"  restore      restore Tailscale; failback takes {FAILBACK_HOLD_S:.0f} s (60 s outside the demo)\n"
    "  load         run busy processes for 40 s to cause a load spike\n"
    "  status       show the fleet's status in one sentence\n"
    "  quit         stop everything and exit\n"
)
_BUSY_S: Final = 40


class DemoStep(NamedTuple):
    name: str
    took_s: float
    passed: bool = True

    def as_json(self) -> dict[str, Any]:
        return {"name": self.name, "took_s": round(self.took_s, 3), "held": self.passed, "figures": {}}


def echo(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


def run_prompt(fleet: DemoFleet) -> None:
    """Read and run commands until `quit` or the end of input."""
    echo(
        "Type cut and watch the page. Type help for more commands."
        if fleet.networks
        else "Type load and watch the page. Type help for more commands."
    )
    while True:
        try:
            args = input("vagus-demo> ").split()
        except EOFError:
            return
        match args:
            case []:
                continue
            case ["quit" | "exit"]:
                return
            case ["status"]:
                echo(fleet.api_get("fleet")["summary"])
            case ["load"]:
                _start_load(fleet)
            case ["cut" | "restore" | "mend", *_] if fleet.networks is None:
                echo("this demo has no network to cut")
            case ["cut"]:
                cut(fleet, fleet.nodes)
            case ["cut", node] if node in fleet.nodes:
                cut(fleet, [node])
            case ["cut", _]:
                echo(f"the nodes are {', '.join(fleet.nodes)}")
            case ["restore" | "mend"]:
                restore(fleet)
            case _:
                echo(HELP)


def measure_failover(fleet: DemoFleet) -> DemoStep:
    """Cut the overlay at all nodes and measure the failover, for `--once`."""
    elapsed_s = cut(fleet, fleet.nodes)
    return DemoStep("failover of every pair", elapsed_s if elapsed_s is not None else TIMEOUT_S, elapsed_s is not None)


def cut(fleet: DemoFleet, nodes: Sequence[str]) -> float | None:
    """Cut the overlay at `nodes`. Return the seconds until all their pairs have failed over, or None on timeout."""
    assert fleet.networks is not None
    for node in nodes:
        fleet.networks.connect("tailscale", node, connected=False)
    echo(f"Tailscale goes down{'' if len(nodes) > 1 else f' at {nodes[0]}'}.")
    return _wait_for_path(fleet, "backup", nodes)


def restore(fleet: DemoFleet) -> float | None:
    assert fleet.networks is not None
    for node in fleet.nodes:
        fleet.networks.connect("tailscale", node, connected=True)
    echo(f"Tailscale works again. Traffic returns once it has been stable for {FAILBACK_HOLD_S:.0f} s.")
    return _wait_for_path(fleet, "tailscale", fleet.nodes)


def _wait_for_path(fleet: DemoFleet, path: str, nodes: Sequence[str]) -> float | None:
    """Print each pair involving `nodes` once both its ends use `path`. Return the total time, or None on timeout."""
    started_at = time.monotonic()
    moved: set[str] = set()
    while (elapsed_s := time.monotonic() - started_at) < TIMEOUT_S:
        pairs = [pair for pair in fleet.api_get("fleet")["pairs"] if set(pair["nodes"]) & set(nodes)]
        for pair in pairs:
            if pair["observed"] == [path, path] and pair["name"] not in moved:
                moved.add(pair["name"])
                echo(f"{elapsed_s:6.2f} s  {' ↔ '.join(pair['nodes'])}: traffic on {path_label(path)}")
        if len(moved) == len(pairs):
            return elapsed_s
        time.sleep(0.02)
    for pair in pairs:
        if pair["name"] not in moved:
            echo(f"{' ↔ '.join(pair['nodes'])} is not on {path_label(path)}: {pair['status']}, {pair['reason']}")
    return None


def _start_load(fleet: DemoFleet) -> None:
    # Start at least 10 processes, because fewer do not count as a load spike, even on a single core.
    tasks = max(10, 3 * (os.cpu_count() or 1))
    for number in range(tasks):
        # Discard the output of `yes`, which would otherwise fill the disk through the log file.
        fleet.spawn(f"busy{number}", ["timeout", str(_BUSY_S), "sh", "-c", "exec yes >/dev/null"])
    echo(f"Running {tasks} `yes` processes for {_BUSY_S} s; the page shows the spike within seconds.")
