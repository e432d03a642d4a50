"""Tests vagus on a VPS and four Pis with the real kube-apiserver, kube-proxy, flannel and etcd 3.5 and 3.6."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubernetes.apiserver import PORT as API_PORT
from kubernetes.apiserver import ApiServer
from lab.survival import predicted
from vagus_lab.fleet import CONTROLLER, pairs, restart_agents, until, until_healthy, until_settled
from vagus_lab.harness.hosts import LabHost
from vagus_lab.tailscale.cluster import KINDS, ClusterLab, TcpFlows, cluster_ip, node_port, pod_address
from vagus_lab.tailscale.flows import PORT
from vagus_lab.tailscale.programs import build

CLIENT, SERVER, OUTSIDER = "a1", "b1", "a2"


class KubernetesLab(ClusterLab):
    def _start_services(self, host: LabHost) -> None:
        """Do nothing, because the real kube-proxy sets up the services once the API server runs."""

    def start_kubernetes(self, proxy_mode: str) -> ApiServer:
        [kind], server = self.kinds, self[SERVER]
        api = ApiServer(self, server, "http://127.0.0.1:2379")
        for name, pod in (("pod", kind), ("host", "")):
            port = {"port": PORT, "nodePort": node_port(pod, server)}
            spec = {"type": "NodePort", "clusterIP": cluster_ip(pod, server), "ports": [port]}
            api.api("/api/v1/namespaces/default/services", {"metadata": {"name": name}, "spec": spec})
            endpoints = {
                "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
                "addressType": "IPv4",
                "ports": [{"name": "", "port": PORT}],
                "endpoints": [{"addresses": [pod_address(pod, server) if pod else server.service]}],
            }
            api.api("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", endpoints)
        client = self[CLIENT]
        api.add_node(client.name, client.service, f"10.{KINDS[kind]}.{client.number}.0/24")
        proxy = api.start_proxy(client, f"10.{KINDS[kind]}.0.0/16", proxy_mode)
        expected = "10.43.0.1", cluster_ip(kind, server), cluster_ip("", server), f"{server.service}"
        until(lambda: all(address in client.run(["nft", "list", "ruleset"]).stdout for address in expected), proxy.tail)
        return api


def watch_from_a_pod(lab: KubernetesLab, api: ApiServer) -> Path:
    """Watch ConfigMaps from a pod through the `kubernetes` service, and return the file that logs the events."""
    certificate, key = api.certificate("watcher", "/O=system:masters/CN=watcher")
    curl = ["curl", "-sSN", "--noproxy", "*", "--cacert", api.ca, "--cert", certificate, "--key", key]
    curl += ["--connect-to", f":{API_PORT}:10.43.0.1:443", f"{api.url}/api/v1/namespaces/default/configmaps?watch=1"]
    return lab[CLIENT].spawn(["ip", "netns", "exec", lab.kinds[0], *map(str, curl)], name="watch").log


@pytest.fixture(params=[("3.5", "vxlan", "iptables"), ("3.6", "tailscale", "nftables")], ids="-".join)
def cluster(request, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[KubernetesLab, ApiServer, str]]:
    version, kind, proxy_mode = request.param
    module = Path(__file__).with_name(f"etcd-{version}")
    (tmp_path / "etcd").symlink_to(build(module) / module.name)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with KubernetesLab([kind], controller=CONTROLLER) as lab:
        lab.start_cluster()
        yield lab, lab.start_kubernetes(proxy_mode), version


def test_cluster_connections_stay_open_while_vagus_is_installed_and_moves_traffic(
    cluster: tuple[KubernetesLab, ApiServer, str],
) -> None:
    lab, api, version = cluster
    flows, events, names = TcpFlows(lab), watch_from_a_pod(lab, api), (f"change-{number}" for number in range(99))
    flows.open(list(lab.flows(CLIENT, SERVER, OUTSIDER)))

    def assert_all_pass() -> None:
        flows.assert_all_pass()
        name = next(names)
        api.api("/api/v1/namespaces/default/configmaps", {"metadata": {"name": name}})
        until(lambda: name in events.read_text(), events.read_text)

    assert_all_pass()
    lab.install()
    until_healthy(lab)
    lab.until_pods_are_proven()
    until(lambda: lab.api("/api/v1/quorum")["verdict"]["severity"] == "ok", lambda: lab.api("/api/v1/quorum"))
    members = [report.etcd for report in lab.reports().values() if report.etcd is not None]
    assert [(member.version[:3], member.read_s is not None) for member in members] == [(version, True)] * 3

    lab.cut_tailscale()
    until_settled(lab, "backup")
    assert_all_pass()
    lab.restore_tailscale()
    until_healthy(lab)

    lab[CLIENT].processes["tailscaled"].stop()
    until_settled(lab, "backup", [pair for pair in pairs(lab) if CLIENT in pair])
    assert_all_pass()
    lab.start_tailscaled(lab[CLIENT])
    until_healthy(lab)
    assert_all_pass()


def test_node_booted_without_tailscale_is_reachable_but_has_no_pod_network() -> None:
    with ClusterLab(["vxlan"], controller=CONTROLLER) as lab:
        lab.start_cluster()
        lab.install()
        until_healthy(lab)
        lab.kill_host("a2")
        lab.without_tailscale.add("a2")
        lab.boot_host("a2")
        until_settled(lab, "backup", [pair for pair in pairs(lab) if "a2" in pair])
        for peer in lab.others(lab["a2"]):
            assert lab["a2"].ping(peer.service).answered
        with pytest.raises(AssertionError, match="no such network interface"):
            lab.start_flannel(lab["a2"], "vxlan")

        lab.start_tailscaled(lab["a2"])
        until_healthy(lab)
        lab.start_flannel(lab["a2"], "vxlan")
        lab.until_pods_are_proven()


def test_predicted_pod_connectivity_matches_a_real_tailscale_outage() -> None:
    with ClusterLab(["tailscale"], controller=CONTROLLER) as lab:

        def pod_answers(a: str, b: str) -> bool:
            connect = f"import socket; socket.create_connection(({pod_address('tailscale', lab[b])!r}, {PORT}), 2)"
            argv = ["ip", "netns", "exec", "tailscale", sys.executable, "-S", "-c", connect]
            return lab[a].run(argv, check=False).returncode == 0

        lab.start_cluster()
        lab.install()
        restart_agents(lab, "a2", settings={"cluster": {"route_pods": False}})
        until_healthy(lab)
        lost = sorted(pair for pair in pairs(lab) if "a2" in pair)
        until(lambda: all(pod_answers(*pair) for pair in lost), "a2's pods answer")
        until(
            lambda: predicted(lab, "overlay")["lost_pod_pairs"] == ["--".join(pair) for pair in lost],
            lambda: predicted(lab, "overlay"),
        )
        lab.cut_tailscale()
        until_settled(lab, "backup")
        until(lambda: all(pod_answers(*pair) for pair in pairs(lab) if pair not in lost), "the other pods answer")
        assert not any(pod_answers(*pair) for pair in lost)
