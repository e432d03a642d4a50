"""Adds and removes nodes while the controller runs: what the API asks for, and what a machine asks that joins."""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct
from msgspec.structs import replace

from vagus_controller.config import Config, Join
from vagus_controller.history.database import START_S
from vagus_controller.joining import book, endpoints, offered, registry, replica
from vagus_controller.joining.registry import VALID_S, Entry, Line
from vagus_controller.joining.settings import agent_toml, tunnel_port
from vagus_controller.records import Refused
from vagus_controller.views import AddedView, JoiningView, LineView
from vagus_install import bundle, names
from vagus_install.provision import archive, keys_file
from vagus_protocol.signing import broker_password

_PIN: Final = re.compile(r"sha256//[A-Za-z0-9+/]{43}=")
# systemd misses that the list changes while it makes users for the change before: it is written again after so long.
_REPEAT_S: Final = (5.0, 30.0)
_SCRIPT: Final = """\
# Makes this machine a node of a vagus fleet. Nothing runs before all of this has arrived.
vagus_join() {{
  command -v python3 >/dev/null || {{ echo "vagus: python3 is missing: apt-get install python3" >&2; return 1; }}
  python3 -I - "$@" <<'END-OF-VAGUS'
{program}
END-OF-VAGUS
}}
vagus_join "$@"
"""


class Claim(Struct, frozen=True, kw_only=True):
    """What a machine says of itself when it uses its line. `claimant`: SHA-256 of its own key."""

    claimant: Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
    tailscale: bool = False
    addresses: tuple[str, ...] = ()
    # Those on tailscale0.
    tailscale_addresses: tuple[str, ...] = ()
    flannel_wireguard: bool = False
    ipv6: bool = True
    # Those that other programs have.
    udp_ports: tuple[int, ...] = ()


class Progress(NamedTuple):
    """Of a node that joins: whether it reports and is a member, how many other members there are, how many of them are
    its peers, and the paths to these."""

    heard: bool = False
    others: int = 0
    peers: int = 0
    paths: int = 0
    proven: int = 0


class Surroundings(NamedTuple):
    """What is known of the fleet: `names` of all nodes, `addresses` that they have, and how one of them is."""

    names: Callable[[], Collection[str]]
    addresses: Callable[[], Collection[str]]
    progress: Callable[[str], Progress]


