"""Follows faults of a real kube-apiserver and its Nodes to their notifications and recoveries, with the default waits.

There is no kubelet, so the test sets each Node's conditions.
"""

from __future__ import annotations

from kubernetes.apiserver import ApiServer
from vagus_lab.fleet import THREE_HOSTS, restart_agents, running_fleet, until
from vagus_lab.harness.hosts import HERE

NOTIFY = {"notify": {"channel": [{"name": "owner", "url": "json://127.0.0.1:8300/hook"}]}}


def test_pressure_not_ready_and_a_hung_api_server():
    with running_fleet(THREE_HOSTS, controller=NOTIFY) as lab:
        inbox, server = lab.dir / "inbox", ApiServer(lab, lab["vps"])

        def wait_for(phrase, times=1):
            until(lambda: inbox.read_text().count(phrase) >= times, inbox.read_text, 600, every_s=2)

        inbox.touch()
        lab["vps"].python(HERE / "webhook.py", 8300, inbox, name="webhook")
        for host in lab.hosts.values():
            server.add_node(host.name, host.service)
        kubeconfig = server.kubeconfig("proxy", "/CN=system:kube-proxy")
        restart_agents(lab, "vps", settings={"kubernetes": {"kubeconfig": str(kubeconfig)}})

        conditions = [{"type": kind, "status": "True"} for kind in ("DiskPressure", "Ready")]
        server.api("/api/v1/nodes/pi1/status", {"status": {"conditions": conditions}}, method="PATCH")
        server.set_ready("pi2", "False")
        wait_for("Kubernetes reports DiskPressure")
        wait_for("Kubernetes starts no pods on pi2")

        server.process.freeze()
        wait_for("vps cannot query Kubernetes")
        assert "This problem is over" not in inbox.read_text()

        server.process.thaw()
        for name in ("pi1", "pi2"):
            server.set_ready(name, "True")
        wait_for("This problem is over", times=3)
