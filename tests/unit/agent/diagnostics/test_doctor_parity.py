"""Tests that every problem that the doctor can find also reaches the controller."""

from __future__ import annotations

import ast
import inspect
import pkgutil
from importlib import import_module
from types import ModuleType

from vagus_agent.diagnostics import checks, doctor
from vagus_agent.diagnostics.checks import table

# Maps each function of the doctor that reports problems to a note on how the controller learns of the same problems.
REPORTED_AS = {
    "_as_problems": "Link.obstacles",
    "_check_managed_peers": "Link.obstacles",
    "run_checks": "no policy routing: Observed.state is failed",
    "_check_privilege": "Observed.state is failed, and the obstacle route-refused",
    "_check_routes": "repaired with a drift event, or Observed.state is failed",
    "check_standbys": "the node's liveness",
    "check_brokers": "the node's liveness, and Report.broker",
    "check_unprotected": "Report.unprotected",
    "check_copies": "Report.copies",
    "check_claims": "Presence.refused",
    "check_etcd": "EtcdMember.path",
    "_check_keys": "a running agent has its keys; one that cannot start is offline",
    "_check_conntrack": "Link.obstacles",
    "_check_tailscale": "Report.tailscale, which raises stopped-tailscale on a frugal node",
    "_check_cgnat": "only that the doctor cannot read the firewall; probes show the effect",
}
# Maps each of the agent's checks that the doctor skips to the stricter function that the doctor runs instead.
STRICTER = {
    "check_service_addresses": "_check_addresses",
    "check_route_installed": "_check_routes",
    "check_conntrack": "_check_conntrack",
}


def functions(module: ModuleType) -> dict[str, ast.FunctionDef | ast.AsyncFunctionDef]:
    body = ast.parse(inspect.getsource(module)).body
    return {node.name: node for node in body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}


def calls(*code: ast.AST) -> list[ast.Call]:
    return [node for tree in code for node in ast.walk(tree) if isinstance(node, ast.Call)]


def test_every_check_function_is_registered_in_the_table_of_checks() -> None:
    modules = [import_module(f"{checks.__name__}.{module.name}") for module in pkgutil.iter_modules(checks.__path__)]
    defined = {
        getattr(module, name)
        for module in modules
        for name, function in functions(module).items()
        if name[0] != "_" and ast.unparse(function.returns) == "Iterator[Obstacle]"
    }
    assert len(defined) > 15
    assert defined == {function for row in table.CHECKS for function in (row.path, row.peer, row.link) if function}


def test_agent_runs_every_registered_check() -> None:
    # For each row of the table of checks, the agent runs only one function: `link` if the row has one, otherwise `path`
    # or `peer`. If a row had both `path` and `peer`, one of the two would never run.
    assert all((row.path or row.peer or row.link) and not (row.path and row.peer) for row in table.CHECKS)


def test_doctor_runs_every_registered_check_or_a_stricter_one() -> None:
    by_doctor = {
        (ast.unparse(call.func), ast.literal_eval(call.args[0]))
        for call in calls(*functions(doctor).values())
        if ast.unparse(call.func) in ("check_path", "check_peer", "check_link")
    }
    skipped = {
        (row.path or row.peer or row.link).__name__
        for row in table.CHECKS
        if not any(
            getattr(row, scope) and (f"check_{scope}", row.topic) in by_doctor for scope in ("path", "peer", "link")
        )
    }
    assert skipped == STRICTER.keys()
    assert set(STRICTER.values()) <= {
        node.id for node in ast.walk(functions(doctor)["run_checks"]) if isinstance(node, ast.Name)
    }


def test_every_problem_that_the_doctor_finds_is_also_reported_to_the_controller() -> None:
    reporting = {
        name
        for name, code in functions(doctor).items()
        for call in calls(code)
        if ast.unparse(call.func) in ("Finding", "Finding.of") and ast.unparse(call.args[0]) not in ("'ok'", "'note'")
    }
    assert reporting == REPORTED_AS.keys(), "add the problem to diagnostics/checks/ or to REPORTED_AS"
