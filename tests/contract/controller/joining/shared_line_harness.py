"""A controller's joining parts with real files, for tests of shared join lines."""

from __future__ import annotations

import io
import tarfile
import tomllib
from ipaddress import ip_network
from pathlib import Path

import pytest
from msgspec.structs import replace

from vagus_controller.config import Config, HttpConfig, JoinConfig, MqttConfig
from vagus_controller.joining.joiner import FleetHooks, Joiner
from vagus_controller.joining.progress import JoinProgress
from vagus_controller.joining.replica import Replica
from vagus_controller.joining.shared_joiner import SharedClaim, SharedJoiner
from vagus_controller.joining.shared_lines import LineRefusal, LineRefused
from vagus_controller.models.shared_lines import DAY_S
from vagus_controller.recovery.catalog import LINES, NODES, TABLES, Table
from vagus_controller.storage.tables import Mailbox

KEY = b"k" * 32
CLIENT = "192.0.2.7"
CONFIGURED_ADDRESS = "100.64.9.9"


class Controller:
    """The parts of a controller that add nodes. `start` creates them from the files, as a restart does."""

    def __init__(self, folder: Path, address: str = "a.example.org", brokers: tuple[str, ...] = ()) -> None:
        (folder / "release").mkdir(parents=True)
        (folder / "release/release.json").write_text('{"version": "9.9"}')
        (folder / "release/SHA256SUMS").write_text("")
        (folder / "join.pem").write_text(f"sha256//{'A' * 43}=\n")
        (folder / "ca.pem").write_text("the authority")
        self.folder, self.now, self.events, self.ledger, self.sent = folder, 1000.0, [], [], []
        self.config = Config(
            fleet="home",
            name=address[0],
            fleet_key_file="",
            mqtt=MqttConfig(brokers=(), username="controller", ca_file=str(folder / "ca.pem")),
            http=HttpConfig(token_file=str(folder / "token")),
            join=JoinConfig(
                address=address,
                brokers=brokers,
                keep_addresses=True,
                service_networks=(ip_network("100.64.0.0/10"),),
                backup_networks=(ip_network("10.87.0.0/24"),),
                certificate_file=str(folder / "join.pem"),
                release=str(folder / "release"),
            ),
        )
        self.start()

    def start(self, key: bytes = KEY) -> None:
        hooks = FleetHooks(lambda: {"berlin"}, lambda: {CONFIGURED_ADDRESS}, lambda *_: JoinProgress(heard=True))
        clock, audit = lambda: self.now, lambda *entry: self.ledger.append(entry)
        self.joiner = Joiner(self.config, key, hooks, clock, audit)
        self.shared = SharedJoiner(self.config, key, self.joiner, hooks, clock, audit, self._on_event)
        fields = {table.name: table.field for table in TABLES}
        self.replica = Replica(self.config, key, fields, lambda *message: not self.sent.append(message), pytest.fail)

    def mailbox(self, table: Table) -> Mailbox:
        return self.replica.mailboxes[table.name]

    def _on_event(self, _source: str, kind: str, *_rest: object) -> None:
        self.events.append(kind)

    def create(self, count: int = 2, site: str = "") -> str:
        self.now += 1
        return secret_of(self.shared.create(count, DAY_S, site, who="ann").line)

    def revoke(self) -> None:
        self.shared.revoke(self.shared.lines()[-1].id, who="ann")

    def files(self, secret: str, claim: SharedClaim) -> dict[str, str]:
        with tarfile.open(fileobj=io.BytesIO(self.shared.claim(secret, claim, CLIENT))) as tar:
            return {Path(each.name).name: tar.extractfile(each).read().decode() for each in tar if each.isfile()}

    def join(self, secret: str, claim: SharedClaim) -> str:
        return tomllib.loads(self.files(secret, claim)["agent.toml"])["node"]

    def refusal(self, secret: str, claim: SharedClaim) -> LineRefusal:
        with pytest.raises(LineRefused) as early:
            self.shared.check(secret, claim, CLIENT)
        with pytest.raises(LineRefused) as late:
            self.shared.claim(secret, claim, CLIENT)
        assert early.value.code is late.value.code
        return late.value.code

    def states(self) -> list[tuple[str, int]]:
        return [(line.state, len(line.nodes)) for line in self.shared.lines()]

    def tick(self) -> None:
        self.joiner.exchange(self.mailbox(NODES))
        self.shared.exchange(self.mailbox(LINES))
        self.replica.publish()

    def send_to(self, other: Controller) -> None:
        self.tick()
        assert other.replica.receive(*self.sent[-1])
        other.tick()


def secret_of(line: str) -> str:
    return line.partition(" || ")[0].rpartition("/")[2]


def machine(number: int, **changes: object) -> SharedClaim:
    claim = SharedClaim(claimant=f"{number:064x}", tailscale_addresses=(f"100.64.0.{number}",), host_name="Kiosk")
    return replace(claim, **changes)
