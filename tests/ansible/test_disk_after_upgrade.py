"""Measures a controller's disk usage after an upgrade from the previous release, whose libraries differ."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable
from pathlib import Path

from base_root import run_checked
from hosts import Hosts
from joined_fleet import JoinedFleet
from playbook_fleet import REPOSITORY, extract_source
from support.previous_release import COMMIT

[LIMIT_MB] = re.findall(r"software needs less than (\d+) MB", (REPOSITORY / "docs/reference/releases.md").read_text())
INSTALL = "./install-release --release . --parts agent,etcd,controller"
API = 'curl -fsS -H "Authorization: Bearer $(cat /var/lib/vagus-controller/token)" localhost:8118/api/v1'


def send_release(vps: JoinedFleet, source: Path, out: Path) -> str:
    """Build `source` with its own builder, for setup's default platforms. Return the release's folder on the host."""
    options = ["--platform", "x86_64", "--platform", "aarch64", "--out", out]
    run_checked([sys.executable, "-B", source / "packaging/release/build_release.py", *options], "the build")
    [release] = out.glob("vagus-*")
    vps.send(out, release.name)
    return release.name


def test_upgraded_controller_is_within_the_manuals_limit(booted: Callable[..., Hosts], tmp_path: Path) -> None:
    vps = JoinedFleet(booted("austin"))
    old = send_release(vps, extract_source(COMMIT, tmp_path / "source"), tmp_path / "old")
    new = send_release(vps, REPOSITORY, tmp_path / "new")
    vps.run_on("austin", "apt-get install -y -qq --no-install-recommends mosquitto openssl curl </dev/null >/dev/null")
    vps.run_on("austin", f"cd {old}; {INSTALL} --activate; vagus-controller setup home austin.example.org")
    vps.run_on("austin", f"cd {new}; {INSTALL} --upgrade")

    assert int(vps.run_on("austin", "du -s --block-size=1MB /opt/vagus").split()[0]) < int(LIMIT_MB)
    # The release lacks the libraries with which Litestar would invent examples for this document.
    vps.until(lambda: vps.ctl_json("status"))
    assert json.loads(vps.hosts["austin"].ssh(f"{API}/openapi.json").stdout)["paths"]
