"""Tests the exit status of `vagusctl may-reboot`, and its wait, against the real API."""

from __future__ import annotations

import json
import socket

from contract.api_harness import ApiServer
from contract.clients import CtlRunner
from sim.engine.survival.survival_harness import SurvivalHarness
from vagus_protocol.messages import Etcd

STOPPED = {"etcd": Etcd(answering=False, absence="gone", fault="refused")}


def test_exit_status_tells_yes_from_no_and_unknown(api_server: ApiServer, ctl: CtlRunner) -> None:
    fleet = api_server.operator.homes = SurvivalHarness()
    assert ctl("may-reboot", "a1").returncode == 3
    fleet.run()
    allowed = ctl("may-reboot", "A1")
    assert (allowed.returncode, allowed.stdout) == (0, "a1 may reboot now.\n")
    fleet.reports["b1"] = STOPPED
    refused = ctl("may-reboot", "a1")
    assert refused.returncode == 1
    assert "It needs 2 of its 3 members, but etcd is not running on b1." in refused.stdout
    as_json = ctl("may-reboot", "a1", "--json")
    assert (as_json.returncode, json.loads(as_json.stdout)["answer"]) == (1, "no")
    assert ctl("may-reboot", "a1", "--wait", "--timeout", "1s").returncode == 1


def test_wait_ends_when_the_member_is_back(api_server: ApiServer, ctl: CtlRunner) -> None:
    class RecoveringFleet(SurvivalHarness):
        def may_reboot(self, node):
            answer = super().may_reboot(node)
            self.reports.pop("b1", None)
            self.run()
            return answer

    fleet = api_server.operator.homes = RecoveringFleet().run()
    fleet.reports["b1"] = STOPPED
    result = ctl("may-reboot", "a1", "--wait")
    assert (result.returncode, result.stdout) == (0, "a1 may reboot now.\n")
    assert result.stderr.startswith("Waiting: Without a1")


def test_wait_outlasts_a_controller_that_does_not_answer(ctl: CtlRunner) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        result = ctl("--url", url, "may-reboot", "a1", "--wait", "--timeout", "2s")
    assert result.returncode == 3
    assert result.stderr.startswith("Waiting: The controller does not answer.")


def test_wait_gives_up_at_once_if_waiting_cannot_help(api_server: ApiServer, ctl: CtlRunner) -> None:
    fleet = api_server.operator.homes = SurvivalHarness()
    fleet.members = ("a1",)
    fleet.run()
    result = ctl("may-reboot", "a1", "--wait")
    assert (result.returncode, result.stderr) == (1, "")
    assert "no node 'a9'" in ctl("may-reboot", "a9", "--wait").stderr
    assert ctl("may-reboot", "a1", "--timeout", "1m").returncode == 2
