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

import wording
from browser import samples
from contract.fleet_samples import TOKEN, MemoryOperator, Running
from vagus_controller.models.records import CauseView, DrillView, IncidentBrief, PlanView, Severity
from vagus_controller.models.views import FleetView, NodeView

PLUGINS = Path(__file__).parents[2] / "ansible/plugins"
OLD, NEW = samples.calm().nodes[0].version, "9.9.9"
NAMES = [node.name for node in samples.calm().nodes]


class Operator(MemoryOperator):
    """An operator for a healthy fleet with no running plans. Tests set its drills through `drilled`."""

    def __init__(self) -> None:
        super().__init__()
        self.drilled: list[DrillView] = []

    def plans(self) -> tuple[PlanView, ...]:
        return ()

    def drills(self) -> tuple[DrillView, ...]:
        return tuple(self.drilled)


@pytest.fixture
def operator() -> Operator:
    return Operator()


@pytest.fixture
def api(tmp_path: Path, operator: Operator) -> Iterator[dict[str, str]]:
    """Start the API server and yield the arguments that a module needs to reach it."""
    (tmp_path / "token").write_text(TOKEN + "\n")
    with Running(tmp_path / "vagus.db", operator) as running:
        yield {"url": running.url, "token_file": str(tmp_path / "token")}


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