class Joiner:
    """`tell(who, action, node, reason)`: for the ledger. Without [join] in the settings everything is refused."""

    def __init__(
        self,
        config: Config,
        fleet_key: bytes,
        around: Surroundings,
        clock: Callable[[], float],
        tell: Callable[[str, str, str, str], object],
    ) -> None:
        self._config = config
        self._key = fleet_key
        self._around = around
        self._clock = clock
        self._tell = tell
        self._directory = config.http.accounts
        # Why the list of nodes is not on disk, with the remedy.
        self.problem = ""
        try:
            found = book.read_in_time(self._directory, START_S) if config.join is not None else registry.Registry()
        except book.Damaged as error:
            found, self.problem = None, f"{error}, then restart. Until then no node can be added or removed"
        # What cannot be read must not be written either.
        self.is_known = found is not None
        self._registry = found or registry.Registry()
        if (join := config.join) is not None:
            # Release 0.2 kept any endpoint.
            nodes = self._registry.nodes
            usable = (replace(each, endpoint="") if endpoints.fault(each.endpoint, join) else each for each in nodes)
            self._registry = replace(self._registry, nodes=tuple(usable))
        self._changed = False
        self._repeat_at: list[float] = []

    # --- what a person asks for ------------------------------------------------------------------------------------

    def joining(self) -> JoiningView:
        now = self._clock()
        nodes = tuple(
            AddedView(
                name=entry.name,
                site=entry.site,
                addresses=entry.addresses,
                joined_at=entry.joined_at,
                line_ends_in_s=max(entry.line.ends_at - now, 0.0) if _is_open(entry) and entry.line else None,
                who=entry.who,
                backup_addresses=entry.inner,
                endpoint=entry.endpoint,
            )
            for entry in self._registry.nodes
            # Those are the file's to change.
            if entry.name not in self._config.nodes
        )
        return JoiningView(possible=self._config.join is not None, nodes=nodes)

    def add(self, name: str, site: str, endpoint: str, *, again: bool, who: str) -> LineView:
        join = self._settings
        if names.is_reserved(name, [self._config.mqtt.username]):
            raise Refused(f"{name} is a user of the broker with other rights: choose another name")
        if not site.isprintable():
            raise Refused(f"site {site!r} has a character that cannot be shown: type it with plain spaces")
        if endpoint and (fault := endpoints.fault(endpoint, join)):
            raise Refused(
                f"endpoint {endpoint!r}: {fault}. Use the node's public address and port, or omit the endpoint"
            )
        pin = self._pin(join.certificate_file)
        self._offered_digest()
        secret = secrets.token_urlsafe(24)
        asked = tuple(key for key, value in (("site", site), ("endpoint", endpoint)) if value and again)
        line = Line(secret=registry.digest(secret), ends_at=self._clock() + VALID_S, asked=asked)
        entry = Entry(name=name, site=site, endpoint=endpoint, who=who, line=line)
        self._save(registry.invite(self._registry, entry, self._around.names(), again=again))
        self._tell(who, "add node", name, "created a join line, valid once for an hour")
        host = f"[{join.address}]" if ":" in join.address else join.address
        # What `sh` gets from a curl that fails would be nothing, and no failure.
        command = f"(curl -fsSk --pinnedpubkey '{pin}' https://{host}:{join.port}/{secret} || echo exit 1) | sudo sh"
        return LineView(name=name, line=command, ends_in_s=VALID_S)

    def remove(self, name: str, *, who: str) -> None:
        """Raises KeyError for a node that was not added here."""
        _ = self._settings
        if name in self._config.nodes:
            raise Refused(f"{name} is listed in the settings file: remove it there")
        self._save(registry.remove(self._registry, name))
        self._tell(who, "remove node", name, "its broker password is revoked, and the other nodes drop it as a peer")

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(entry.name for entry in self._registry.nodes)

    @property
    def removed(self) -> tuple[str, ...]:
        return self._registry.removed

    def tick(self, now: float) -> None:
        """Lines end, and with them the users that were made for them. `now`: monotonic seconds."""
        if (left := registry.expire(self._registry, self._clock())) is not self._registry:
            self._registry, self._repeat_at = left, [now + wait for wait in (0.0, *_REPEAT_S)]
        elif self._changed:
            self._changed, self._repeat_at = False, [now + wait for wait in _REPEAT_S]
        if self._repeat_at and now >= self._repeat_at[0]:
            self._repeat_at.pop(0)
            try:
                book.save(self._directory, self._registry)
            except OSError as error:
                self.problem, self._repeat_at = _unwritten(error), [now + wait for wait in _REPEAT_S]
            else:
                self.problem = ""

    def replicate(self, others: replica.Replica) -> tuple[set[str], set[str]]:
        """The nodes that other controllers have added since, and those that they have removed."""
        before = self._registry
        if not self.is_known or others.tick(before, self._write) is before:
            return set(), set()
        return set(self.names) - {entry.name for entry in before.nodes}, set(self.removed) - set(before.removed)

    # --- what a machine asks that joins -------------------------------------------------------------------------------

    def script(self, secret: str) -> str:
        """For `sh`; also to say why nothing is done."""
        join = self._settings
        try:
            entry = registry.by_secret(self._registry, secret, self._clock())
            digest = self._offered_digest()
            version = offered.version(Path(join.release))
        except Refused as refused:
            words = f"vagus: nothing was changed: {refused}".replace("'", "’")
            return f"echo '{words}' >&2\nexit 1\n"
        host = f"[{join.address}]" if ":" in join.address else join.address
        parameters = {
            "url": f"https://{host}:{join.port}/{secret}",
            "ca": Path(self._config.mqtt.ca_file).read_text(),
            "node": entry.name,
            "fleet": self._config.fleet,
            "digest": digest,
            "version": version,
            "keep": join.keep_addresses,
            "networks": [*map(str, (*join.backup_networks, *(() if join.keep_addresses else join.service_networks)))],
            "asked": entry.line.asked if entry.line else (),
        }
        return _SCRIPT.format(program=bundle.program("line", parameters))

    def release_file(self, secret: str, name: str) -> Path:
        """Raises Refused."""
        registry.by_secret(self._registry, secret, self._clock())
        return offered.file(Path(self._settings.release), name)

    def claim(self, secret: str, claim: Claim, client: str, *, here: bool) -> bytes:
        """Uses up the line; what belongs into the machine's /etc/vagus, as a tar archive. `client`: its address as we
        see it; `here`: it is this machine."""
        join, key = self._settings, self._key
        port = tunnel_port(flannel_wireguard=claim.flannel_wireguard, taken=claim.udp_ports)
        found, entry = registry.claim(
            self._registry,
            secret,
            claim.claimant,
            self._clock(),
            networks=([*map(str, join.service_networks)], [*map(str, join.backup_networks)]),
            taken=self._around.addresses(),
            endpoint=endpoints.guess(join, client, claim.addresses, here=here, port=port),
            own=claim.addresses,
            ipv6=claim.ipv6,
            # The first broker is the one that nodes reach over the backup.
            here=here and join.brokers[:1] in ((), (join.address,)),
            kept=claim.tailscale_addresses if join.keep_addresses else None,
        )
        if found is not self._registry:
            # On disk before it is answered: two machines never get one name.
            self._save(found)
            self._tell(entry.who, "add node", entry.name, f"joined from {client}")
        beside = next((each for each in found.nodes if each.here), None)
        tailscale = claim.tailscale or join.keep_addresses
        settings = agent_toml(
            self._config.fleet, join, entry, beside, tailscale=tailscale, port=port, taken=claim.udp_ports
        )
        own = {"keys.toml": keys_file(key, entry.name), "mqtt-password": broker_password(key, entry.name) + "\n"}
        return archive(own, Path(self._config.mqtt.ca_file).read_text(), int(self._clock()), settings)

    def progress(self, secret: str) -> Progress:
        return self._around.progress(registry.by_secret(self._registry, secret, self._clock()).name)

    # --- small answers ----------------------------------------------------------------------------------------------

    @property
    def _settings(self) -> Join:
        if self._config.join is None:
            raise Refused("this controller's settings have no [join] table: see docs/install.md")
        if not self.is_known:
            raise Refused(self.problem or f"cannot read {self._directory / book.NAME}: the disk is not responding")
        return self._config.join

    def _save(self, changed: registry.Registry) -> None:
        self._write(replica.stamped(self._registry, changed, self._clock()))

    def _write(self, changed: registry.Registry) -> None:
        try:
            book.save(self._directory, changed)
        except OSError as error:
            raise Refused(_unwritten(error)) from None
        self._registry, self._changed = changed, True

    def _pin(self, file: str) -> str:
        try:
            found = _PIN.search(Path(file).read_text())
        except OSError as error:
            raise Refused(f"{file}: {error.strerror}; create it with `vagus-controller provision`") from None
        if found is None:
            raise Refused(f"{file} has no public key pin: remove it, then run `vagus-controller provision`")
        return found[0]

    def _offered_digest(self) -> str:
        file = Path(self._settings.release) / "SHA256SUMS"
        try:
            return hashlib.sha256(file.read_bytes()).hexdigest()
        except OSError as error:
            raise Refused(f"there is no release for new nodes: {file}: {error.strerror}; see docs/install.md") from None


def _is_open(entry: Entry) -> bool:
    return entry.line is not None and not entry.line.claimant


def _unwritten(error: OSError) -> str:
    return f"{error.filename} cannot be written: {error.strerror}. Free some space, or check the disk"
