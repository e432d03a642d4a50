"""Tests the root program that restarts tailscaled: in its shipped units, on a booted host, with the real Tailscale.

No agent runs, so the program's own checks are the only ones. `laptop` is a device outside the fleet.
"""

from __future__ import annotations

import json
import tarfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pyroute2
import pytest

import tailscale_real
from hosts import BootedHost, Hosts
from support.sources import PACKAGES, REPOSITORY
from vagus_agent.repair.request import REPAIR_SOCKET, RepairAnswer
from vagus_lab.harness.hosts import INTERNET
from vagus_lab.harness.namespaces import LabError
from vagus_lab.polling import until
from vagus_protocol.messages import RestartOutcome

EXAMPLES = REPOSITORY / "agent/vagus_agent/examples"
SETTINGS = (EXAMPLES / "agent.toml").read_text()
PERMISSION = "/etc/vagus/repair-tailscale"
ATTEMPTS = "/var/lib/vagus-repair/attempts.json"
API = "/run/tailscale/tailscaled.sock"
DROP_IN = "/run/systemd/system/tailscaled.service.d/test.conf"
ASK = f"""import socket, sys
client = socket.socket(socket.AF_UNIX)
client.connect("{REPAIR_SOCKET}")
client.sendall(sys.argv[1].encode())
print(client.makefile().read())"""
PROBE = """import contextlib, socket, sys, time
probe = socket.socket(type=socket.SOCK_DGRAM)
probe.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"tailscale0")
for _ in range(1200):
    time.sleep(0.25)
    with contextlib.suppress(OSError):
        probe.sendto(b"probe", (sys.argv[1], 5180))"""
INSTALL = """useradd --system vagus-agent
python3 -m venv --without-pip /opt/vagus/current
tar -xf /root/code.tar -C /opt/vagus/current/lib/python3*/site-packages
systemctl daemon-reload
systemctl enable --now vagus-repair.socket"""


