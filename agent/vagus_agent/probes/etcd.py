"""The node's own etcd member, asked by etcd3 in a thread of its own.

etcd3 is synchronous and brings grpc (~18 MB): both are imported by the thread, so a node without etcd never has them.
Every RPC has a deadline, and nobody waits for the thread: `latest` only picks up what it left last.

`answering` means that the member's Status RPC came back, which needs no quorum; a linearizable read needs one: see
`read_s`. Ids are hex, as etcdctl prints them; `leader_id` is "" while there is no leader. With `answering`, `reason`
names what could not be asked: a refused user, a member list that needs more rights. A member that refuses its status to
this user answers too: `term` is None then, and the read says whether there is a quorum.
"""

from __future__ import annotations

import logging
import os
import re
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from enum import Enum, auto
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from vagus_agent import config
from vagus_agent.probes import etcd_settings, etcd_timers
from vagus_agent.probes.certificates import reported
from vagus_protocol.messages import Certificate, Etcd, EtcdMember
from vagus_runtime import certificates, extras, memory, settings, tls
from vagus_runtime.text import Unusable

if TYPE_CHECKING:
    from etcd3 import Etcd3Client

log = logging.getLogger(__name__)

# An absent key that nobody uses: reading it costs etcd one read index and no data.
READ_KEY: Final = b"\0vagus"
# Fields that etcd sends and etcd3 0.12's generated messages lack; protobuf keeps them as unknown fields.
# Source: etcd's api/etcdserverpb/rpc.proto, StatusResponse and Member.
_STATUS_APPLIED_INDEX: Final = 7
_STATUS_ERRORS: Final = 8
_STATUS_IS_LEARNER: Final = 10
# Sent by etcd 3.6 and later.
_STATUS_QUOTA: Final = 12
_MEMBER_IS_LEARNER: Final = 5
# As the status has an alarm among its errors: the text of an AlarmMember. Asking for the list of alarms would make an
# entry in every member's log, each time.
_ALARM: Final = re.compile(rb"memberID:(\d+) alarm:(\w+)")
_CHANNEL: Final = (
    # No proxy stands between a node and its own member, whatever the environment says.
    ("grpc.enable_http_proxy", 0),
    # Else a new channel may get the dead connection of the last one.
    ("grpc.use_local_subchannel_pool", 1),
    # grpc's own backoff grows to 2 minutes; a member that is back must be seen at the next probe.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    # Despite its name, the time allowed for connecting. Our own deadline must come first: a member that started without
    # a quorum accepts connections and says nothing, and that is "no answer", not a fault of the probe.
    ("grpc.min_reconnect_backoff_ms", 600_000),
)
_REASON_LENGTH: Final = 300
# Members are asked for with each so many probes, and at once when the status gives a reason to: an RPC wakes grpc's
# threads some ten times, and they change by hand.
_THOROUGH_EVERY: Final = 5
# A read is a round among all members, and the leader's proves the quorum for all. So a follower reads only with each so
# many probes, unless anything was in doubt within so many.
_READ_EVERY, _DOUBT_PROBES = 5, 15
# While something is wrong with a certificate, or one could not be read, a person may be working on it.
_CERTIFICATES_AGAIN_S: Final = 60.0


class _Unusable(Exception):
    """The probe cannot even ask; the text says why, and what to do."""


class _Fault(Enum):
    """How an RPC failed."""

    LATE = auto()
    REFUSED = auto()
    CERTIFICATE = auto()
    CLOSED = auto()
    # etcd's own word
    TOLD = auto()


def unimportable() -> str:
    """Why this installation cannot ask any member, and what to do; "" when it can."""
    try:
        import etcd3  # noqa: F401
    except Exception as error:
        # Not only ImportError: with protobuf 4 or later its generated modules raise a TypeError, of many lines.
        return f"etcd3 cannot be imported ({str(error).partition(chr(10))[0][:80]}); {extras.remedy('etcd')}"
    return ""


