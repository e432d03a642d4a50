"""Tests that vagus detects ufw blocking new connections on the backup, and that the suggested fix works."""

from __future__ import annotations

import json
from typing import Any

from vagus_lab.fleet import (
    SHARED_KERNEL,
    VPS,
    describe_state,
    fleet,
    pair,
    post_expecting_error,
    settled_on,
    until,
    until_healthy,
)
from vagus_lab.harness import HostSpec, Lab, TcpStream, services

SPECS = (VPS, HostSpec("pi1", "tokyo"))
FIX = "ufw allow in on wg0"


def test_backup_does_not_count_as_usable_while_ufw_blocks_new_connections() -> None:
    services.require_program("ufw", "ufw")
    with Lab(SPECS, controller=SHARED_KERNEL) as lab:
        config_dir = lab["pi1"].directory / "ufw"
        rules = "ufw logging off; ufw allow in on tailscale0; ufw allow 5180,41641,51820/udp; ufw --force enable"
        # Delete the lab's copy of Tailscale's rules first, because ufw's iptables needs the same nftables table.
        script = f"cp -a /etc/ufw {config_dir}; mount --bind {config_dir} /etc/ufw; nft delete table ip filter; {rules}"
        lab["pi1"].run(["sh", "-ec", script], timeout_s=120)
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until_healthy(lab)

        def backup() -> Any:
            return pair(lab, "pi1", "vps")["paths"][1]

        def is_named() -> bool:
            return (
                backup()["verdict"]["state"] == "blocked"
                and f"on pi1, run `sudo {FIX}`" in backup()["verdict"]["reason"]
            )

        with TcpStream(lab, "vps", "pi1", interval_s=0.25) as stream:
            until(is_named, lambda: describe_state(lab))
            assert not backup()["proven"]
            assert (
                post_expecting_error(lab, "/api/v1/drills", {"scope": "pair", "target": "pi1--vps", "reason": "test"})[
                    0
                ]
                == 409
            )
            until(
                lambda: "blocked" in [entry["cause"]["state"] for entry in fleet(lab)["incidents"]],
                lambda: describe_state(lab),
            )
            for name in lab.hosts:
                by_code = remedies(lab, name)
                assert by_code["ports-blocked"] == f"on pi1, run `sudo {FIX}`"
                assert "standby-unproven" in by_code

            lab.cut("overlay")
            route = ["ip", "route", "get", lab["pi1"].service]
            until(lambda: " dev wg0 " in lab["vps"].run(route).stdout and is_named(), lambda: describe_state(lab))
            lab["pi1"].run(FIX.split())
            until(lambda: backup()["proven"] and settled_on(lab, "backup"), lambda: describe_state(lab))
            assert "ports-blocked" not in remedies(lab, "pi1")
            assert stream.alive
            assert stream.connections() == 1


def remedies(lab: Lab, name: str) -> dict[str, str]:
    argv = [*services.command("vagus-agent"), "doctor", "--json", "--config", str(lab[name].directory / "agent.toml")]
    findings = json.loads(lab[name].run(argv, check=False, timeout_s=120).stdout)["findings"]
    assert any(entry["subject"] == "broker" and entry["state"] == "ok" for entry in findings)
    return {entry["code"]: entry["remedy"] for entry in findings}
