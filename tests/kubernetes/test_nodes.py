"""Tests reading Nodes from a real kube-apiserver and comparing them with the fleet's own observations."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kubernetes.apiserver import ApiServer
from kubernetes.programs import programs
from vagus_lab.fleet import THREE_HOSTS, HistorySince, restart_agents, running_fleet, until, until_healthy
from vagus_lab.harness import Lab

KUBE_PROXY = "/CN=system:kube-proxy"
READ_SCRIPT = """
import asyncio, pathlib, sys, msgspec
from vagus_agent.config import KubernetesConfig
from vagus_agent.collectors.kubernetes import KubernetesProbe
print(msgspec.json.encode(asyncio.run(KubernetesProbe(KubernetesConfig()).read(pathlib.Path(sys.argv[1])))).decode())
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with running_fleet(THREE_HOSTS) as lab:
        yield lab


@pytest.fixture(scope="module")
def server(lab: Lab) -> ApiServer:
    server = ApiServer(lab, lab["vps"])
    for host in lab.hosts.values():
        roles = ["control-plane"] if host.name == "vps" else []
        server.add_node(f"k-{host.name}", host.service, f"10.42.{host.number}.0/24", *roles)
    return server


def read_nodes(server: ApiServer, kubeconfig: Path) -> Any:
    return json.loads(server.host.run([sys.executable, "-c", READ_SCRIPT, str(kubeconfig)]).stdout)


@pytest.mark.parametrize(("subject", "embedded"), [(KUBE_PROXY, False), ("/CN=system:kube-scheduler", True)])
def test_k3s_and_kubeadm_credentials_can_list_nodes(server: ApiServer, subject: str, embedded: bool) -> None:
    nodes = read_nodes(server, server.kubeconfig("user", subject, embedded=embedded))["nodes"]
    assert [node["name"] for node in nodes] == ["k-pi1", "k-pi2", "k-vps"]
    own = {"addresses": [server.host.service], "pod_networks": [f"10.42.{server.host.number}.0/24"]}
    assert nodes[2] == {"name": "k-vps", "ready": True, "control_plane": True, **own}


def test_kubeadm_credentials_list_services_after_the_commands_of_the_manual(server: ApiServer) -> None:
    scheduler = server.kubeconfig("scheduler", "/CN=system:kube-scheduler")
    assert "list EndpointSlices" in read_nodes(server, scheduler)["services_error"]
    login = f"--kubeconfig={server.kubeconfig('operator', '/O=system:masters/CN=operator')}"
    for line in (Path(__file__).parents[2] / "docs/reference/cluster.md").read_text().splitlines():
        if line.startswith("kubectl create clusterrole"):
            server.host.run([str(programs() / "kubectl"), login, "--cache-dir=/run/kubectl", *line.split()[1:]])
    until(lambda: read_nodes(server, scheduler).get("unready") == [], lambda: read_nodes(server, scheduler))


def test_agent_lists_nodes_with_a_service_account_token_and_reports_a_wrong_token(server: ApiServer) -> None:
    accounts, rbac = "/api/v1/namespaces/default/serviceaccounts", "/apis/rbac.authorization.k8s.io/v1"
    server.api(accounts, {"metadata": {"name": "vagus"}})
    rule = {"apiGroups": [""], "resources": ["nodes"], "verbs": ["list"]}
    server.api(f"{rbac}/clusterroles", {"metadata": {"name": "vagus"}, "rules": [rule]})
    binding = {"metadata": {"name": "vagus"}, "roleRef": {"kind": "ClusterRole", "name": "vagus"}}
    subjects = [{"kind": "ServiceAccount", "name": "vagus", "namespace": "default"}]
    server.api(f"{rbac}/clusterrolebindings", {**binding, "subjects": subjects})
    file = server.folder / "token.kubeconfig"
    start = f"server: {server.url}\ncertificate-authority: {server.ca}\ntoken: "
    file.write_text(start + server.api(f"{accounts}/vagus/token", {"spec": {}})["status"]["token"])
    until(lambda: len(read_nodes(server, file).get("nodes", ())) == 3, lambda: read_nodes(server, file))
    file.write_text(start + "wrong")
    assert "rejects the credentials" in read_nodes(server, file)["error"]


def test_agent_suggests_kube_proxy_credentials_if_kubelet_credentials_cannot_list_nodes(server: ApiServer) -> None:
    result = read_nodes(server, server.kubeconfig("kubelet", "/O=system:nodes/CN=system:node:k-vps"))
    assert "use kube-proxy's" in result["error"]


def test_agent_reads_up_to_100_kubernetes_nodes_and_reports_an_error_for_more(server: ApiServer) -> None:
    file, names = server.kubeconfig("user", KUBE_PROXY), [f"many-{number}" for number in range(98)]
    for name in names:
        server.add_node(name, "192.0.2.1")
    try:
        assert "more than 100 Nodes" in read_nodes(server, file)["error"]
        server.api(f"/api/v1/nodes/{names.pop()}", method="DELETE")
        assert len({node["name"] for node in read_nodes(server, file)["nodes"]}) == 100
    finally:
        for name in names:
            server.api(f"/api/v1/nodes/{name}", method="DELETE")


def test_differences_between_kubernetes_nodes_and_fleet_are_reported(lab: Lab, server: ApiServer) -> None:
    def view() -> Any:
        return lab.api("/api/v1/kubernetes")

    def until_differs(expected: dict[str, list[str]]) -> None:
        def differences() -> dict[str, list[str]]:
            codes = {entry["name"]: [item["code"] for item in entry["differences"]] for entry in view()["nodes"]}
            return {name: item for name, item in codes.items() if item}

        until(lambda: view()["current"] and differences() == expected, view, every_s=0.5)

    assert (view()["current"], view()["nodes"]) == (False, [])
    restart_agents(lab, "vps", settings={"kubernetes": {"kubeconfig": str(server.kubeconfig("proxy", KUBE_PROXY))}})
    until_differs({})
    until_healthy(lab)
    assert [(entry["status"], entry["node"]) for entry in view()["nodes"]] == [
        ("Ready", name) for name in sorted(lab.hosts)
    ]
    answers = {entry["name"]: entry["answer"] for entry in lab.api("/api/v1/survival")["scenarios"]}
    assert answers["vps"] == "no", "the VPS runs the only API server"

    since = HistorySince(lab)
    server.process.freeze()
    until(lambda: "does not answer" in "".join(view()["errors"]), view, every_s=0.5)
    assert (view()["current"], len(view()["nodes"])) == (False, 3)
    server.process.thaw()

    server.add_node("nas", "192.0.2.9")
    lab.kill_host("pi2")
    until_differs({"nas": ["no-agent"], "k-pi2": ["ready-but-unreachable"]})
    assert {entry["subject"] for entry in since.events("kubernetes")} == {"nas", "pi2"}
    server.set_ready("k-pi2", "Unknown")
    until_differs({"nas": ["no-agent"]})
