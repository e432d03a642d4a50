"""Follows Services on real kubelets to their notifications, with the default waits. Two agents read the API server."""

from __future__ import annotations

from kubernetes.container_root import container_root
from kubernetes.kubelet import KubeletCluster
from kubernetes.programs import programs
from support.notified import alerts, recoveries
from vagus_lab.fleet import CONTROLLER, node, until, until_settled
from vagus_lab.harness.hosts import HERE
from vagus_lab.tailscale.small import SmallLab

NOTIFY = {"notify": {"channel": [{"name": "owner", "url": "json://127.0.0.1:8300/hook"}]}}


def test_only_services_without_a_ready_pod_are_reported() -> None:
    with (
        SmallLab("a1", "b1", kinds=["vxlan"], controller={**CONTROLLER, **NOTIFY}) as lab,
        container_root(lab["vps"], "bookworm", programs().parent) as server,
        container_root(lab["a1"], "bookworm", programs().parent) as worker,
    ):
        vps, inbox, cluster = lab["vps"], lab.dir / "inbox", KubeletCluster(lab)

        def kubectl(command: str) -> None:
            vps.run([*cluster.kubectl, *command.split()], timeout_s=300)

        def about(service: str, kind=alerts) -> list[str]:
            return [text for text in kind(inbox.read_text()) if f"default/{service}" in text]

        inbox.touch()
        vps.python(HERE / "webhook.py", 8300, inbox, name="webhook")
        cluster.start_node(server)
        cluster.start_node(worker)
        for name, host in (("rolling", vps), ("scaled", vps), ("pinned", lab["a1"])):
            cluster.deploy(name, host)
        kubectl("rollout status deployment")
        lab.start_broker()
        lab.start_controller()
        kubeconfig = cluster.server.kubeconfig("agent", "/CN=system:kube-proxy")
        # Under k3s, a second identity lists the pods.
        kubectl("create clusterrole pods --verb=list --resource=pods")
        kubectl("create clusterrolebinding pods --clusterrole=pods --user=system:kube-proxy")
        lab.start_agents("vps", "b1", settings={"kubernetes": {"kubeconfig": str(kubeconfig)}})
        lab.start_agents("a1")
        until_settled(lab, "overlay")

        kubectl("scale deployment scaled --replicas=0")
        kubectl("rollout restart deployment rolling")
        cluster.deploy("crashing", vps, '[ "$FIXED" ] && sleep 3600')
        lab.kill_host("a1")
        until(lambda: about("crashing") and "default/pinned" in inbox.read_text(), inbox.read_text, 900, every_s=2)
        faults = [
            each for name in ("vps", "b1") for each in node(lab, name)["health"] if each["code"] == "unready-service"
        ]
        causes = [
            (each["subject"], lab.api(f"/api/v1/incidents/{each['incident']}")["cause"]["kind"]) for each in faults
        ]
        assert sorted(causes) == [("k8s:default/crashing", "machine"), ("k8s:default/pinned", "liveness")]

        kubectl("set env deployment/crashing FIXED=yes")
        until(lambda: about("crashing", recoveries), inbox.read_text, 600, every_s=2)
        assert [len(about(name)) for name in ("crashing", "rolling", "scaled")] == [1, 0, 0]
        # Kubernetes has evicted the dead node's pod by now, which must not look like scaling to zero.
        assert "k8s:default/pinned" in {each["subject"] for name in ("vps", "b1") for each in node(lab, name)["health"]}
