"""Measure how many bytes packet copies add to varied traffic while nothing is wrong.

The VPS sends counters, video, a call, queries, keystrokes and uploads to a neighbour and to a Pi 80 ms away. A round
takes about 8 s. In each round the call ends while the video continues, which looks like the start of a cut.
"""

from __future__ import annotations

import argparse
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import table
from vagus_lab.copies import copied_bytes, copies_match, copy_reports
from vagus_lab.fleet import CONTROLLER, VPS, until, until_healthy
from vagus_lab.harness import HostSpec, Lab
from vagus_lab.harness.homes import HomesLab
from vagus_lab.harness.routers import RouterSpec
from vagus_lab.tailscale import traffic_mix

_PI, _NEIGHBOUR = HostSpec("pi", "home"), HostSpec("vps2", "cloud2")
_SERVERS: Final = {"0 ms": _NEIGHBOUR.name, "80 ms": _PI.name}


class Volume(NamedTuple):
    """The bytes of IP packets in both directions."""

    originals: int
    copies: int


def read_volume(lab: Lab, server: str) -> Volume:
    [link] = json.loads(lab[server].run(["ip", "-json", "-stats", "link", "show", lab.interfaces["overlay"]]).stdout)
    return Volume(sum(link["stats64"][way]["bytes"] for way in ("rx", "tx")), copied_bytes(lab, VPS.name, server))


def measure(lab: Lab, rounds: int, server: str) -> Volume:
    lab[server].python(Path(traffic_mix.__file__), "serve", name="mix")
    until(lambda: lab[server].is_listening(traffic_mix.BOUND), f"the servers on {server}")
    until(lambda: copies_match(copy_reports(lab), VPS.name, server, {}), "the agents to be ready to copy")
    before = read_volume(lab, server)
    for number in range(rounds):
        lab[VPS.name].run([sys.executable, "-I", traffic_mix.__file__, "send", lab[server].service, str(number)])
    after = read_volume(lab, server)
    return Volume(after.originals - before.originals, after.copies - before.copies)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="bench/copy-volume", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=8, help="how often to send the traffic (default 8)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error(f"--rounds {options.rounds}: at least one round is needed")
    with HomesLab((VPS, _NEIGHBOUR, _PI), {_PI.site: RouterSpec(delay_s=0.04)}, controller=CONTROLLER) as lab:
        lab.start_broker()
        lab.start_agents()
        lab.start_controller()
        until_healthy(lab)
        with ThreadPoolExecutor() as pool:
            volumes = pool.map(partial(measure, lab, options.rounds), _SERVERS.values())
            measured = dict(zip(_SERVERS, volumes, strict=True))
    rows = [
        [distance, f"{originals / 1000:.0f}", f"{copies / 1000:.1f}", f"{100 * copies / originals:.2f} %"]
        for distance, (originals, copies) in measured.items()
    ]
    table.show("kB in both directions", ["round trip", "originals", "copies", "added"], rows)
    table.write(options.json, {distance: volume._asdict() for distance, volume in measured.items()})


if __name__ == "__main__":
    main()
