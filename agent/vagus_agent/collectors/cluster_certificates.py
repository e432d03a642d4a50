"""Finds out when the node's Kubernetes certificates expire. Those of k3s last a year, unless k3s restarts.

An agent with a kubeconfig checks its own certificate and that of the API server. A k3s worker has no kubeconfig, but
its kubelet shows any client a certificate, which k3s issues together with the worker's other ones. A k3s server
renews all of these by itself, but not those in `server/tls`. Its API server's own port shows one of those.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.schedule import ticks
from vagus_agent.collectors import kubeconfig
from vagus_agent.collectors.certificates import to_report
from vagus_protocol.messages import Certificate, Report
from vagus_runtime import certificates, threads
from vagus_runtime.certificates import Expiry
from vagus_runtime.text import UnusableFile

# k3s creates this directory on every node, and its uninstall script removes it.
_K3S_RUN: Final = "/run/k3s"
_KUBELET_PORT: Final = 10250
_API_SERVER_PORT: Final = 6444
_RECHECK_S: Final = 300.0
_TIMEOUT_S: Final = 5.0


class ClusterCertificates(Component):
    def __init__(
        self,
        file: Path | None,
        k3s_run: str = _K3S_RUN,
        kubelet_port: int = _KUBELET_PORT,
        api_server_port: int = _API_SERVER_PORT,
    ) -> None:
        self._kubeconfig, self._k3s_run, self._kubelet_port = file, k3s_run, kubelet_port
        self._api_server_port = api_server_port
        self._api_server_expiries: list[Expiry] = []
        self._first: Expiry | None = None
        self._is_complete = False

    def report(self) -> tuple[Certificate, ...] | None:
        """Return the certificate that expires first, if that is soon. Otherwise return None if any is unread."""
        first = self._first
        if first is not None and first.left_s < certificates.EXPIRES_SOON_S:
            return (to_report(first),)
        return () if self._is_complete else None

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, cluster_certificates=self.report())

    async def run(self) -> None:
        while True:
            if self._kubeconfig is None and not self._has_k3s():
                self._first, self._is_complete = None, True
            else:
                self._first, self._is_complete = await threads.run("cluster-certificates", self._read)
            is_valid = self._first is not None and self.report() == ()
            await ticks.sleep(certificates.CHECK_INTERVAL_S if is_valid else _RECHECK_S)

    def _has_k3s(self) -> bool:
        """The directory is in memory, so this call cannot hang."""
        return os.path.isdir(self._k3s_run)

    def _read(self) -> tuple[Expiry | None, bool]:
        """Return the certificate that expires first, and whether that result is certain. This call blocks."""
        servers = [("127.0.0.1", self._kubelet_port)] if self._has_k3s() else []
        found = self._read_api_server() if self._has_k3s() else []
        is_loaded = self._kubeconfig is None
        if self._kubeconfig is not None:
            with suppress(UnusableFile):
                access, is_loaded = kubeconfig.load(self._kubeconfig), True
                servers.append((access.host, access.port))
                found += access.expiries
        served = [certificates.server_expiries(*server, kubeconfig.PemFiles(), _TIMEOUT_S) for server in servers]
        found += (expiry for expiries in served for expiry in expiries)
        # If the API server answers, the kubelet may listen elsewhere: k3s renews its certificate at every start.
        return min(found, key=lambda expiry: expiry.at, default=None), is_loaded and all(served[-1:])

    def _read_api_server(self) -> list[Expiry]:
        """Return the last certificate that the port has shown, so that a stopped API server does not end a warning."""
        served = certificates.server_expiries("127.0.0.1", self._api_server_port, kubeconfig.PemFiles(), _TIMEOUT_S)
        self._api_server_expiries = served or self._api_server_expiries
        return list(self._api_server_expiries)
