"""Creates and revokes shared join lines, and answers the machines that run them. See `shared_lines.py` for the rules.

All methods run in the event loop without waiting in between, so machines that boot together are served one by one.
"""

from __future__ import annotations

import math
import secrets
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from time import monotonic
from typing import Annotated, Final

from msgspec import Meta
from msgspec.structs import replace

from vagus_controller.config import Config
from vagus_controller.core.fleet.facts import JoinRecord
from vagus_controller.history.database import START_TIMEOUT_S
from vagus_controller.joining import registry, shared_lines
from vagus_controller.joining.joiner import Claim, FleetHooks, Joiner, refusal_script
from vagus_controller.joining.kinds import NodeKind
from vagus_controller.joining.layouts import LineLayout
from vagus_controller.joining.progress import JoinProgress
from vagus_controller.joining.registry import RegistryEntry
from vagus_controller.joining.shared_lines import Applicant, LinePlace, LineRefused, SharedLine, SharedLines
from vagus_controller.models.phrases import count as plural
from vagus_controller.models.records import Refused, Severity
from vagus_controller.models.shared_lines import CreatedLineView, SharedLineView
from vagus_controller.storage.document_store import DocumentStore
from vagus_controller.storage.documents import DocumentFile
from vagus_controller.storage.state_file import DamagedFile
from vagus_controller.storage.tables import Mailbox
from vagus_controller.upgrade import releases
from vagus_protocol import durations
from vagus_protocol.messages import Name
from vagus_protocol.signing import key_id
from vagus_runtime.settings import ConfigError

LINES_FILE: Final = DocumentFile("join-lines.json", SharedLines, "lines", shared_lines.VERSION)
# A refused machine keeps trying, so each kind of refusal is recorded for a line only once in this many seconds.
_REFUSAL_EVENT_S: Final = 3600.0


class SharedClaim(Claim, frozen=True, kw_only=True):
    """What a machine reports about itself when it uses a shared line.

    `host_name` is its name in Tailscale, or its host name. `hardware` is a hash of its serial number, if it has one.
    `node` is the name in its agent.toml, if it has one.
    """

    host_name: Annotated[str, Meta(max_length=255)] = ""
    hardware: Annotated[str, Meta(max_length=64)] = ""
    node: Name | None = None


