"""Tests the lines that the Nebula recipe adds to Debian's systemd unit. tests/tailscale runs a fleet over Nebula."""

from __future__ import annotations

from collections.abc import Callable

from hosts import Hosts
from support import nebula_recipe
from vagus_lab.polling import until


def test_nebula_has_its_rules_once_after_every_start(booted: Callable[..., Hosts]) -> None:
    host, peer = booted("tokyo", "austin").values()
    host.ssh("mkdir -p /usr/lib/nebula/bin")
    launcher = "usr/lib/nebula/bin/nebula-systemd-launcher"
    for file in ("usr/bin/nebula", launcher, "usr/lib/systemd/system/nebula@.service"):
        host.copy(nebula_recipe.package_files() / file, f"/{file}")
    host.write("/etc/nebula/config.yml", nebula_recipe.config(host, peer, lighthouse=host))
    override = "\n".join(("[Service]", *nebula_recipe.UNIT_LINES, ""))
    host.write("/etc/systemd/system/nebula@config.service.d/override.conf", override)

    def assert_runs_with_its_rules() -> None:
        until(lambda: "nebula1" in host.ssh("ip link").stdout, "Nebula's interface")
        state = host.ssh("systemctl show nebula@config --property ActiveState,NRestarts").stdout.split()
        assert sorted(state) == ["ActiveState=active", "NRestarts=0"]
        assert host.ssh("ip rule show priority 5190").stdout.count("prohibit") == 1
        assert host.ssh("nft list table inet vagus-backup").stdout.count("mark set") == 1

    host.ssh("systemctl enable --now nebula@config")
    assert_runs_with_its_rules()
    host.ssh("systemctl restart nebula@config")
    assert_runs_with_its_rules()
    host.reboot()
    assert_runs_with_its_rules()
