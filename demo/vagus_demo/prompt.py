"""The demo's interactive prompt, whose commands break the fleet and show how vagus reacts."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from vagus_demo.fleet import PATIENCE_S, Fleet
from vagus_demo.settings import FAILBACK_HOLD_S

HELP: Final = (
    "  cut [NODE]   silently drop overlay traffic, everywhere or at one node\n"
    f"  restore      restore the overlay; failback takes {FAILBACK_HOLD_S:.0f} s (60 s outside the demo)\n"
    "  load         run busy processes for 40 s to cause a load spike\n"
    "  status       show the fleet's status in one sentence\n"
    "  quit         stop everything and exit\n"
)
_BUSY_S: Final = 40


class Step(NamedTuple):
    name: str
    took_s: float
    held: bool = True

    def as_json(self) -> dict[str, Any]:
        return {"name": self.name, "took_s": round(self.took_s, 3), "held": self.held, "figures": {}}


def say(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


def listen(fleet: Fleet) -> None:
    """Read and run commands until `quit` or the end of input."""
    say(
        "Type cut and watch the page. Type help for more commands."
        if fleet.networks
        else "Type load and watch the page. Type help for more commands."
    )
    while True:
        try:
            words = input("vagus-demo> ").split()
        except EOFError:
            return
        match words:
            case []:
                continue
            case ["quit" | "exit"]:
                return
            case ["status"]:
                say(fleet.ask("fleet")["summary"])
            case ["load"]:
                _load(fleet)
            case ["cut" | "restore" | "mend", *_] if fleet.networks is None:
                say("this demo has no network to cut")
            case ["cut"]:
                cut(fleet, fleet.nodes)
            case ["cut", node] if node in fleet.nodes:
                cut(fleet, [node])
            case ["cut", _]:
                say(f"the nodes are {', '.join(fleet.nodes)}")
            case ["restore" | "mend"]:
                mend(fleet)
            case _:
                say(HELP)


def rehearse(fleet: Fleet) -> Step:
    """Cut the overlay at all nodes and measure the failover, for `--once`."""
    took = cut(fleet, fleet.nodes)
    return Step("failover of every pair", took if took is not None else PATIENCE_S, took is not None)


def cut(fleet: Fleet, nodes: Sequence[str]) -> float | None:
    """Cut the overlay at `nodes`. Return the seconds until all their pairs have failed over, or None on timeout."""
    assert fleet.networks is not None
    for node in nodes:
        fleet.networks.connect("overlay", node, connected=False)
    say(f"The overlay dies{'' if len(nodes) > 1 else f' at {nodes[0]}'}.")
    return _follow(fleet, "backup", nodes)


def mend(fleet: Fleet) -> float | None:
    assert fleet.networks is not None
    for node in fleet.nodes:
        fleet.networks.connect("overlay", node, connected=True)
    say(f"The overlay works again. Traffic returns once it has been stable for {FAILBACK_HOLD_S:.0f} s.")
    return _follow(fleet, "overlay", fleet.nodes)


def _follow(fleet: Fleet, path: str, nodes: Sequence[str]) -> float | None:
    """Print each pair involving `nodes` once both its ends use `path`. Return the total time, or None on timeout."""
    began = time.monotonic()
    there: set[str] = set()
    while (took := time.monotonic() - began) < PATIENCE_S:
        pairs = [pair for pair in fleet.ask("fleet")["pairs"] if set(pair["nodes"]) & set(nodes)]
        for pair in pairs:
            if pair["observed"] == [path, path] and pair["name"] not in there:
                there.add(pair["name"])
                say(f"{took:6.2f} s  {' ↔ '.join(pair['nodes'])}: traffic on {path}")
        if len(there) == len(pairs):
            return took
        time.sleep(0.02)
    for pair in pairs:
        if pair["name"] not in there:
            say(f"{' ↔ '.join(pair['nodes'])} is not on {path}: {pair['status']}, {pair['reason']}")
    return None


def _load(fleet: Fleet) -> None:
    # Start at least 10 processes, because fewer do not count as a load spike, even on a single core.
    tasks = max(10, 3 * (os.cpu_count() or 1))
    for number in range(tasks):
        # Discard the output of `yes`, which would otherwise fill the disk through the log file.
        fleet.spawn(f"busy{number}", ["timeout", str(_BUSY_S), "sh", "-c", "exec yes >/dev/null"])
    say(f"Running {tasks} `yes` processes for {_BUSY_S} s; the page shows the spike within seconds.")
