"""Tests that every problem that the doctor can find also reaches the controller."""

from __future__ import annotations

import ast
import inspect
from types import ModuleType

from vagus_agent.diagnostics import doctor
from vagus_agent.diagnostics.checks import host, routes, table, tailscale, wireguard

# Maps each doctor function that reports its own problems to how the controller learns of the same problem.
REPORTED_AS = {
    "_as_problems": "Link.obstacles",
    "_check_managed_peers": "Link.obstacles",
    "run_checks": "no policy routing: Observed.state is failed",
    "_check_privilege": "Observed.state is failed, and the obstacle route-refused",
    "_check_routes": "repaired with a drift event, or Observed.state is failed",
    "check_standbys": "the node's liveness",
    "check_brokers": "the node's liveness, and Report.broker",
    "_check_standby": "the links' states",
    "check_unprotected": "Report.unprotected",
    "check_etcd": "EtcdMember.path",
    "_check_keys": "a running agent has its keys; one that cannot start is offline",
    "_check_cgnat": "only that the doctor cannot read the firewall; probes show the effect",
}
# Maps each obstacle check that the doctor skips to the stricter doctor function that replaces it.
STRICTER = {"check_service_addresses": "_check_addresses", "check_route_installed": "_check_routes"}


def functions(module: ModuleType) -> dict[str, ast.FunctionDef | ast.AsyncFunctionDef]:
    body = ast.parse(inspect.getsource(module)).body
    return {node.name: node for node in body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}


def calls(*code: ast.AST) -> list[ast.Call]:
    return [node for tree in code for node in ast.walk(tree) if isinstance(node, ast.Call)]


def test_agent_and_doctor_both_run_every_obstacle_check() -> None:
    defined = functions(host) | functions(routes) | functions(tailscale) | functions(wireguard) | functions(table)
    checks = {
        name
        for name, function in defined.items()
        if name[0] != "_" and ast.unparse(function.returns) == "Iterator[Obstacle]"
    }
    assert len(checks) > 15
    assert checks <= {ast.unparse(call.func) for call in calls(defined["find_for_link"])}
    by_doctor = {ast.unparse(call.func) for call in calls(*functions(doctor).values())}
    assert {name for name in checks if name not in by_doctor} == STRICTER.keys()


def test_every_doctor_problem_is_also_reported_to_the_controller() -> None:
    reporting = {
        name
        for name, code in functions(doctor).items()
        for call in calls(code)
        if ast.unparse(call.func) == "Finding" and ast.unparse(call.args[0]) not in ("'ok'", "'note'")
    }
    assert reporting == REPORTED_AS.keys(), (
        "make it an obstacle in diagnostics/checks/, or say here how it is reported"
    )
