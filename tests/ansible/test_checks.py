"""Switches off the Pi that checks a service, and follows the service's failure to the owner's notification.

The hosts share one network with the service, which runs on a device without an agent. All waiting times are the
defaults.
"""

from __future__ import annotations

import sys
from collections.abc import Callable

import pytest

from hosts import HostPlacement, Hosts
from joined_fleet import JoinedFleet
from playbook_fleet import REPOSITORY
from support.notified import alerts, recoveries
from vagus_lab.harness.hosts import HERE
from vagus_lab.harness.namespaces import LabProcess
from vagus_lab.polling import until

PIS = ("pi1", "pi2")
NAME, NAS = "Nextcloud", "192.168.1.20"
URL = f"http://{NAS}:8000/"
PLACEMENTS = {
    name: HostPlacement(f"100.64.0.{number}", f"fd7a:115c:a1e0::{number}")
    for number, name in enumerate(("austin", *PIS), 1)
}
# A check alerts after two minutes of failure.
TIMEOUT_S = 400


@pytest.fixture(scope="module")
def fleet(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> JoinedFleet:
    fleet = JoinedFleet(booted(*PLACEMENTS, placements=PLACEMENTS))
    vps = fleet.hosts["austin"]
    fleet.hosts.internet.run(["ip", "address", "add", f"{NAS}/24", "dev", "inet0"])
    for number, name in enumerate(PIS, 2):
        fleet.run_on(name, f"ip address add 192.168.1.{number}/24 dev wan0")
    for name in PLACEMENTS:
        packages = "curl" if name in PIS else "curl mosquitto"
        fleet.run_on(name, f"apt-get install -y -qq --no-install-recommends {packages} </dev/null >/dev/null")
    fleet.send_release(REPOSITORY, tmp_path_factory.mktemp("dist"))
    fleet.run_on("austin", "cd vagus-* && ./install-release --release . --parts agent,controller --activate")
    fleet.run_on("austin", f"cd vagus-* && vagus-controller setup home {vps.address} --keep-addresses")
    for name in PLACEMENTS:
        fleet.join(name, "--site", "Home" if name in PIS else "Cloud")
    (fleet.dir / "notified").touch()
    vps.spawn([sys.executable, str(HERE / "webhook.py"), "8080", str(fleet.dir / "notified")], name="webhook")
    vps.ssh("vagusctl notify add phone", input="json://127.0.0.1:8080\n")
    # The disks and the CPU belong to the machine that runs the tests.
    vps.ssh("for name in '/*' cpu io; do vagusctl health ignore \"$name\"; done")
    return fleet


def start_service(fleet: JoinedFleet) -> LabProcess:
    (pages := fleet.dir / "pages").mkdir(exist_ok=True)
    return fleet.hosts.internet.spawn([sys.executable, "-m", "http.server", "-d", str(pages)], name="service")


def test_service_that_fails_while_its_checking_pi_is_off_gets_one_alert_that_names_it(fleet: JoinedFleet) -> None:
    def state() -> tuple[str, str]:
        [check] = fleet.ctl_json("checks")
        return check["node"], check["state"]

    def about(kind: Callable[[str], list[str]], word: str) -> list[str]:
        return [text for text in kind((fleet.dir / "notified").read_text()) if word in text]

    def wait_for(ready: Callable[[], object]) -> None:
        until(ready, lambda: fleet.run_on("austin", "vagusctl checks; vagusctl events"), timeout_s=TIMEOUT_S, every_s=2)

    service = start_service(fleet)
    fleet.until(lambda: fleet.hosts["pi1"].ssh(["curl", "-fs", URL], check=False).returncode == 0)
    fleet.run_on("austin", f"vagusctl checks add {NAME} {URL}")
    wait_for(lambda: state()[1] == "up")
    usual, _ = state()
    assert usual in PIS, "the controller's machine must stay on"

    fleet.hosts[usual].power_cut()
    service.kill()
    wait_for(lambda: about(alerts, NAME))
    assert state() in {(node, "down") for node in PLACEMENTS if node != usual}
    start_service(fleet)
    wait_for(lambda: about(recoveries, NAME))

    [alert], [recovery] = about(alerts, NAME), about(recoveries, NAME)
    assert alert.startswith(f"[home] warning: {NAME} is down\n")
    assert f"{NAME} is up again" in recovery
    assert about(alerts, usual), "the owner did not learn that the Pi is off"