class EtcdProbe:
    """`on_change` is called in the probe's thread when `answering`, the leader or the term changed. `addresses`: the
    node's service addresses, which its peer certificate must name; `only_path`: see `net/facts.py`."""

    def __init__(
        self,
        etcd: config.Etcd,
        on_change: Callable[[Etcd], None] = lambda _: None,
        addresses: Sequence[str] = (),
        only_path: Callable[[str], str] = lambda _: "",
    ) -> None:
        self._config = etcd
        self._on_change = on_change
        self._addresses = addresses
        self._only_path = only_path
        # host:port, or "" for our own → when they were read, and the certificates
        self._certificates: dict[str, tuple[float, list[Certificate]]] = {}
        self._certificates_due = 0.0
        # where its peers dial it, as the member told last; None: it has not yet
        self._peers: tuple[str, ...] | None = None
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="etcd-probe", daemon=True)
        # Replaced whole, never changed: a reader sees the old observation or the new one.
        self._latest: tuple[float, Etcd] | None = None
        self._client: Etcd3Client | None = None
        self._until_thorough = 0
        # Set by the owner: to how many other members this node has a working path and a connection that moves.
        self.reached = 0
        self._calm_probes = 0
        # as its command line has them; None: it may have been started anew
        self._timers: tuple[float | None, float | None] | None = None
        self._quota_bytes: int | None = None
        # When the first of the reads that have failed in a row began.
        self._reads_failing_since: float | None = None
        # The latest member list, and this member's id in it.
        self._membership: tuple[Sequence[EtcdMember], str] = (), ""
        # why members could not be asked for, in words
        self._refusal = ""
        # whether the endpoint is a member's: its silence tells something only then
        self._answered = False

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Ends the thread and the RPC in flight; returns within a second."""
        self._stop.set()
        if self._client is not None:
            self._client.close()
        if self._thread.is_alive():
            self._thread.join(1.0)

    def look(self) -> Etcd:
        """One observation, in the caller's thread, which waits for it."""
        self._probe()
        self._close()
        assert self._latest is not None
        return self._latest[1]

    def latest(self, now: float) -> Etcd | None:
        """The newest observation, with its age at `now` (time.monotonic); None before the first. Never blocks."""
        latest = self._latest
        if latest is None:
            return None
        at, etcd = latest
        return msgspec.structs.replace(etcd, age_s=max(0.0, now - at))

    def _run(self) -> None:
        # grpc prints handshake errors to stderr; ours stand in `reason`.
        os.environ.setdefault("GRPC_VERBOSITY", "NONE")
        # Its newer way to wait wakes four threads of its own seventeen times an RPC; the older one wakes the caller six
        # times.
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
        """One observation, in two steps: the status at once, then what may take its whole deadline without quorum."""
        try:
            client = self._client = self._client or self._open()
            trouble = self._authenticate(client)
            status, refusal = self._status(client)
        except Exception as error:
            # A new channel at the next probe also reads renewed certificates, and leaves a dead TCP connection.
            self._close()
            self._timers = self._reads_failing_since = None
            fault = None if isinstance(error, _Unusable) else _fault(error)
            absence = "unasked"
            if fault in (_Fault.LATE, _Fault.REFUSED):
                absence = "gone" if self._answered else "never"
            if not self._stop.is_set():
                how = {_Fault.LATE: "late", _Fault.REFUSED: "refused"}.get(fault, "") if fault is not None else ""
                silent = Etcd(answering=False, reason=self._words(error), absence=absence, fault=how)
                self._publish(silent)
                if fault is not _Fault.REFUSED:
                    # An expired certificate may be why.
                    self._look_at_certificates()
                    self._publish(silent)
            return
        self._answered = True
        last = self._latest[1] if self._latest is not None else Etcd(answering=False)
        untried = last.read_s is None and not last.read_error
        self._publish(
            msgspec.structs.replace(
                status,
                alarms=_named(status.alarms, last.members),
                members=last.members,
                read_s=last.read_s,
                read_error="not tried yet" if untried else last.read_error,
            )
        )
        members = last.members
        self._until_thorough -= 1
        elected = (last.leader_id, last.term) != (status.leader_id, status.term)
        if elected or not members or self._until_thorough <= 0:
            try:
                members = self._placed(self._members(client), members)
                self._until_thorough = _THOROUGH_EVERY
                self._refusal = ""
            except Exception as error:
                self._refusal = f"members: {self._words(error)}"
        if self._timers is None:
            name = next((member.name for member in members if member.id == status.member_id), "")
            self._timers = etcd_timers.read(member=name)
            self._quota_bytes = etcd_settings.find(name).get(etcd_settings.QUOTA_BYTES)
        trouble = refusal or trouble or self._refusal
        follows = status.leader_id not in ("", status.member_id) and not elected
        calm = follows and last.read_s is not None and self.reached >= len(members) - 1 > 0
        self._calm_probes = self._calm_probes + 1 if calm else 0
        skips = self._calm_probes > _DOUBT_PROBES and self._calm_probes % _READ_EVERY
        read_s, read_error = (last.read_s, "") if skips else self._read(client)
        if members:
            if self._membership != (members, status.member_id):
                self._membership, self._certificates_due = (members, status.member_id), 0.0
            urls = [url for member in members if member.id == status.member_id for url in member.peer_urls]
            self._peers = tuple(url.removeprefix("https://") for url in urls if url.startswith("https://"))
            self._look_at_certificates()
        if not self._stop.is_set():
            self._publish(
                msgspec.structs.replace(
                    status,
                    alarms=_named(status.alarms, members),
                    members=members,
                    read_s=read_s,
                    read_error=read_error,
                    reason=trouble[:_REASON_LENGTH],
                )
            )

    def _look_at_certificates(self) -> None:
        """Once an hour: what the member shows its clients and its peers, and what we show it."""
        now, settings = time.monotonic(), self._config
        if now < self._certificates_due or not (settings.ca_file or self._peers):
            return
        known, peers, complete = self._certificates, self._peers or (), self._peers is not None
        self._certificates = {"": (now, [reported(each) for each in certificates.of_client(settings)])}
        for where in dict.fromkeys((*[settings.endpoint] * bool(settings.ca_file), *peers)):
            host, _, port = where.partition("/")[0].rpartition(":")
            host = host.strip("[]")
            wanted = self._named_by(host) if where in peers else ()
            found = certificates.of_server(host, int(port), settings, settings.timeout_s) if port.isdecimal() else []
            complete = complete and bool(found)
            if found:
                self._certificates[where] = time.monotonic(), [reported(each, host, wanted) for each in found]
            elif where in known:
                self._certificates[where] = known[where]
        well = complete and not any(map(_needs_attention, self._known_certificates(now)))
        self._certificates_due = now + (certificates.CHECK_EVERY_S if well else _CERTIFICATES_AGAIN_S)

    def _known_certificates(self, now: float) -> tuple[Certificate, ...]:
        """The member's own; its CA and ours only when they need attention, which keeps reports short."""
        aged = (_aged(each, now - at) for at, found in self._certificates.values() for each in found)
        kept = {(each.role, each.where): each for each in aged if each.role == "server" or _needs_attention(each)}
        return tuple(kept.values())

    def _named_by(self, host: str) -> Sequence[str]:
        """Return the service addresses of which the certificate at the peer address `host` must name one."""
        try:
            dialled = ip_address(host)
        except ValueError:
            return self._addresses
        same = [each for each in self._addresses if ip_address(each) == dialled]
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
            # A restart brings other certificates.
            self._certificates_due = 0.0
        if last is None or (last.answering, last.leader_id, last.term) != (etcd.answering, etcd.leader_id, etcd.term):
            self._on_change(etcd)

    def _open(self) -> Etcd3Client:
        """A client; no connection is made yet. Raises `_Unusable`."""
        its = self._config
        if (its.cert_file or its.key_file) and not its.ca_file:
            raise _Unusable("etcd.cert_file and etcd.key_file need etcd.ca_file: without it etcd3 does not use TLS")
        if bool(its.cert_file) != bool(its.key_file):
            raise _Unusable("etcd.cert_file and etcd.key_file: set both or neither")
        with ExitStack() as files:
            named: dict[str, str | None] = {}
            for key in ("ca_file", "cert_file", "key_file"):
                path = getattr(its, key)
                try:
                    named[key] = files.enter_context(tls.pem(path)) if path else None
                except Unusable as error:
                    raise _Unusable(f"etcd.{key}: {path} {error}") from None
            first = "etcd3" not in sys.modules
            if trouble := unimportable():
                raise _Unusable(trouble)
            import etcd3

            if first:
                memory.settle()
            host, _, port = its.endpoint.rpartition(":")
            return etcd3.client(
                host,
                port,
                ca_cert=named["ca_file"],
                cert_cert=named["cert_file"],
                cert_key=named["key_file"],
                timeout=its.timeout_s,
                grpc_options=_CHANNEL,
            )

    def _close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None

    def _authenticate(self, client: Etcd3Client) -> str:
        """Gets a token unless there is one; what went wrong, in words. etcd answers most questions without it.

        Done here because etcd3's constructor fails whole without quorum, which a new token needs.
        """
        its = self._config
        if not its.username or client.metadata is not None:
            return ""
        import grpc
        from etcd3 import etcdrpc

        try:
            password = settings.read_line(Path(its.password_file)) if its.password_file else ""
        except settings.ConfigError as error:
            raise _Unusable(f"etcd.password_file: {error}") from None
        request = etcdrpc.AuthenticateRequest(name=its.username, password=password)
        try:
            token = etcdrpc.AuthStub(client.channel).Authenticate(request, its.timeout_s).token
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.FAILED_PRECONDITION:
                # "authentication is not enabled": the user is not needed.
                return ""
            return f"queried without etcd.username {its.username!r}: {self._words(error)}"
        client.metadata = (("token", token),)
        return ""

    def _status(self, client: Etcd3Client) -> tuple[Etcd, str]:
        """The status, alarms by the member's id; and why it was refused, in words: the member answers all the same."""
        # The stub, not client.status(): that one drops the member's own id, the applied index and the learner flag.
        import grpc
        from etcd3 import etcdrpc

        try:
            status = client.maintenancestub.Status(
                etcdrpc.StatusRequest(), self._config.timeout_s, metadata=client.metadata
            )
        except grpc.RpcError as error:
            if error.code() not in _refusals():
                raise
            if error.code() is not grpc.StatusCode.PERMISSION_DENIED:
                client.metadata = None
            remedy = "set etcd.username; etcd 3.4.42, 3.5.28 to 3.5.31 and 3.6.0 to 3.6.11 require root"
            return Etcd(answering=True), f"the status request was refused: {self._words(error)}: {remedy}"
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
            # A negative quota, which turns the limit off, arrives as an unsigned number.
            quota_bytes=min(_unknown_integer(status, _STATUS_QUOTA) or 0, sys.maxsize) or None,
            learner=bool(_unknown_integer(status, _STATUS_IS_LEARNER)),
            alarms=tuple(
                f"{kind.decode()} on {int(member):x}"
                for field in status.UnknownFields()
                if field.field_number == _STATUS_ERRORS
                for member, kind in _ALARM.findall(field.data)
            ),
        )
        return etcd, ""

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

    def _placed(self, members: Iterable[EtcdMember], before: Iterable[EtcdMember]) -> tuple[EtcdMember, ...]:
        """With the path of each. That stays while the path's interface is away."""
        known = {(member.id, member.peer_urls): member.path for member in before}
        return tuple(
            msgspec.structs.replace(
                member,
                path=next(filter(None, (self._only_path(_host(url)) for url in member.peer_urls)), "")
                or known.get((member.id, member.peer_urls), ""),
            )
            for member in members
        )

    def _read(self, client: Etcd3Client) -> tuple[float | None, str]:
        """(latency, "") of a linearizable read, or (None, why it failed).

        etcd asks the quorum before it looks at the user (Range in etcd's server/v3_server.go): a refusal is an answer.
        """
        import grpc

        started = time.monotonic()
        try:
            client.get_response(READ_KEY)
        except Exception as error:
            refusal = _rpc_error(error)
            code = refusal.code() if refusal is not None else None
            if code not in _refusals():
                if self._reads_failing_since is None:
                    self._reads_failing_since = started
                return None, self._words(error)
            if code is not grpc.StatusCode.PERMISSION_DENIED:
                # The token is too old, or from before a restart: get another at the next probe.
                client.metadata = None
        self._reads_failing_since = None
        return time.monotonic() - started, ""

    def _words(self, error: Exception) -> str:
        """What happened, with the endpoint or file it happened to."""
        endpoint = self._config.endpoint
        if isinstance(error, _Unusable):
            return str(error)[:_REASON_LENGTH]
        rpc = _rpc_error(error)
        if rpc is None:
            return f"{endpoint}: {type(error).__name__}: {error}"[:_REASON_LENGTH]
        details, fault = _details(rpc), _fault(rpc)
        if fault is _Fault.LATE:
            return f"no answer from {endpoint} in {self._config.timeout_s:g} s"
        if fault is _Fault.REFUSED:
            return f"{endpoint} refused the connection"
        if fault is _Fault.CERTIFICATE:
            return f"{endpoint}: its certificate is not signed by etcd.ca_file, has expired, or is for another host"
        if fault is _Fault.CLOSED:
            if self._latest is not None and self._latest[1].answering:
                return f"{endpoint} closed the connection"
            if not self._config.ca_file:
                return f"{endpoint} closed the connection: does it require TLS (etcd.ca_file)?"
            cause = details.rpartition("last error: ")[2]
            return f"{endpoint}: TLS failed: does it use TLS, and trust etcd.cert_file? ({cause})"[:_REASON_LENGTH]
        return f"{endpoint}: {details}"[:_REASON_LENGTH]


