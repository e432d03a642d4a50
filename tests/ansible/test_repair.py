"""Freezes the real tailscaled on booted hosts with flannel, and checks when vagus restarts it and when it never does.

The fleet is installed as the manual says, with Enter as the answer to each question. It has the default settings, so
the first repair takes some minutes. The tests share the hosts and must run in order.
"""

from __future__ import annotations

import json
import shlex
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import permutations
from typing import Any

import pytest

import doc_commands
import flannel_pods
import tailscale_real
from hosts import BootedHost, HostPlacement, Hosts
from joined_fleet import JoinedFleet
from playbook_fleet import build_release
from user_scripts import TERMINAL_SCRIPT, WEBHOOK_SCRIPT
from vagus_agent.repair.attempts import GAP_S
from vagus_lab.harness.hosts import INTERNET
from vagus_lab.harness.routers import RouterSpec
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_lab.tailscale.cluster import TcpFlow, TcpFlows, pod_address
from vagus_protocol.messages import RestartOutcome

HOMES = {"tokyo": RouterSpec(), "berlin": RouterSpec()}
NODES = ("austin", *HOMES)
# vagus waits some minutes before it restarts tailscaled, and again before traffic fails back.
SLOW_TIMEOUT_S = 5 * DEFAULT_TIMEOUT_S
FREEZE = "systemctl kill --kill-whom=main -s STOP tailscaled"
THAW = "systemctl kill --kill-whom=main -s CONT tailscaled"
# Drops everything on the host's internet connection, except the test's own ssh.
LINE_DOWN = """
table inet cut {
  chain in { type filter hook input priority -20; iifname wan0 tcp dport 22 accept; iifname wan0 drop; }
}
"""
# Asks the root unit for a restart, and prints its answer.
REQUEST_SCRIPT = """
import socket
with socket.socket(socket.AF_UNIX) as root:
    root.connect("/run/vagus-repair.sock")
    root.sendall(b"restart\\n")
    print(root.makefile().read())
"""


class RepairFleet(JoinedFleet):
    def __init__(self, hosts: Hosts) -> None:
        super().__init__(hosts)
        self.notifications = self.dir / "notifications"
        self.flows = TcpFlows(hosts)

    def type_on(self, name: str, commands: str) -> str:
        return self.run_on(name, shlex.join(["python3", "-c", TERMINAL_SCRIPT, commands]) + " </dev/null")

    def devices(self, name: str) -> set[str]:
        """Return the interfaces that carry the traffic between the named host and its peers, without logging in."""
        pairs = (pair for pair in permutations(self.hosts.values(), 2) if self.hosts[name] in pair)
        return {a.run(["ip", "route", "get", b.service]).stdout.split(" dev ")[1].split()[0] for a, b in pairs}

    def wait_until_proven(self) -> None:
        self.until(lambda: [path["proven"] for pair in self.ctl_json("links") for path in pair["paths"]] == [True] * 6)

    def wait_slowly(self, ready: Callable[[], object]) -> None:
        def describe() -> str:
            return self.run_on("austin", "vagusctl events; vagusctl incidents --all; vagusctl links") + self.delivered()

        until(ready, describe, SLOW_TIMEOUT_S, every_s=3)

    def get(self, path: str) -> Any:
        authorization = '"Authorization: Bearer $(cat /var/lib/vagus-controller/token)"'
        return json.loads(self.run_on("austin", f"curl -fsS -H {authorization} 'localhost:8118/api/v1/{path}'"))

    def delivered(self) -> str:
        return self.notifications.read_text() if self.notifications.exists() else ""


def tailscaled_pid(host: BootedHost) -> str:
    return host.ssh("systemctl show --value -p MainPID tailscaled").stdout.strip()


def wait_for_next_attempt(host: BootedHost) -> None:
    """Wait until the minimum time between two attempts has passed. The hosts share this machine's monotonic clock."""
    started_at = int(host.ssh("systemctl show --value -p ExecMainStartTimestampMonotonic tailscaled").stdout) / 1e6
    until(lambda: time.monotonic() > started_at + GAP_S, "the time between attempts", SLOW_TIMEOUT_S, every_s=1)


def request_restart(host: BootedHost) -> RestartOutcome:
    """Ask the root unit for a restart as the agent's user, without the checks that the agent would make first."""
    before = tailscaled_pid(host)
    command = ["runuser", "-u", "vagus-agent", "--", "python3", "-c", REQUEST_SCRIPT]
    outcome = RestartOutcome(json.loads(host.ssh(command, timeout_s=SLOW_TIMEOUT_S).stdout)["outcome"])
    assert (tailscaled_pid(host) != before) == (outcome == RestartOutcome.RESTARTED), outcome
    return outcome


