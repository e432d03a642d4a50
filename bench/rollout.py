"""Upgrade modelled monitored nodes with the real rollout and the controller's core, in virtual time."""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

import table
from vagus_lab.offline.upgrading_fleet import INSTALL_S, UpgradingFleet


def rollout_s(nodes: int) -> float:
    with tempfile.TemporaryDirectory() as folder:
        fleet = UpgradingFleet(Path(folder), nodes)
    began = fleet.now
    if (error := fleet.roll_out()) or fleet.behind:
        sys.exit(f"bench/rollout: {len(fleet.behind)} nodes were not upgraded. {error}")
    return fleet.now - began


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/rollout", description=__doc__)
    parser.add_argument("--nodes", type=int, default=500, help="the number of monitored nodes")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    if options.nodes < 1:
        parser.error("--nodes: expected at least 1")
    one_s, all_s = rollout_s(1), rollout_s(options.nodes)
    print(f"One node, with {INSTALL_S} s for its installation: {one_s:.0f} s")
    print(f"{options.nodes} nodes one at a time, calculated from that: {options.nodes * one_s / 60:.0f} min")
    print(f"{options.nodes} nodes in batches: {all_s / 60:.0f} min")
    table.write(options.json, {"nodes": options.nodes, "one_node_s": one_s, "batches_s": all_s})


if __name__ == "__main__":
    main()
