"""Connects the probes of a real etcd cluster to a controller."""

from __future__ import annotations

from contract.agent.collectors.etcd_cluster import EtcdCluster
from sim.engine.incidents.paging_harness import PagingHarness
from vagus_agent.collectors.etcd import EtcdProbe
from vagus_controller.models.records import Severity
from vagus_controller.views.faults import find_faults
from vagus_lab.polling import until
from vagus_protocol.messages import Etcd


class WatchedCluster(PagingHarness):
    def __init__(self, cluster: EtcdCluster) -> None:
        super().__init__()
        self._probes = {node: EtcdProbe(cluster.settings(index)) for index, node in enumerate("abc")}

    def probe(self) -> list[Etcd]:
        self.extra = {node: {"etcd": probe.probe_once()} for node, probe in self._probes.items()}
        return [fields["etcd"] for fields in self.extra.values()]

    def await_alarms(self, *alarms: str) -> None:
        until(lambda: all(each.alarms == alarms and each.read_s is not None for each in self.probe()), f"{alarms}")


def raise_alarm(cluster: EtcdCluster, kind: str, member_id: str, **login: str) -> None:
    """Send the request with which etcd raises its own alarms. etcdctl has no command for it."""
    import etcd3

    host, _, port = cluster.clients[0].partition(":")
    with etcd3.client(host, port, grpc_options=[("grpc.enable_http_proxy", 0)], **login) as client:
        request = etcd3.etcdrpc.AlarmRequest(action="ACTIVATE", memberID=int(member_id, 16), alarm=kind)
        client.maintenancestub.Alarm(request, 30, metadata=client.metadata)


def follow_alarms(cluster: EtcdCluster) -> None:
    """Follow each alarm, of one member and of the whole cluster, to the alert, the page, the advice and the end."""
    for kind, command in (("CORRUPT", "endpoint hashkv --cluster"), ("NOSPACE", "defrag")):
        for is_cluster_wide in (True, False):
            fleet, name = WatchedCluster(cluster), kind if is_cluster_wide else f"{kind} on pi-2"
            fleet.await_alarms()
            assert fleet.collect_notifications(30) == []
            raise_alarm(cluster, kind, "0" if is_cluster_wide else fleet.extra["b"]["etcd"].member_id)
            fleet.await_alarms(name)
            assert cluster.ctl("put", "key", "value", check=False).returncode != 0
            [alert] = fleet.collect_notifications(90)
            [fault] = find_faults(fleet.engine, fleet.now)
            assert fault.severity is Severity.CRITICAL
            for text in (alert, f"{fault.text} {fault.advice}"):
                assert all(part in text for part in (name, command, "etcdctl alarm disarm"))
                assert "writes are refused" in text.lower()
            cluster.ctl(*command.split())
            cluster.ctl("alarm", "disarm")
            fleet.await_alarms()
            cluster.ctl("put", "key", "value")
            [recovery] = fleet.collect_notifications(120)
            assert "resolved" in recovery
            assert fleet.summary[1] is Severity.OK
