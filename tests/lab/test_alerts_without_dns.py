"""Tests that the alert about an overlay outage arrives, although the controller's DNS depends on the overlay."""

from __future__ import annotations

import json

from vagus_controller.notify.resolver import FILE_NAME
from vagus_lab.fleet import SHARED_KERNEL, until, until_healthy, until_settled
from vagus_lab.harness import HostSpec, Lab
from vagus_lab.harness.hosts import HERE

HOSTS = (HostSpec("vps", "cloud", {"broker", "controller"}), HostSpec("pi", "home"))
NAME, PORT = "push.example", 8300
NOTIFY = {"notify": {"channel": [{"name": "ops", "url": f"json://{NAME}:{PORT}/hook"}]}}


def test_first_alert_arrives_while_dns_hangs_and_delivery_survives_a_restart() -> None:
    with Lab(HOSTS, controller={**SHARED_KERNEL, **NOTIFY}) as lab:
        vps, pi = lab["vps"], lab["pi"]
        inbox, resolv_conf = vps.directory / "notifications", vps.directory / "resolv.conf"

        def resolves() -> bool:
            return not vps.run(["timeout", "3", "getent", "ahosts", NAME], check=False).returncode

        def titles() -> str:
            return "\n".join(json.loads(line)["title"] for line in inbox.read_text().splitlines())

        inbox.touch()
        resolv_conf.write_text(f"nameserver {pi.overlay}\n")
        vps.run(["mount", "--bind", str(resolv_conf), "/etc/resolv.conf"])
        pi.python(HERE / "dns_server.py", pi.overlay, name="dns")
        vps.python(HERE / "webhook.py", PORT, inbox, name="webhook")
        until(resolves, "DNS works")
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until_healthy(lab)
        until(lambda: any(vps.directory.rglob(FILE_NAME)), "the controller has saved the address")

        inbox.write_text("")
        lab.cut("overlay")
        until_settled(lab, "backup")
        assert not resolves()
        until(lambda: "Tailscale" in titles(), titles, 240)

        lab.kill_controller()
        lab.start_controller()
        result = lab.api("/api/v1/notifications/test", method="POST", body={"channel": "ops"})
        assert result["delivered"], result
        assert "test notification" in titles()
        assert not resolves()
