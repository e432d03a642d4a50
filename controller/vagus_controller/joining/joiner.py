"""Adds and removes nodes while the controller runs.

An operator first requests a join line through the API. A join line is a one-time shell command that contains a secret.
The new machine runs the command and uses the secret to fetch its software, keys and settings. This module handles the
requests of both the operator and the machine.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct
from msgspec.structs import replace

from vagus_controller.config import Config, JoinConfig
from vagus_controller.core.fleet.facts import JoinRecord
from vagus_controller.history import restore_marker
from vagus_controller.history.database import START_TIMEOUT_S
from vagus_controller.joining import (
    endpoints,
    issued_keys,
    key_salts,
    kinds,
    registry,
    registry_file,
    tailnet_only,
)
from vagus_controller.joining.kinds import BackupUse, NodeKind
from vagus_controller.joining.layouts import NodeLayout
from vagus_controller.joining.progress import JoinProgress
from vagus_controller.joining.provision import build_archive, keys_file
from vagus_controller.joining.registry import LINE_LIFETIME_S, JoinLine, RegistryEntry
from vagus_controller.joining.settings import agent_toml, tunnel_port
from vagus_controller.models.records import Refused
from vagus_controller.models.views import AddedView, JoiningView, LineView
from vagus_controller.storage.document_store import DocumentStore
from vagus_controller.storage.state_file import DamagedFile
from vagus_controller.upgrade import releases
from vagus_install import bundle, names
from vagus_protocol.signing import broker_password, key_salt, node_key
from vagus_runtime.settings import ConfigError
from vagus_runtime.text import decode

_PIN: Final = re.compile(r"sha256//[A-Za-z0-9+/]{43}=")
# After each change, write the registry file again after each of these delays, in seconds. systemd watches the file and
# then creates the nodes' broker users. systemd misses a write that happens while the previous write is being handled.
_REWRITE_DELAYS_S: Final = (5.0, 30.0)
# Removing a node restarts the controller before those writes are due. If the controller starts within this many
# seconds of a removal, it repeats the writes. Otherwise the removed node could keep its broker password.
_RECENT_REMOVAL_S: Final = 600.0
# A machine that has fetched its script keeps its place among the nodes that fail over for this many seconds. It is thus
# not refused after it has installed vagus, which takes some minutes on a slow Pi.
_PLACE_HELD_S: Final = 900.0
# The script needs `exec`: in a pipeline, sudo-rs hands the terminal only to the process that it has started itself.
# The daemons' sandbox hides the home folders, so a Python in one of them is of no use.
_SCRIPT: Final = """\
# Makes this machine a node of a vagus fleet. Nothing runs before all of this has arrived.
vagus_join() {{
  for python in python3 /usr/bin/python3 python3.15 python3.14 python3.13 python3.12 python3.11 ""; do
    "$python" -Ic 'import sys; v = sys.version_info[:2]
sys.exit(not (3, 11) <= v <= (3, 15) or sys.base_prefix.startswith(("/home/", "/root/")))' 2>/dev/null && break
  done
  if [ -z "$python" ]; then
    echo "vagus: nothing was changed: this machine has no system-wide Python 3.11 to 3.15. Install one, then run the
same line again. On Debian 12 or 13: sudo apt-get install python3
On Ubuntu 22.04: sudo apt-get install python3.11-venv" >&2
    return 1
  fi
  exec "$python" -I - "$@" <<'END-OF-VAGUS'
{program}
END-OF-VAGUS
}}
vagus_join "$@"
"""


class Claim(Struct, frozen=True, kw_only=True):
    """What a machine reports about itself when it uses its join line.

    `claimant` identifies the machine: it is the SHA-256 of the machine's own key.
    """

    claimant: Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
    tailscale: bool = False
    addresses: tuple[str, ...] = ()
    # The machine's addresses on tailscale0.
    tailscale_addresses: tuple[str, ...] = ()
    flannel_wireguard: bool = False
    ipv6: bool = True
    # The UDP ports that other programs on the machine already use.
    udp_ports: tuple[int, ...] = ()
    # The SHA-256 of the node key that the machine has now, in hex digits; "" if it has none.
    key_hash: Annotated[str, Meta(pattern="^[0-9a-f]{0,64}$")] = ""


class FleetHooks(NamedTuple):
    """Callbacks that return all node names, the addresses in use, a joining node's progress, and the backup's use."""

    names: Callable[[], Collection[str]]
    addresses: Callable[[], Collection[str]]
    progress: Callable[[str], JoinProgress]
    backup_use: Callable[[str], BackupUse] = lambda _: BackupUse()


class Joiner(DocumentStore[registry.Registry]):
    """Creates join lines, answers the machines that run them, and keeps the registry of joined nodes.

    `audit(who, action, node, reason)` writes to the ledger (the audit log). If the settings have no [join] table, every
    request is refused.
    """

    FILE = registry_file.FILE
    LAYOUT = NodeLayout()

    def __init__(
        self,
        config: Config,
        fleet_key: bytes,
        hooks: FleetHooks,
        clock: Callable[[], float],
        audit: Callable[[str, str, str, str], object],
    ) -> None:
        super().__init__(config.http.accounts, clock)
        self._config = config
        self._fleet_key = fleet_key
        self._hooks = hooks
        self._audit = audit
        self._directory = config.http.accounts
        try:
            loaded = self._read_within(START_TIMEOUT_S) if config.join is not None else registry.Registry()
            self._on_loaded(self._with_usable_endpoints(loaded))
        except (ConfigError, TimeoutError) as error:
            if isinstance(error, DamagedFile):
                self.document = self._with_usable_endpoints(registry_file.intact_nodes(error.remains))
            self.problem = f"{str(error) or self.problem}, then restart. Until then no node can be added or removed"
        recent_ms = (clock() - _RECENT_REMOVAL_S) * 1000
        self._changed = any(self.document.changed.get(name, 0) > recent_ms for name in self.document.removed)
        self._rewrite_at: list[float] = []
        # The names of the nodes that other controllers have added and removed, until `pop_adopted` returns them.
        self._adopted: tuple[set[str], set[str]] = (set(), set())
        # The time until which each machine that is installing vagus keeps its place.
        self._places_held: dict[str, float] = {}
        self._records: tuple[registry.Registry | None, dict[str, JoinRecord]] = (None, {})
        self._salts: tuple[registry.Registry | None, dict[str, str]] = (None, {})
        self._listed_salts: dict[str, str] = {}
        try:
            if config.nodes:
                self._listed_salts = issued_keys.listed_salts(
                    issued_keys.read(config.fleet_key_file), config.nodes, fleet_key
                )
        except ConfigError as error:
            self.problem = self.problem or f"{error}, then restart"

    def _with_usable_endpoints(self, known: registry.Registry) -> registry.Registry:
        """Drop the unusable endpoints, which release 0.2 stored without validating them."""
        join = self._config.join
        bad = {node.name for node in known.nodes if join and endpoints.endpoint_error(node.endpoint, join)}
        return replace(
            known, nodes=tuple(replace(each, endpoint="") if each.name in bad else each for each in known.nodes)
        )

    # --- operator requests -------------------------------------------------------------------------------------------

    def joining(self) -> JoiningView:
        now = self._clock()
        nodes = tuple(
            AddedView(
                name=entry.name,
                site=entry.site,
                addresses=entry.addresses,
                joined_at=entry.joined_at,
                line_ends_in_s=max(entry.line.ends_at - now, 0.0) if _has_unused_line(entry) and entry.line else None,
                who=entry.who,
                backup_addresses=entry.inner,
                endpoint=entry.endpoint,
                monitored=entry.is_monitored,
                on_controller=entry.here,
            )
            for entry in self.document.nodes
            # Skip the nodes that the settings file lists, because the API cannot change them.
            if entry.name not in self._config.nodes
        )
        if (join := self._config.join) is None:
            return JoiningView(possible=False, nodes=nodes)
        return JoiningView(
            possible=True,
            nodes=nodes,
            monitor_only=join.monitor_only,
            can_monitor=join.keep_addresses,
            failover_refusal=kinds.failover_refusal(join, self.document, "", self._backup_use("")),
        )

    def add(
        self,
        name: str,
        site: str,
        endpoint: str,
        *,
        again: bool,
        who: str,
        monitored: bool | None = None,
        is_update: bool = False,
    ) -> LineView:
        """Create a join line. If `monitored` is None, a node keeps its kind, and a new one gets the fleet's default."""
        join = self.settings
        if names.is_reserved(name, [self._config.mqtt.username]):
            raise Refused(f"{name} is a user of the broker with other rights: choose another name")
        if endpoint and (problem := endpoints.endpoint_error(endpoint, join)):
            raise Refused(
                f"endpoint {endpoint!r}: {problem}. Use the node's public address and port, or omit the endpoint"
            )
        secret, command = self.new_line(site)
        overridden = tuple(key for key, value in (("site", site), ("endpoint", endpoint)) if value and again)
        asked = (*overridden, *kinds.asked(monitored=monitored))
        line = JoinLine(
            secret=registry.digest(secret),
            ends_at=self._clock() + LINE_LIFETIME_S,
            asked=asked,
            is_first=self._is_unused(name),
            is_update=is_update,
        )
        entry = RegistryEntry(name=name, site=site, endpoint=endpoint, who=who, line=line, monitored=bool(monitored))
        invited = registry.invite(self.document, entry, self._hooks.names(), again=again)
        if self._kind(invited.find(name) or entry) is NodeKind.MONITORED and endpoint:
            raise Refused(f"{name} would be only monitored, and so has no use for an endpoint: omit the endpoint")
        self._save(invited)
        self._audit(who, "add node", name, "created a join line, valid once for an hour")
        return LineView(name=name, line=command, ends_in_s=LINE_LIFETIME_S)

    def new_line(self, site: str) -> tuple[str, str]:
        """Return a new secret, and the command that a machine runs to use it. Raises `Refused`."""
        if not site.isprintable():
            raise Refused(f"site {site!r} has a character that cannot be shown: type it with plain spaces")
        pin = self._read_pin(self.settings.certificate_file)
        self._offered_digest()
        secret = secrets.token_urlsafe(24)
        obstacles = "Tailscale and firewalls" if tailnet_only.applies(self.settings) else "all firewalls"
        advice = f"Check that the controller runs, and that {obstacles} allow TCP {self.settings.port}."
        wrong_key = "That server has another certificate. Create a new join line."
        # These are curl's exit codes for no connection, a timeout, a broken handshake, and a key that is not pinned.
        # Its own message says enough about any other error.
        explain = f"case $? in 7|28|35) echo '{advice}';; 90) echo '{wrong_key}';; esac >&2"
        # Without a timeout, curl waits silently for over two minutes at a firewall that drops packets.
        download = f"curl -fsSk --connect-timeout 30 --pinnedpubkey '{pin}' {self._url(secret)}"
        # If curl fails, `sh` would get empty input and succeed, so feed it "exit 1" instead.
        return secret, f"({download} || ({explain}; echo exit 1)) | sudo sh"

    def set_failover(self, name: str, *, enabled: bool, who: str) -> LineView:
        """Return the join line that turns a node's failover on or off. It is "" if the machine needs no change.

        Raise `KeyError` if the node has not joined with a join line.
        """
        join, entry, use = self.settings, self.document.find(name), self._backup_use(name)
        if entry is None or entry.joined_at is None or name in self._config.nodes:
            raise KeyError(name)
        if enabled or name in use.nodes or not (join.monitor_only or entry.is_monitored):
            return self.add(name, "", "", again=True, who=who, monitored=not enabled, is_update=True)
        kinds.check_monitored(join, entry, use)
        # Dropping the node's line also cancels an earlier request to turn failover on.
        self._save(registry.with_monitored(self.document, replace(entry, line=None), monitored=True))
        self._audit(who, "add node", name, "it stays only monitored, even if the fleet turns failover on")
        return LineView(name=name, line="", ends_in_s=0.0)

    def remove(self, name: str, *, who: str) -> None:
        """Remove a joined node. Raise `KeyError` if it was not added with a join line."""
        _ = self.settings
        if name in self._config.nodes:
            raise Refused(f"{name} is listed in the settings file: remove it there")
        self._revoke(registry.remove(self.document, name))
        self._audit(who, "remove node", name, "its broker password is revoked, and the other nodes drop it as a peer")

    def open_invitations(self) -> list[RegistryEntry]:
        """Return the entries whose line is unused and has not expired."""
        now, nodes = self._clock(), self.document.nodes if self.is_loaded else ()
        return [entry for entry in nodes if entry.line and _has_unused_line(entry) and entry.line.ends_at > now]

    def end_line(self, entry: RegistryEntry, reason: str) -> None:
        """Let the entry's line expire now."""
        assert entry.line is not None
        ended = replace(entry, line=replace(entry.line, ends_at=self._clock()))
        self._revoke(registry.with_entry(self.document, ended))
        self._audit("vagus", "revoke join line", entry.name, f"its unused line has ended, because {reason}")

    @property
    def node_list(self) -> registry.Registry:
        return self.document

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(entry.name for entry in self.document.nodes)

    @property
    def records(self) -> dict[str, JoinRecord]:
        """Return the addresses that each node got when it joined."""
        if self._records[0] is not self.document:
            holders, joined = kinds.place_holders(self.document), (n for n in self.document.nodes if n.addresses)
            records = {node.name: JoinRecord(node.addresses, node.inner, node.name in holders) for node in joined}
            self._records = self.document, records
        return self._records[1]

    @property
    def key_salts(self) -> Mapping[str, str]:
        """Return the salt of each node's keys, or "". A node is missing if its salt cannot be read."""
        if self._salts[0] is not self.document:
            salts = key_salts.salts_of(self.document, self._fleet_key, self._listed_salts)
            self._salts = (
                self.document,
                salts
                if self.is_loaded
                else {name: salt for name, salt in self._listed_salts.items() if name not in self.names},
            )
        return self._salts[1]

    @property
    def removed(self) -> tuple[str, ...]:
        return self.document.removed

    def tick(self, now: float) -> None:
        """Remove expired join lines, and write the registry file again if a write is due. `now` is monotonic time.

        If a node never used its join line, the node is removed too, and so loses its broker user.
        """
        if (remaining := self._without_expired(self.document)) is not self.document:
            self.document, self._rewrite_at = remaining, [now + wait for wait in (0.0, *_REWRITE_DELAYS_S)]
        elif self._changed:
            self._changed, self._rewrite_at = False, [now + wait for wait in _REWRITE_DELAYS_S]
        if self._rewrite_at and now >= self._rewrite_at[0]:
            self._rewrite_at.pop(0)
            self._try_to_write(self.document)

    def _on_merged(self, document: registry.Registry) -> None:
        before = self.document
        super()._on_merged(document)
        joined = {entry.name for entry in before.nodes if entry.joined_at is not None}
        self._adopted[0].update(set(self.names) - {entry.name for entry in before.nodes})
        self._adopted[1].update(set(self.removed) - set(before.removed), joined - set(self.names))

    def pop_adopted(self) -> tuple[set[str], set[str]]:
        adopted, self._adopted = self._adopted, (set(), set())
        return adopted

    # --- requests from a joining machine -----------------------------------------------------------------------------

    def script(self, secret: str) -> str:
        """Return the shell script for a join line. If the line is refused, the script prints the reason and fails."""
        try:
            entry = registry.find_by_secret(self.document, secret, self._clock())
            kind = self._kind(entry)
            script = self.build_script(secret, entry.name, kind, entry.line.asked if entry.line else ())
        except Refused as refused:
            return refusal_script(refused)
        if kind is NodeKind.FAILOVER:
            self._places_held[entry.name] = self._clock() + _PLACE_HELD_S
        return script

    def build_script(self, secret: str, node: str, kind: NodeKind, asked: Collection[str]) -> str:
        """Return the script that sets a machine up. `node` is "" for a shared line. Raises `Refused`."""
        join, digest, entry = self.settings, self._offered_digest(), self.document.find(node)
        networks = (*join.backup_networks, *(() if join.keep_addresses else join.service_networks))
        parameters = {
            "url": self._url(secret),
            "ca": decode(Path(self._config.mqtt.ca_file).read_bytes(), "replace"),
            "node": node,
            "fleet": self._config.fleet,
            "broker_port": join.broker_port,
            "digest": digest,
            "version": releases.read_version(Path(join.release)),
            "keep": join.keep_addresses,
            "monitor_only": kind is not NodeKind.FAILOVER,
            "networks": [] if kind is NodeKind.MONITORED else [*map(str, networks)],
            "asked": asked,
            "new_password": entry is not None
            and entry.line is not None
            and not (entry.line.is_first or entry.line.is_update or entry.here),
        }
        return _SCRIPT.format(program=bundle.build_script("line", parameters))

    def release_file(self, secret: str, name: str) -> Path:
        """Return the path of a release file for a joining machine. Raise `Refused` if the secret is not valid."""
        registry.find_by_secret(self.document, secret, self._clock())
        return releases.release_file(Path(self.settings.release), name)

    def claim(self, secret: str, claim: Claim, client: str, *, is_local: bool) -> bytes:
        """Let a machine join with the secret of its join line. Return its /etc/vagus files as a tar archive.

        `client` is the source address of the request. `is_local` is true if the request came from the controller's own
        machine.
        """
        join = self.settings
        port = tunnel_port(flannel_wireguard=claim.flannel_wireguard, used_ports=claim.udp_ports)
        current, entry = self.document, registry.find_by_secret(self.document, secret, self._clock())
        kind, salt = self._kind(entry), self._choose_salt(entry, claim, is_local=is_local)
        if _has_unused_line(entry):
            current = registry.with_monitored(current, entry, monitored=kind is NodeKind.MONITORED)
        updated, entry = registry.claim(
            current,
            secret,
            claim.claimant,
            self._clock(),
            networks=([*map(str, join.service_networks)], [*map(str, join.backup_networks)]),
            in_use=self._hooks.addresses(),
            endpoint=endpoints.guess(join, client, claim.addresses, is_local=is_local, port=port),
            current_addresses=claim.addresses,
            ipv6=claim.ipv6,
            # `is_local=True` gives the node the first address of the backup network. Other nodes use that address to
            # reach the fleet's first broker. So pass True only if this controller comes first in `join.brokers`, or the
            # list is empty.
            is_local=is_local and join.brokers[:1] in ((), (join.address,)),
            keep_addresses=claim.tailscale_addresses if join.keep_addresses else None,
        )
        if updated is not self.document:
            # Save before answering, so that two machines can never get the same name.
            self._save(key_salts.with_salt(updated, entry, salt))
            self._audit(entry.who, "add node", entry.name, f"joined from {client}")
        self._places_held.pop(entry.name, None)
        return self.build_files(entry, claim, kind)

    def register(self, entry: RegistryEntry, join_id: str) -> None:
        """Save a node that has joined with a shared line. `join_id` identifies the line and the machine."""
        salt = "" if self._is_unused(entry.name) else key_salt(self._fleet_key, join_id)
        self._save(key_salts.with_salt(registry.with_entry(self.document, entry), entry, salt))

    def mark_restricted(self, marks: Mapping[str, bool]) -> None:
        """Record for each of these nodes whether it joined with a shared line."""
        nodes = (replace(node, restricted=marks.get(node.name, node.restricted)) for node in self.document.nodes)
        self.document = replace(self.document, nodes=tuple(nodes))
        self._rewrite_at.insert(0, 0.0)

    def build_files(self, entry: RegistryEntry, claim: Claim, kind: NodeKind) -> bytes:
        """Return the /etc/vagus files of a node that has joined, as a tar archive."""
        join, key, salt = self.settings, self._fleet_key, self.key_salts[entry.name]
        port = tunnel_port(flannel_wireguard=claim.flannel_wireguard, used_ports=claim.udp_ports)
        broker_node = next((node for node in self.document.nodes if node.here), None)
        tailscale = claim.tailscale or join.keep_addresses

        def settings(join: JoinConfig) -> str:
            fleet, used = self._config.fleet, claim.udp_ports
            return agent_toml(fleet, join, entry, broker_node, tailscale=tailscale, port=port, used_ports=used)

        files = {
            "keys.toml": keys_file(key, entry.name, salt),
            "mqtt-password": broker_password(key, entry.name, salt) + "\n",
        }
        # The node on this machine needs an endpoint that is not known yet, so setup lets it join again instead.
        if kind is NodeKind.WAITING and not entry.here:
            files["failover.toml"] = settings(replace(join, monitor_only=False))
        text = settings(replace(join, monitor_only=kind is not NodeKind.FAILOVER))
        return build_archive(
            files, decode(Path(self._config.mqtt.ca_file).read_bytes(), "replace"), int(self._clock()), text
        )

    def progress(self, secret: str) -> JoinProgress:
        name = registry.find_by_secret(self.document, secret, self._clock()).name
        return self._hooks.progress(name)

    # --- helpers -----------------------------------------------------------------------------------------------------

    @property
    def settings(self) -> JoinConfig:
        """The [join] table. Raises `Refused` if nodes cannot be added now."""
        if self._config.join is None:
            raise Refused("this controller's settings have no [join] table: see docs/install.md")
        if not self.is_loaded:
            raise Refused(self.problem)
        return self._config.join

    def _is_unused(self, name: str) -> bool:
        """Return whether it is certain that no machine has had the keys of this name."""
        join = self.settings
        # A backup lacks the nodes that joined after it, and a standby may not have heard of the latest ones.
        if restore_marker.exists(self._directory) or join.brokers[:1] not in ((), (join.address,)):
            return False
        try:
            return key_salts.is_unused(self.document, name) and name not in issued_keys.read(
                self._config.fleet_key_file
            )
        except ConfigError:
            return False

    def _choose_salt(self, entry: RegistryEntry, claim: Claim, *, is_local: bool) -> str:
        """Return the salt for the machine that uses the node's line."""
        assert entry.line is not None
        if entry.line.is_first:
            return ""
        salt = self.key_salts[entry.name]
        key_hash = registry.digest(node_key(self._fleet_key, entry.name, salt).hex())
        # Setup changes the node on the controller's machine with a line. That machine has the fleet key anyway.
        if (entry.line.is_update or (is_local and entry.here)) and hmac.compare_digest(claim.key_hash, key_hash):
            return salt
        return key_salt(self._fleet_key, f"{entry.line.secret} {claim.claimant}")

    def _kind(self, entry: RegistryEntry) -> NodeKind:
        return kinds.decide(self.settings, self.document, entry, self._backup_use(entry.name))

    def _backup_use(self, name: str) -> BackupUse:
        now = self._clock()
        invited = {entry.name for entry in self.document.nodes if _has_unused_line(entry)}
        self._places_held = {node: end for node, end in self._places_held.items() if end > now and node in invited}
        return self._hooks.backup_use(name)._replace(starting=tuple(self._places_held))

    def _url(self, secret: str) -> str:
        join = self.settings
        host = f"[{join.address}]" if ":" in join.address else join.address
        return f"https://{host}:{join.port}/{secret}"

    def _without_expired(self, document: registry.Registry) -> registry.Registry:
        return registry.expire(document, self._clock())

    def _adopt(self, document: registry.Registry) -> None:
        self.document, self._changed = document, True

    def _read_pin(self, file: str) -> str:
        try:
            match = _PIN.search(Path(file).read_text())
        except OSError as error:
            raise Refused(f"{file}: {error.strerror}; create it with `sudo vagus-controller provision`") from None
        if match is None:
            raise Refused(f"{file} has no public key pin: remove it, then run `sudo vagus-controller provision`")
        return match[0]

    def _offered_digest(self) -> str:
        file = Path(self.settings.release) / "SHA256SUMS"
        try:
            return hashlib.sha256(file.read_bytes()).hexdigest()
        except OSError as error:
            raise Refused(f"there is no release for new nodes: {file}: {error.strerror}; see docs/install.md") from None


def refusal_script(refused: Refused) -> str:
    """Return a shell script that prints why a line was refused, and fails."""
    message = f"vagus: nothing was changed: {refused}".replace("'", "’")
    return f"echo '{message}' >&2\nexit 1\n"


def _has_unused_line(entry: RegistryEntry) -> bool:
    return entry.line is not None and not entry.line.claimant
