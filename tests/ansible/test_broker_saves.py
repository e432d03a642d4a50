"""Tests on a booted host that the controller's request makes the broker save, and that a crash then loses nothing."""

from __future__ import annotations

from vagus_controller.config import HttpConfig
from vagus_controller.mqtt import broker_saves
from vagus_install import mosquitto, plans
from vagus_install.machine import BrokerSpec
from vagus_lab.polling import until

DATABASE = "/var/lib/vagus-broker/mosquitto.db"
# Connects, publishes a retained message with QoS 1, and waits for both acknowledgements.
PUBLISH = r"""
import socket, sys
body = b"\0\5state\0\1" + sys.argv[1].encode()
broker = socket.create_connection(("127.0.0.1", 1884))
broker.sendall(b"\x10\x0c\0\4MQTT\4\2\0\0\0\0" + bytes([0x33, len(body)]) + body)
assert len(broker.makefile("rb").read(8)) == 8
"""


def test_each_request_saves_the_retained_messages(booted):
    host, folder = booted("pi")["pi"], HttpConfig().accounts
    host.ssh("DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends mosquitto", timeout_s=300)
    host.ssh("useradd --system vagus-broker; mkdir -p /etc/vagus/broker")
    saving = [line for line in mosquitto.settings().splitlines() if line.startswith(("persistence", "autosave"))]
    settings = "\n".join((*saving, "listener 1884 127.0.0.1", "allow_anonymous true\n"))
    plan = plans.broker_plan(BrokerSpec(settings=settings, unit=mosquitto.unit(memory="256M", connections=20)))
    for file in plan.files:
        if file.content:
            host.write(file.path, file.content)
            host.ssh(["chmod", "644", file.path])
    host.ssh(["systemctl", "enable", "--now", *plan.units])
    # The controller's directory appears only when the controller first starts.
    host.ssh(f"mkdir -m 700 {folder}")
    for text in ("first-change", "second-change"):
        host.ssh(["python3", "-c", PUBLISH, text])
        assert host.ssh(f"grep -qa {text} {DATABASE}", check=False).returncode != 0
        host.ssh(f": > {folder / broker_saves.FILE_NAME}")
        until(lambda text=text: host.ssh(f"grep -qa {text} {DATABASE}", check=False).returncode == 0, "a save")
    host.ssh("systemctl kill --signal=SIGKILL vagus-broker; systemctl restart vagus-broker")
    host.ssh(f"rm {DATABASE}; systemctl stop vagus-broker; grep -qa second-change {DATABASE}")
    host.ssh("systemctl start vagus-broker-save")
    assert host.ssh("systemd-analyze verify /etc/systemd/system/vagus-broker-save.* 2>&1").stdout == ""
