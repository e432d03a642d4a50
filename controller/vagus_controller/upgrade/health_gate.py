"""Decides whether a rollout may start, and whether the fleet is healthy after an upgrade.

The input is a `Picture`, a snapshot of the controller's REST API: {"fleet": GET /fleet, "plans": GET /plans, "drills":
GET /drills}. This module does no I/O and takes the time as an argument. Problems are returned as text; [] and "" mean
that there are none.

`vagusctl upgrade` and rollout.yml share this file. Ansible copies it to hosts, so it may import only the standard
library.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

Picture = dict[str, Any]

# Empty baseline for when no snapshot was taken before the upgrade. With it, only the upgraded nodes are checked.
NOTHING: Picture = {"sessions": {}, "versions": {}, "there": [], "incidents": None, "pairs": {}}
# Values of `vagus_rollout_force` that are rejected because they give no reason, and values that mean "not forced".
_NO_REASON = ("true", "yes", "y", "on", "1", "force")
_NOT_FORCED = ("", "false", "no", "n", "off", "0", "none", "null")


def reason_to_force(given: Any) -> tuple[str, str]:
    """Parse `vagus_rollout_force` into (reason, error). Both are "" if the rollout is not forced."""
    words = str(given).strip()
    if words.lower() in _NOT_FORCED:
        return "", ""
    if words.lower() in _NO_REASON:
        return "", (
            f"vagus_rollout_force is {words!r}: it requires a reason, which is noted on every open incident; for "
            "example -e 'vagus_rollout_force=\"this release fixes the open incident\"'"
        )
    return words, ""


def order(nodes: list[str], canary: str, last: list[str]) -> list[str]:
    """Return the nodes in upgrade order: the canary first, and hosts of a controller or broker (`last`) at the end."""
    return sorted(nodes, key=lambda node: (node != canary, node in last, nodes.index(node)))


# --- Checks before a rollout -----------------------------------------------------------------------------------------


def doubt(picture: Picture) -> str:
    """Return why the controller cannot assess the fleet, or "" if it can. Forcing does not override this."""
    observer = picture["fleet"]["observer"]
    if observer["state"] != "connected":
        return f"the controller lost contact with the fleet: {observer['reason']}"
    return ""


def hindrances(picture: Picture, nodes: list[str]) -> list[str]:
    """Return the reasons not to upgrade now: open incidents, moves in progress, failed-over pairs or absent nodes."""
    fleet, found = picture["fleet"], []
    for incident in fleet["incidents"]:
        found.append(f"incident {incident['id']} is open: {incident['title']}")
    for plan in picture["plans"]:
        if plan["state"] == "under way":
            found.append(f"a plan is running: {plan['what']} ({plan['who']})")
    for drill in picture["drills"]:
        if drill["state"] == "under way":
            found.append(f"a drill is running: {drill['what']} ({drill['who']})")
    for pair in fleet["pairs"]:
        if pair["status"] in ("moving", "waiting", "recommended"):
            found.append(f"{pair['name']} is {pair['status']}: {pair['reason']}")
        elif pair["origin"] in ("auto", "reflex"):
            found.append(f"{pair['name']} is failed over to {pair['assigned']}: {pair['reason']}")
    known = {node["name"]: node for node in fleet["nodes"]}
    for name in nodes:
        if name not in known:
            found.append(f"{name} is not known to the controller: install new nodes with site.yml")
        elif _absent(known[name]):
            found.append(_absent(known[name]))
    return found


def outdated(picture: Picture, nodes: list[str], version: str) -> list[str]:
    """Return the nodes in `nodes` that the controller does not see online with `version`."""
    running = {node["name"]: node["version"] for node in picture["fleet"]["nodes"] if node["online"]}
    return [name for name in nodes if running.get(name) != version]


# --- Checks after an upgrade -----------------------------------------------------------------------------------------


def portrait(picture: Picture) -> dict[str, Any]:
    """Return the baseline against which later snapshots are compared.

    It is passed through Ansible, so it must be small and plain JSON.
    """
    fleet = picture["fleet"]
    return {
        "sessions": {node["name"]: _session(node) for node in fleet["nodes"]},
        "versions": {node["name"]: node["version"] for node in fleet["nodes"]},
        "there": [node["name"] for node in fleet["nodes"] if not _absent(node)],
        "incidents": [incident["id"] for incident in fleet["incidents"]],
        "pairs": {
            pair["name"]: {
                "assigned": pair["assigned"],
                "followed": [path == pair["assigned"] for path in pair["observed"]],
                "proven": [path["path"] for path in pair["paths"] if path["proven"]],
            }
            for pair in fleet["pairs"]
        },
    }


def troubles(before: dict[str, Any], picture: Picture, versions: dict[str, str], controller: str = "") -> list[str]:
    """Return everything that is unhealthy after an upgrade, or worse than in the baseline `before`.

    Each node in `versions` must report its given version ("" accepts any), and from a new session if its version
    changed. `controller` is the version that the controller must run, or "" for any.
    """
    found = [doubt(picture)] if doubt(picture) else []
    fleet = picture["fleet"]
    if controller and fleet["version"] != controller:
        found.append(f"the controller runs {fleet['version']}, not {controller}")
    known = {node["name"]: node for node in fleet["nodes"]}
    for name, version in versions.items():
        node = known.get(name)
        if node is None:
            found.append(f"{name} is not known to the controller")
        elif _absent(node):
            found.append(_absent(node))
        elif version and node["version"] != version:
            found.append(f"{name} runs {node['version'] or 'an unknown version'}, not {version}")
        elif before["versions"].get(name, version) != version and before["sessions"].get(name) == _session(node):
            found.append(f"{name} has not reported since its restart")
    for name in before["there"]:
        if name not in versions and (name not in known or _absent(known[name])):
            found.append(_absent(known[name]) if name in known else f"{name} is gone from the fleet")
    found += _worse_pairs(before["pairs"], {pair["name"]: pair for pair in fleet["pairs"]})
    for incident in fleet["incidents"]:
        # Ignore an incident without current troubles: it stays open only to avoid an immediate repeat notification.
        if before["incidents"] is not None and incident["id"] not in before["incidents"] and incident["troubles"]:
            found.append(f"incident {incident['id']} has opened: {incident['title']}")
    return found


def _worse_pairs(before: dict[str, Any], pairs: dict[str, Any]) -> list[str]:
    found = []
    for name, was in before.items():
        pair = pairs.get(name)
        if pair is None:
            found.append(f"{name} is gone: its nodes no longer have each other as peers")
            continue
        if pair["assigned"] != was["assigned"]:
            found.append(f"{name} was moved from {was['assigned']} to {pair['assigned']}: {pair['reason']}")
        for end, node in enumerate(pair["nodes"]):
            path = pair["observed"][end]
            if was["followed"][end] and path != pair["assigned"]:
                found.append(f"{node} sends {name} via {path or 'none of its paths'}, not via {pair['assigned']}")
        paths = {path["path"]: path for path in pair["paths"]}
        for path in was["proven"]:
            if path not in paths:
                found.append(f"{name} no longer has path {path}")
            elif not paths[path]["proven"]:
                what = f"{path} carries {name}, and" if path == pair["assigned"] else f"{name} lost its standby: {path}"
                found.append(f"{what} is {paths[path]['verdict']['state']}: {paths[path]['unproven']}")
    return found


def _absent(node: dict[str, Any]) -> str:
    """Return why the node counts as absent, or "" if it is online and reporting."""
    liveness = node["liveness"]
    if node["online"] and liveness["state"] == "fresh":
        return ""
    return f"{node['name']} is {liveness['state']}: {liveness['reason']}"


def _session(node: dict[str, Any]) -> str:
    """Return the agent's session ID from the node's newest report, or "" if there is no report."""
    report = node["report"]
    return report["session"] if report else ""


# --- Waiting for the fleet to become healthy -------------------------------------------------------------------------


@dataclass
class Watch:
    """Tracks snapshots until the fleet has been healthy for `steady_s`, or is unhealthy `timeout_s` after `began`.

    Times are monotonic seconds. An unexpected restart of a node resets the healthy period, because a crashing agent
    looks healthy for a moment after each start.
    """

    before: dict[str, Any]
    versions: dict[str, str]
    controller: str
    steady_s: float
    timeout_s: float
    began: float
    troubles: list[str] = field(default_factory=lambda: ["the controller has not been queried yet"])
    _well_since: float | None = None
    _sessions: dict[str, str] = field(default_factory=dict)
    _starts: dict[str, int] = field(default_factory=dict)

    def see(self, picture: Picture | None, error: str, now: float) -> str:
        """Evaluate a snapshot, or the `error` from fetching it, and return "wait", "healthy" or "failed"."""
        if picture is None:
            self.troubles = [error]
        else:
            self.troubles = troubles(self.before, picture, self.versions, self.controller)
            self.troubles += self._new_restarts(picture)
        if self.troubles:
            self._well_since = None
        elif self._well_since is None:
            self._well_since = now
        if self._well_since is not None:
            return "healthy" if now - self._well_since >= self.steady_s else "wait"
        return "failed" if now - self.began >= self.timeout_s else "wait"

    def why(self) -> list[str]:
        """Return the problems found by the last check, and the nodes that keep restarting."""
        again = [f"{name} has started {count} times" for name, count in self._starts.items() if count > 1]
        return self.troubles + again

    def _new_restarts(self, picture: Picture) -> list[str]:
        """Report nodes that restarted since the last check, apart from the one restart that the upgrade causes."""
        found = []
        for node in picture["fleet"]["nodes"]:
            name, session = node["name"], _session(node)
            if name not in self.versions or not session:
                continue
            known = self._sessions.setdefault(name, self.before["sessions"].get(name, session))
            if session != known:
                self._sessions[name] = session
                self._starts[name] = self._starts.get(name, 0) + 1
                if self._starts[name] > 1:
                    found.append(f"{name} has restarted unexpectedly")
        return found