@pytest.fixture(scope="module")
def hosts(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> Hosts:
    hosts = booted("pi", "laptop", real_tailscale=True)
    archive = tmp_path_factory.mktemp("code") / "code.tar"
    with tarfile.open(archive, "w") as tar:
        ours = (PACKAGES[f"vagus_{part}"] for part in ("agent", "protocol", "runtime"))
        for package in (*ours, *(Path(module.__file__).parent for module in (msgspec, pyroute2))):
            tar.add(package, package.name)
    hosts["pi"].copy(archive, "/root/code.tar")
    for unit in EXAMPLES.glob("vagus-repair*"):
        hosts["pi"].write(f"/etc/systemd/system/{unit.name}", unit.read_text())
    hosts["pi"].ssh(["sh", "-ec", INSTALL])
    return hosts


@pytest.fixture
def pi(hosts: Hosts) -> Iterator[BootedHost]:
    """Provide a host with a working tailscaled that may be restarted, and with all attempts left."""
    pi = hosts["pi"]
    pi.write("/etc/vagus/agent.toml", SETTINGS, "0640", "root:vagus-agent")
    pi.write(PERMISSION, "")
    wait_for_tailnet(pi)
    yield pi
    hosts.internet.processes["control"].thaw()
    (hosts.internet.directory / "pi.expiry").unlink(missing_ok=True)
    pi.ssh(f"rm -f {ATTEMPTS} {DROP_IN}; systemctl daemon-reload; systemctl reset-failed; systemctl restart tailscaled")
    pi.ssh(f"{tailscale_real.LOGIN} --reset")


def wait_for_tailnet(pi: BootedHost) -> None:
    until(lambda: pi.ssh("tailscale ping --tsmp -c 1 laptop"), "Tailscale reaches laptop", ignoring=(LabError,))


def ask(pi: BootedHost, request: str = "restart") -> RepairAnswer:
    command = ["runuser", "-u", "vagus-agent", "--", "python3", "-c", ASK, request]
    return msgspec.json.decode(pi.ssh(command, timeout_s=250).stdout, type=RepairAnswer)


def main_pid(pi: BootedHost, unit: str = "tailscaled") -> int:
    return int(pi.ssh(f"systemctl show --value -p MainPID {unit}").stdout)


def freeze(pi: BootedHost) -> None:
    pi.ssh(f"kill -STOP {main_pid(pi)}")


def assert_refused(pi: BootedHost, outcome: RestartOutcome, request: str = "restart") -> None:
    before, answer = main_pid(pi), ask(pi, request)
    assert (answer.outcome, main_pid(pi)) == (outcome, before), answer


def backend_state(pi: BootedHost) -> str:
    return str(json.loads(pi.ssh("tailscale status --json").stdout)["BackendState"])


def test_frozen_tailscaled_is_replaced_once_and_units_that_require_it_keep_running(pi: BootedHost) -> None:
    pi.ssh("systemd-run --unit=dependent -p Requires=tailscaled.service -p After=tailscaled.service sleep 600")
    before, dependent = main_pid(pi), main_pid(pi, "dependent")
    freeze(pi)
    assert (ask(pi, "check"), main_pid(pi)) == (RepairAnswer(attempts_left=2), before)
    with ThreadPoolExecutor() as pool:
        answers = list(pool.map(ask, [pi] * 3))
    assert [answer.outcome for answer in answers].count(RestartOutcome.RESTARTED) == 1, answers
    wait_for_tailnet(pi)
    assert main_pid(pi) != before
    assert main_pid(pi, "dependent") == dependent
    pi.ssh("systemctl stop dependent")
    assert ask(pi, "status") == RepairAnswer(attempts_left=1)
    freeze(pi)
    assert_refused(pi, RestartOutcome.LIMIT_REACHED)


def test_tailscaled_that_ignores_the_stop_signal_is_killed_and_its_hooks_run_again(pi: BootedHost) -> None:
    pi.write("/run/systemd/system/hook.service", "[Unit]\nPartOf=tailscaled.service\n[Service]\nExecStart=sleep 600\n")
    pi.write(DROP_IN, "[Service]\nKillSignal=SIGWINCH\nTimeoutStopSec=infinity\n")
    pi.ssh("systemctl daemon-reload; systemctl start hook")
    hook = main_pid(pi, "hook")
    freeze(pi)
    assert ask(pi) == RepairAnswer(RestartOutcome.RESTARTED, attempts_left=1)
    assert main_pid(pi, "hook") not in (0, hook)
    wait_for_tailnet(pi)


def test_tailscaled_is_started_after_its_start_limit_but_not_after_a_stop_that_failed(pi: BootedHost) -> None:
    for setting in ("KillSignal=SIGQUIT", "KillSignal=SIGWINCH\nTimeoutStopSec=1"):
        pi.write(DROP_IN, f"[Service]\n{setting}\n")
        pi.ssh("systemctl daemon-reload; systemctl restart tailscaled; systemctl stop tailscaled")
        pi.ssh("systemctl is-failed tailscaled")
        assert_refused(pi, RestartOutcome.UNIT_STOPPED)
    pi.write(DROP_IN, "[Unit]\nStartLimitIntervalSec=1h\n")
    pi.ssh("systemctl daemon-reload; systemctl reset-failed; systemctl start tailscaled")
    crash = "systemctl kill -s KILL tailscaled; sleep 1; systemctl is-failed tailscaled"
    until(lambda: pi.ssh(crash, check=False).returncode == 0, "systemd gives up")
    assert ask(pi) == RepairAnswer(RestartOutcome.RESTARTED, attempts_left=1)
    wait_for_tailnet(pi)


def test_restart_that_systemd_cannot_complete_is_a_failed_attempt(pi: BootedHost) -> None:
    pi.write(DROP_IN, "[Service]\nExecStartPre=/bin/false\n")
    pi.ssh("systemctl daemon-reload")
    freeze(pi)
    answer = ask(pi)
    assert (answer.outcome, answer.attempts_left) == (RestartOutcome.FAILED, 1)


def test_tailscaled_without_peers_is_restarted(hosts: Hosts, pi: BootedHost) -> None:
    hidden = hosts.internet.directory / "pi.hidden"
    # Like the agent's probes, these packets keep entering the tunnel. They must not count as traffic.
    pi.ssh(["systemd-run", "--unit=probes", "python3", "-c", PROBE, pi.ssh("tailscale ip -4 laptop").stdout.strip()])
    hidden.write_text("laptop")
    try:
        until(lambda: not json.loads(pi.ssh("tailscale status --json").stdout)["Peer"], "pi has lost its peers")
        assert ask(pi).outcome is RestartOutcome.RESTARTED
    finally:
        hidden.write_text("")
        pi.ssh("systemctl stop probes")


def test_no_restart_without_the_setting_or_for_an_unknown_request(pi: BootedHost) -> None:
    freeze(pi)
    assert_refused(pi, RestartOutcome.UNCHECKED, "restart now")
    pi.ssh("chown vagus-agent /etc/vagus/agent.toml; chmod 644 /etc/vagus/agent.toml")
    assert_refused(pi, RestartOutcome.UNCHECKED)
    pi.write("/etc/vagus/agent.toml", SETTINGS)
    pi.ssh(f"rm {PERMISSION}")
    assert_refused(pi, RestartOutcome.NOT_ALLOWED)


@pytest.mark.parametrize(
    ("command", "outcome"), [("down", RestartOutcome.SWITCHED_OFF), ("logout", RestartOutcome.LOGGED_OUT)]
)
def test_no_restart_after_down_or_logout_even_if_tailscaled_then_hangs(
    pi: BootedHost, command: str, outcome: RestartOutcome
) -> None:
    pi.ssh(f"tailscale {command}")
    assert_refused(pi, outcome)
    freeze(pi)
    assert_refused(pi, outcome)


def test_no_restart_of_a_stopped_unit(pi: BootedHost) -> None:
    pi.ssh("systemctl stop tailscaled")
    assert_refused(pi, RestartOutcome.UNIT_STOPPED)


def test_no_restart_without_the_coordination_server(hosts: Hosts, pi: BootedHost) -> None:
    freeze(pi)
    hosts.internet.processes["control"].freeze()
    assert_refused(pi, RestartOutcome.LINE_DOWN)


def test_no_restart_while_a_device_outside_the_fleet_is_reachable_even_if_the_api_hangs(pi: BootedHost) -> None:
    assert_refused(pi, RestartOutcome.CARRIES_TRAFFIC)
    silent = f"import socket, time; s = socket.socket(socket.AF_UNIX); s.bind('{API}'); s.listen(); time.sleep(600)"
    pi.ssh(f"rm {API}")
    pi.ssh(["systemd-run", "python3", "-c", silent])
    until(lambda: not pi.ssh(f"test -S {API}", check=False).returncode, API)
    assert_refused(pi, RestartOutcome.CARRIES_TRAFFIC)


def test_no_restart_if_the_attempt_cannot_be_saved(pi: BootedHost) -> None:
    freeze(pi)
    pi.ssh("mkdir -p /var/lib/vagus-repair; mount -t tmpfs -o size=4k,mode=700 full /var/lib/vagus-repair")
    try:
        pi.ssh("head -c 4096 /dev/zero > /var/lib/vagus-repair/filler")
        assert_refused(pi, RestartOutcome.UNCHECKED)
    finally:
        pi.ssh("umount /var/lib/vagus-repair")


def test_coordination_server_is_looked_up_without_the_hung_magicdns(pi: BootedHost) -> None:
    assert "100.100.100.100" in pi.ssh("cat /etc/resolv.conf").stdout
    freeze(pi)
    # The lab's name server resolves the name to 127.0.0.1.
    pi.ssh('mkdir -p /root/www; echo \'{"publicKey":"mkey:00"}\' > /root/www/key')
    pi.ssh("systemd-run python3 -m http.server -b 127.0.0.1 -d /root/www 8080")
    rewrite = f"""import base64, json, pathlib
file = pathlib.Path("/var/lib/tailscale/tailscaled.state")
entries = {{key: base64.b64decode(value or "") for key, value in json.loads(file.read_text()).items()}}
changed = {{key: value.replace(b"{INTERNET}", b"control.example") for key, value in entries.items()}}
file.write_text(json.dumps({{key: base64.b64encode(value).decode() for key, value in changed.items()}}))"""
    pi.ssh("cp /var/lib/tailscale/tailscaled.state /root")
    pi.ssh(["python3", "-c", rewrite])
    try:
        assert ask(pi, "check") == RepairAnswer(attempts_left=2)
    finally:
        pi.ssh("cp /root/tailscaled.state /var/lib/tailscale")


def test_no_restart_with_an_expired_key_even_if_tailscaled_then_hangs(hosts: Hosts, pi: BootedHost) -> None:
    (hosts.internet.directory / "pi.expiry").write_text("2019-01-01T00:00:00Z")
    until(lambda: backend_state(pi) == "NeedsLogin", "the key has expired")
    assert_refused(pi, RestartOutcome.LOGGED_OUT)
    freeze(pi)
    assert_refused(pi, RestartOutcome.UNCHECKED)
