"""A booted host that monitors itself with the shipped units, and delivers its notifications to a file."""

from __future__ import annotations

import json
from pathlib import Path

from base_root import run_checked
from hosts import Hosts
from joined_fleet import JoinedFleet
from playbook_fleet import REPOSITORY
from support.owner import INBOX, Owner
from vagus_lab.harness.hosts import HERE
from vagus_lab.polling import until

_WEBHOOK = f"""\
[Unit]
Before=vagus-controller.service
[Service]
ExecStart=/usr/bin/python3 /root/webhook.py 8300 {INBOX}
[Install]
WantedBy=multi-user.target
"""
# The load, CPU, memory and RAID arrays that a container sees belong to the machine that runs the tests.
_NO_LOAD_SPIKES = "\n[load]\nenter_per_core = 100\n"
_SHARED = "cpu io memory oom '/dev/md*'"


def build_release(out: Path) -> Path:
    run_checked([REPOSITORY / "scripts/build-release", "--platform", "x86_64", "--out", out], "scripts/build-release")
    return out


class MonitoredHost:
    def __init__(self, hosts: Hosts, name: str, release: Path) -> None:
        """Copy the release from `build_release` to the host."""
        self.host, self.dir, self.logs = hosts[name], hosts.dir, hosts[name].logs
        self.owner = Owner(self.run)
        JoinedFleet(hosts).send(release, *(item.name for item in release.glob("vagus-*")), to=name)

    def run(self, script: str) -> str:
        result = self.host.ssh(f"exec 2>&1; set -e; {script}", check=False, timeout_s=600)
        assert result.returncode == 0, f"{script}\n{result.stdout}"
        return result.stdout

    def install(self) -> None:
        self.run("apt-get install -y -qq --no-install-recommends mosquitto openssl curl </dev/null")
        self.run("cd vagus-*/ && ./install-release --release . --parts agent,controller --activate")
        self.run("cd vagus-*/ && vagus-controller setup --auto --monitor-only --yes")
        self.host.write("/root/webhook.py", (HERE / "webhook.py").read_text())
        self.host.write("/etc/systemd/system/webhook.service", _WEBHOOK)
        self.host.ssh("cat >>/etc/vagus/controller.toml", input=_NO_LOAD_SPIKES)
        self.run(f"touch {INBOX}; systemctl enable --now webhook; systemctl restart vagus-controller")
        self.wait_for_report()
        self.run(f'for name in {_SHARED}; do vagusctl health ignore "$name"; done')
        self.run("echo json://127.0.0.1:8300 | vagusctl notify add phone")

    def node(self) -> dict:
        [node] = json.loads(self.run("vagusctl nodes --json"))
        return node

    def wait_for_report(self) -> None:
        """Wait until the agent reports the host's services, and that DNS works."""

        def has_reported() -> bool:
            report = self.node()["report"] or {}
            return bool(report.get("units") and report.get("dns"))

        until(has_reported, lambda: self.run("vagusctl nodes --json"), every_s=2, ignoring=(AssertionError, ValueError))
