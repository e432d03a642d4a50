"""Interprets the controller's API responses to decide whether a playbook can proceed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any


def silent_nodes(nodes: Sequence[Mapping[str, Any]], wanted: Sequence[str]) -> list[str]:
    """Return a message for each node in `wanted` that is not reporting. `nodes` is the response of GET /nodes."""
    nodes_by_name = {node["name"]: node for node in nodes}
    messages = []
    for name in wanted:
        node = nodes_by_name.get(name)
        if node is None:
            messages.append(f"{name} has never reported")
        elif not node["online"] or node["liveness"]["state"] != "fresh" or node["report"] is None:
            messages.append(f"{name} is {node['liveness']['state']}: {node['liveness']['reason']}")
    return messages


def rotation_blockers(fleet: Mapping[str, Any], plans: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return the reasons why the fleet key should not be rotated now.

    `fleet` and `plans` are the responses of GET /fleet and GET /plans. The broker retains the controller's decisions
    (pauses, running plans and path assignments). They are signed with the old key, so they would be rejected after a
    rotation.
    """
    blockers = silent_nodes(fleet["nodes"], [node["name"] for node in fleet["nodes"]])
    blockers += [f"a pause is active ({pause['reason']}) and would be lost" for pause in fleet["pauses"]]
    blockers += [f"a plan is running: {plan['what']}" for plan in plans if plan["state"] == "under way"]
    for pair in fleet["pairs"]:
        primary = pair["paths"][0]["path"] if pair["paths"] else pair["assigned"]
        if pair["status"] != "settled" or pair["assigned"] != primary:
            blockers.append(f"{pair['name']} is {pair['status']} on {pair['assigned']}: {pair['reason']}")
    return blockers