def needs_service_address(members: Sequence[EtcdMember], own_id: str, addresses: Sequence[str]) -> bool:
    """Return whether a member that listens on another address needs a service address in its peer certificate.

    It does if it dials a peer from that address, because etcd checks the source address against the certificate. It
    also does if the members have to move to their service addresses. Members that talk over a LAN need neither.
    """
    if len(members) > 1 and any(member.path for member in members):
        return True
    others = (_host(url) for member in members if member.id != own_id for url in member.peer_urls)
    return any(_source_address(host) in addresses for host in others)


def _source_address(host: str) -> str:
    """Return the address from which the kernel would reach `host`; "" for a name, or if there is no route."""
    try:
        family = socket.AF_INET6 if ip_address(host).version == 6 else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as udp:
            # Connecting a UDP socket chooses the route and sends nothing.
            udp.connect((host, 9))
            return str(udp.getsockname()[0])
    except (OSError, ValueError):
        return ""


def _host(url: str) -> str:
    """Of "https://10.99.0.1:2380"."""
    return url.partition("//")[2].rpartition(":")[0].strip("[]")


def _fault(error: BaseException) -> _Fault:
    """grpc has one code for all that keeps it from a server, and names what it was in the details only."""
    rpc = _rpc_error(error)
    details = _details(rpc) if rpc is not None else ""
    if rpc is not None and rpc.code().name == "DEADLINE_EXCEEDED":
        return _Fault.LATE
    if "Connection refused" in details:
        return _Fault.REFUSED
    if "CERTIFICATE_VERIFY_FAILED" in details:
        return _Fault.CERTIFICATE
    if any(sign in details for sign in ("Socket closed", "Connection reset", "TSI_", "handshake")):
        return _Fault.CLOSED
    return _Fault.TOLD


