"""Monitors this node's etcd member with the etcd3 library, in a dedicated thread.

etcd3 is synchronous and depends on grpc, which takes about 18 MB of memory. Only the thread imports the two libraries,
so a node without etcd never loads them. Every RPC has a deadline. Callers never wait for the thread: `EtcdProbe.latest`
returns the most recent result.

The result is an `Etcd` message. These fields need an explanation:

- `answering` is True if the member replied to the Status RPC. A member can reply without a quorum.
- `read_s` is the duration of a linearizable read. Such a read succeeds only with a quorum.
- `member_id`, `leader_id` and `cluster_id` are hexadecimal, as etcdctl prints them. `leader_id` is "" while there is no
  leader.
- `reason` describes a failed request, even if the member is answering. Examples are a rejected login, or a user who may
  not list the members.

etcd may deny the Status RPC to the configured user. The member still counts as answering, but `term` is None. Only the
read then shows whether there is a quorum.
"""

from __future__ import annotations

import logging
import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from enum import Enum, auto
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from vagus_agent import config
from vagus_agent.collectors import etcd_settings, etcd_timers
from vagus_agent.collectors.certificates import to_report
from vagus_protocol.messages import Certificate, Etcd, EtcdMember
from vagus_runtime import certificates, extras, memory, settings, tls
from vagus_runtime.text import UnusableFile

if TYPE_CHECKING:
    from etcd3 import Etcd3Client

log = logging.getLogger(__name__)

