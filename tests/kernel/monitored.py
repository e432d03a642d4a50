"""Runs an agent and a controller under their shipped units in the virtual machine. A webhook fills /root/inbox."""

from __future__ import annotations

from kernel.machine import VirtualMachine
from support.sources import REPOSITORY
from vagus_lab.harness.hosts import HERE

AGENT_SETTINGS = """\
fleet = "home"
node = "pi"
addresses = []
keys_file = "/etc/vagus/keys.toml"
mqtt = { brokers = [{ host = "127.0.0.1", port = 8883, tls = true }], ca_file = "/etc/vagus/ca.pem" }
steering.enabled = false
report.mounts = ["/", "/mnt/nas"]
paths = [{ name = "overlay", interface = "tailscale0" }]
"""
CONTROLLER_SETTINGS = """\
fleet = "home"
name = "controller"
nodes = ["pi"]
fleet_key_file = "/etc/vagus/fleet.key"
mqtt = { brokers = [{ host = "127.0.0.1", port = 8883, tls = true }], ca_file = "/etc/vagus/ca.pem" }
notify.channel = [{ name = "owner", url = "json://127.0.0.1:8300/hook" }]
"""
BROKER_SETTINGS = """\
listener 8883 127.0.0.1
allow_anonymous true
certfile /etc/vagus/broker.pem
keyfile /etc/vagus/broker.key
"""
CREATE_CA = """\
cd /etc/vagus
openssl req -x509 -newkey ed25519 -nodes -subj /CN=ca -days 999 -keyout ca.key -out ca.pem
"""
RENEW_CERTIFICATE = """\
cd /etc/vagus
openssl req -x509 -newkey ed25519 -nodes -subj /CN=broker -days {days} -keyout broker.key -out broker.pem \\
    -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1
chown mosquitto broker.key
systemctl restart mosquitto
"""
MOUNT_NAS = "systemd-run --unit nas python3 /root/network_disk.py /mnt/nas /run/nas-gone"
START = """\
cd /etc/vagus; umask 077
openssl rand -hex 32 >fleet.key
/opt/vagus/current/bin/vagus-controller node-keys pi >keys.toml
chown vagus-agent keys.toml; chown vagus-controller fleet.key
touch /root/inbox
systemd-run python3 /root/webhook.py 8300 /root/inbox
systemctl daemon-reload
systemctl start dbus vagus-controller vagus-agent || { journalctl -n 30; false; }
"""


def start_vagus(machine: VirtualMachine, more_settings: str = "") -> None:
    """Mount the network disk, and start both programs. `more_settings` are for the controller."""
    for name, settings in (("agent", AGENT_SETTINGS), ("controller", CONTROLLER_SETTINGS + more_settings)):
        unit = REPOSITORY / f"{name}/vagus_{name}/examples/vagus-{name}.service"
        machine.write(f"/etc/systemd/system/{unit.name}", unit.read_text())
        machine.write(f"/etc/vagus/{name}.toml", settings)
    machine.write("/etc/mosquitto/conf.d/tls.conf", BROKER_SETTINGS)
    for program in ("webhook.py", "network_disk.py"):
        machine.write(f"/root/{program}", (HERE / program).read_text())
    for script in ("mkdir -p /mnt/nas", MOUNT_NAS, CREATE_CA, RENEW_CERTIFICATE.format(days=90), START):
        machine.run(script)
