"""Follows a full database and a lost quorum to their notifications, with each etcd release that Kubernetes uses."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from contract.agent.collectors.etcd_cluster import EtcdCluster, running_cluster
from contract.agent.collectors.watched_cluster import WatchedCluster, follow_alarms
from vagus_lab.polling import until
from vagus_lab.tailscale.programs import build


@pytest.fixture(params=["3.5", "3.6", "3.7"])
def version(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    module = Path(__file__).with_name(f"etcd-{request.param}")
    (tmp_path / "etcd").symlink_to(build(module) / module.name)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return str(request.param)


def test_alarm_of_a_full_database_is_notified(version: str, tmp_path: Path) -> None:
    with running_cluster(EtcdCluster(tmp_path, 3, flags=("--quota-backend-bytes", "100000"))) as cluster:
        until(lambda: cluster.ctl("put", "big", "x" * 60_000, check=False).returncode != 0, "a full database")
        fleet = WatchedCluster(cluster)
        assert {etcd.version[:3] for etcd in fleet.probe()} == {version}
        until(lambda: all("".join(etcd.alarms).startswith("NOSPACE") for etcd in fleet.probe()), "the alarm")
    assert "etcdctl alarm disarm" in "".join(fleet.collect_notifications(90))


@pytest.mark.usefixtures("version")
def test_each_alarm_is_notified_and_resolved(tmp_path: Path) -> None:
    with running_cluster(EtcdCluster(tmp_path, 3)) as cluster:
        follow_alarms(cluster)


@pytest.mark.usefixtures("version")
def test_lost_quorum_is_notified(tmp_path: Path) -> None:
    with running_cluster(EtcdCluster(tmp_path, 3)) as cluster:
        fleet = WatchedCluster(cluster)
        until(lambda: all(etcd.read_s is not None for etcd in fleet.probe()), "a quorum")
        assert fleet.collect_notifications(30) == []
        for process in cluster.processes[1:]:
            process.kill()
        until(lambda: fleet.probe()[0].leader_id == "", "a member without a leader")
    assert "lost quorum" in "".join(fleet.collect_notifications(90))
