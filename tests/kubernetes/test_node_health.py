"""Follows faults of a real cluster and its links to their notifications and recoveries, with the default waits.

There is no kubelet, so the test sets each Node's conditions.
"""

from __future__ import annotations

from kubernetes.apiserver import ApiServer
from support.notified import alerts, critical_alerts, recoveries
from vagus_lab.fleet import FOUR_WITH_ETCD, THREE_HOSTS, node, restart_agents, running_fleet, until
from vagus_lab.harness.hosts import HERE

NOTIFY = {"notify": {"channel": [{"name": "owner", "url": "json://127.0.0.1:8300/hook"}]}}


def listen(lab):
    """Start the webhook. Return its inbox, and a function that waits for notifications that mention a name."""
    inbox = lab.dir / "inbox"

    def wait_for(kind, name="", times=1):
        until(lambda: sum(name in text for text in kind(inbox.read_text())) >= times, inbox.read_text, 600, every_s=2)

    inbox.touch()
    lab["vps"].python(HERE / "webhook.py", 8300, inbox, name="webhook")
    return inbox, wait_for


def test_pressure_not_ready_and_a_hung_api_server():
    with running_fleet(THREE_HOSTS, controller=NOTIFY) as lab:
        inbox, wait_for = listen(lab)
        server = ApiServer(lab, lab["vps"])
        for host in lab.hosts.values():
            server.add_node(host.name, host.service)
        kubeconfig = server.kubeconfig("proxy", "/CN=system:kube-proxy")
        restart_agents(lab, "vps", settings={"kubernetes": {"kubeconfig": str(kubeconfig)}})

        conditions = [{"type": kind, "status": "True"} for kind in ("DiskPressure", "Ready")]
        server.api("/api/v1/nodes/pi1/status", {"status": {"conditions": conditions}}, method="PATCH")
        server.set_ready("pi2", "False")
        wait_for(alerts, "DiskPressure")
        wait_for(alerts, "pi2")

        server.process.freeze()
        wait_for(alerts, "Kubernetes API")
        assert "kubernetes-api-failure" in [fault["code"] for fault in node(lab, "vps")["health"]]
        assert recoveries(inbox.read_text()) == []

        server.process.thaw()
        for name in ("pi1", "pi2"):
            server.set_ready(name, "True")
        wait_for(recoveries, times=3)


def test_lost_quorum_and_a_dead_link():
    with running_fleet(FOUR_WITH_ETCD, controller=NOTIFY, etcd=True) as lab:
        _, wait_for = listen(lab)
        for name in ("pi1", "pi2"):
            lab.process(name, "etcd").kill()
        wait_for(critical_alerts, "etcd")
        for name in ("pi1", "pi2"):
            lab.restart_etcd(name)
        wait_for(recoveries)

        lab.cut("overlay", "pi1", "vps")
        wait_for(alerts, "pi1 and vps")
        lab.restore("overlay")
        wait_for(recoveries, times=2)
