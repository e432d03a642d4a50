"""Stops a real cron job that pushes with curl, and follows that to the owner's notifications."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable

import pytest

from base_root import local_suite, unpacked
from hosts import HostPlacement, Hosts
from joined_fleet import JoinedFleet
from playbook_fleet import REPOSITORY
from support.notified import alerts, recoveries
from vagus_lab.harness.hosts import HERE
from vagus_lab.polling import until

NAME = "Backup"
CRON_FILES = ("usr/sbin/cron", "etc/pam.d/cron")
CRONTAB = "/etc/cron.d/backup"
START_CRON = "systemd-run --collect --unit cron /usr/sbin/cron -f"
# The job runs every minute, and its alert follows a grace time of another.
TIMEOUT_S = 400


@pytest.fixture(scope="module")
def fleet(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> JoinedFleet:
    fleet = JoinedFleet(booted("austin", placements={"austin": HostPlacement("100.64.0.1", "fd7a:115c:a1e0::1")}))
    host = fleet.hosts["austin"]
    fleet.run_on("austin", "apt-get install -y -qq --no-install-recommends curl mosquitto </dev/null >/dev/null")
    # The hosts cannot download packages.
    fleet.send(unpacked(local_suite(), "cron"), *CRON_FILES)
    fleet.run_on("austin", f"cp --parents {' '.join(CRON_FILES)} /; mkdir -p /var/spool/cron/crontabs")
    fleet.send_release(REPOSITORY, tmp_path_factory.mktemp("dist"))
    fleet.run_on("austin", "cd vagus-* && ./install-release --release . --parts agent,controller --activate")
    fleet.run_on("austin", f"cd vagus-* && vagus-controller setup home {host.address} --keep-addresses")
    (fleet.dir / "notified").touch()
    host.spawn([sys.executable, str(HERE / "webhook.py"), "8080", str(fleet.dir / "notified")], name="webhook")
    host.ssh("vagusctl notify add phone", input="json://127.0.0.1:8080\n")
    return fleet


def test_cron_job_that_stops_gets_one_alert_that_names_it_and_one_recovery(fleet: JoinedFleet) -> None:
    def about(kind: Callable[[str], list[str]]) -> list[str]:
        return [text for text in kind((fleet.dir / "notified").read_text()) if NAME in text]

    def wait_for(ready: Callable[[], object]) -> None:
        until(ready, lambda: fleet.run_on("austin", "vagusctl checks; vagusctl events"), timeout_s=TIMEOUT_S, every_s=2)

    added = fleet.run_on("austin", f"vagusctl checks add {NAME} --cron '* * * * *' --timezone UTC --grace 1m")
    [line] = re.findall(r"^curl .*", added, re.MULTILINE)
    fleet.hosts["austin"].ssh(f"cat >{CRONTAB}", input=f"* * * * * root tar -cf /tmp/etc.tar -C / etc/hosts; {line}\n")
    fleet.run_on("austin", START_CRON)
    wait_for(lambda: fleet.ctl_json("checks")[0]["state"] == "up")

    fleet.run_on("austin", "systemctl stop cron")
    wait_for(lambda: about(alerts))
    fleet.run_on("austin", f"systemctl restart vagus-controller; {START_CRON}")
    wait_for(lambda: about(recoveries))

    [alert], [recovery] = about(alerts), about(recoveries)
    assert alert.startswith(f"[home] warning: {NAME} is down\n")
    assert f"{NAME} is up again" in recovery
    token = line.split("/")[-2]
    assert token not in fleet.run_on("austin", "journalctl -u vagus-controller; vagusctl events")
