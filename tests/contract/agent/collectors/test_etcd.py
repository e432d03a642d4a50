"""Tests the etcd probe against real etcd clusters, including failures, TLS, authentication and alarms."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import grpc
import msgspec
import psutil
import pytest

from contract.agent.collectors.etcd_cluster import TIMEOUT_S, EtcdCluster, running_cluster
from contract.agent.collectors.watched_cluster import follow_alarms, raise_alarm
from contract.tls_server import issue_certificate
from sim.engine.incidents.paging_harness import PagingHarness
from unit.agent.failover.selection.selector_harness import AGENT_CONFIG
from vagus_agent import config
from vagus_agent.collectors import etcd as etcd_probe
from vagus_agent.collectors.etcd import EtcdProbe
from vagus_agent.diagnostics import doctor
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_protocol.messages import Etcd, EtcdMember


class ProbeRecorder:
    """Runs an `EtcdProbe` and records every change that it reports."""

    def __init__(self, settings: config.EtcdConfig) -> None:
        self.changes: list[Etcd] = []
        self.probe = EtcdProbe(settings, self.changes.append)
        self.probe.start()

    def latest(self) -> Etcd:
        return self.probe.latest(time.monotonic()) or Etcd(answering=False, reason="nothing yet")

    def until(self, condition: Callable[[Etcd], bool], description: str) -> Etcd:
        deadline = time.monotonic() + DEFAULT_TIMEOUT_S
        while not condition(etcd := self.latest()):
            assert time.monotonic() < deadline, f"timed out waiting for {description}; last state: {etcd}"
            time.sleep(0.02)
        return etcd


@pytest.fixture
def start_probe() -> Iterator[Callable[[config.EtcdConfig], ProbeRecorder]]:
    recorders: list[ProbeRecorder] = []

    def start(settings: config.EtcdConfig) -> ProbeRecorder:
        recorders.append(ProbeRecorder(settings))
        return recorders[-1]

    yield start
    for recorder in recorders:
        recorder.probe.stop()


@pytest.fixture
def single_member(tmp_path: Path) -> Iterator[EtcdCluster]:
    with running_cluster(EtcdCluster(tmp_path, 1)) as cluster:
        yield cluster


@pytest.fixture
def three_members(tmp_path: Path) -> Iterator[EtcdCluster]:
    with running_cluster(EtcdCluster(tmp_path, 3)) as cluster:
        yield cluster


ProbeFactory = Callable[[config.EtcdConfig], ProbeRecorder]


def read_works(etcd: Etcd) -> bool:
    return etcd.read_s is not None


def test_probe_reports_full_status_of_a_single_member(single_member: EtcdCluster, start_probe: ProbeFactory) -> None:
    etcd = start_probe(single_member.settings()).until(read_works, "a read")
    assert (etcd.answering, etcd.reason, etcd.read_error) == (True, "", "")
    assert etcd.version.startswith("3.")
    assert etcd.member_id == etcd.leader_id
    assert etcd.cluster_id not in ("", "0", etcd.member_id)
    assert etcd.patience_s == pytest.approx(0.1 + 3 * TIMEOUT_S)
    assert etcd.term is not None
    assert etcd.term >= 2
    assert etcd.raft_index is not None
    assert etcd.applied_index is not None
    assert 0 < etcd.applied_index <= etcd.raft_index
    assert etcd.db_bytes is not None
    assert etcd.db_bytes > 0
    assert etcd.read_s is not None
    assert 0 < etcd.read_s < TIMEOUT_S
    assert (etcd.learner, etcd.alarms, etcd.age_s < 1.0) == (False, (), True)
    (member,) = etcd.members
    assert (member.id, member.name, member.peer_urls, member.learner) == (
        etcd.member_id,
        "pi-1",
        (single_member.peers[0],),
        False,
    )


def test_probe_notices_when_etcd_starts_crashes_and_restarts(tmp_path: Path, start_probe: ProbeFactory) -> None:
    cluster = EtcdCluster(tmp_path, 1)
    recorder = start_probe(cluster.settings())
    endpoint = cluster.clients[0]
    initial = recorder.until(lambda e: e.reason != "nothing yet", "an observation")
    assert (initial.answering, initial.reason) == (False, f"{endpoint} refused the connection")
    assert initial.absence == "never", "an endpoint that never answered may be misconfigured"
    with running_cluster(cluster):
        recorder.until(read_works, "a read")
        cluster.processes[0].kill()
        cluster.processes[0].wait(timeout=10)
        dead = recorder.until(lambda e: not e.answering, "the death")
        assert endpoint in dead.reason
        recorder.until(lambda e: e.absence == "gone", "its silence is its own")
        cluster.processes.append(cluster.launch(0))
        recorder.until(read_works, "a read after the restart")
    assert [change.answering for change in recorder.changes][:4] == [False, True, False, True]


def test_probe_reports_a_timeout_when_the_etcd_member_is_frozen(
    single_member: EtcdCluster, start_probe: ProbeFactory
) -> None:
    recorder = start_probe(single_member.settings())
    recorder.until(read_works, "a read")
    single_member.processes[0].send_signal(signal.SIGSTOP)
    max_age = 0.0
    while (etcd := recorder.latest()).answering:
        max_age = max(max_age, etcd.age_s)
        time.sleep(0.01)
    assert etcd.reason == f"no answer from {single_member.clients[0]} in {TIMEOUT_S:g} s"
    assert max_age > TIMEOUT_S / 2, "the last answer must age until the timeout"
    single_member.processes[0].send_signal(signal.SIGCONT)
    recorder.until(read_works, "a read after the thaw")


def test_probe_stops_promptly_while_etcd_is_frozen(single_member: EtcdCluster) -> None:
    settings = config.EtcdConfig(endpoint=single_member.clients[0], interval_s=0.05, timeout_s=30.0)
    recorder = ProbeRecorder(settings)
    recorder.until(read_works, "a read")
    single_member.processes[0].send_signal(signal.SIGSTOP)
    until(lambda: recorder.latest().age_s > 0.5, "an RPC in flight")
    started = time.monotonic()
    recorder.probe.stop()
    assert time.monotonic() - started < settings.timeout_s
    assert recorder.latest().answering, "stopping the probe must not record a failure"


def test_probe_notices_a_new_leader_a_lost_quorum_and_the_recovery(
    three_members: EtcdCluster, start_probe: ProbeFactory
) -> None:
    first = start_probe(three_members.settings()).until(read_works, "a read")
    assert [member.name for member in sorted(first.members, key=lambda m: m.name)] == ["pi-1", "pi-2", "pi-3"]
    names = {member.id: int(member.name[-1]) - 1 for member in first.members}
    leader = names[first.leader_id]
    survivor, third = (index for index in range(3) if index != leader)

    recorder = start_probe(three_members.settings(survivor))
    before = recorder.until(read_works, "a read")
    assert before.leader_id == first.leader_id
    three_members.processes[leader].send_signal(signal.SIGSTOP)
    after = recorder.until(
        lambda e: (e.term or 0) > (before.term or 0) and bool(e.leader_id), "a new term with a leader"
    )
    assert after.term is not None
    assert before.term is not None
    assert after.term > before.term
    assert after.leader_id != first.leader_id
    assert after.leader_id in [change.leader_id for change in recorder.changes]

    three_members.processes[third].send_signal(signal.SIGSTOP)
    lost = recorder.until(lambda e: e.read_s is None, "no quorum")
    assert lost.answering, "a member without quorum still reports its status"
    assert lost.read_error
    recorder.until(lambda e: e.leader_id == "", "no leader")

    three_members.processes[third].send_signal(signal.SIGCONT)
    recorder.until(lambda e: read_works(e) and bool(e.leader_id), "quorum again")


def test_probe_sends_fewer_test_reads_to_a_healthy_follower_than_to_the_leader(three_members: EtcdCluster) -> None:
    def reads(probe: EtcdProbe, probes: int) -> int:
        with mock.patch.object(probe, "_read", wraps=probe._read) as read:
            assert all(read_works(probe.probe_once()) for _ in range(probes))
        return read.call_count

    probes = [EtcdProbe(three_members.settings(index, timeout_s=DEFAULT_TIMEOUT_S)) for index in range(3)]
    leader, follower, _ = sorted(probes, key=lambda probe: (etcd := probe.probe_once()).member_id != etcd.leader_id)
    leader.reached = follower.reached = 2
    assert reads(follower, 15) == 15
    assert reads(follower, 10) == 2
    assert reads(leader, 25) == 25
    follower.reached = 1
    assert reads(follower, 1) == 1
    follower.reached = 2
    assert reads(follower, 15) == 15


def test_probe_recognizes_a_learner_member(
    single_member: EtcdCluster, start_probe: ProbeFactory, tmp_path: Path
) -> None:
    extra = EtcdCluster(tmp_path / "learner", 1)
    extra.root.mkdir()
    single_member.ctl("member", "add", "pi-9", "--learner", "--peer-urls", extra.peers[0])
    recorder = start_probe(single_member.settings())
    recorder.until(lambda e: sorted(m.learner for m in e.members) == [False, True], "one member and one learner")
    extra.flags = (
        *("--name", "pi-9", "--initial-cluster-state", "existing"),
        *("--initial-cluster", f"pi-1={single_member.peers[0]},pi-9={extra.peers[0]}"),
    )
    try:
        extra.processes.append(extra.launch(0))
        learner = start_probe(extra.settings()).until(
            lambda e: e.answering and "tried" not in e.read_error, "a learner"
        )
    finally:
        extra.stop()
    assert learner.learner
    assert learner.read_s is None
    assert "learner" in learner.read_error


def test_out_of_space_alarm_names_the_affected_member(tmp_path: Path, start_probe: ProbeFactory) -> None:
    with running_cluster(EtcdCluster(tmp_path, 1, flags=("--quota-backend-bytes", "20000"))) as cluster:
        recorder = start_probe(cluster.settings())
        recorder.until(read_works, "a read")
        cluster.ctl("put", "big", "x" * 15000, check=False)
        cluster.ctl("put", "big2", "x" * 15000, check=False)
        recorder.until(lambda e: e.alarms == ("NOSPACE on pi-1",), "the alarm")


def test_each_alarm_is_notified_and_resolved(three_members: EtcdCluster) -> None:
    follow_alarms(three_members)


def test_standing_alarm_adds_no_entries_to_the_raft_log(single_member: EtcdCluster) -> None:
    probe = EtcdProbe(single_member.settings())
    until(lambda: read_works(probe.probe_once()), "a read")
    raise_alarm(single_member, "CORRUPT", "0")
    until(lambda: probe.probe_once().alarms == ("CORRUPT",), "the alarm")
    probes = [etcd for _ in range(10) if (etcd := probe.probe_once()).answering]
    assert {(etcd.raft_index, etcd.alarms) for etcd in probes} == {(probes[0].raft_index, ("CORRUPT",))}


def test_alarm_stays_visible_without_a_quorum(three_members: EtcdCluster) -> None:
    probe = EtcdProbe(three_members.settings())
    until(lambda: read_works(probe.probe_once()), "a read")
    raise_alarm(three_members, "CORRUPT", "0")
    until(lambda: probe.probe_once().alarms == ("CORRUPT",), "the alarm")
    for process in three_members.processes[1:]:
        process.kill()
    lost = until(lambda: (etcd := probe.probe_once()).answering and not etcd.leader_id and etcd, "no leader")
    assert lost.alarms == ("CORRUPT",)
    [quoted] = until(lambda: EtcdProbe(three_members.settings()).probe_once().alarms, "a new agent's alarm")
    assert "CORRUPT" in quoted


def test_probing_adds_no_entries_to_the_raft_log(
    single_member: EtcdCluster, start_probe: ProbeFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(etcd_probe, "_MEMBER_LIST_EVERY", 1)
    recorder = start_probe(single_member.settings())
    before = recorder.until(read_works, "a read")
    for _ in range(5):
        last = recorder.probe._latest
        recorder.until(lambda e, last=last: read_works(e) and recorder.probe._latest is not last, "another round")  # type: ignore[misc]
    assert recorder.latest().raft_index == before.raft_index


def test_probe_still_tests_reading_from_etcd_when_the_status_request_is_denied(start_probe: ProbeFactory) -> None:
    """The fake server imitates etcd 3.4.42, 3.5.28 and 3.6.0 with authentication turned on.

    These versions refuse the status request of every user except root.
    """

    def refuse(code: grpc.StatusCode, message: str) -> grpc.RpcMethodHandler:
        return grpc.unary_unary_rpc_method_handler(lambda _, context: context.abort(code, f"etcdserver: {message}"))

    services = {
        "etcdserverpb.Maintenance": {"Status": refuse(grpc.StatusCode.PERMISSION_DENIED, "permission denied")},
        "etcdserverpb.KV": {"Range": refuse(grpc.StatusCode.INVALID_ARGUMENT, "user name is empty")},
        "etcdserverpb.Cluster": {"MemberList": refuse(grpc.StatusCode.PERMISSION_DENIED, "permission denied")},
    }
    server = grpc.server(ThreadPoolExecutor(2))
    server.add_generic_rpc_handlers(
        tuple(grpc.method_handlers_generic_handler(name, methods) for name, methods in services.items())
    )
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        recorder = start_probe(config.EtcdConfig(endpoint=f"127.0.0.1:{port}", interval_s=0.1, timeout_s=TIMEOUT_S))
        etcd = recorder.until(read_works, "a read")
    finally:
        server.stop(None)
    assert (etcd.answering, etcd.term, etcd.read_error) == (True, None, "")
    assert "the status request was refused" in etcd.reason
    assert "etcd.username" in etcd.reason
    before_the_read = next(change for change in recorder.changes if change.answering)
    assert before_the_read.reason == etcd.reason


def test_each_grpc_channel_opens_its_own_connection(single_member: EtcdCluster, start_probe: ProbeFactory) -> None:
    """With a shared connection that has died, a stopped etcd member would look like a member that requires TLS."""
    for _ in range(2):
        start_probe(single_member.settings()).until(read_works, "a read")
    port = int(single_member.clients[0].rpartition(":")[2])
    assert sum(connection.raddr[1:] == (port,) for connection in psutil.Process().net_connections()) >= 2


def test_doctor_reports_whether_the_etcd_member_answers(single_member: EtcdCluster) -> None:
    [finding] = doctor.check_etcd(AGENT_CONFIG, single_member.settings())
    assert (finding.state, finding.subject, finding.remedy) == ("ok", "etcd", "")
    assert single_member.clients[0] in finding.text.split()
    single_member.stop()
    [finding] = doctor.check_etcd(AGENT_CONFIG, single_member.settings())
    assert finding.state == "note"
    assert finding.text.endswith(f"reported as unknown: {single_member.clients[0]} refused the connection")


@pytest.fixture
def secured_cluster(three_members: EtcdCluster, tmp_path: Path) -> EtcdCluster:
    """Enable authentication on three members, with the users root and vagus. vagus has no permissions."""
    (tmp_path / "password").write_text("right\n")
    (tmp_path / "wrong").write_text("wrong\n")
    three_members.ctl("user", "add", "root:secret")
    three_members.ctl("user", "add", "vagus:right")
    three_members.ctl("auth", "enable")
    three_members.etcdctl_flags = ("--user", "root:secret")
    return three_members


def test_probe_detects_quorum_as_an_etcd_user_without_permissions(
    secured_cluster: EtcdCluster, start_probe: ProbeFactory, tmp_path: Path
) -> None:
    settings = secured_cluster.settings(username="vagus", password_file=str(tmp_path / "password"))
    recorder = start_probe(settings)
    # Each request has its own deadline, which a busy machine may occasionally miss.
    recorder.until(lambda e: read_works(e) and (e.reason, len(e.members)) == ("", 3), "a refused read, and members")
    for process in secured_cluster.processes[1:]:
        process.send_signal(signal.SIGSTOP)
    lost = recorder.until(lambda e: e.read_s is None, "no quorum: the refusal needs one")
    assert lost.answering
    for process in secured_cluster.processes[1:]:
        process.send_signal(signal.SIGCONT)
    recorder.until(read_works, "quorum again")


def test_etcd_user_without_permissions_sees_an_alarm(
    secured_cluster: EtcdCluster, start_probe: ProbeFactory, tmp_path: Path
) -> None:
    recorder = start_probe(secured_cluster.settings(username="vagus", password_file=str(tmp_path / "password")))
    recorder.until(read_works, "a read")
    raise_alarm(secured_cluster, "CORRUPT", "0", user="root", password="secret")
    recorder.until(lambda e: e.alarms == ("CORRUPT",), "the alarm")


def test_probe_detects_quorum_even_without_valid_etcd_credentials(
    secured_cluster: EtcdCluster, start_probe: ProbeFactory, tmp_path: Path
) -> None:
    wrong = start_probe(secured_cluster.settings(username="vagus", password_file=str(tmp_path / "wrong")))
    # etcd hashes the password, so a login may time out on a busy machine. The probe then logs in again.
    etcd = wrong.until(lambda e: read_works(e) and "invalid user ID or password" in e.reason, "a refused login")
    assert "etcd.username 'vagus'" in etcd.reason
    etcd = start_probe(secured_cluster.settings()).until(read_works, "a read without a user")
    assert etcd.answering
    for process in secured_cluster.processes[1:]:
        process.send_signal(signal.SIGSTOP)
    wrong.until(lambda e: e.read_s is None and e.answering, "no quorum")


def test_configured_user_is_harmless_when_etcd_auth_is_off(
    single_member: EtcdCluster, start_probe: ProbeFactory, tmp_path: Path
) -> None:
    (tmp_path / "password").write_text("right\n")
    recorder = start_probe(single_member.settings(username="vagus", password_file=str(tmp_path / "password")))
    assert recorder.until(read_works, "a read").reason == ""


def issue_certificates(root: Path, member_days: int = 2) -> None:
    """Create three certificates for 127.0.0.1.

    The CA "ca" signs "member" and "client"; the CA "other" signs "stranger".
    """
    for authority in ("ca", "other"):
        issue_certificate(root, authority, 900, ca=True)
    for name, authority in (("member", "ca"), ("client", "ca"), ("stranger", "other")):
        issue_certificate(root, name, member_days if name == "member" else 90, authority)


def test_probe_uses_client_certificates_and_explains_tls_failures(tmp_path: Path, start_probe: ProbeFactory) -> None:
    issue_certificates(tmp_path)

    def tls(ca: str, name: str) -> dict[str, str]:
        return {
            "ca_file": str(tmp_path / f"{ca}.crt"),
            "cert_file": str(tmp_path / f"{name}.crt"),
            "key_file": str(tmp_path / f"{name}.key"),
        }

    files = tls("ca", "client")
    cluster = EtcdCluster(
        tmp_path,
        1,
        scheme="https",
        flags=(
            *("--cert-file", str(tmp_path / "member.crt"), "--key-file", str(tmp_path / "member.key")),
            *("--client-cert-auth", "--trusted-ca-file", files["ca_file"]),
        ),
        etcdctl_flags=("--cacert", files["ca_file"], "--cert", files["cert_file"], "--key", files["key_file"]),
    )
    with running_cluster(cluster):
        recorder = start_probe(cluster.settings(**files))
        assert recorder.until(read_works, "a read over TLS").answering
        [certificate] = recorder.until(lambda e: bool(e.certificates), "its certificate").certificates
        assert certificate.where == cluster.clients[0]
        assert certificate.expires_s is not None
        assert 86_400 < certificate.expires_s <= 2 * 86_400

        def refusal(**settings: str) -> str:
            etcd = start_probe(cluster.settings(**settings)).until(
                lambda e: e.reason != "nothing yet", "an observation"
            )
            assert (etcd.answering, etcd.absence) == (False, "unasked")
            return etcd.reason

        endpoint = cluster.clients[0]
        assert refusal(**tls("other", "client")).startswith(f"{endpoint}: its certificate is not signed by")
        assert "etcd.cert_file" in refusal(**tls("ca", "stranger"))
        assert "etcd.cert_file" in refusal(ca_file=files["ca_file"])
        assert refusal() == f"{endpoint} closed the connection: does it require TLS (etcd.ca_file)?"


def test_expired_member_certificate_is_reported_despite_failed_handshake(
    tmp_path: Path, start_probe: ProbeFactory
) -> None:
    issue_certificates(tmp_path, member_days=-1)
    cluster = EtcdCluster(
        tmp_path,
        1,
        scheme="https",
        flags=("--cert-file", str(tmp_path / "member.crt"), "--key-file", str(tmp_path / "member.key")),
        etcdctl_flags=("--insecure-skip-tls-verify", "--insecure-transport=false"),
    )
    with running_cluster(cluster):
        etcd = start_probe(cluster.settings(ca_file=str(tmp_path / "ca.crt"))).until(
            lambda e: bool(e.certificates), "its certificate"
        )
        assert (etcd.answering, etcd.absence) == (False, "unasked")
        assert "has expired" in etcd.reason
        [certificate] = etcd.certificates
        assert certificate.where == cluster.clients[0]
        assert certificate.expires_s is not None
        assert certificate.expires_s < 0


def test_missing_or_inconsistent_tls_files_are_named_in_errors(
    single_member: EtcdCluster, start_probe: ProbeFactory, tmp_path: Path
) -> None:
    def reason(**settings: str) -> str:
        probe = start_probe(single_member.settings(**settings))
        etcd = probe.until(lambda e: e.reason != "nothing yet", "an observation")
        # "unasked" means that the agent cannot query the member, which may well be running.
        assert (etcd.answering, etcd.absence) == (False, "unasked")
        return etcd.reason

    missing = str(tmp_path / "missing.pem")
    assert reason(ca_file=missing) == f"etcd.ca_file: {missing} does not exist"
    assert reason(username="vagus", password_file=missing) == f"etcd.password_file: {missing}: does not exist"
    issue_certificates(tmp_path)
    existing = str(tmp_path / "ca.crt")
    assert "need etcd.ca_file" in reason(cert_file=existing, key_file=existing)
    assert "set both or neither" in reason(ca_file=existing, cert_file=existing)
    assert "does it use TLS" in reason(ca_file=existing)


def test_notification_blames_a_lost_quorum_on_the_expired_etcd_peer_certificate(
    tmp_path: Path, start_probe: ProbeFactory
) -> None:
    """As in k3s, the etcd members use a separate CA among themselves, so their peer ports reject the agent."""
    issue_certificates(tmp_path, member_days=90)
    ca, peer = str(tmp_path / "ca.crt"), issue_certificate(tmp_path, "peer", 5, "other")
    flags = (
        *("--cert-file", str(tmp_path / "member.crt"), "--key-file", str(tmp_path / "member.key")),
        *("--peer-cert-file", peer, "--peer-key-file", str(tmp_path / "peer.key")),
        *("--peer-client-cert-auth", "--peer-trusted-ca-file", str(tmp_path / "other.crt")),
    )
    pager = PagingHarness()
    with running_cluster(EtcdCluster(tmp_path, 3, flags, "https", "https", ("--cacert", ca))) as cluster:
        probes = {node: start_probe(cluster.settings(index, ca_file=ca)) for index, node in enumerate("abc")}

        def next_notification(days: int, condition: Callable[[Etcd], bool]) -> str:
            def has_certificate(etcd: Etcd) -> bool:
                return condition(etcd) and days in [
                    round((certificate.expires_s or 0) / 86_400) for certificate in etcd.certificates
                ]

            pager.extra = {
                node: {"etcd": probe.until(has_certificate, "the peer certificate")} for node, probe in probes.items()
            }
            return pager.collect_notifications(60)[-1]

        def restart_with(days: int) -> None:
            cluster.stop()
            for probe in probes.values():
                probe.until(lambda etcd: etcd.fault == "refused", "its end")
            issue_certificate(tmp_path, "peer", days, "other")
            cluster.processes = [cluster.launch(index) for index in range(3)]

        assert "expires within 5 days" in next_notification(5, read_works)
        restart_with(-1)
        lost = next_notification(-1, lambda etcd: (etcd.absence, etcd.fault) == ("gone", "late"))
        assert pager.engine.quorum_verdict.state == "lost"
        assert "has expired" in lost
        assert "To do: Renew the certificate" in lost
        restart_with(60)
        next_notification(60, read_works)
        assert pager.notifications[-1].what == "over"


@pytest.mark.parametrize("role", ["client", "ca"])
def test_notification_names_the_file_of_an_expired_client_or_ca_certificate(
    tmp_path: Path, start_probe: ProbeFactory, role: str
) -> None:
    issue_certificates(tmp_path, member_days=90)
    ca, cert, key = (str(tmp_path / name) for name in ("ca.crt", "client.crt", "client.key"))
    flags = ("--cert-file", str(tmp_path / "member.crt"), "--key-file", str(tmp_path / "member.key"))
    flags += ("--client-cert-auth", "--trusted-ca-file", ca)
    with running_cluster(
        EtcdCluster(tmp_path, 1, flags, "https", etcdctl_flags=("--cacert", ca, "--cert", cert, "--key", key))
    ) as cluster:
        file = (
            issue_certificate(tmp_path, "ca", -1, ca=True)
            if role == "ca"
            else issue_certificate(tmp_path, "client", -1, "ca")
        )
        probe = start_probe(cluster.settings(ca_file=ca, cert_file=cert, key_file=key))
        etcd = probe.until(lambda e: any(certificate.role == role for certificate in e.certificates), "the certificate")
    assert not etcd.answering
    pager = PagingHarness()
    pager.extra["a"] = {"etcd": etcd}
    assert f"({file}) has expired" in pager.collect_notifications(60)[0]


def test_probe_reports_etcds_settings_and_how_long_reads_have_been_failing(
    tmp_path: Path, start_probe: ProbeFactory
) -> None:
    flags = ("--heartbeat-interval=150", "--election-timeout=1500", "--quota-backend-bytes=16777216")
    with running_cluster(EtcdCluster(tmp_path, 2, flags, prefix=f"member-{os.getpid()}")) as cluster:
        recorder = start_probe(cluster.settings())
        etcd = recorder.until(read_works, "a read")
        assert (etcd.heartbeat_s, etcd.election_s, etcd.quota_bytes) == (0.15, 1.5, 16 * 2**20)
        assert etcd.reads_failing_s is None
        cluster.processes[1].send_signal(signal.SIGSTOP)
        recorder.until(lambda e: (e.reads_failing_s or 0.0) > 3 * TIMEOUT_S, "several failed reads in a row")
        cluster.processes[1].send_signal(signal.SIGCONT)
        assert recorder.until(read_works, "a read").reads_failing_s is None


@pytest.mark.parametrize(("path", "missing"), [("", ""), ("overlay", "10.118.0.1")], ids=["LAN", "Tailscale"])
def test_etcd_certificate_need_not_list_the_service_address_if_members_talk_over_a_lan(
    tmp_path: Path, path: str, missing: str
) -> None:
    issue_certificates(tmp_path, member_days=90)
    flags = (
        *("--peer-cert-file", str(tmp_path / "member.crt"), "--peer-key-file", str(tmp_path / "member.key")),
        *("--peer-trusted-ca-file", str(tmp_path / "ca.crt")),
    )
    with running_cluster(EtcdCluster(tmp_path, 2, flags, peer_scheme="https")) as cluster:
        settings = msgspec.structs.replace(cluster.settings(), timeout_s=DEFAULT_TIMEOUT_S)
        etcd = EtcdProbe(settings, addresses=["10.118.0.1"], only_path=lambda _: path).probe_once()
    assert [certificate.missing for certificate in etcd.certificates] == [missing]


@pytest.mark.parametrize(("service_address", "needed"), [("127.0.0.1", True), ("10.118.0.1", False)])
def test_etcd_certificate_must_list_the_service_address_if_etcd_connects_from_that_address(
    service_address: str, needed: bool
) -> None:
    members = [EtcdMember(id=f"{n}", name=f"pi-{n}", peer_urls=(f"https://127.0.0.{n}:2380",)) for n in (2, 3)]
    assert etcd_probe.needs_service_address(members, "2", [service_address]) is needed