class SharedJoiner(DocumentStore[SharedLines]):
    """Keeps the shared join lines.

    `audit(who, action, subject, reason)` writes to the ledger, and `event(source, kind, subject, text, severity)` to
    the events. Set `on_joined` to learn the name of each new node.
    """

    FILE = LINES_FILE
    LAYOUT = LineLayout()

    def __init__(
        self,
        config: Config,
        fleet_key: bytes,
        joiner: Joiner,
        hooks: FleetHooks,
        clock: Callable[[], float],
        audit: Callable[[str, str, str, str], object],
        event: Callable[[str, str, str, str, Severity], object],
    ) -> None:
        super().__init__(config.http.accounts, clock)
        self._config = config
        self._key_id = key_id(fleet_key)
        self._joiner = joiner
        self._hooks = hooks
        self._audit = audit
        self._event = event
        self.on_joined: Callable[[str], None] = lambda _: None
        # Called with the name of a node that has joined, and the hash of its serial number.
        self.on_hardware: Callable[[str, str], None] = lambda _node, _hash: None
        self._is_damaged = False
        self._load()
        self._marked: registry.Registry | None = None
        # The result of `records`, after the two values from which it was built.
        self._records: tuple[object, object, Mapping[str, JoinRecord]] = (None, None, {})
        self._refused_at: dict[tuple[str, str], float] = {}

    def _load(self) -> None:
        try:
            self._on_loaded(self._read_within(START_TIMEOUT_S) if self._config.join is not None else SharedLines())
            return
        except ConfigError as error:
            self._is_damaged = isinstance(error, DamagedFile)
            cause = f"{error}, or move it away to end all shared lines" if self._is_damaged else str(error)
        except TimeoutError:
            cause = self.problem
        self.problem = f"{cause}, then restart. Until then shared join lines do not work. Their nodes keep their limits"

    # --- operator requests -------------------------------------------------------------------------------------------

    def lines(self) -> tuple[SharedLineView, ...]:
        self._require_loaded()
        return tuple(
            SharedLineView(
                id=line.id,
                state=shared_lines.state_of(line, self._key_id, self._clock()),
                count=line.count,
                nodes=tuple(place.name for place in line.places),
                site=line.site,
                who=line.who,
                created_at=line.created_at,
                ends_at=line.ends_at,
            )
            for line in self.document.lines
        )

    def create(self, count: int, lifetime_s: float, site: str, *, who: str) -> CreatedLineView:
        join, now = self._joiner.settings, self._clock()
        self._require_loaded()
        if not join.keep_addresses:
            raise Refused(
                "a shared line adds only monitored nodes, and this fleet gives its nodes service addresses, which need "
                "routes. Add each node with `sudo vagusctl nodes add`"
            )
        secret, command = self._joiner.new_line(site)
        line = SharedLine(
            id=secrets.token_hex(4),
            secret=registry.digest(secret),
            count=count,
            created_at=now,
            ends_at=now + lifetime_s,
            address=join.address,
            key_id=self._key_id,
            site=site,
            who=who,
        )
        self._save(shared_lines.with_line(self._without_expired(self.document), line))
        limits = f"{plural(count, 'machine')}, valid for {durations.seconds(lifetime_s)}"
        self._audit(who, "create join line", self._config.name, f"shared line {line.id} for {limits}")
        return CreatedLineView(id=line.id, line=command, count=count, ends_in_s=lifetime_s)

    def revoke(self, line_id: str, *, who: str) -> None:
        self._require_loaded()
        line = {each.id: each for each in self.document.lines}[line_id]
        if not line.is_revoked:
            self._audit(who, "revoke join line", self._config.name, f"shared line {line_id}; its nodes stay")
        self._revoke(shared_lines.with_line(self.document, replace(line, is_revoked=True)))

    @property
    def records(self) -> Mapping[str, JoinRecord]:
        """Return the joiner's records, with the nodes of shared lines marked. The engine asks on every tick."""
        plain = self._joiner.records
        if self._records[0] is not plain or self._records[1] is not self.document:
            known = self._joiner.node_list
            names = shared_lines.node_names(self.document, known) | {
                node.name for node in known.nodes if node.restricted
            }
            if not self.is_loaded:
                names.update(shared_lines.missing_marks(None, known))
            marked = {name: record._replace(is_restricted=name in names) for name, record in plain.items()}
            if not self._joiner.is_loaded:
                for place in (place for line in self.document.lines for place in line.places):
                    marked.setdefault(place.name, JoinRecord(place.addresses, may_fail_over=False, is_restricted=True))
            self._records = plain, self.document, marked
        return self._records[2]

    def exchange(self, mailbox: Mailbox) -> None:
        self._mark_nodes()
        super().exchange(mailbox)

    # --- requests from a joining machine -----------------------------------------------------------------------------

    def has(self, secret: str) -> bool:
        return shared_lines.find(self.document, secret) is not None

    def script(self, secret: str, client: str) -> str:
        """Return the shell script for a shared line. If the line has ended, the script prints the reason and fails."""
        try:
            with self._open(secret, client):
                return self._joiner.build_script(secret, "", NodeKind.MONITORED, ())
        except Refused as refused:
            return refusal_script(refused)

    def release_file(self, secret: str, name: str, client: str) -> Path:
        with self._open(secret, client):
            return releases.release_file(Path(self._joiner.settings.release), name)

    def check(self, secret: str, claim: SharedClaim, client: str) -> str:
        """Raise `Refused` if the machine cannot join. Return the name of the node that it already is, or ""."""
        with self._open(secret, client) as line:
            if place := self._find_place(line, claim):
                return place.name
            self._pick_addresses(claim)
            return ""

    def claim(self, secret: str, claim: SharedClaim, client: str) -> bytes:
        """Let a machine join, and return its /etc/vagus files as a tar archive."""
        with self._open(secret, client) as line:
            place = self._find_place(line, claim) or self._take_place(line, claim)
            entry = self._joiner.node_list.find(place.name) or self._register(line, place, client)
            if not place.is_registered:
                self._save(shared_lines.with_place(self.document, line, replace(place, is_registered=True)))
            self.on_hardware(entry.name, claim.hardware)
            return self._joiner.build_files(entry, claim, NodeKind.MONITORED)

    def progress(self, secret: str, node: str, client: str) -> JoinProgress:
        with self._open(secret, client):
            if node not in shared_lines.node_names(self.document, self._joiner.node_list):
                raise Refused("no node with this name has joined with a shared line")
            return self._hooks.progress(node)

    # --- helpers -----------------------------------------------------------------------------------------------------

    @contextmanager
    def _open(self, secret: str, client: str) -> Iterator[SharedLine]:
        """Yield the line unless it has ended. Record every refusal as an event, because nobody watches a first boot."""
        join, line = self._joiner.settings, shared_lines.find(self.document, secret)
        assert line is not None
        try:
            shared_lines.check_open(line, self._key_id, {*join.brokers} - {join.address}, self._clock())
            yield line
        except Refused as refused:
            code = refused.code.value if isinstance(refused, LineRefused) else "refused"
            if monotonic() - self._refused_at.get((line.id, code), -math.inf) >= _REFUSAL_EVENT_S:
                self._refused_at[line.id, code] = monotonic()
                text = f"The machine at {client} could not join with shared line {line.id}: {refused}"
                self._event("controller", f"line-{code}", self._config.name, text, Severity.WARNING)
            raise

    def _find_place(self, line: SharedLine, claim: SharedClaim) -> LinePlace | None:
        applicant = Applicant(_machine_id(claim), claim.tailscale_addresses, claim.node or "")
        return shared_lines.find_place(self.document, line, self._joiner.node_list, applicant)

    def _pick_addresses(self, claim: Claim) -> tuple[str, ...]:
        networks = [str(each) for each in self._joiner.settings.service_networks if claim.ipv6 or each.version == 4]
        return registry.pick_own_addresses(claim.tailscale_addresses, networks, self._used_addresses())

    def _used_addresses(self) -> set[str]:
        entries = self._joiner.node_list.nodes
        return {*self._hooks.addresses(), *(address for each in entries for address in (*each.addresses, *each.inner))}

    def _take_place(self, line: SharedLine, claim: SharedClaim) -> LinePlace:
        known = self._joiner.node_list
        taken = {*self._hooks.names(), *self._joiner.names, *self._config.nodes, *known.removed, *known.changed}
        suffixes = iter(lambda: secrets.token_hex(2), None)
        name = shared_lines.choose_name(claim.host_name, suffixes, self.document, {*taken, self._config.mqtt.username})
        place = LinePlace(
            name=name, machine=_machine_id(claim), addresses=self._pick_addresses(claim), joined_at=self._clock()
        )
        self._save(shared_lines.with_place(self.document, line, place))
        return place

    def _register(self, line: SharedLine, place: LinePlace, client: str) -> RegistryEntry:
        # Check the addresses again, because another node may have got them since an interrupted join.
        networks = [*map(str, self._joiner.settings.service_networks)]
        addresses = registry.pick_own_addresses(place.addresses, networks, self._used_addresses())
        entry = RegistryEntry(
            name=place.name,
            site=line.site,
            who=line.who,
            joined_at=place.joined_at,
            addresses=addresses,
            monitored=True,
            restricted=True,
        )
        self._joiner.register(entry, f"{line.secret} {place.machine}")
        self.on_joined(entry.name)
        used = len({place.name, *(each.name for each in line.places)})
        reason = f"joined from {client} with shared line {line.id}, as machine {used} of {line.count}"
        self._audit(line.who, "add node", entry.name, reason)
        return entry

    def _mark_nodes(self) -> None:
        known = self._joiner.node_list
        if known is not self._marked and self._joiner.is_loaded and (self.is_loaded or self._is_damaged):
            self._marked = known
            if marks := shared_lines.missing_marks(self.document if self.is_loaded else None, known):
                self._joiner.mark_restricted(marks)

    def _without_expired(self, lines: SharedLines) -> SharedLines:
        if not self._joiner.is_loaded:
            return lines
        return shared_lines.without_old_lines(lines, self._joiner.node_list, self._clock())

    def _require_loaded(self) -> None:
        if not self.is_loaded:
            raise Refused(self.problem)


def _machine_id(claim: SharedClaim) -> str:
    return registry.digest(claim.claimant + claim.hardware)
