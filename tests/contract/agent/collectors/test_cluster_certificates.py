"""Tests the warning about Kubernetes certificates, from a TLS server to the notification."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from contract.tls_server import issue_certificate, tls_server
from unit.controller.core.health_harness import HealthHarness, on_a
from vagus_agent.collectors.cluster_certificates import ClusterCertificates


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
        text = notified(ClusterCertificates(None, str(tmp_path if has_k3s else tmp_path / "none"), port))
    assert (f"127.0.0.1:{port} expires within" in text and "k3s" in text) if warns else not text


@pytest.mark.parametrize(("server_days", "client_days", "name"), [(10, 300, "127.0.0.1"), (300, 10, "kubeconfig")])
def test_server_checks_both_certificates(tmp_path: Path, server_days: int, client_days: int, name: str) -> None:
    issue_certificate(tmp_path, "client", client_days)
    file = tmp_path / "kubeconfig"
    with tls_server(tmp_path, server_days, "IP:127.0.0.1") as port:
        file.write_text(f"server: https://127.0.0.1:{port}\nclient-certificate: client.crt\nclient-key: client.key\n")
        assert name in notified(ClusterCertificates(file, str(tmp_path / "none"), port))
