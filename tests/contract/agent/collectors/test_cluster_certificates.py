"""Tests the warning about Kubernetes certificates, from a TLS server to the notification."""

from __future__ import annotations

import asyncio
import re
import shutil
from functools import partial
from pathlib import Path

import pytest

from contract.tls_server import issue_certificate, tls_server
from sim.engine.health_harness import HealthHarness, on_a
from unit.install.system_harness import FakeSystem
from vagus_agent.collectors import kubernetes
from vagus_agent.collectors.cluster_certificates import ClusterCertificates
from vagus_agent.config import KubernetesConfig
from vagus_install import cluster, node
from vagus_install.apply import InstallRun
from vagus_install.machine import K3S_DATA, K3S_DROP_IN, UNITS, NodeSpec

KUBECONFIG = """\
clusters:
- cluster:
    server: https://127.0.0.1:{port}
    certificate-authority: {folder}/server-ca.crt
  name: local
users:
- name: user
  user:
    client-certificate: {folder}/client-kube-proxy.crt
    client-key: {folder}/client-kube-proxy.key
"""


def notified(probe: ClusterCertificates) -> str:
    async def run() -> None:
        task = asyncio.ensure_future(probe.run())
        async with asyncio.timeout(60):
            while probe.report() is None:
                assert not task.done(), task.exception()
                await asyncio.sleep(0.01)
        task.cancel()

    asyncio.run(run())
    return "".join(each.text for each in HealthHarness().live(120, on_a(cluster_certificates=probe.report())))


@pytest.mark.parametrize(("days", "has_k3s", "warns"), [(10, True, True), (30, True, False), (10, False, False)])
def test_k3s_worker_is_checked_through_its_kubelet(tmp_path: Path, days: int, has_k3s: bool, warns: bool) -> None:
    with tls_server(tmp_path, days, "IP:127.0.0.1") as port:
        text = notified(ClusterCertificates(None, str(tmp_path if has_k3s else tmp_path / "none"), port, port))
    assert (f"127.0.0.1:{port} expires within" in text and "k3s" in text) if warns else not text


def test_restarted_k3s_server_is_checked_through_the_api_servers_own_port(tmp_path: Path) -> None:
    (tmp_path / "api").mkdir()
    with tls_server(tmp_path, 205, "IP:127.0.0.1") as kubelet:
        with tls_server(tmp_path / "api", 5, "IP:127.0.0.1") as port:
            probe = ClusterCertificates(None, str(tmp_path), kubelet, port)
            assert f"127.0.0.1:{port} expires within 5 days" in notified(probe)
        first, _ = probe._read()
        assert first.where == f"127.0.0.1:{port}"
        assert not notified(ClusterCertificates(None, str(tmp_path), kubelet, port))


@pytest.mark.parametrize(("server_days", "client_days", "name"), [(10, 300, "127.0.0.1"), (300, 10, "kubeconfig")])
def test_server_checks_both_certificates(tmp_path: Path, server_days: int, client_days: int, name: str) -> None:
    issue_certificate(tmp_path, "client", client_days)
    file = tmp_path / "kubeconfig"
    with tls_server(tmp_path, server_days, "IP:127.0.0.1") as port:
        file.write_text(f"server: https://127.0.0.1:{port}\nclient-certificate: client.crt\nclient-key: client.key\n")
        assert name in notified(ClusterCertificates(file, str(tmp_path / "none"), port))


@pytest.mark.parametrize(("role", "database"), [("server", "state.db"), ("server", "etcd/member/wal"), ("agent", "")])
def test_certificates_are_found_with_the_files_that_setup_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, role: str, database: str
) -> None:
    machine, folder, credentials = FakeSystem(tmp_path / "machine"), f"{K3S_DATA}/agent", tmp_path / "credentials"
    machine.put(f"{UNITS}/k3s.service", f"[Service]\nExecStart=/usr/local/bin/k3s {role}\n")
    if database:
        for name in (f"db/{database}", "tls/etcd/server-ca.crt", "tls/etcd/client.crt", "tls/etcd/client.key"):
            machine.put(f"{K3S_DATA}/server/{name}", "-----END X-----\n")
    monkeypatch.setattr(cluster, "has_plain_etcd", lambda: False)
    with tls_server(tmp_path, 12, "IP:127.0.0.1") as port:
        for name in ("kubeproxy", "k3scontroller"):
            machine.put(f"{folder}/{name}.kubeconfig", KUBECONFIG.format(port=port, folder=folder))
        issue_certificate(machine.path(folder), "server-ca", 3650, ca=True)
        for name in ("client-kube-proxy", "client-k3s-controller"):
            issue_certificate(machine.path(folder), name, 10, "server-ca")
        settings = 'addresses = ["10.99.0.2"]\npaths = [{ name = "overlay", interface = "tailscale0" }]\n'
        node.set_up(InstallRun(machine), NodeSpec(settings), lambda _: True)
        # Pass the credentials as systemd does.
        credentials.mkdir()
        for name, source in re.findall(r"(?m)^LoadCredential=(.+):(.+)", machine.read(K3S_DROP_IN) or ""):
            shutil.copy(machine.path(source), credentials / name)
        monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(credentials))
        on_machine = partial(ClusterCertificates, k3s_run=str(tmp_path), kubelet_port=port, api_server_port=port)
        monkeypatch.setattr(kubernetes, "ClusterCertificates", on_machine)
        text = notified(kubernetes.KubernetesProbe(KubernetesConfig()).certificates)
    assert f"{'kubeconfig' if database else port} expires within" in text