def run(module: str, arguments: dict[str, Any]) -> dict[str, Any]:
    """Run a module and return its result. `failed` is true if the Ansible task would have failed."""
    done = subprocess.run(
        [sys.executable, "-c", _RUN, str(PLUGINS), module],
        input=json.dumps({"ANSIBLE_MODULE_ARGS": arguments}),
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert "Traceback" not in done.stdout + done.stderr, done.stdout + done.stderr
    answer: dict[str, Any] = json.loads(done.stdout)
    return answer | {"failed": done.returncode != 0}


def node(view: FleetView, name: str, **changes: Any) -> FleetView:
    nodes = tuple(msgspec.structs.replace(each, **changes) if each.name == name else each for each in view.nodes)
    return msgspec.structs.replace(view, nodes=nodes)


def upgraded(view: FleetView, name: str) -> FleetView:
    (was,) = (each for each in view.nodes if each.name == name)
    assert isinstance(was, NodeView)
    assert was.report is not None
    return node(view, name, version=NEW, report=msgspec.structs.replace(was.report, session="another life"))


def brief(number: int) -> IncidentBrief:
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


def test_rollout_orders_outdated_nodes_and_checks_batch_health(operator: Operator, api: dict[str, str]) -> None:
    asked = {"nodes": NAMES, "version": NEW, "canary": NAMES[-1], "last": [NAMES[0]]}
    began = run("vagus_rollout", {"state": "begin", **asked, **api})
    assert not began["failed"]
    assert began["outdated"] == [NAMES[-1], *NAMES[1:-1], NAMES[0]]
    assert (began["controller_version"], began["forced"]) == (samples.calm().version, [])
    first = NAMES[-1]
    operator.view = upgraded(operator.view, first)
    wait = {"state": "wait", "before": began["before"], "versions": {first: NEW}, **api}
    healthy = run("vagus_rollout", {**wait, "steady_s": 0, "timeout_s": 10})
    assert (healthy["healthy"], healthy["why"]) == (True, [])
    ill = run("vagus_rollout", {**wait, "versions": dict.fromkeys(NAMES, NEW), "steady_s": 0, "timeout_s": 0})
    assert not ill["failed"], "the play goes on, to go back"
    assert not ill["healthy"]
    assert f"{NAMES[0]} runs {OLD}, not {NEW}" in ill["why"]


def test_open_incident_blocks_rollout_unless_forced_with_a_reason(operator: Operator, api: dict[str, str]) -> None:
    operator.view = msgspec.structs.replace(operator.view, incidents=(brief(12),))
    asked = {"state": "begin", "nodes": NAMES, "version": NEW, **api}
    refused = run("vagus_rollout", asked)
    assert refused["failed"]
    assert refused["msg"].startswith(f"{wording.NO_ROLLOUT}: incident 12 is open: overlay of osaka is dead. Fix that")
    assert operator.asked == []
    no_reason = run("vagus_rollout", {**asked, "force": "yes"})
    assert no_reason["failed"]
    assert wording.FORCE_NEEDS_REASON in no_reason["msg"]
    forced = run("vagus_rollout", {**asked, "force": "it is what this mends", "note": True})
    assert not forced["failed"]
    assert forced["forced"] == ["incident 12 is open: overlay of osaka is dead"]
    ((action, number, text, who),) = operator.asked
    assert (action, number) == ("note", 12)
    assert text == f"rollout of {NEW} forced despite this incident: it is what this mends"
    assert "rollout.yml" in who


def test_rollout_cannot_be_forced_while_controller_has_no_broker(operator: Operator, api: dict[str, str]) -> None:
    operator.view = samples.blind()
    refused = run("vagus_rollout", {"state": "begin", "nodes": NAMES, "version": NEW, "force": "because", **api})
    assert refused["failed"]
    assert wording.SELF_DOUBT in refused["msg"]
    assert "has reconnected; this cannot be forced" in refused["msg"]


def test_rollout_explains_unreachable_controller_and_token_errors(api: dict[str, str], tmp_path: Path) -> None:
    begin = {"state": "begin", "nodes": NAMES, "version": NEW}
    nobody = run("vagus_rollout", {**begin, **api, "url": "http://127.0.0.1:9"})
    assert "cannot be reached" in nobody["msg"]
    assert "systemctl status vagus-controller" in nobody["msg"]
    (tmp_path / "other").write_text("another-token-that-nobody-knows")
    stranger = run("vagus_rollout", {**begin, **api, "token_file": str(tmp_path / "other")})
    assert wording.UNKNOWN_TOKEN in stranger["msg"]
    missing = run("vagus_rollout", {**begin, **api, "token_file": str(tmp_path / "none")})
    assert "none: No such file or directory" in missing["msg"]
    # While waiting for a batch, an unreachable controller means "not healthy" but does not fail the task.
    gone = {"state": "wait", "versions": {NAMES[0]: NEW}, "timeout_s": 0, "url": "http://127.0.0.1:9"}
    unhealthy = run("vagus_rollout", {**gone, "token_file": api["token_file"]})
    assert (unhealthy["failed"], unhealthy["healthy"]) == (False, False)
    assert "cannot be reached" in unhealthy["why"][0]


def test_drill_module_starts_a_drill_and_reports_its_result(operator: Operator, api: dict[str, str]) -> None:
    pair = samples.calm().pairs[0].name
    done = run("vagus_drill", {"scope": "pair", "target": pair, "reason": "a test", **api})
    assert not done["failed"]
    assert done["told"] == [f"{pair}: via backup and back; out 40 ms, back below 20 ms"]
    ((action, ask, who),) = operator.asked
    assert (action, ask.scope, ask.target, ask.reason) == ("drill", "pair", pair, "a test")
    assert "drill.yml" in who


def test_drill_module_fails_if_drill_is_refused_or_stopped(operator: Operator, api: dict[str, str]) -> None:
    operator.refusal = "cannot start a drill: a plan is under way"
    assert run("vagus_drill", {"scope": "fleet", **api})["msg"] == operator.refusal
    operator.refusal = ""
    unknown = run("vagus_drill", {"scope": "site", "target": "nowhere", **api})
    assert unknown["msg"].startswith("no site 'nowhere'")
    sample = samples.drill(samples.calm().pairs[0].name)
    running = msgspec.structs.replace(sample, state="under way")
    operator.drill = lambda ask, *, who: running  # type: ignore[method-assign]
    operator.drilled = [msgspec.structs.replace(sample, state="stopped", outcome="stopped: ann paused the fleet")]
    assert run("vagus_drill", {"scope": "fleet", **api})["msg"] == "the drill was stopped: ann paused the fleet"
    operator.drilled = []
    assert "restarted and no longer knows the drill" in run("vagus_drill", {"scope": "fleet", **api})["msg"]
