"""Upgrade modelled monitored nodes with the real rollout, in virtual time."""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from pathlib import Path

import table
from vagus_lab.offline.upgrading_fleet import INSTALL_S, NEW, UpgradingFleet, UpgradingNode

# Seconds from an agent's start until it reports and reaches a peer, in the fleet without a core.
_STARTUP_S = 5.0


class QuietNode(UpgradingNode):
    def start(self):
        """Send no reports."""


class FleetWithoutCore(UpgradingFleet):
    """Takes each node's health from the model. Judging the reports of hundreds of nodes takes far longer."""

    def _new_agent(self, config, key):
        return QuietNode(self, config, key)

    def _tick(self): ...
    def _deliver(self, topic, payload): ...

    def resume(self, name):
        self.after(_STARTUP_S, setattr, self.agents[name], "is_running", True)

    def request(self, method, path, body=None):
        if path != "/fleet":
            return super().request(method, path, body)
        nodes = [
            {
                "name": name, "site": node.config.site, "monitored": True, "version": node.version,
                "online": node.is_running, "report": {"session": node.session},
                "liveness": {"state": "fresh" if node.is_running else "offline", "severity": "", "reason": ""},
            }
            for name, node in self.agents.items()
        ]  # fmt: skip
        return json.dumps(
            {"version": NEW, "observer": {"state": "connected"}, "nodes": nodes, "pairs": [], "incidents": []}
        )


def rollout_s(kind: type[UpgradingFleet], nodes: int) -> float:
    with tempfile.TemporaryDirectory() as folder:
        fleet = kind(Path(folder), nodes)
    began = fleet.now
    if (error := fleet.roll_out()) or fleet.behind:
        sys.exit(f"bench/rollout: {len(fleet.behind)} nodes were not upgraded. {error}")
    return fleet.now - began


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/rollout", description=__doc__)
    parser.add_argument("--nodes", type=int, default=500, help="the number of monitored nodes")
    parser.add_argument("--core", action="store_true", help="let the controller's core judge the nodes; slow")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    if options.nodes < 1:
        parser.error("--nodes: expected at least 1")
    kind = UpgradingFleet if options.core else FleetWithoutCore
    one_s, all_s = rollout_s(kind, 1), rollout_s(kind, options.nodes)
    print(f"One node, with {INSTALL_S} s for its installation: {one_s:.0f} s")
    print(f"{options.nodes} nodes one at a time, calculated from that: {options.nodes * one_s / 60:.0f} min")
    print(f"{options.nodes} nodes in batches: {all_s / 60:.1f} min")
    table.write(options.json, {"nodes": options.nodes, "one_node_s": one_s, "batches_s": all_s})


if __name__ == "__main__":
    main()
