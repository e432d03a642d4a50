"""Tests on a booted host that the broker of a fleet that only monitors is closed to all but the tailnet."""

from __future__ import annotations

from vagus_controller.joining import tailnet_only
from vagus_controller.maintenance import machine
from vagus_controller.maintenance.fleet_settings import FleetOptions, new_settings
from vagus_install import mosquitto, plans
from vagus_install.machine import BrokerSpec

CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], 1884), 3)"


def test_broker_accepts_only_tailscale_and_loopback_addresses(booted):
    host = booted("pi")["pi"]
    host.ssh("DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends mosquitto", timeout_s=300)
    host.ssh("useradd --system vagus-broker; mkdir -p /etc/vagus/broker /etc/systemd/system/vagus-broker.service.d")
    host.ssh("ip address add 100.64.0.1/32 dev lo; ip address add 192.0.2.1/32 dev lo")
    text = new_settings(FleetOptions("home", "100.64.0.1", True, monitor_only=True), [], set(), "pi")
    spec = BrokerSpec(settings="listener 1884\n", unit=mosquitto.unit(memory="256M", connections=20))
    plan = tailnet_only.with_broker_filter(plans.broker_plan(spec), machine.parse_settings(text.encode(), "new"))
    for file in plan.files:
        if file.content:
            host.write(file.path, file.content)
            host.ssh(["chmod", "644", file.path])
    host.ssh("systemctl start vagus-broker")
    addresses = ("127.0.0.1", "100.64.0.1", "192.0.2.1")
    connects = [host.ssh(["python3", "-c", CONNECT, each], check=False).returncode == 0 for each in addresses]
    assert connects == [True, True, False]
