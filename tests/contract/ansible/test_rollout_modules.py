"""Tests the Ansible modules of rollout.yml and drill.yml against the real API."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from browser import samples
from contract.api_harness import TOKEN, ApiServer, MemoryOperator
from support import wording
from support.sources import REPOSITORY
from vagus_controller.models.records import CauseView, DrillView, IncidentBrief, PlanView, Severity
from vagus_controller.models.views import FleetView, NodeView

PLUGINS = REPOSITORY / "ansible/plugins"
OLD, NEW = samples.healthy().nodes[0].version, "9.9.9"
NAMES = [node.name for node in samples.healthy().nodes]


class RolloutOperator(MemoryOperator):
    """A fake controller whose fleet is healthy and has no moves in progress. Tests put its drills in `drill_views`."""

    def __init__(self) -> None:
        super().__init__()
        self.drill_views: list[DrillView] = []

    def plans(self) -> tuple[PlanView, ...]:
        return ()

    def drills(self) -> tuple[DrillView, ...]:
        return tuple(self.drill_views)


@pytest.fixture
def operator() -> RolloutOperator:
    return RolloutOperator()


@pytest.fixture
def api(tmp_path: Path, operator: RolloutOperator) -> Iterator[dict[str, str]]:
    """Start the API server and yield the arguments that a module needs to reach it."""
    (tmp_path / "token").write_text(TOKEN + "\n")
    with ApiServer(tmp_path / "vagus.db", operator) as api_server:
        yield {"url": api_server.url, "token_file": str(tmp_path / "token")}


# Runs a module as Ansible does on the target host. Going through Ansible itself would take four times as long.
_RUN = """
import runpy, sys
import ansible.module_utils
from ansible.module_utils import basic
plugins, module = sys.argv[1:]
ansible.module_utils.__path__.append(f"{plugins}/module_utils")
basic._ANSIBLE_ARGS, basic._ANSIBLE_PROFILE = sys.stdin.buffer.read(), "legacy"
runpy.run_path(f"{plugins}/modules/{module}.py", run_name="__main__")
"""


def run_module(module: str, arguments: dict[str, Any]) -> dict[str, Any]:
    """Run a module and return its result. `failed` is true if the Ansible task would have failed."""
    result = subprocess.run(
        [sys.executable, "-c", _RUN, str(PLUGINS), module],
        input=json.dumps({"ANSIBLE_MODULE_ARGS": arguments}),
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert "Traceback" not in result.stdout + result.stderr, result.stdout + result.stderr
    response: dict[str, Any] = json.loads(result.stdout)
    return response | {"failed": result.returncode != 0}


def with_node(view: FleetView, name: str, **changes: Any) -> FleetView:
    nodes = tuple(msgspec.structs.replace(entry, **changes) if entry.name == name else entry for entry in view.nodes)
    return msgspec.structs.replace(view, nodes=nodes)


def with_upgraded_node(view: FleetView, name: str) -> FleetView:
    (previous,) = (entry for entry in view.nodes if entry.name == name)
    assert isinstance(previous, NodeView)
    assert previous.report is not None
    return with_node(view, name, version=NEW, report=msgspec.structs.replace(previous.report, session="another life"))


def incident_brief(number: int) -> IncidentBrief:
    return IncidentBrief(
        id=number,
        title="overlay of osaka is dead",
        severity=Severity.CRITICAL,
        at=0.0,
        age_s=9.0,
        cause=CauseView(kind="link", scope="site", target="osaka", path="overlay"),
        did="",
        troubles=1,
        acknowledged_by="",
    )


def test_rollout_upgrades_the_canary_node_first_and_then_checks_its_health(
    operator: RolloutOperator, api: dict[str, str]
) -> None:
    arguments = {"nodes": NAMES, "version": NEW, "canary": NAMES[-1], "last": [NAMES[0]]}
    started = run_module("vagus_rollout", {"state": "begin", **arguments, **api})
    assert not started["failed"]
    assert started["outdated"] == [NAMES[-1], *NAMES[1:-1], NAMES[0]]
    assert (started["controller_version"], started["forced"]) == (samples.healthy().version, [])
    first = NAMES[-1]
    operator.view = with_upgraded_node(operator.view, first)
    wait = {"state": "wait", "before": started["before"], "versions": {first: NEW}, **api}
    healthy = run_module("vagus_rollout", {**wait, "steady_s": 0, "timeout_s": 10})
    assert (healthy["healthy"], healthy["why"]) == (True, [])
    unhealthy = run_module(
        "vagus_rollout", {**wait, "versions": dict.fromkeys(NAMES, NEW), "steady_s": 0, "timeout_s": 0}
    )
    assert not unhealthy["failed"], "the play must continue so that it can roll back"
    assert not unhealthy["healthy"]
    assert f"{NAMES[0]} runs {OLD}, not {NEW}" in unhealthy["why"]


def test_open_incident_blocks_rollout_unless_forced_with_a_reason(
    operator: RolloutOperator, api: dict[str, str]
) -> None:
    operator.view = msgspec.structs.replace(operator.view, incidents=(incident_brief(12),))
    arguments = {"state": "begin", "nodes": NAMES, "version": NEW, **api}
    refused = run_module("vagus_rollout", arguments)
    assert refused["failed"]
    assert refused["msg"].startswith(f"{wording.NO_ROLLOUT}: incident 12 is open: overlay of osaka is dead. Fix that")
    assert operator.calls == []
    no_reason = run_module("vagus_rollout", {**arguments, "force": "yes"})
    assert no_reason["failed"]
    assert wording.FORCE_NEEDS_REASON in no_reason["msg"]
    forced = run_module("vagus_rollout", {**arguments, "force": "it is what this mends", "note": True})
    assert not forced["failed"]
    assert forced["forced"] == ["incident 12 is open: overlay of osaka is dead"]
    ((action, number, text, author),) = operator.calls
    assert (action, number) == ("note", 12)
    assert text == f"rollout of {NEW} forced despite this incident: it is what this mends"
    assert "rollout.yml" in author


def test_rollout_cannot_be_forced_while_controller_has_no_broker(
    operator: RolloutOperator, api: dict[str, str]
) -> None:
    operator.view = samples.broker_lost()
    refused = run_module("vagus_rollout", {"state": "begin", "nodes": NAMES, "version": NEW, "force": "because", **api})
    assert refused["failed"]
    assert wording.SELF_DOUBT in refused["msg"]
    assert "has reconnected; this cannot be forced" in refused["msg"]


def test_rollout_explains_unreachable_controller_and_token_errors(api: dict[str, str], tmp_path: Path) -> None:
    begin = {"state": "begin", "nodes": NAMES, "version": NEW}
    unreachable = run_module("vagus_rollout", {**begin, **api, "url": "http://127.0.0.1:9"})
    assert "cannot be reached" in unreachable["msg"]
    assert "systemctl status vagus-controller" in unreachable["msg"]
    (tmp_path / "other").write_text("another-token-that-nobody-knows")
    wrong_token = run_module("vagus_rollout", {**begin, **api, "token_file": str(tmp_path / "other")})
    assert wording.UNKNOWN_TOKEN in wrong_token["msg"]
    missing = run_module("vagus_rollout", {**begin, **api, "token_file": str(tmp_path / "none")})
    assert "none: No such file or directory" in missing["msg"]
    # While the playbook waits for upgraded nodes to become healthy, an unreachable controller counts as "not healthy".
    # It does not fail the task.
    gone = {"state": "wait", "versions": {NAMES[0]: NEW}, "timeout_s": 0, "url": "http://127.0.0.1:9"}
    unhealthy = run_module("vagus_rollout", {**gone, "token_file": api["token_file"]})
    assert (unhealthy["failed"], unhealthy["healthy"]) == (False, False)
    assert "cannot be reached" in unhealthy["why"][0]


def test_drill_module_starts_a_drill_and_reports_its_result(operator: RolloutOperator, api: dict[str, str]) -> None:
    pair = samples.healthy().pairs[0].name
    result = run_module("vagus_drill", {"scope": "pair", "target": pair, "reason": "a test", **api})
    assert not result["failed"]
    assert result["told"] == [f"{pair}: via backup and back; out 40 ms, back below 20 ms"]
    ((action, ask, author),) = operator.calls
    assert (action, ask.scope, ask.target, ask.reason) == ("drill", "pair", pair, "a test")
    assert "drill.yml" in author


def test_drill_module_fails_if_drill_is_refused_or_stopped(operator: RolloutOperator, api: dict[str, str]) -> None:
    operator.refusal = "cannot start a drill: a plan is under way"
    assert run_module("vagus_drill", {"scope": "fleet", **api})["msg"] == operator.refusal
    operator.refusal = ""
    unknown = run_module("vagus_drill", {"scope": "site", "target": "nowhere", **api})
    assert unknown["msg"].startswith("no site 'nowhere'")
    sample = samples.drill(samples.healthy().pairs[0].name)
    in_progress = msgspec.structs.replace(sample, state="under way")
    operator.drill = lambda ask, *, who: in_progress  # type: ignore[method-assign]
    operator.drill_views = [msgspec.structs.replace(sample, state="stopped", outcome="stopped: ann paused the fleet")]
    assert run_module("vagus_drill", {"scope": "fleet", **api})["msg"] == "the drill was stopped: ann paused the fleet"
    operator.drill_views = []
    assert "restarted and no longer knows the drill" in run_module("vagus_drill", {"scope": "fleet", **api})["msg"]
