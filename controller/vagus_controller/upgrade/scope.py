"""Narrows an API snapshot to what an upgrade is judged by.

Some monitored nodes are always off or faulty, so their state must not decide about the upgrade of another node.
"""

from __future__ import annotations

from collections.abc import Collection

from vagus_controller.upgrade.health_gate import ApiSnapshot


def without_nodes(snapshot: ApiSnapshot, names: Collection[str]) -> ApiSnapshot:
    """Return the snapshot without these nodes, their pairs and the incidents that they cause."""
    fleet = snapshot["fleet"]
    nodes = [node for node in fleet["nodes"] if node["name"] not in names]
    sites = {node["site"] for node in nodes}

    def is_theirs(cause: ApiSnapshot) -> bool:
        target = cause["target"]
        if cause["scope"] == "site":
            return target not in sites
        if cause["scope"] == "sites":
            return not any(target == f"{a}--{b}" for a in sites for b in sites)
        groups = [group.split(",") for group in target.split("--")]
        remaining = [group for group in groups if any(name not in names for name in group)]
        return cause["scope"] != "fleet" and len(remaining) < min(len(groups), 2)

    pairs = [pair for pair in fleet["pairs"] if not any(name in names for name in pair["nodes"])]
    incidents = [incident for incident in fleet["incidents"] if not is_theirs(incident["cause"])]
    return snapshot | {"fleet": fleet | {"nodes": nodes, "pairs": pairs, "incidents": incidents}}


def only_node(snapshot: ApiSnapshot, name: str) -> ApiSnapshot:
    """Return the snapshot with only this node and the incidents that it causes."""
    fleet = snapshot["fleet"]
    nodes = [node for node in fleet["nodes"] if node["name"] == name]
    own = [each for each in fleet["incidents"] if (each["cause"]["scope"], each["cause"]["target"]) == ("node", name)]
    return snapshot | {"fleet": fleet | {"nodes": nodes, "pairs": [], "incidents": own}}


def reached_peers(snapshot: ApiSnapshot, name: str) -> set[str]:
    """Return the peers to which the node has a proven path."""
    pairs = (pair for pair in snapshot["fleet"]["pairs"] if name in pair["nodes"])
    return {peer for pair in pairs if any(path["proven"] for path in pair["paths"]) for peer in pair["nodes"]} - {name}


def reporting_nodes(snapshot: ApiSnapshot) -> set[str]:
    nodes = snapshot["fleet"]["nodes"]
    return {node["name"] for node in nodes if node["online"] and node["liveness"]["state"] == "fresh"}


def absent_nodes(snapshot: ApiSnapshot) -> set[str]:
    """Return the nodes whose agent is known to be silent. Those that the controller still waits for do not count."""
    verdicts = {node["name"]: node["liveness"] for node in snapshot["fleet"]["nodes"]}
    return {
        name
        for name, verdict in verdicts.items()
        if verdict["state"] in ("offline", "cut off", "node down")
        or (verdict["state"], verdict["severity"]) == ("unknown", "warning")
    }


def faulty_nodes(snapshot: ApiSnapshot) -> set[str]:
    """Return the nodes that cause an open incident."""
    causes = (incident["cause"] for incident in snapshot["fleet"]["incidents"])
    return {cause["target"] for cause in causes if cause["scope"] == "node"}