# Only protobuf's Python implementation accepts etcd3's generated code. protobuf reads this when it is first imported.
os.environ["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"

# The key for test reads. It does not exist, so reading it costs etcd one ReadIndex request and no data.
READ_KEY: Final = b"\0vagus"
# The numbers of protobuf fields that etcd sends but etcd3 0.12 does not know. protobuf keeps such fields as "unknown
# fields". The numbers come from StatusResponse and Member in etcd's api/etcdserverpb/rpc.proto.
_STATUS_APPLIED_INDEX: Final = 7
_STATUS_ERRORS: Final = 8
_STATUS_IS_LEARNER: Final = 10
# Sent by etcd 3.6 and later.
_STATUS_QUOTA: Final = 12
_MEMBER_IS_LEARNER: Final = 5
_CHANNEL_OPTIONS: Final = (
    # Connect to the local member directly, even if the environment configures a proxy.
    ("grpc.enable_http_proxy", 0),
    # Without this option, a new channel may reuse the previous channel's dead connection.
    ("grpc.use_local_subchannel_pool", 1),
    # The answers are tiny, so skip the pings that measure the bandwidth. Each would wake grpc's threads again.
    ("grpc.http2.bdp_probe", 0),
    # grpc's default backoff grows to 2 minutes, but the next probe must notice a member that has recovered.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    # Despite its name, this option is grpc's connection timeout. A member that started without a quorum accepts
    # connections but never replies. The agent must report this as "no answer", not as a connection error. The timeout
    # is therefore long, so that the RPC's deadline expires first.
    ("grpc.min_reconnect_backoff_ms", 600_000),
)
_REASON_LENGTH: Final = 300
# Fetch the member list only once in this many probes, or immediately after an election. Each RPC wakes grpc's threads
# about ten times, and membership changes only when an operator changes it.
_MEMBER_LIST_EVERY: Final = 5
# The agent tests the quorum with a linearizable read, which causes work for all members. The agent on the leader makes
# this read at every probe, so a follower in a stable cluster reads only once in `_READ_EVERY` probes. The cluster
# counts as stable after `_DOUBT_PROBES` probes in a row with no election, no failed read and no unreachable member.
_READ_EVERY, _DOUBT_PROBES = 5, 15
# Seconds between certificate checks while a certificate is faulty or unreadable. The interval is short, because an
# operator may be fixing the certificate.
_CERTIFICATE_RETRY_S: Final = 60.0


class _ProbeSetupError(Exception):
    """The probe cannot send any request. The message gives the cause and the fix."""


class _RpcFault(Enum):
    """The ways in which an RPC can fail."""

    TIMEOUT = auto()
    REFUSED = auto()
    CERTIFICATE = auto()
    CLOSED = auto()
    # Any other error, usually one that etcd itself returned.
    OTHER = auto()


def import_error() -> str:
    """Return why etcd3 cannot be imported and how to fix that, or "" if the import works."""
    try:
        import etcd3  # noqa: F401
        import google.protobuf.unknown_fields  # noqa: F401
    except Exception as error:
        # Catch more than ImportError: etcd3's generated modules raise a multi-line TypeError if protobuf rejects them.
        return f"etcd3 cannot be imported ({str(error).partition(chr(10))[0][:80]}); {extras.remedy('etcd')}"
    return ""


class EtcdProbe:
    """Polls the local etcd member in a background thread.

    `on_change` is called in the background thread when `answering`, the leader or the term changes.

    `addresses` are the node's service addresses. The member's peer certificate must be valid for one of them.

    `only_path(host)` returns the name of a path if `host` is reachable over that path only, and "" otherwise; see
    `diagnostics/facts.py`.
    """

    def __init__(
        self,
        etcd: config.EtcdConfig,
        on_change: Callable[[Etcd], None] = lambda _: None,
        addresses: Sequence[str] = (),
        only_path: Callable[[str], str] = lambda _: "",
    ) -> None:
        self._config = etcd
        self._on_change = on_change
        self._addresses = addresses
        self._only_path = only_path
        # For each checked host:port, the time of the last check and the certificates that were found. The key "" holds
        # the agent's own client certificate files.
        self._certificates: dict[str, tuple[float, list[Certificate]]] = {}
        self._certificates_due = 0.0
        # The addresses at which this member accepts TLS connections from other members. None until the member list has
        # been fetched.
        self._peers: tuple[str, ...] | None = None
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="etcd-probe", daemon=True)
        # Always replaced as a whole, so that other threads never see a partial update.
        self._latest: tuple[float, Etcd] | None = None
        self._client: Etcd3Client | None = None
        self._probes_until_member_list = 0
        # The number of other etcd members that this node can reach, with both a working path and an active connection.
        # The caller sets this value.
        self.reached = 0
        self._stable_probes = 0
        # The member's heartbeat interval and election timeout. None means that they must be read again, because the
        # member may have restarted.
        self._timers: tuple[float | None, float | None] | None = None
        self._quota_bytes: int | None = None
        # The start time of the first read in the current series of failed reads.
        self._reads_failing_since: float | None = None
        # The latest member list, and this member's ID.
        self._membership: tuple[Sequence[EtcdMember], str] = (), ""
        # The kind and the member ID of each alarm in etcd's last list, and the status's notices at that time.
        self._alarm_list: list[tuple[str, str]] = []
        self._alarm_notices: tuple[str, ...] = ()
        # The error message from the last request for the member list, or "".
        self._member_list_error = ""
        # Whether etcd has ever answered at the configured address. If not, the address may simply be wrong, so the lack
        # of an answer does not prove that a member has failed.
        self._ever_answered = False

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread and cancel any running RPC. Returns within a second."""
        self._stop.set()
        if self._client is not None:
            self._client.close()
        if self._thread.is_alive():
            self._thread.join(1.0)

    def probe_once(self) -> Etcd:
        """Probe the member once in the calling thread and return the result. This call blocks."""
        self._probe()
        self._close()
        assert self._latest is not None
        return self._latest[1]

    def latest(self, now: float) -> Etcd | None:
        """Return the latest observation without blocking, or None if there is none yet.

        `now` is a `time.monotonic` value. It is used to compute the observation's `age_s`.
        """
        latest = self._latest
        if latest is None:
            return None
        observed_at, etcd = latest
        return msgspec.structs.replace(etcd, age_s=max(0.0, now - observed_at))

    def _run(self) -> None:
        # Stop grpc from printing handshake errors to stderr. We report them in `reason`.
        os.environ.setdefault("GRPC_VERBOSITY", "NONE")
        # Use grpc's older polling engine, which costs less CPU. For each RPC, the newer engine causes 17 wake-ups in
        # four extra threads. The older engine causes 6 wake-ups, all in the calling thread.
        os.environ.setdefault("GRPC_EXPERIMENTS", "-event_engine_client")
        while not self._stop.is_set():
            started = time.monotonic()
            try:
                self._probe()
            except Exception as error:
                log.error("etcd probe: %s: %s", type(error).__name__, error)
            self._stop.wait(max(0.0, self._config.interval_s - (time.monotonic() - started)))
        self._close()

    def _probe(self) -> None:
        """Probe the member and publish the result in two steps.

        The member's status is published first, and the full result later. Without a quorum, the other requests may
        block until their deadline, and the status should not wait for them.
        """
        try:
            client = self._client = self._client or self._open()
            problem = self._authenticate(client)
            status, refusal = self._status(client)
        except Exception as error:
            # Close the channel, so that the next probe loads renewed certificates and does not reuse a dead TCP
            # connection.
            self._close()
            self._timers = self._reads_failing_since = None
            fault = None if isinstance(error, _ProbeSetupError) else _classify_error(error)
            absence = "unasked"
            if fault in (_RpcFault.TIMEOUT, _RpcFault.REFUSED):
                absence = "gone" if self._ever_answered else "never"
            if not self._stop.is_set():
                fault_name = (
                    {_RpcFault.TIMEOUT: "late", _RpcFault.REFUSED: "refused"}.get(fault, "")
                    if fault is not None
                    else ""
                )
                silent = Etcd(answering=False, reason=self._describe_error(error), absence=absence, fault=fault_name)
                self._publish(silent)
                if fault is not _RpcFault.REFUSED:
                    # An expired certificate may have caused the failure.
                    self._check_certificates()
                    self._publish(silent)
            return
        self._ever_answered = True
        last = self._latest[1] if self._latest is not None else Etcd(answering=False)
        untried = last.read_s is None and not last.read_error
        self._publish(
            msgspec.structs.replace(
                status,
                alarms=last.alarms if status.alarms else (),
                members=last.members,
                read_s=last.read_s,
                read_error="not tried yet" if untried else last.read_error,
                reason=(refusal or problem or self._member_list_error)[:_REASON_LENGTH],
            )
        )
        members = last.members
        self._probes_until_member_list -= 1
        elected = (last.leader_id, last.term) != (status.leader_id, status.term)
        if elected or not members or self._probes_until_member_list <= 0:
            try:
                members = self._with_paths(self._members(client), members)
                self._probes_until_member_list = _MEMBER_LIST_EVERY
                self._member_list_error = ""
            except Exception as error:
                self._member_list_error = f"members: {self._describe_error(error)}"
        if self._timers is None:
            name = next((member.name for member in members if member.id == status.member_id), "")
            self._timers = etcd_timers.read(member=name)
            self._quota_bytes = etcd_settings.find(name).get(etcd_settings.QUOTA_BYTES)
        problem = refusal or problem or self._member_list_error
        follows = status.leader_id not in ("", status.member_id) and not elected
        stable = follows and last.read_s is not None and self.reached >= len(members) - 1 > 0
        self._stable_probes = self._stable_probes + 1 if stable else 0
        skips = self._stable_probes > _DOUBT_PROBES and self._stable_probes % _READ_EVERY
        read_s, read_error = (last.read_s, "") if skips else self._read(client)
        alarms = self._alarms(client, status.alarms, members, has_quorum=read_s is not None)
        if members:
            if self._membership != (members, status.member_id):
                self._membership, self._certificates_due = (members, status.member_id), 0.0
            urls = [url for member in members if member.id == status.member_id for url in member.peer_urls]
            self._peers = tuple(url.removeprefix("https://") for url in urls if url.startswith("https://"))
            self._check_certificates()
        if not self._stop.is_set():
            self._publish(
                msgspec.structs.replace(
                    status,
                    alarms=alarms,
                    members=members,
                    read_s=read_s,
                    read_error=read_error,
                    reason=problem[:_REASON_LENGTH],
                )
            )

    def _check_certificates(self) -> None:
        """Check the member's client and peer certificates and our own client certificate, normally once an hour."""
        now, settings = time.monotonic(), self._config
        if now < self._certificates_due or not (settings.ca_file or self._peers):
            return
        previous, peers, complete = self._certificates, self._peers or (), self._peers is not None
        self._certificates = {"": (now, [to_report(expiry) for expiry in certificates.client_expiries(settings)])}
        for endpoint in dict.fromkeys((settings.endpoint, *peers) if settings.ca_file else peers):
            host, _, port = endpoint.partition("/")[0].rpartition(":")
            host = host.strip("[]")
            wanted = self._expected_addresses(host) if endpoint in peers else ()
            expiries = (
                certificates.server_expiries(host, int(port), settings, settings.timeout_s) if port.isdecimal() else []
            )
            complete = complete and bool(expiries)
            if expiries:
                self._certificates[endpoint] = (
                    time.monotonic(),
                    [to_report(expiry, host, wanted) for expiry in expiries],
                )
            elif endpoint in previous:
                self._certificates[endpoint] = previous[endpoint]
        healthy = complete and not any(map(_needs_attention, self._known_certificates(now)))
        self._certificates_due = now + (certificates.CHECK_INTERVAL_S if healthy else _CERTIFICATE_RETRY_S)

    def _known_certificates(self, now: float) -> tuple[Certificate, ...]:
        """Return the certificates to report.

        The member's own certificates are always included. To keep reports short, the CA's certificate and our client
        certificate are included only if they need attention.
        """
        aged = (
            _aged(certificate, now - observed_at)
            for observed_at, stored in self._certificates.values()
            for certificate in stored
        )
        relevant = {
            (certificate.role, certificate.where): certificate
            for certificate in aged
            if certificate.role == "server" or _needs_attention(certificate)
        }
        return tuple(relevant.values())

    def _expected_addresses(self, host: str) -> Sequence[str]:
        """Return the service addresses for which the certificate at `host` should be valid. One match is enough."""
        try:
            dialled = ip_address(host)
        except ValueError:
            return self._addresses
        same = [address for address in self._addresses if ip_address(address) == dialled]
        return same or (self._addresses if needs_service_address(*self._membership, self._addresses) else ())

    def _publish(self, etcd: Etcd) -> None:
        now, last = time.monotonic(), self._latest[1] if self._latest is not None else None
        etcd = msgspec.structs.replace(
            etcd,
            certificates=self._known_certificates(now),
            patience_s=self._config.interval_s + 3 * self._config.timeout_s,
            heartbeat_s=self._timers[0] if self._timers is not None else None,
            election_s=self._timers[1] if self._timers is not None else None,
            reads_failing_s=None if self._reads_failing_since is None else now - self._reads_failing_since,
            quota_bytes=(etcd.quota_bytes or self._quota_bytes) if etcd.answering else None,
        )
        self._latest = now, etcd
        if last is not None and (last.answering, last.fault) != (etcd.answering, etcd.fault):
            # The member may have restarted with different certificates, so check them again.
            self._certificates_due = 0.0
        if last is None or (last.answering, last.leader_id, last.term) != (etcd.answering, etcd.leader_id, etcd.term):
            self._on_change(etcd)

    def _open(self) -> Etcd3Client:
        """Create an etcd3 client without connecting yet. Raises `_ProbeSetupError`."""
        etcd_config = self._config
        if (etcd_config.cert_file or etcd_config.key_file) and not etcd_config.ca_file:
            raise _ProbeSetupError(
                "etcd.cert_file and etcd.key_file need etcd.ca_file: without it etcd3 does not use TLS"
            )
        if bool(etcd_config.cert_file) != bool(etcd_config.key_file):
            raise _ProbeSetupError("etcd.cert_file and etcd.key_file: set both or neither")
        with ExitStack() as files:
            pem_paths: dict[str, str | None] = {}
            for key in ("ca_file", "cert_file", "key_file"):
                path = getattr(etcd_config, key)
                try:
                    pem_paths[key] = files.enter_context(tls.pem(path)) if path else None
                except UnusableFile as error:
                    raise _ProbeSetupError(f"etcd.{key}: {path} {error}") from None
            first_import = "etcd3" not in sys.modules
            if problem := import_error():
                raise _ProbeSetupError(problem)
            import etcd3

            if first_import:
                memory.freeze_objects()
            host, _, port = etcd_config.endpoint.rpartition(":")
            return etcd3.client(
                host,
                port,
                ca_cert=pem_paths["ca_file"],
                cert_cert=pem_paths["cert_file"],
                cert_key=pem_paths["key_file"],
                timeout=etcd_config.timeout_s,
                grpc_options=_CHANNEL_OPTIONS,
            )

    def _close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None

    def _authenticate(self, client: Etcd3Client) -> str:
        """Fetch an auth token if the client has none. Return an error message, or "" on success.

        etcd3's constructor can log in too, but etcd needs a quorum to issue a token. Without a quorum, the constructor
        would fail and leave us with no client. Logging in separately keeps the client usable, because etcd answers most
        requests without a token.
        """
        etcd_config = self._config
        if not etcd_config.username or client.metadata is not None:
            return ""
        import grpc
        from etcd3 import etcdrpc

        try:
            password = settings.read_line(Path(etcd_config.password_file)) if etcd_config.password_file else ""
        except settings.ConfigError as error:
            raise _ProbeSetupError(f"etcd.password_file: {error}") from None
        request = etcdrpc.AuthenticateRequest(name=etcd_config.username, password=password)
        try:
            token = etcdrpc.AuthStub(client.channel).Authenticate(request, etcd_config.timeout_s).token
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.FAILED_PRECONDITION:
                # etcd answered "authentication is not enabled", so no token is needed.
                return ""
            return f"queried without etcd.username {etcd_config.username!r}: {self._describe_error(error)}"
        client.metadata = (("token", token),)
        return ""

    def _status(self, client: Etcd3Client) -> tuple[Etcd, str]:
        """Return the member's status, and an error message if etcd denied the request.

        A member that denies the request still counts as answering. The returned alarms are etcd's own notices.
        """
        # Use the gRPC stub, because client.status() drops the member's own ID, the applied index and the learner flag.
        import grpc
        from etcd3 import etcdrpc
        from google.protobuf.unknown_fields import UnknownFieldSet

        try:
            status = client.maintenancestub.Status(
                etcdrpc.StatusRequest(), self._config.timeout_s, metadata=client.metadata
            )
        except grpc.RpcError as error:
            if error.code() not in _auth_error_codes():
                raise
            if error.code() is not grpc.StatusCode.PERMISSION_DENIED:
                client.metadata = None
            remedy = "set etcd.username; etcd 3.4.42, 3.5.28 to 3.5.31 and 3.6.0 to 3.6.11 require root"
            return Etcd(answering=True), f"the status request was refused: {self._describe_error(error)}: {remedy}"
        errors = [field.data for field in UnknownFieldSet(status) if field.field_number == _STATUS_ERRORS]
        etcd = Etcd(
            answering=True,
            version=status.version,
            cluster_id=f"{status.header.cluster_id:x}",
            member_id=f"{status.header.member_id:x}",
            leader_id=f"{status.leader:x}" if status.leader else "",
            term=status.raftTerm,
            raft_index=status.raftIndex,
            applied_index=_unknown_integer(status, _STATUS_APPLIED_INDEX),
            db_bytes=status.dbSize,
            # A negative quota turns the limit off. It arrives as a huge unsigned number, so cap the value.
            quota_bytes=min(_unknown_integer(status, _STATUS_QUOTA) or 0, sys.maxsize) or None,
            learner=bool(_unknown_integer(status, _STATUS_IS_LEARNER)),
            # etcd lists one error for a missing leader, and then one for each alarm.
            alarms=tuple(sorted(each.decode(errors="replace").strip() for each in errors[not status.leader :])),
        )
        return etcd, ""

    def _alarms(
        self, client: Etcd3Client, notices: tuple[str, ...], members: Sequence[EtcdMember], *, has_quorum: bool
    ) -> tuple[str, ...]:
        """Return the alarms behind the status's `notices`, such as "NOSPACE on pi-1", or "CORRUPT" for the cluster.

        The Alarm RPC needs a quorum and adds an entry to the Raft log, so it is sent only when the notices change.
        Until etcd answers it, each notice is quoted as it is.
        """
        import grpc
        from etcd3 import etcdrpc

        if notices and notices != self._alarm_notices and has_quorum:
            with suppress(grpc.RpcError):
                request = etcdrpc.AlarmRequest(action=etcdrpc.AlarmRequest.GET)
                listed = client.maintenancestub.Alarm(request, self._config.timeout_s, metadata=client.metadata).alarms
                # The counts differ if an alarm was raised or disarmed since the status.
                if len(listed) == len(notices):
                    kinds = {number: name for name, number in etcdrpc.AlarmType.items()}
                    self._alarm_list = [(kinds.get(each.alarm, "unknown"), f"{each.memberID:x}") for each in listed]
                    self._alarm_notices = notices
        if notices != self._alarm_notices:
            return tuple(f'"{notice[:_REASON_LENGTH]}"' for notice in notices)
        names = {member.id: member.name for member in members}
        alarms = (kind if key == "0" else f"{kind} on {names.get(key) or key}" for kind, key in self._alarm_list)
        return tuple(sorted(alarms))

    def _members(self, client: Etcd3Client) -> tuple[EtcdMember, ...]:
        from etcd3 import etcdrpc

        answer = client.clusterstub.MemberList(
            etcdrpc.MemberListRequest(), self._config.timeout_s, metadata=client.metadata
        )
        return tuple(
            EtcdMember(
                id=f"{member.ID:x}",
                name=member.name,
                peer_urls=tuple(member.peerURLs),
                learner=bool(_unknown_integer(member, _MEMBER_IS_LEARNER)),
            )
            for member in answer.members
        )

    def _with_paths(self, members: Iterable[EtcdMember], before: Iterable[EtcdMember]) -> tuple[EtcdMember, ...]:
        """Return the members, with `path` set for each member that this node can reach over one path only.

        etcd's traffic to such a member cannot fail over. While a path's interface is missing, the path cannot be
        determined, and the member keeps its `path` from `before`.
        """
        previous_paths = {(member.id, member.peer_urls): member.path for member in before}
        return tuple(
            msgspec.structs.replace(
                member,
                path=next(filter(None, (self._only_path(_host(url)) for url in member.peer_urls)), "")
                or previous_paths.get((member.id, member.peer_urls), ""),
            )
            for member in members
        )

    def _read(self, client: Etcd3Client) -> tuple[float | None, str]:
        """Perform a linearizable read. Return (latency, "") on success, or (None, error message).

        A denied read counts as a success, because it still proves that there is a quorum. etcd contacts the quorum
        before it checks permissions (see Range in server/v3_server.go).
        """
        import grpc

        started = time.monotonic()
        try:
            client.get_response(READ_KEY)
        except Exception as error:
            refusal = _rpc_error(error)
            code = refusal.code() if refusal is not None else None
            if code not in _auth_error_codes():
                if self._reads_failing_since is None:
                    self._reads_failing_since = started
                return None, self._describe_error(error)
            if code is not grpc.StatusCode.PERMISSION_DENIED:
                # The token has expired, or etcd has restarted since it issued the token. Fetch a new token at the next
                # probe.
                client.metadata = None
        self._reads_failing_since = None
        return time.monotonic() - started, ""

    def _describe_error(self, error: Exception) -> str:
        """Return a readable error message that names the affected endpoint or file."""
        endpoint = self._config.endpoint
        if isinstance(error, _ProbeSetupError):
            return str(error)[:_REASON_LENGTH]
        rpc = _rpc_error(error)
        if rpc is None:
            return f"{endpoint}: {type(error).__name__}: {error}"[:_REASON_LENGTH]
        details, fault = _details(rpc), _classify_error(rpc)
        if fault is _RpcFault.TIMEOUT:
            return f"no answer from {endpoint} in {self._config.timeout_s:g} s"
        if fault is _RpcFault.REFUSED:
            return f"{endpoint} refused the connection"
        if fault is _RpcFault.CERTIFICATE:
            return f"{endpoint}: its certificate is not signed by etcd.ca_file, has expired, or is for another host"
        if fault is _RpcFault.CLOSED:
            if self._latest is not None and self._latest[1].answering:
                return f"{endpoint} closed the connection"
            if not self._config.ca_file:
                return f"{endpoint} closed the connection: does it require TLS (etcd.ca_file)?"
            cause = details.rpartition("last error: ")[2]
            return f"{endpoint}: TLS failed: does it use TLS, and trust etcd.cert_file? ({cause})"[:_REASON_LENGTH]
        return f"{endpoint}: {details}"[:_REASON_LENGTH]


