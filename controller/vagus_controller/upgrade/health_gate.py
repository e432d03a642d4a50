"""Decides whether a rollout may start, and whether the fleet is healthy after an upgrade.

The input is an `ApiSnapshot`: a dict with three responses from the controller's REST API. The keys "fleet", "plans" and
"drills" hold the responses to GET /fleet, GET /plans and GET /drills. The checks return problems as text. An empty list
or string means that there is no problem. This module does no I/O, and the caller passes in the time.

Both `vagusctl upgrade` and the Ansible playbook rollout.yml use this file. Ansible copies the file to other hosts, so
the file may import only the standard library.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

ApiSnapshot = dict[str, Any]

# In a fleet of more nodes than this, the controller changes the peers of monitored nodes by itself. This repeats
# `mesh.SMALL_FLEET_NODES`, which this file cannot import.
_SMALL_FLEET_NODES = 20
# A baseline records the fleet's state before an upgrade. Use this empty baseline if no state was recorded. The health
# check then looks only at the upgraded nodes.
EMPTY_BASELINE: ApiSnapshot = {"sessions": {}, "versions": {}, "there": [], "incidents": None, "pairs": {}}
# To upgrade an unhealthy fleet, the operator must set the Ansible variable `vagus_rollout_force` to a text that
# explains why. A bare "yes" (`_NO_REASON`) is rejected. A value in `_NOT_FORCED` counts as not set.
_NO_REASON = ("true", "yes", "y", "on", "1", "force")
_NOT_FORCED = ("", "false", "no", "n", "off", "0", "none", "null")


def parse_force_reason(value: Any) -> tuple[str, str]:
    """Parse `vagus_rollout_force` into (reason, error). Both are "" if the rollout is not forced."""
    text = str(value).strip()
    if text.lower() in _NOT_FORCED:
        return "", ""
    if text.lower() in _NO_REASON:
        return "", (
            f"vagus_rollout_force is {text!r}: it requires a reason, which is noted on every open incident; for "
            "example -e 'vagus_rollout_force=\"this release fixes the open incident\"'"
        )
    return text, ""


def upgrade_order(nodes: list[str], canary: str, last: list[str]) -> list[str]:
    """Return the nodes in the order in which to upgrade them.

    The `canary` comes first, to try out the release. The nodes in `last` come at the end; they run a controller or a
    broker.
    """
    return sorted(nodes, key=lambda node: (node != canary, node in last, nodes.index(node)))


# --- Checks before a rollout -----------------------------------------------------------------------------------------


def observer_problem(snapshot: ApiSnapshot) -> str:
    """Return why the controller has lost contact with the fleet, or "" if it has contact.

    Without contact, the controller cannot check the fleet's health, so even a forced rollout must not start.
    """
    observer = snapshot["fleet"]["observer"]
    if observer["state"] != "connected":
        return f"the controller lost contact with the fleet: {observer['reason']}"
    return ""


def _disturbances(fleet: ApiSnapshot) -> list[ApiSnapshot]:
    """Return the open incidents, except those about settings, which may last for months or need the upgrade."""
    standing = [("fleet", "access"), ("fleet", "kubernetes")]
    causes = (
        (incident, incident.get("cause", {}))
        for incident in fleet["incidents"]
        if incident.get("blocks_upgrade") is not False
    )
    return [incident for incident, cause in causes if (cause.get("scope"), cause.get("target")) not in standing]


def blockers(snapshot: ApiSnapshot, nodes: list[str]) -> list[str]:
    """Return the reasons not to upgrade now: open incidents, moves in progress, failed-over pairs or absent nodes."""
    fleet, problems = snapshot["fleet"], []
    for incident in _disturbances(fleet):
        problems.append(f"incident {incident['id']} is open: {incident['title']}")
    for plan in snapshot["plans"]:
        if plan["state"] == "under way":
            problems.append(f"a plan is running: {plan['what']} ({plan['who']})")
    for drill in snapshot["drills"]:
        if drill["state"] == "under way":
            problems.append(f"a drill is running: {drill['what']} ({drill['who']})")
    for pair in fleet["pairs"]:
        if pair["status"] in ("moving", "waiting", "recommended"):
            problems.append(f"{pair['name']} is {pair['status']}: {pair['reason']}")
        elif pair["origin"] in ("auto", "reflex"):
            problems.append(f"{pair['name']} is failed over to {pair['assigned']}: {pair['reason']}")
    nodes_by_name = {node["name"]: node for node in fleet["nodes"]}
    for name in nodes:
        if name not in nodes_by_name:
            problems.append(f"{name} is not known to the controller: install new nodes with site.yml")
        elif _absence_reason(nodes_by_name[name]):
            problems.append(_absence_reason(nodes_by_name[name]))
    return problems


def outdated(snapshot: ApiSnapshot, nodes: list[str], version: str) -> list[str]:
    """Return the `nodes` that are offline or do not run `version`, according to the controller."""
    running = {node["name"]: node["version"] for node in snapshot["fleet"]["nodes"] if node["online"]}
    return [name for name in nodes if running.get(name) != version]


# --- Checks after an upgrade -----------------------------------------------------------------------------------------


def make_baseline(snapshot: ApiSnapshot) -> dict[str, Any]:
    """Summarise the fleet's state before an upgrade, for comparison with its state afterwards.

    The result is passed through Ansible, so it must be small and plain JSON.
    """
    fleet = snapshot["fleet"]
    return {
        "sessions": {node["name"]: _session_id(node) for node in fleet["nodes"]},
        "versions": {node["name"]: node["version"] for node in fleet["nodes"]},
        "there": [node["name"] for node in fleet["nodes"] if not _absence_reason(node)],
        # A recurring fault that is absent now keeps its ID, and must still count if the upgrade brings it back.
        "incidents": [each["id"] for each in fleet["incidents"] if not each.get("recurring") or each["troubles"]],
        "pairs": {
            pair["name"]: {
                "assigned": pair["assigned"],
                "followed": [path == pair["assigned"] for path in pair["observed"]],
                "proven": [path["path"] for path in pair["paths"] if path["proven"]],
            }
            for pair in fleet["pairs"]
        },
    }


def troubles(
    baseline: dict[str, Any], snapshot: ApiSnapshot, versions: dict[str, str], controller: str = ""
) -> list[str]:
    """Return the problems that the fleet has after an upgrade.

    A problem is an unhealthy upgraded node, or anything that is worse than before the upgrade (`baseline`).

    `versions` maps each upgraded node to the version that the node must run. If the upgrade changed a node's version,
    the node must also have sent a report since its agent restarted. `controller` is the version that the controller
    must run. In both arguments, "" accepts any version.
    """
    problems = [observer_problem(snapshot)] if observer_problem(snapshot) else []
    fleet = snapshot["fleet"]
    if controller and fleet["version"] != controller:
        problems.append(f"the controller runs {fleet['version']}, not {controller}")
    nodes_by_name = {node["name"]: node for node in fleet["nodes"]}
    for name, version in versions.items():
        node = nodes_by_name.get(name)
        if node is None:
            problems.append(f"{name} is not known to the controller")
        elif _absence_reason(node):
            problems.append(_absence_reason(node))
        elif version and node["version"] != version:
            problems.append(f"{name} runs {node['version'] or 'an unknown version'}, not {version}")
        elif baseline["versions"].get(name, version) != version and baseline["sessions"].get(name) == _session_id(node):
            problems.append(f"{name} has not reported since its restart")
    for name in baseline["there"]:
        if name not in versions and (name not in nodes_by_name or _absence_reason(nodes_by_name[name])):
            problems.append(
                _absence_reason(nodes_by_name[name]) if name in nodes_by_name else f"{name} is gone from the fleet"
            )
    pairs, expected = {pair["name"]: pair for pair in fleet["pairs"]}, baseline["pairs"]
    if len(nodes_by_name) > _SMALL_FLEET_NODES:
        expected = {name: before for name, before in expected.items() if name in pairs or len(before["proven"]) > 1}
    problems += _worse_pairs(expected, pairs)
    for incident in _disturbances(fleet):
        # Ignore an incident whose problems have all ended. Such an incident stays open for a while, but only to avoid a
        # second notification if a problem returns.
        if baseline["incidents"] is not None and incident["id"] not in baseline["incidents"] and incident["troubles"]:
            problems.append(f"incident {incident['id']} has opened: {incident['title']}")
    return problems


def _worse_pairs(baseline: dict[str, Any], pairs: dict[str, Any]) -> list[str]:
    problems = []
    for name, previous in baseline.items():
        pair = pairs.get(name)
        if pair is None:
            problems.append(f"{name} is gone: its nodes no longer have each other as peers")
            continue
        if pair["assigned"] != previous["assigned"]:
            problems.append(f"{name} was moved from {previous['assigned']} to {pair['assigned']}: {pair['reason']}")
        for end, node in enumerate(pair["nodes"]):
            path = pair["observed"][end]
            if previous["followed"][end] and path != pair["assigned"]:
                problems.append(f"{node} sends {name} via {path or 'none of its paths'}, not via {pair['assigned']}")
        paths = {path["path"]: path for path in pair["paths"]}
        for path in previous["proven"]:
            if path not in paths:
                problems.append(f"{name} no longer has path {path}")
            elif not paths[path]["proven"]:
                subject = (
                    f"{path} carries {name}, and"
                    if path == pair["assigned"]
                    else f"{name} lost its second path: {path}"
                )
                problems.append(f"{subject} is {paths[path]['verdict']['state']}: {paths[path]['unproven']}")
    return problems


def _absence_reason(node: dict[str, Any]) -> str:
    """Return why the node counts as absent, or "" if it is online and reporting."""
    liveness = node["liveness"]
    if node["online"] and liveness["state"] == "fresh":
        return ""
    return f"{node['name']} is {liveness['state']}: {liveness['reason']}"


def _session_id(node: dict[str, Any]) -> str:
    """Return the session ID in the node's newest report, or "" if there is no report.

    An agent gets a new session ID each time it starts.
    """
    report = node["report"]
    return report["session"] if report else ""


# --- Waiting for the fleet to become healthy -------------------------------------------------------------------------


@dataclass
class HealthWatch:
    """Decides from a series of API snapshots whether the fleet is healthy after an upgrade.

    The check passes when the fleet has been healthy for `steady_s` without a break. The check fails if the fleet is
    unhealthy when `timeout_s` or more have passed since `started_at`. Times are in monotonic seconds.

    An agent that keeps crashing looks healthy for a moment after each start. An unexpected restart therefore counts as
    a problem, and the wait for `steady_s` begins again.
    """

    baseline: dict[str, Any]
    versions: dict[str, str]
    controller: str
    steady_s: float
    timeout_s: float
    started_at: float
    troubles: list[str] = field(default_factory=lambda: ["the controller has not been queried yet"])
    _healthy_since: float | None = None
    _sessions: dict[str, str] = field(default_factory=dict)
    _starts: dict[str, int] = field(default_factory=dict)

    def evaluate(self, snapshot: ApiSnapshot | None, error: str, now: float) -> str:
        """Check the fleet's health in `snapshot`, and return "wait", "healthy" or "failed".

        If the snapshot could not be fetched, pass None, and give the reason in `error`.
        """
        if snapshot is None:
            self.troubles = [error]
        else:
            self.troubles = troubles(self.baseline, snapshot, self.versions, self.controller)
            self.troubles += self._new_restarts(snapshot)
        if self.troubles:
            self._healthy_since = None
        elif self._healthy_since is None:
            self._healthy_since = now
        if self._healthy_since is not None:
            return "healthy" if now - self._healthy_since >= self.steady_s else "wait"
        return "failed" if now - self.started_at >= self.timeout_s else "wait"

    def failure_reasons(self) -> list[str]:
        """Return the problems found by the last check, and the nodes that keep restarting."""
        restarts = [f"{name} has started {count} times" for name, count in self._starts.items() if count > 1]
        return self.troubles + restarts

    def _new_restarts(self, snapshot: ApiSnapshot) -> list[str]:
        """Return a problem for each upgraded node that restarted since the last check.

        A node's first restart is not a problem, because the upgrade causes it.
        """
        problems = []
        for node in snapshot["fleet"]["nodes"]:
            name, session = node["name"], _session_id(node)
            if name not in self.versions or not session:
                continue
            last_session = self._sessions.setdefault(name, self.baseline["sessions"].get(name, session))
            if session != last_session:
                self._sessions[name] = session
                self._starts[name] = self._starts.get(name, 0) + 1
                if self._starts[name] > 1:
                    problems.append(f"{name} has restarted unexpectedly")
        return problems
