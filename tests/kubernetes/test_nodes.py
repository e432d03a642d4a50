"""The cluster's Nodes, from a real kube-apiserver."""

from __future__ import annotations

import json

from kubernetes.apiserver import ApiServer
from kubernetes.programs import programs
from lab.fleet_helpers import THREE
from lab.harness import Lab


def test_kube_proxys_identity_lists_all_nodes() -> None:
    with Lab(THREE[:2]) as lab:
        server = ApiServer(lab, lab["vps"])
        for host in lab.hosts.values():
            server.add_node(host.name, host.service, f"10.42.{host.number}.0/24")
        server.certificate("proxy", "/CN=system:kube-proxy")
        script = (
            f"import ssl, urllib.request as u; c = ssl.create_default_context(cafile='{server.ca}');"
            f"c.load_cert_chain('{server.folder}/proxy.crt', '{server.folder}/proxy.key');"
            "print(u.urlopen('https://127.0.0.1:6443/api/v1/nodes', context=c).read().decode())"
        )
        listed = json.loads(lab["vps"].run(["python3", "-c", script]).stdout)
        assert [node["metadata"]["name"] for node in listed["items"]] == ["pi1", "vps"]
        assert (programs() / "kube-proxy").exists()
