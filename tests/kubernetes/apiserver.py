"""A real kube-apiserver in a host of the lab, with RBAC and client certificates as k3s and kubeadm set them up.

Tests either write the Nodes themselves, or run kubelets with kubelet.py.
"""

from __future__ import annotations

import base64
import json
import ssl
import subprocess
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any, Final

from kubernetes.programs import programs
from vagus_lab.fleet import until
from vagus_lab.harness import Lab
from vagus_lab.harness.hosts import LabHost
from vagus_lab.harness.namespaces import LabProcess
from vagus_lab.harness.services import require_program
from vagus_lab.polling import DEFAULT_TIMEOUT_S

PORT: Final = 6443
_NEW_KEY: Final = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "30")


class ApiServer:
    """A kube-apiserver that listens on `host`'s service address and on 127.0.0.1.

    `etcd` is the URL of an existing etcd. If it is empty, the server gets its own.
    """

    def __init__(self, lab: Lab, host: LabHost, etcd: str = "") -> None:
        self.host = host
        self.url = f"https://{host.service}:{PORT}"
        self.folder = host.directory / "kubernetes"
        self.folder.mkdir()
        self.ca = self.folder / "server-ca.crt"
        self._openssl("-subj", "/CN=lab", "-addext", "keyUsage=keyCertSign", name="server-ca")
        serving = self.certificate("serving", "/CN=kube-apiserver", f"IP:127.0.0.1,IP:{host.service}")
        self._context = ssl.create_default_context(cafile=self.ca)
        admin = self.certificate("client-admin", "/O=system:masters/CN=admin")
        self._context.load_cert_chain(*admin)
        self.process = host.spawn(
            [
                str(programs() / "kube-apiserver"),
                f"--etcd-servers={etcd or self._start_etcd()}",
                f"--advertise-address={host.service}",
                f"--tls-cert-file={serving[0]}",
                f"--tls-private-key-file={serving[1]}",
                f"--client-ca-file={self.ca}",
                f"--kubelet-client-certificate={admin[0]}",
                f"--kubelet-client-key={admin[1]}",
                "--kubelet-preferred-address-types=InternalIP",
                "--authorization-mode=Node,RBAC",
                "--service-cluster-ip-range=10.43.0.0/16",
                "--service-account-issuer=lab",
                f"--service-account-key-file={serving[0]}",
                f"--service-account-signing-key-file={serving[1]}",
            ],
            name="kube-apiserver",
        )
        self._published = lab.publish(host, PORT).replace("http:", "https:")
        until(self._is_ready, self.process.tail, every_s=1.0, ignoring=(OSError,))

    def _start_etcd(self) -> str:
        clients = "http://127.0.0.1:12379"
        urls = [f"--{flag}-client-urls={clients}" for flag in ("listen", "advertise")]
        data = f"--data-dir={self.folder}/etcd"
        self.host.spawn(
            [require_program("etcd", "etcd-server"), data, *urls, "--listen-peer-urls=http://127.0.0.1:12380"],
            name="kube-etcd",
        )
        return clients

    def _is_ready(self) -> bool:
        assert self.process.alive, self.process.tail()
        return self._send("GET", "/readyz") == b"ok"

    def _openssl(self, *arguments: str, name: str) -> None:
        command = [require_program("openssl", "openssl"), "req", "-x509", *_NEW_KEY, *arguments]
        files = ["-keyout", f"{name}.key", "-out", f"{name}.crt"]
        subprocess.run([*command, *files], cwd=self.folder, check=True, capture_output=True)

    def certificate(self, name: str, subject: str, names: str = "") -> tuple[Path, Path]:
        """Create NAME.crt and NAME.key, signed by the cluster's CA, and return their paths."""
        signed = ["-CA", "server-ca.crt", "-CAkey", "server-ca.key", "-addext", "basicConstraints=CA:FALSE"]
        self._openssl("-subj", subject, *signed, *(["-addext", f"subjectAltName={names}"] if names else []), name=name)
        return self.folder / f"{name}.crt", self.folder / f"{name}.key"

    def kubeconfig(self, name: str, subject: str, *, url: str = "", embedded: bool = False) -> Path:
        """Write a kubeconfig with a new client certificate, and return its path.

        It references the certificate files as k3s does, or embeds them as kubeadm does if `embedded` is set.
        """
        certificate, key = self.certificate(f"client-{name}", subject)

        def entry(field: str, file: Path) -> str:
            return f"{field}-data: {base64.b64encode(file.read_bytes()).decode()}" if embedded else f"{field}: {file}"

        file = self.folder / f"{name}.kubeconfig"
        file.write_text(f"""apiVersion: v1
clusters:
- cluster:
    server: {url or self.url}
    {entry("certificate-authority", self.ca)}
  name: local
contexts:
- context:
    cluster: local
    namespace: default
    user: user
  name: Default
current-context: Default
kind: Config
preferences: {{}}
users:
- name: user
  user:
    {entry("client-certificate", certificate)}
    {entry("client-key", key)}
""")
        return file

    def start_proxy(self, host: LabHost, pod_network: str, mode: str) -> LabProcess:
        # These conntrack limits are machine-wide, so kube-proxy must not change them.
        untouched = ("conntrack-max-per-core", "conntrack-tcp-timeout-established", "conntrack-tcp-timeout-close-wait")
        return host.spawn(
            [
                str(programs() / "kube-proxy"),
                f"--kubeconfig={self.kubeconfig(f'proxy-{host.name}', '/CN=system:kube-proxy')}",
                f"--hostname-override={host.name}",
                f"--cluster-cidr={pod_network}",
                f"--proxy-mode={mode}",
                *(f"--{flag}=0" for flag in (*untouched, "oom-score-adj")),
            ],
            name="kube-proxy",
        )

    def api(self, path: str, body: object = None, *, method: str = "") -> Any:
        """Send a request as the administrator: GET by default, or POST with a body. PATCH is a merge patch."""
        return json.loads(self._send(method or ("GET" if body is None else "POST"), path, body))

    def _send(self, method: str, path: str, body: object = None) -> bytes:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self._published + path, data, {"Content-Type": kind}, method=method)
        try:
            with urllib.request.urlopen(request, timeout=DEFAULT_TIMEOUT_S, context=self._context) as response:
                return bytes(response.read())
        except urllib.error.HTTPError as error:
            with error:
                raise OSError(f"{method} {path}: {error.code} {error.read()[:500]!r}") from None

    def add_node(self, name: str, address: str, pod_network: str = "", *roles: str) -> None:
        """Create a Node whose status is Ready."""
        labels = {f"node-role.kubernetes.io/{role}": "true" for role in roles}
        status = {"addresses": [{"type": "InternalIP", "address": address}], **_ready("True")}
        node = {"metadata": {"name": name, "labels": labels}, "spec": {"podCIDR": pod_network}, "status": status}
        self.api("/api/v1/nodes", node)

    def set_ready(self, name: str, status: str) -> None:
        self.api(f"/api/v1/nodes/{name}/status", {"status": _ready(status)}, method="PATCH")


def _ready(status: str) -> dict[str, object]:
    return {"conditions": [{"type": "MemoryPressure", "status": "False"}, {"type": "Ready", "status": status}]}
