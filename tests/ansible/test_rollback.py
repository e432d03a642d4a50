"""Tests a manual rollback on a booted host whose settings contain a key that only the newer release knows."""

from __future__ import annotations

import json
import secrets
import tarfile
from collections.abc import Callable
from pathlib import Path

import manual_install
from hosts import BootedHost, Hosts
from other_version import BUILT_VERSION, copy_source
from playbook_fleet import build_release

OLD, NEW = BUILT_VERSION, "9.3.0"
SETTINGS = "/etc/vagus/agent.toml"


def activate(host: BootedHost, release: Path) -> None:
    """Install and activate a release with only the agent, as docs/recipes/releases.md describes."""
    packed = release.with_suffix(".tar")
    with tarfile.open(packed, "w") as tar:
        tar.add(release, release.name)
    host.copy(packed, f"/root/{packed.name}")
    host.ssh(f"tar -C /root --no-same-owner -xf /root/{packed.name}")
    host.ssh(f"cd /root/{release.name} && python3 install-release --release . --parts agent --activate")


def restart_agent(host: BootedHost) -> str:
    """Restart the agent, wait until it reports that it is ready, and return the active release."""
    host.ssh("systemctl restart vagus-agent && systemctl is-active vagus-agent")
    return host.ssh("readlink /opt/vagus/current").stdout.strip()


def test_rollback_restores_the_previous_release_and_its_settings(booted: Callable[..., Hosts], tmp_path: Path) -> None:
    new_setting = ("agent/vagus_agent/config.py", '    site: str = ""\n', '    site: str = ""\n    colour: str = ""\n')
    releases = {
        OLD: build_release(tmp_path / OLD),
        NEW: build_release(tmp_path / NEW, copy_source(tmp_path / "tree", NEW, new_setting)),
    }
    hosts = booted("tokyo")
    host = hosts["tokyo"]
    host.ssh("useradd --system --no-create-home --shell /usr/sbin/nologin vagus-agent")
    unit = "/etc/systemd/system/vagus-agent.service"
    activate(host, releases[OLD])
    host.ssh(f"cp /root/{releases[OLD].name}/systemd/vagus-agent.service {unit}")
    manual_install.configure_agent(hosts, "tokyo", "tokyo", secrets.token_bytes(32))
    before = host.ssh(f"cat {SETTINGS}").stdout
    assert restart_agent(host) == f"releases/{OLD}"

    activate(host, releases[NEW])
    # Change the settings and the unit as the newer release's site.yml would.
    host.ssh(f"sed -i '1i colour = \"red\"' {SETTINGS}")
    host.ssh(f"sed -i 's/^Description=.*/& of {NEW}/' {unit} && systemctl daemon-reload")
    assert restart_agent(host) == f"releases/{NEW}"

    report = json.loads(host.ssh(f"python3 /root/vagus-{NEW}/install-release --rollback").stdout)
    assert report["active"] == OLD
    assert any("unknown key" in note and f"{SETTINGS}.of-{NEW}" in note for note in report["notes"])
    assert restart_agent(host) == f"releases/{OLD}"
    assert host.ssh(f"cat {SETTINGS}").stdout == before
    assert host.ssh(f"head -1 {SETTINGS}.of-{NEW}").stdout == 'colour = "red"\n'
    assert NEW not in host.ssh("systemctl show -P Description vagus-agent").stdout
