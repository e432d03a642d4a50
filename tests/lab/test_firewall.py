"""Tests that vagus detects ufw blocking new connections on the backup, and that the suggested fix works."""

from __future__ import annotations

import json
from typing import Any

from vagus_lab.fleet import SHARED_KERNEL, VPS, fleet, pair, problem, settled_on, state, until, until_well
from vagus_lab.harness import HostSpec, Lab, TcpStream, services

SPECS = (VPS, HostSpec("pi1", "tokyo"))
FIX = "ufw allow in on wg0"


def test_a_backup_behind_ufw_is_not_proven() -> None:
    services.need("ufw", "ufw")
    with Lab(SPECS, controller=SHARED_KERNEL) as lab:
        own = lab["pi1"].directory / "ufw"
        rules = "ufw logging off; ufw allow in on tailscale0; ufw allow 5180,41641,51820/udp; ufw --force enable"
        # iptables cannot share its table with the lab's copy of Tailscale's rules.
        script = f"cp -a /etc/ufw {own}; mount --bind {own} /etc/ufw; nft delete table ip filter; {rules}"
        lab["pi1"].run(["sh", "-ec", script], timeout_s=120)
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until_well(lab)

        def backup() -> Any:
            return pair(lab, "pi1", "vps")["paths"][1]

        def is_named() -> bool:
            return backup()["verdict"]["state"] == "blocked" and f"on pi1: {FIX}" in backup()["verdict"]["reason"]

        with TcpStream(lab, "vps", "pi1", interval_s=0.25) as stream:
            until(is_named, lambda: state(lab))
            assert not backup()["proven"]
            assert problem(lab, "/api/v1/drills", {"scope": "pair", "target": "pi1--vps", "reason": "test"})[0] == 409
            until(lambda: "blocked" in [one["cause"]["state"] for one in fleet(lab)["incidents"]], lambda: state(lab))
            for name in lab.hosts:
                found = remedies(lab, name)
                assert found["ports-blocked"] == f"on pi1: {FIX}"
                assert "standby-unproven" in found

            lab.cut("overlay")
            route = ["ip", "route", "get", lab["pi1"].service]
            until(lambda: " dev wg0 " in lab["vps"].run(route).stdout and is_named(), lambda: state(lab))
            lab["pi1"].run(FIX.split())
            until(lambda: backup()["proven"] and settled_on(lab, "backup"), lambda: state(lab))
            assert "ports-blocked" not in remedies(lab, "pi1")
            assert stream.alive
            assert stream.connections() == 1


def remedies(lab: Lab, name: str) -> dict[str, str]:
    argv = [*services.command("vagus-agent"), "doctor", "--json", "--config", str(lab[name].directory / "agent.toml")]
    findings = json.loads(lab[name].run(argv, check=False, timeout_s=120).stdout)["findings"]
    assert any(one["subject"] == "broker" and one["state"] == "ok" for one in findings)
    return {one["code"]: one["remedy"] for one in findings}