@contextmanager
def changed(host: BootedHost, command: str, undo: str) -> Iterator[None]:
    host.ssh(command)
    try:
        yield
    finally:
        host.ssh(undo)


@pytest.fixture(scope="module")
def fleet(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> RepairFleet:
    release = build_release(tmp_path_factory.mktemp("dist"))
    placements = {name: HostPlacement("", "", home=name) for name in HOMES}
    fleet = RepairFleet(booted(*NODES, placements=placements, homes=HOMES, real_tailscale=True))
    for host in fleet.hosts.values():
        host.service, host.service6 = host.ssh("tailscale ip").stdout.split()
        host.ssh("DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends curl")
        flannel_pods.start(host)
    fleet.hosts.internet.spawn([sys.executable, "-c", WEBHOOK_SCRIPT, str(fleet.notifications)], name="webhook")
    fleet.send(release.parent, release.name)
    [step] = doc_commands.steps("recipes/releases.md", "Install the controller's software", ("austin",))
    commands = doc_commands.replace_all(
        step.commands, {"sudo apt-get update\n": "export DEBIAN_FRONTEND=noninteractive\n"}
    )
    fleet.run_on("austin", commands)
    fleet.type_on("austin", f"cd {release.name} && vagus-controller setup --auto")
    for name in HOMES:
        fleet.type_on(name, fleet.run_on("austin", f"vagusctl nodes add {name}").strip())
    fleet.run_on("austin", f"echo json://{INTERNET}:8090 | vagusctl notify add phone")
    for host in fleet.hosts.values():
        flannel_pods.hand_over_to_vagus(host)
    fleet.wait_until_proven()
    return fleet


@pytest.fixture
def berlin(fleet: RepairFleet) -> BootedHost:
    """Return the node on which every request must be refused, once its Tailscale works."""
    host = fleet.hosts["berlin"]
    fleet.until(lambda: host.ssh("tailscale ping --tsmp -c 1 austin", check=False).returncode == 0)
    return host


def test_setup_lets_only_the_agent_ask_for_a_restart(fleet: RepairFleet) -> None:
    for host in fleet.hosts.values():
        assert host.ssh("stat -c '%U %a' /run/vagus-repair.sock").stdout == "vagus-agent 600\n"


def test_frozen_tailscaled_is_repaired_and_traffic_fails_back_without_a_broken_connection(fleet: RepairFleet) -> None:
    tokyo, pod = fleet.hosts["tokyo"], flannel_pods.POD
    for client, server in permutations(fleet.hosts.values(), 2):
        targets = {
            "host": ("", server.service),
            "host IPv6": ("", server.service6),
            "pod to pod": (pod, pod_address(pod, server)),
            "host to pod": ("", pod_address(pod, server)),
        }
        fleet.flows.open([TcpFlow(client.name, f"{client.name}>{server.name} {k}", *to) for k, to in targets.items()])
    fleet.flows.assert_all_pass()
    fleet.until(lambda: fleet.devices("tokyo") == {"tailscale0"})
    before = {name: tailscaled_pid(host) for name, host in fleet.hosts.items()}

    # This is the last command on tokyo until its traffic has failed back.
    tokyo.ssh(FREEZE)
    fleet.until(lambda: fleet.devices("tokyo") == {"wg-vagus"})
    fleet.flows.assert_all_pass()
    fleet.wait_slowly(lambda: fleet.devices("tokyo") == {"tailscale0"})
    fleet.flows.assert_all_pass()
    assert [name for name, host in fleet.hosts.items() if tailscaled_pid(host) != before[name]] == ["tokyo"]


def test_ledger_and_one_notification_report_the_repair(fleet: RepairFleet) -> None:
    def reports() -> list[str]:
        return [line for line in fleet.delivered().splitlines() if "restarted tailscaled" in line]

    fleet.wait_slowly(reports)
    [report] = reports()
    assert "tokyo" in report
    assert [(restart["node"], restart["state"]) for restart in fleet.get("restarts")] == [("tokyo", "helped")]
    [entry] = [entry for entry in fleet.get("ledger?limit=500") if entry["action"] == "restart"]
    assert (entry["subject"], entry["outcome"].partition(":")[0]) == ("tokyo", "done")


def test_lost_addresses_are_restored_without_a_broken_connection(fleet: RepairFleet) -> None:
    austin = fleet.hosts["austin"]
    fleet.wait_until_proven()
    austin.ssh("ip address flush dev tailscale0")
    fleet.wait_slowly(lambda: ("austin", "helped") in [(each["node"], each["state"]) for each in fleet.get("restarts")])
    assert austin.service in austin.ssh("ip -brief address show tailscale0").stdout
    fleet.flows.assert_all_pass()
    fleet.wait_slowly(lambda: fleet.delivered().count("restarted tailscaled") == 2)


def test_tailscaled_that_carries_traffic_is_never_restarted(berlin: BootedHost) -> None:
    assert request_restart(berlin) == RestartOutcome.CARRIES_TRAFFIC


def test_tailscaled_that_carries_traffic_but_does_not_answer_is_never_restarted(berlin: BootedHost) -> None:
    api = "/run/tailscale/tailscaled.sock"
    with changed(berlin, f"mv {api} {api}.away", f"mv {api}.away {api}"):
        assert request_restart(berlin) == RestartOutcome.CARRIES_TRAFFIC


def test_nothing_is_restarted_while_the_line_is_down(fleet: RepairFleet, berlin: BootedHost) -> None:
    berlin.run(["nft", "-f", "-"], input=LINE_DOWN)
    try:
        with changed(berlin, FREEZE, THAW):
            assert request_restart(berlin) == RestartOutcome.LINE_DOWN
    finally:
        fleet.hosts.restore_links()


def test_nothing_is_restarted_while_the_setting_is_off(berlin: BootedHost) -> None:
    with changed(berlin, FREEZE, THAW):
        berlin.ssh(r"sed -i 's/^\[tailscale\]/&\nrepair = false/' /etc/vagus/agent.toml")
        assert request_restart(berlin) == RestartOutcome.NOT_ALLOWED
        # Both commands must work while tailscaled hangs.
        berlin.ssh("vagus-agent setup --no-repair-tailscale && test ! -e /run/vagus-repair.sock")
        berlin.ssh("vagus-agent setup --repair-tailscale && test -S /run/vagus-repair.sock")


def test_nothing_is_restarted_after_tailscale_down(berlin: BootedHost) -> None:
    with changed(berlin, "tailscale down", tailscale_real.LOGIN):
        assert request_restart(berlin) == RestartOutcome.SWITCHED_OFF
        with changed(berlin, FREEZE, THAW):
            assert request_restart(berlin) == RestartOutcome.SWITCHED_OFF


def test_unit_that_the_owner_stopped_is_never_started(berlin: BootedHost) -> None:
    with changed(berlin, "systemctl stop tailscaled", "systemctl start tailscaled"):
        assert request_restart(berlin) == RestartOutcome.UNIT_STOPPED


def test_second_attempt_is_allowed_and_breaks_no_connection(fleet: RepairFleet) -> None:
    tokyo = fleet.hosts["tokyo"]
    wait_for_next_attempt(tokyo)
    fleet.wait_until_proven()
    tokyo.ssh(FREEZE)
    assert request_restart(tokyo) == RestartOutcome.RESTARTED
    fleet.wait_until_proven()
    fleet.flows.assert_all_pass()


def test_nothing_is_restarted_after_a_logout(berlin: BootedHost) -> None:
    berlin.ssh("tailscale logout")
    assert request_restart(berlin) == RestartOutcome.LOGGED_OUT
    with changed(berlin, FREEZE, THAW):
        assert request_restart(berlin) == RestartOutcome.LOGGED_OUT


def test_nothing_is_restarted_after_the_key_has_expired(fleet: RepairFleet) -> None:
    austin = fleet.hosts["austin"]
    wait_for_next_attempt(austin)
    (fleet.hosts.internet.directory / "austin.expiry").write_text("2019-01-01T00:00:00Z")
    fleet.until(lambda: json.loads(austin.ssh("tailscale status --json").stdout)["BackendState"] == "NeedsLogin")
    assert request_restart(austin) == RestartOutcome.LOGGED_OUT
    with changed(austin, FREEZE, THAW):
        # A frozen tailscaled cannot report the expiry, but it has removed its routes.
        assert request_restart(austin) == RestartOutcome.UNCHECKED


def test_uninstalling_removes_the_units_and_their_state_even_while_tailscaled_hangs(fleet: RepairFleet) -> None:
    fleet.run_on("berlin", f"test -d /var/lib/vagus-repair; {FREEZE}; vagus-agent uninstall --yes")
    assert fleet.run_on("berlin", "find /etc /var/lib /run -name '*vagus-repair*'") == ""


def test_third_attempt_in_six_hours_is_refused(fleet: RepairFleet) -> None:
    tokyo = fleet.hosts["tokyo"]
    wait_for_next_attempt(tokyo)
    with changed(tokyo, FREEZE, THAW):
        assert request_restart(tokyo) == RestartOutcome.LIMIT_REACHED