def _details(rpc: Any) -> str:
    return str(rpc.details() or rpc.code().name).removeprefix("etcdserver: ")


def _refusals() -> tuple[Any, ...]:
    """How etcd refuses a user: it may not ask; its token is unknown or over; there is none."""
    from grpc import StatusCode

    return StatusCode.PERMISSION_DENIED, StatusCode.UNAUTHENTICATED, StatusCode.INVALID_ARGUMENT


def _named(alarms: Sequence[str], members: Sequence[EtcdMember]) -> tuple[str, ...]:
    """Alarms of the whole cluster, by the names of its members: "NOSPACE on pi-1"."""
    names = {member.id: member.name for member in members}
    told = (alarm.rpartition(" ") for alarm in alarms)
    return tuple(sorted(f"{kind} {names.get(member) or member}" for kind, _, member in told))


def _needs_attention(certificate: Certificate) -> bool:
    return bool(certificate.missing) or (certificate.expires_s or 0.0) < certificates.SOON_S


def _aged(certificate: Certificate, seconds: float) -> Certificate:
    """As it is so much later."""
    if certificate.expires_s is None:
        return certificate
    return msgspec.structs.replace(certificate, expires_s=certificate.expires_s - seconds)


def _rpc_error(error: BaseException | None) -> Any:
    """grpc's own error: etcd3 raises its own kind in the place of some, without their details."""
    import grpc

    while error is not None and not isinstance(error, grpc.RpcError):
        error = error.__context__
    return error


def _unknown_integer(message: Any, number: int) -> int | None:
    """Field `number` of a protobuf message whose class does not know it. proto3 leaves out a zero and a false."""
    for field in message.UnknownFields():
        if field.field_number == number and isinstance(field.data, int):
            return field.data
    return None
