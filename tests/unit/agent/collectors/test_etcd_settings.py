"""Tests how the agent finds the local etcd server's heartbeat interval, election timeout and database size limit."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from vagus_agent.collectors import etcd_settings, etcd_timers

K3S = ("k3s-server", "/usr/local/bin/k3s server")
K3S_UNIT = """[Service]
ExecStart=/usr/local/bin/k3s \\
    server \\
\t'--etcd-arg' \\
\t'election-timeout=8000' \\
\t'--etcd-arg=--heartbeat-interval=800' \\
"""
K3S_CONFIG = """cluster-init: true
etcd-arg:
  - "election-timeout=10000"
  # - heartbeat-interval=1000
  - quota-backend-bytes=8589934592  # 8 GiB
kube-scheduler-arg: ["leader-election-timeout=3"]
"""


def make_host_files(root: Path, *processes: tuple[str, str], files: dict[str, str] | None = None) -> dict[str, str]:
    """Create /proc and /etc with these processes and files, and return their paths."""
    contents = dict(files or {})
    for pid, (program, command) in enumerate(processes, 1):
        contents[f"proc/{pid}/comm"] = f"{program}\n"
        contents[f"proc/{pid}/cmdline"] = "\0".join([*command.split(), ""])
    for name, content in contents.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(content)
    return {"proc": str(root / "proc"), "etc": str(root / "etc")}


@pytest.mark.parametrize(
    ("files", "timers"),
    [
        ({}, (0.5, 5.0)),
        ({"etc/rancher/k3s/config.yaml": K3S_CONFIG}, (0.5, 10.0)),
        ({"etc/rancher/k3s/config.yaml.d/etcd.yaml": "etcd-arg+: [heartbeat-interval=250,a=b]"}, (0.25, 5.0)),
        ({"etc/systemd/system/k3s.service": K3S_UNIT, "etc/rancher/k3s/config.yaml": K3S_CONFIG}, (0.8, 8.0)),
        ({"etc/default/etcd": "ETCD_ELECTION_TIMEOUT=1000"}, (0.5, 5.0)),
    ],
)
def test_etcd_arg_option_of_k3s_overrides_the_default_etcd_timers(
    tmp_path: Path, files: dict[str, str], timers: tuple[float, float]
) -> None:
    assert etcd_timers.read(member="pi1-3f2a91bc", **make_host_files(tmp_path, K3S, files=files)) == timers


def test_etcd_database_size_limit_is_read_from_the_k3s_configuration(tmp_path: Path) -> None:
    paths = make_host_files(tmp_path, K3S, files={"etc/rancher/k3s/config.yaml": K3S_CONFIG})
    assert etcd_settings.find(**paths)[etcd_settings.QUOTA_BYTES] == 8 * 2**30


def test_no_etcd_settings_are_found_on_a_k3s_agent(tmp_path: Path) -> None:
    assert etcd_settings.find(**make_host_files(tmp_path, ("k3s", "k3s agent"))) == {}


@pytest.mark.parametrize(
    ("others", "election_s"),
    [
        ([("etcd", "etcd --election-timeout=2000"), K3S], 5.0),
        ([K3S, ("etcd", "etcd --name=pi1 --election-timeout=3000")], 3.0),
        ([], None),
    ],
)
def test_etcd_in_a_pod_is_not_mistaken_for_the_nodes_own_etcd(
    tmp_path: Path, others: list[tuple[str, str]], election_s: float | None
) -> None:
    paths = make_host_files(tmp_path, ("etcd", "etcd --name pod-0 --election-timeout 700"), *others)
    assert etcd_timers.read(member="pi1", **paths)[1] == election_s


def test_etcd_flags_override_the_environment_file(tmp_path: Path) -> None:
    environment = 'ETCD_NAME="pi1"\nETCD_HEARTBEAT_INTERVAL="250"\nETCD_ELECTION_TIMEOUT=2500\n'
    paths = make_host_files(tmp_path, ("etcd", "etcd --election-timeout=4000"), files={"etc/default/etcd": environment})
    assert etcd_timers.read(member="pi1", **paths) == (0.25, 4.0)


def test_etcd_config_file_replaces_the_command_line_flags(tmp_path: Path) -> None:
    command = f"etcd --heartbeat-interval=300 --config-file {tmp_path}/etcd.yml"
    paths = make_host_files(tmp_path, ("etcd", command), files={"etcd.yml": "name: 'pi1'\nelection-timeout: 4000\n"})
    assert etcd_timers.read(member="pi1", **paths) == (None, 4.0)


def test_etcd_config_file_that_is_a_pipe_is_not_opened(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    assert etcd_settings.find(**make_host_files(tmp_path, ("etcd", f"etcd --config-file={tmp_path}/pipe"))) == {}


@pytest.mark.parametrize("value", ["0", "-1", "2GB", "9" * 30])
def test_invalid_etcd_quota_value_is_ignored(tmp_path: Path, value: str) -> None:
    assert etcd_settings.find(**make_host_files(tmp_path, ("etcd", f"etcd --quota-backend-bytes={value}"))) == {}
