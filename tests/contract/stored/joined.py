"""Records the files of a fleet whose nodes were added with a join line (a one-time install command).

joined.json holds the fleet's files by their usual paths, and the API's responses. backup.tar.gz is that fleet's backup.

Each host has its own /etc and /var/lib, so the files contain no paths of the recording machine.
"""

from __future__ import annotations

import base64
import json
import re
import sys
from pathlib import Path
from typing import Any

from vagus_lab.fleet import THREE_HOSTS, fleet, until
from vagus_lab.harness import Lab
from vagus_lab.harness.hosts import LabHost
from vagus_lab.harness.services import command

STATE = "/var/lib/vagus-controller"
AGENT_STATE = "/var/lib/vagus-agent"
UNBOOTED = (sys.executable, str(Path(__file__).with_name("unbooted.py")))
API_PATHS = [f"/api/v1/{name}" for name in ("joining", "settings/versions", "windows", "thresholds", "notifications")]
UNITS = ("vagus-agent.service", "vagus-address@.service", "vagus-tunnel.service")
JOIN = """
[join]
address = "{address}"
service_networks = ["10.118.0.0/24", "fd76::/64"]
backup_networks = ["10.60.0.0/24", "fd60::/64"]
"""
_CONTROLLER = f"""\
fleet = "home"
name = "brain"
fleet_key_file = "/etc/vagus/controller/fleet.key"
http.token_file = "{STATE}/token"
store.url = "sqlite:///{STATE}/vagus.db"
[mqtt]
username = "controller"
password_file = "/etc/vagus/controller/mqtt-password"
ca_file = "/etc/vagus/ca.pem"
brokers = [{{ host = "127.0.0.1", port = 8883, tls = true }}]
"""
_PRIVATE_MOUNTS = f"""
mkdir /run/upper /run/work /run/release
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
mount -t tmpfs tmpfs /var/lib
mkdir -p /etc/vagus {STATE} /var/lib/vagus-broker
printf 'vagus-%s:x:0:0::/:/bin/false\\n' agent broker controller >>/etc/passwd
printf 'vagus-%s:x:0:\\n' agent broker controller >>/etc/group
touch /run/release/SHA256SUMS
"""
SUBNET_ENV = "FLANNEL_NETWORK=10.42.0.0/16\nFLANNEL_SUBNET=10.42.2.1/24\n"
# The interface and routes that flannel's vxlan backend would create on pi1, whose peers are 10.118.0.1 and 10.118.0.3.
_FLANNEL = f"""
ip link add flannel.1 type vxlan id 1 local 10.118.0.2 dstport 8472 nolearning
ip address add 10.42.2.0/32 dev flannel.1
ip link set flannel.1 up
for n in 1 3; do
  ip neighbour add 10.42.$n.0 lladdr 02:00:00:00:00:0$n dev flannel.1 nud permanent
  bridge fdb add 02:00:00:00:00:0$n dev flannel.1 dst 10.118.0.$n self permanent
done
mkdir /run/flannel
printf '{SUBNET_ENV}' >/run/flannel/subnet.env
"""


def record(folder: Path) -> None:
    with Lab(THREE_HOSTS) as lab:
        for host in lab.hosts.values():
            lab.process(host.name, "wireguard-backup").kill()
            host.run(["sh", "-ec", _PRIVATE_MOUNTS])
        vps = lab["vps"]
        settings = _CONTROLLER + JOIN.format(address=vps.underlay) + 'release = "/run/release"\n'
        vps.run(["tee", "/etc/vagus/controller.toml"], input=settings)
        vps.run([*UNBOOTED, "controller"])
        vps.spawn([*command("vagus-controller"), "run"], name="controller")
        until(lambda: vps.is_listening(8118) and vps.is_listening(8119), "the controller listens")
        lab.urls["controller"] = lab.publish(vps, 8118)
        lab.token = vps.run(["cat", f"{STATE}/token"]).stdout.strip()
        for name in ("vps", "pi1", "pi2"):
            _join(lab, lab[name])
        vps.run([*command("vagus-controller"), "provision"])
        vps.run(["sed", "-i", "1i user root", "/etc/vagus/broker/mosquitto.conf"])
        vps.spawn(["mosquitto", "-c", "/etc/vagus/broker/mosquitto.conf"], name="mosquitto")
        node = lab["pi1"]
        node.run(["sh", "-ec", _FLANNEL])
        for host in lab.hosts.values():
            host.run([*command("vagus-agent"), "tunnel", "up"])
            host.spawn([*command("vagus-agent"), "run"], name="agent")
        until(lambda: sum(path["proven"] for pair in fleet(lab)["pairs"] for path in pair["paths"]) == 3, lab.logs)
        _add_web_settings(lab)
        responses = {api_path: lab.api(api_path) for api_path in API_PATHS}
        # Whether a maintenance window is open depends on the time of the request, so do not record it.
        del responses["/api/v1/windows"][0]["open"]
        until(lambda: f"{AGENT_STATE}/pod-subnets.json" in _read_files(node, AGENT_STATE), lab.logs)
        history = {api_path: lab.api(api_path) for api_path in ("/api/v1/ledger", "/api/v1/users")}
        vps.run([*command("vagus-controller"), "backup", "/run/backup.tar.gz"])
        (folder / "backup.tar.gz").write_bytes(base64.b64decode(vps.run(["base64", "/run/backup.tar.gz"]).stdout))
        # Add a node twice and then remove it. That way the recorded nodes.json also contains an install command that
        # was replaced by a newer one, and a removed node.
        for _ in range(2):
            lab.api("/api/v1/joining", method="POST", body={"name": "gone"})
        lab.api("/api/v1/joining/gone", method="DELETE")
        installed = json.loads(node.run(["cat", "/etc/vagus/installed.json"]).stdout)
        recording = {
            "controller": _read_files(
                vps, *(f"{STATE}/{name}" for name in ("nodes.json", "settings.json", "channels"))
            ),
            "node": _read_files(node, "/etc/vagus", AGENT_STATE),
            "installed_files": _read_files(node, *installed["written"]),
            "units": {unit: node.run([*command("vagus-agent"), "example", unit]).stdout for unit in UNITS},
            "allowed_ips": node.run(["wg", "show", "wg-vagus", "allowed-ips"]).stdout,
            "shown": responses,
            "shown_at_backup": history,
        }
    (folder / "joined.json").write_text(json.dumps(recording, indent=1, ensure_ascii=False) + "\n")


def _join(lab: Lab, host: LabHost) -> None:
    line = lab.api("/api/v1/joining", method="POST", body={"name": host.name, "site": "Zürich"})["line"]
    parameters = {"url": re.findall(r"https://\S+", line)[0], "ca": lab["vps"].run(["cat", "/etc/vagus/ca.pem"]).stdout}
    host.run([*UNBOOTED, "node"], input=json.dumps(parameters), env={"no_proxy": "*"})


def _add_web_settings(lab: Lab) -> None:
    window = {"at": "sun 02:00-04:00", "reason": "router firmware ☕", "scope": "node", "target": "pi1"}
    channel = {"name": "ops", "severities": ["critical"], "url": "json://127.0.0.1:9/hook"}
    lab.api("/api/v1/windows", method="POST", body=window)
    lab.api("/api/v1/thresholds", method="PUT", body={"disk_used": 0.8})
    lab.api("/api/v1/notifications", method="POST", body=channel)


def _read_files(host: LabHost, *paths: str) -> dict[str, Any]:
    names = sorted(host.run(["find", *paths, "-type", "f"]).stdout.split())
    return {name: host.run(["cat", name]).stdout for name in names}
