"""Tests that `vagusctl` and the API refuse unsafe commands and explain what to do instead.

The tests use a real controller core and store, with a simulated fleet in virtual time.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import httpx2
import pytest
from typer.testing import CliRunner

from contract.api_harness import TOKEN, ApiServer
from contract.clients import ctl_environment
from contract.ctl_clients import closing_clients
from contract.engine_operator import EngineOperator
from sim.engine.engine_harness import ControllerHarness, MemoryOutbox
from support import wording
from vagus_controller.ctl.client import CtlError
from vagus_controller.ctl.main import app
from vagus_controller.history.event_log import EventLog
from vagus_lab.offline import messages as build
from vagus_protocol.codec import encode
from vagus_protocol.messages import ControllerPresence


class _StoringOutbox(EventLog, MemoryOutbox):
    """Writes decisions and events to the store like the daemon, and keeps all other output in memory."""

    def __init__(self, api_server: ApiServer) -> None:
        MemoryOutbox.__init__(self)
        EventLog.__init__(self, api_server.store, api_server.changes.publish)


class CtlResult(NamedTuple):
    returncode: int
    stdout: str
    stderr: str


class RefusalHarness:
    """A controller for the nodes a, b and c, with access through both `vagusctl` and the API."""

    def __init__(self, api_server: ApiServer, operator: EngineOperator, client: httpx2.Client) -> None:
        self.api_server, self.client = api_server, client
        self.controller = operator.harness

    def ctl(self, *arguments: str) -> CtlResult:
        """Run `vagusctl` in this process. ctl/test_commands.py covers the command more fully."""
        with closing_clients():
            result = CliRunner().invoke(app, list(arguments), env=ctl_environment(self.api_server.url))
        if isinstance(result.exception, CtlError):
            return CtlResult(result.exception.code, result.stdout, str(result.exception))
        assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
        return CtlResult(result.exit_code, result.stdout, result.stderr)

    def assert_refused(self, arguments: str, path: str, body: dict[str, Any], *phrases: str, status: int = 409) -> None:
        """Assert that `vagusctl` and the API both refuse a command with `phrases`, and that no decision is recorded."""
        before = self.client.get("/ledger?limit=1000").json()
        result = self.ctl(*arguments.split())
        assert (result.returncode, result.stdout) == (1, ""), result
        error = result.stderr
        response = self.client.post(path, json=body)
        assert response.status_code == status, response.text
        assert response.headers["content-type"] == "application/problem+json"
        for phrase in phrases:
            assert phrase in error, error
            assert phrase in response.json()["detail"], response.text
        assert self.client.get("/ledger?limit=1000").json() == before

    def ledger(self, action: str) -> list[Any]:
        return [entry for entry in self.client.get("/ledger?limit=1000").json() if entry["action"] == action]


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[RefusalHarness]:
    operator = EngineOperator()
    api_server = ApiServer(tmp_path / "vagus.db", operator)
    operator.harness = ControllerHarness(_StoringOutbox(api_server))
    operator.harness.answer()
    with (
        api_server,
        httpx2.Client(
            base_url=f"{api_server.url}/api/v1", headers={"authorization": f"Bearer {TOKEN}"}, timeout=60
        ) as client,
    ):
        yield RefusalHarness(api_server, operator, client)


def test_commands_for_unknown_pairs_or_nodes_return_404(harness: RefusalHarness) -> None:
    body = {"path": "backup", "pairs": ["a--z", "a--b"]}
    harness.assert_refused(
        "switchover a--z a--b --to backup", "/plans", body, "no pair 'a--z'; did you mean", "a--b", status=404
    )
    body = {"pair": "a--z", "path": "backup"}
    harness.assert_refused(
        "switchover a--z --to backup", "/switchover", body, "no pair 'a--z'; did you mean", status=404
    )
    body = {"scope": "pair", "target": "x--z"}
    harness.assert_refused("drill x--z", "/drills", body, "no pair 'x--z'; did you mean", status=404)
    body = {"path": "backup", "scope": "node", "target": "z"}
    harness.assert_refused(
        "switchover --node z --to backup", "/plans", body, "no node 'z'; available: a, b, c", status=404
    )


def test_move_to_an_unavailable_path_or_to_the_current_path_is_refused(harness: RefusalHarness) -> None:
    phrases = ("'lte' is not a path between a and b; available: overlay, backup",)
    harness.assert_refused("switchover a--b --to lte", "/switchover", {"pair": "a--b", "path": "lte"}, *phrases)
    harness.assert_refused(
        "switchover a--b a--c --to lte", "/plans", {"path": "lte", "pairs": ["a--b", "a--c"]}, *phrases
    )
    harness.assert_refused("switchover --fleet --to lte", "/plans", {"path": "lte", "scope": "fleet"}, *phrases)
    harness.controller.receive("b", "presence", build.presence("b", "a", "c", peers=()))
    body = {"pair": "b--c", "path": "backup"}
    harness.assert_refused(
        "switchover b--a --to overlay", "/switchover", {"pair": "b--a", "path": "overlay"}, "already"
    )
    assert harness.client.post("/switchover", json=body).status_code in (202, 409)


def test_first_step_of_uninstalling_succeeds_on_a_healthy_fleet(harness: RefusalHarness) -> None:
    result = harness.ctl("switchover", "--fleet", "--home")
    assert (result.returncode, harness.ledger("failback")) == (0, [])
    assert "Nothing has to move" in result.stdout
    # A pair whose move is still being verified may end up on the backup.
    assert harness.ctl("switchover", "a--b", "--to", "backup").returncode == 0
    assert harness.ctl("switchover", "--fleet", "--home").returncode == 1


def test_request_to_move_many_pairs_is_refused_if_the_selection_is_empty_or_ambiguous(harness: RefusalHarness) -> None:
    body = {"path": "overlay", "scope": "fleet"}
    harness.assert_refused(
        "switchover --fleet --to overlay", "/plans", body, "nothing to move to the overlay", "already"
    )
    harness.assert_refused("failback a--b", "/failback", {"pair": "a--b"}, "a ↔ b is already on the overlay")
    for body in ({"path": "backup"}, {"path": "backup", "pairs": ["a--b"], "scope": "fleet"}):
        response = harness.client.post("/plans", json=body)
        assert response.status_code == 409
        assert f"{wording.NAME_THE_PAIRS}, or one of fleet, site and node" in response.json()["detail"]
    for body in ({"pairs": ["a--b"]}, {"scope": "fleet"}):
        response = harness.client.post("/plans", json=body | {"path": "backup", "target": "a"})
        assert response.status_code == 409
        assert "takes no target: omit 'a', or plan for that site or node" in response.json()["detail"]
    # Nodes without a site do not form a site named "".
    harness.controller.receive("c", "presence", build.presence("c", "a", "b", site=""))
    harness.controller.run(1)
    for path, extra in (("/plans", {"path": "backup"}), ("/drills", {})):
        response = harness.client.post(path, json={"scope": "site", "target": ""} | extra)
        assert (response.status_code, response.json()["detail"]) == (404, "no site ''; available: a, b")


def test_move_to_a_backup_that_is_not_known_to_work_must_be_forced_with_a_reason(
    harness: RefusalHarness,
) -> None:
    harness.controller.cut("backup", "a--b")
    harness.controller.run(1)
    body = {"pair": "a--b", "path": "backup"}
    unproven = f"backup {wording.NOT_PROVEN} between a and b, because"
    harness.assert_refused("switchover a--b --to backup", "/switchover", body, unproven, "force it and give a reason")
    plan = {"path": "backup", "scope": "fleet"}
    harness.assert_refused(
        "switchover --fleet --to backup", "/plans", plan, f"1 of 3 pairs should not move: the {unproven}", "force it"
    )
    force = body | {"force": True}
    harness.assert_refused(
        "switchover a--b --to backup --force", "/switchover", force, "a forced switchover requires a reason"
    )
    force = plan | {"force": True}
    harness.assert_refused(
        "switchover --fleet --to backup --force", "/plans", force, "a forced switchover requires a reason"
    )
    dry = harness.ctl("switchover", "--fleet", "--to", "backup", "--dry-run")
    assert dry.returncode == 0
    assert f"it {wording.DRY_RUN_REFUSED}" in dry.stdout
    assert harness.ledger("switchover") == []
    result = harness.ctl("switchover", "a--b", "--to", "backup", "--force", "--reason", "the probe port is blocked")
    assert result.returncode == 0, result.stderr
    [entry] = harness.ledger("switchover")
    assert entry["who"]
    assert f"the probe port is blocked. The move was forced although the backup {wording.NOT_PROVEN}" in entry["reason"]


def test_new_moves_and_drills_are_refused_while_the_whole_fleet_is_being_moved(harness: RefusalHarness) -> None:
    body = {"path": "backup", "scope": "fleet", "reason": "work"}
    assert harness.client.post("/plans", json=body).status_code == 202
    harness.assert_refused(
        "failback a--b", "/failback", {"pair": "a--b"}, "a ↔ b is being moved", "Try again in a few seconds"
    )
    harness.assert_refused(
        "switchover a--c b--c --to backup",
        "/plans",
        {"path": "backup", "pairs": ["a--c", "b--c"]},
        f"{wording.PLAN_UNDER_WAY} (switchover of 3 pairs to the backup)",
        "Try again when `sudo vagusctl plans` shows that it has finished",
    )
    drill = {"scope": "pair", "target": "b--c"}
    harness.assert_refused(
        "drill b--c", "/drills", drill, wording.PLAN_UNDER_WAY, "Try again when `sudo vagusctl plans` shows"
    )


def test_drill_is_refused_while_fleet_is_unhealthy_or_paused(harness: RefusalHarness) -> None:
    controller = harness.controller
    fleet = {"scope": "fleet"}
    controller.cut("backup", "a--b")
    controller.run(1)
    harness.assert_refused(
        "drill a--b", "/drills", {"scope": "pair", "target": "a--b"}, "Only a proven backup can be drilled", "why a--b"
    )
    controller.restore_links()
    controller.cut("overlay", "a--c")
    controller.report()
    controller.run(3)
    harness.assert_refused(
        "drill --fleet", "/drills", fleet, f"a ↔ c is {wording.ALREADY_ON_BACKUP}", "Move it back first"
    )
    controller.restore_links()
    controller.run(60)
    assert harness.ctl("pause", "--site", "a", "--for", "1h", "--reason", "new switch").returncode == 0
    harness.assert_refused(
        "drill b--c",
        "/drills",
        {"scope": "pair", "target": "b--c"},
        "for site a (reason: new switch)",
        "vagusctl resume 1",
    )
    assert harness.ctl("resume", "--all").returncode == 0
    controller.now += 60
    controller.engine.tick(controller.now)
    harness.assert_refused(
        "drill --fleet", "/drills", fleet, "lost contact with the fleet", "Wait until contact is restored"
    )


def test_conflicting_or_invalid_pauses_are_refused(harness: RefusalHarness) -> None:
    assert harness.ctl("pause", "--node", "a", "--for", "2h", "--reason", "new disk").returncode == 0
    shorter = {"scope": "node", "target": "a", "for_s": 60}
    harness.assert_refused(
        "pause --node a --for 1m", "/pauses", shorter, "pause 1 by", "covers node a for ", "end that pause"
    )
    response = harness.client.post("/pauses", json={"scope": "fleet", "target": "a", "for_s": 60})
    assert response.status_code == 409
    assert "must be empty when the scope is the fleet" in response.json()["detail"]
    harness.assert_refused(
        "pause --site b1 --for 1h", "/pauses", {"scope": "site", "target": "b1", "for_s": 9}, "no site 'b1'", status=404
    )
    for for_s in (-1, 0, 1e9, "inf"):
        response = harness.client.post("/pauses", json={"scope": "fleet", "for_s": for_s})
        assert response.status_code == 400
        assert "for_s" in response.json()["detail"]
    for duration in ("-5m", "0", "0s", "1w", "soon", "1.5h"):
        result = harness.ctl("pause", "--fleet", "--for", duration)
        assert result.returncode == 2, result.stderr
    assert harness.ctl("pause", "--fleet", "--for", "1h").returncode == 0, "a wider one is no contradiction"
    assert "no pause 77; active pauses: 1, 2" in harness.ctl("resume", "77").stderr


def test_approval_is_refused_if_no_move_has_been_recommended(harness: RefusalHarness) -> None:
    phrases = ("nothing is recommended for a ↔ b", "use a switchover")
    harness.assert_refused("approve a--b", "/pairs/a--b/approve", {}, *phrases)


def test_standby_controller_refuses_commands_and_names_the_leader(harness: RefusalHarness) -> None:
    assert harness.ctl("pause", "--node", "a", "--for", "2h").returncode == 0
    rival = ControllerPresence(v=1, controller="zz", session="zz", online=True, leader=True, epoch=99)
    harness.controller.engine.on_message("vagus/1/test/controllers/zz", encode(rival), harness.controller.now)
    phrases = (f"this controller {wording.NOT_LEADER} (zz {wording.LEADER} 99", wording.ASK_THE_LEADER)
    harness.assert_refused("switchover a--b --to backup", "/switchover", {"pair": "a--b", "path": "backup"}, *phrases)
    harness.assert_refused("switchover --fleet --to backup", "/plans", {"path": "backup", "scope": "fleet"}, *phrases)
    harness.assert_refused("failback a--b", "/failback", {"pair": "a--b"}, *phrases)
    harness.assert_refused("approve a--b", "/pairs/a--b/approve", {}, *phrases)
    harness.assert_refused("drill --fleet", "/drills", {"scope": "fleet"}, *phrases)
    harness.assert_refused("pause --fleet --for 1h", "/pauses", {"scope": "fleet", "for_s": 3600}, *phrases)
    for phrase in phrases:
        assert phrase in harness.ctl("resume", "1").stderr


def test_each_command_is_recorded_with_its_author(harness: RefusalHarness) -> None:
    assert harness.ctl("pause", "--node", "a", "--for", "2h", "--reason", "new disk").returncode == 0
    assert harness.ctl("resume", "1").returncode == 0
    assert harness.ctl("switchover", "a--b", "--to", "backup", "--reason", "new keys").returncode == 0
    entries = harness.client.get("/ledger?limit=1000").json()
    assert [entry["action"] for entry in entries] == ["switchover", "resume", "pause"]
    assert len({entry["who"] for entry in entries}) == 1
    assert "new keys" in entries[0]["reason"]
    why = harness.client.get("/why/a--b").json()
    assert why["ledger"][0]["action"] == "switchover"
    assert any(check["what"] == "assigned" and "is being verified" in check["text"] for check in why["checks"])