def needs_service_address(members: Sequence[EtcdMember], own_id: str, addresses: Sequence[str]) -> bool:
    """Return whether this member's peer certificate must be valid for one of the node's service addresses.

    This can be necessary even if the member listens on a different address, in two cases:

    - This member connects to other members from a service address. etcd checks the source address against the
      certificate.
    - Some member's address is reachable over one path only. To survive a failover, the members must be reconfigured to
      use service addresses.

    Neither case applies to members that communicate over a LAN.
    """
    if len(members) > 1 and any(member.path for member in members):
        return True
    others = (_host(url) for member in members if member.id != own_id for url in member.peer_urls)
    return any(_source_address(host) in addresses for host in others)


def _source_address(host: str) -> str:
    """Return the source address that the kernel would use to reach `host`.

    Return "" if `host` is a DNS name, or if there is no route.
    """
    try:
        family = socket.AF_INET6 if ip_address(host).version == 6 else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as udp:
            # Connecting a UDP socket chooses the route and sends nothing.
            udp.connect((host, 9))
            return str(udp.getsockname()[0])
    except (OSError, ValueError):
        return ""


def _host(url: str) -> str:
    """Return the host of a URL such as "https://10.99.0.1:2380"."""
    return url.partition("//")[2].rpartition(":")[0].strip("[]")


