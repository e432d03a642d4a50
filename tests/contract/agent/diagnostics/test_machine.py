"""Runs `vagus-agent doctor` on machines with real faults, while no agent, broker or controller works."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from contract.disks import HungNetworkDisk, MountNamespace, TmpfsDisk
from contract.netns import Netns

SETTINGS = """
fleet = "f"
node = "austin"
addresses = ["10.99.0.1"]
keys_file = "{folder}/keys.toml"
state_dir = "{state_dir}"
paths = [{{ name = "overlay", interface = "overlay0" }}]
steering = {{ enabled = false }}
report = {{ mounts = ["{folder}/disk"] }}
mqtt = {{ brokers = [{{ host = "10.99.0.1", port = 8883 }}] }}
"""


@pytest.fixture
def host() -> Iterator[Netns]:
    with closing(Netns()) as netns:
        netns.ip("addr add 10.99.0.1/32 dev lo")
        yield netns


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "disk").mkdir()
    return tmp_path / "disk"


def run_doctor(host: Netns, mounts: MountNamespace, folder: Path, state_dir: Path) -> list[dict[str, Any]]:
    settings = folder / "agent.toml"
    settings.write_text(SETTINGS.format(folder=folder, state_dir=state_dir))
    program = Path(sys.executable).with_name("vagus-agent")
    with host.inside():
        argv = [*mounts.command_prefix, program, "doctor", "--json", "--config", settings]
        result = subprocess.run(argv, capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode, result.stderr) == (1, "")
    return json.loads(result.stdout)["findings"]


def find(findings: list[dict[str, Any]], code: str, text: str = "") -> dict[str, Any]:
    [finding] = [finding for finding in findings if finding["code"] == code and text in finding["text"]]
    return finding


def test_doctor_reports_a_hung_mount_and_exits(host: Netns, folder: Path, tmp_path: Path) -> None:
    with closing(HungNetworkDisk(folder)) as disk:
        findings = run_doctor(host, disk, tmp_path, state_dir=tmp_path)
    assert find(findings, "unresponsive-device", str(folder))["state"] == "note"
    assert find(findings, "not-checked", "blind spots")


@pytest.mark.parametrize("verdict", ["drop", "reject with tcp reset"])
def test_own_faults_explain_a_dead_agent_and_a_silent_broker_but_no_refusal(
    host: Netns, folder: Path, tmp_path: Path, verdict: str
) -> None:
    # The size of the conntrack table is shared by all namespaces. So cover its counters, and drop packets with a rule.
    counters = tmp_path / "netfilter"
    counters.mkdir()
    for name in ("count", "max"):
        (counters / f"nf_conntrack_{name}").write_text("4096\n")
    host.run("nft", f"table ip t {{ chain c {{ type filter hook input priority 0; tcp dport 8883 {verdict}; }}; }}")
    with closing(TmpfsDisk(folder)) as disk:
        disk.fill()
        with host.inside():
            disk.run("mount", "--bind", str(counters), "/proc/sys/net/netfilter")
        findings = run_doctor(host, disk, tmp_path, state_dir=folder)
    assert findings[0]["code"] == "full-conntrack-table"
    assert ("firewall" in find(findings, "broker-unreachable")["remedy"]) == (verdict != "drop")
    full, silent = find(findings, "full-disk", str(folder)), find(findings, "agent-silent")
    assert findings.index(full) < findings.index(silent)
    assert silent["evidence"]
