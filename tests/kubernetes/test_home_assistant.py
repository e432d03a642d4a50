"""Tests two real Home Assistants: one on vagus' broker, and one behind the manual's bridge."""

from __future__ import annotations

import json
import re
from pathlib import Path

from kubernetes.programs import home_assistant_python
from support.sources import REPOSITORY
from vagus_install import authority, mosquitto
from vagus_lab.fleet import CONTROLLER, THREE_HOSTS, until
from vagus_lab.harness import Lab, services
from vagus_lab.harness.hosts import LabHost

USER, PASSWORD = "homeassistant", "PASSWORD"
PATH, PROBLEM, ONLINE = "sensor.vagus_lab_pi1_vps", "binary_sensor.vagus_lab_problem", "binary_sensor.pi2_online"
HEALTHY = {PATH: "overlay", ONLINE: "on", "sensor.vagus_lab_etcd_quorum": "none"}
# Home Assistant misses an optional library, and notices when the test stops the broker.
EXPECTED_WARNINGS = re.compile("aiohttp_fast_zlib|The connection was lost")


class HomeAssistant:
    def __init__(self, host: LabHost, **settings: object) -> None:
        self._folder = host.directory / "home-assistant"
        self._folder.mkdir()
        script = Path(__file__).with_name("home_assistant_core.py")
        argv = [home_assistant_python(), "-I", script, self._folder, json.dumps({"protocol": "5", **settings})]
        self._process = host.spawn([*map(str, argv)], name="home-assistant", env={"TMPDIR": str(self._folder)})
        until(self.states, self._process.tail, ignoring=(FileNotFoundError,))

    def states(self) -> dict[str, str]:
        assert self._process.alive, self._process.tail()
        return json.loads((self._folder / "states.json").read_text())

    def complaints(self) -> list[str]:
        lines = re.findall(r"^(?:WARNING|ERROR):.*", self._process.log.read_text(), re.MULTILINE)
        return [line for line in lines if not EXPECTED_WARNINGS.search(line)]


def start_broker(lab: Lab) -> Path:
    """Start the broker with the ACL and certificates that `vagus-controller provision` writes. Return the CA's file."""
    host, ca = lab["vps"], authority.create_ca()
    lab.passwords[USER] = PASSWORD
    lab.start_broker().stop()
    server = authority.issue_server_certificate(ca, [host.underlay, host.backup, host.overlay, "127.0.0.1"])
    files = {"ca.pem": ca["certificate"], "broker.pem": server["certificate"], "broker.key": server["key"]}
    for name, text in {**files, "acl": mosquitto.acl(services.FLEET, home_assistant=USER)}.items():
        (host.directory / "broker" / name).write_text(text)
    lab.start_broker()
    return host.directory / "broker/ca.pem"


def start_bridge(lab: Lab, home: LabHost, ca: Path) -> None:
    manual = (REPOSITORY / "docs/recipes/home-assistant.md").read_text()
    [bridge] = re.findall(r"```text\n(.*?)```", manual, re.DOTALL)
    bridge = bridge.replace("home/", f"{services.FLEET}/").replace("CONTROLLER", services.CONTROLLER)
    bridge = bridge.replace("austin.example.org", lab["vps"].underlay).replace("/etc/mosquitto/vagus-ca.pem", str(ca))
    config = home.directory / "home.conf"
    config.write_text(f"user root\nlistener 1883 127.0.0.1\nallow_anonymous true\n{bridge}")
    broker = home.spawn(["mosquitto", "-c", str(config)], name="home-broker")
    until(lambda: home.is_listening(1883), broker.tail)


def test_entities_follow_the_fleet_through_restarts_without_a_warning() -> None:
    home_assistant_python()
    with Lab(THREE_HOSTS, tls=True, controller={**CONTROLLER, "home_assistant": {"enabled": True}}) as lab:
        ca = start_broker(lab)
        lab.start_agents()
        lab.start_controller()
        start_bridge(lab, lab["pi1"], ca)
        login = {"username": USER, "password": PASSWORD, "certificate": ca.read_text()}
        direct = HomeAssistant(lab["vps"], broker=lab["vps"].underlay, port=services.MQTT_TLS_PORT, **login)
        bridged = HomeAssistant(lab["pi1"], broker="127.0.0.1", port=1883)

        def until_both_show(expected: dict[str, str]) -> None:
            until(lambda: expected.items() <= direct.states().items(), lambda: f"{expected}: {direct.states()}")
            until(lambda: expected.items() <= bridged.states().items(), lambda: f"{expected}: {bridged.states()}")

        until_both_show(HEALTHY)
        unavailable = dict.fromkeys(direct.states(), "unavailable")
        lab.cut("overlay")
        until_both_show({PATH: "backup", PROBLEM: "on"})
        lab.restore()
        until_both_show(HEALTHY)

        for stop, start in (
            (lab.process("vps", "controller").stop, lab.start_controller),
            (lab.kill_controller, lab.start_controller),
            (lab.process("vps", "mosquitto").stop, lab.start_broker),
        ):
            stop()
            until_both_show(unavailable)
            start()
            until_both_show(HEALTHY)

        lab.kill_host("pi2")
        until_both_show({ONLINE: "off", PROBLEM: "on", "sensor.pi2_load_per_core": "unknown"})
        assert (direct.complaints(), bridged.complaints()) == ([], [])