def _classify_error(error: BaseException) -> _RpcFault:
    """Classify an RPC error. grpc uses one code for all connection failures, so this inspects the details text."""
    rpc = _rpc_error(error)
    details = _details(rpc) if rpc is not None else ""
    if rpc is not None and rpc.code().name == "DEADLINE_EXCEEDED":
        return _RpcFault.TIMEOUT
    if "Connection refused" in details:
        return _RpcFault.REFUSED
    if "CERTIFICATE_VERIFY_FAILED" in details:
        return _RpcFault.CERTIFICATE
    if any(marker in details for marker in ("Socket closed", "Connection reset", "TSI_", "handshake")):
        return _RpcFault.CLOSED
    return _RpcFault.OTHER


def _details(rpc: Any) -> str:
    return str(rpc.details() or rpc.code().name).removeprefix("etcdserver: ")


def _auth_error_codes() -> tuple[Any, ...]:
    """Return the gRPC codes for a rejected user: no permission, an invalid or expired token, and a missing token."""
    from grpc import StatusCode

    return StatusCode.PERMISSION_DENIED, StatusCode.UNAUTHENTICATED, StatusCode.INVALID_ARGUMENT


def _needs_attention(certificate: Certificate) -> bool:
    return bool(certificate.missing) or (certificate.expires_s or 0.0) < certificates.EXPIRES_SOON_S


def _aged(certificate: Certificate, seconds: float) -> Certificate:
    """Return the certificate with its remaining lifetime reduced by `seconds`."""
    if certificate.expires_s is None:
        return certificate
    return msgspec.structs.replace(certificate, expires_s=certificate.expires_s - seconds)


def _rpc_error(error: BaseException | None) -> Any:
    """Return the underlying grpc error, or None. etcd3 wraps some errors and drops their details."""
    import grpc

    while error is not None and not isinstance(error, grpc.RpcError):
        error = error.__context__
    return error


def _unknown_integer(message: Any, number: int) -> int | None:
    """Return an integer field that the protobuf message's class does not define, or None if it is absent.

    proto3 omits fields that are zero or false.
    """
    from google.protobuf.unknown_fields import UnknownFieldSet

    for field in UnknownFieldSet(message):
        if field.field_number == number and isinstance(field.data, int):
            return field.data
    return None
