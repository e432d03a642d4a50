"""Tests the choice between failover and monitoring for each node, from the API to the settings that a machine gets."""

from __future__ import annotations

import base64
import hashlib
import io
import json
import tarfile
import tomllib
from collections.abc import Iterator
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

import httpx2
import pytest
from msgspec.structs import replace

from contract.api_harness import ApiServer
from contract.clients import CtlRunner, assert_ctl_error, assert_problem
from sim.engine.engine_harness import KEY, MemoryOutbox
from vagus_controller.config import HttpConfig, JoinConfig
from vagus_controller.core.engine import Engine
from vagus_controller.core.fleet.mesh import MAX_FAILOVER_NODES, MAX_MONITORED_NODES
from vagus_controller.core.fleet.peering import PeerEvidence
from vagus_controller.joining import registry_file
from vagus_controller.joining.joiner import Claim, Joiner
from vagus_controller.joining.membership import FleetMembership, fleet_hooks
from vagus_controller.joining.registry import Registry
from vagus_controller.joining.replica import Replica
from vagus_controller.models.records import Refused
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_install import monitoring
from vagus_lab.offline import messages as build
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import Card, Member, Roster, Tunnel
from vagus_protocol.signing import open_roster, seal_card

Files = dict[str, dict[str, Any]]


class JoiningFleet:
    """A real registry and real rosters. The machines are modelled by the cards that their settings would produce."""

    def __init__(self, folder: Path, **join: Any) -> None:
        for name, text in (("release.json", '{"version": "9.9"}'), ("SHA256SUMS", ""), ("ca.pem", "ca")):
            (folder / name).write_text(text)
        (folder / "join.pem").write_text(f"sha256//{'A' * 43}=")
        self.folder, self.now = folder, 1000.0
        self._addresses: dict[str, str] = {}
        self._cards: dict[str, str] = {}
        self.restart(**join)

    def restart(self, **changes: Any) -> None:
        join = JoinConfig(
            address="203.0.113.7",
            keep_addresses=True,
            service_networks=(ip_network("100.64.0.0/10"),),
            backup_networks=(ip_network("10.87.0.0/24"),),
            certificate_file=str(self.folder / "join.pem"),
            release=str(self.folder),
        )
        config = build.config(join=replace(join, **changes), http=HttpConfig(token_file=str(self.folder / "token")))
        config = replace(config, mqtt=replace(config.mqtt, ca_file=str(self.folder / "ca.pem")))
        self.engine = Engine(config, KEY, "session", MemoryOutbox(), self.now)
        hooks = fleet_hooks(lambda: self.engine, lambda: EngineSnapshot(self.engine, self.now))
        self.joiner = Joiner(config, KEY, hooks, lambda: self.now, lambda *_: None)
        self.membership = FleetMembership(self.engine, self.joiner, lambda: None)
        for name, card in self._cards.items():
            self.engine.rosters.on_card(name, card)
        self.settle()

    def line(self, name: str, *, monitored: bool | None = None, again: bool = False) -> str:
        return self.membership.add(name, "", "", again=again, who="ann", monitored=monitored).line

    def run(self, name: str, line: str) -> Files:
        """Run a join line on the node's machine, and return the settings files that it gets."""
        self.now += 1
        address = self._addresses.setdefault(name, str(ip_address("100.64.0.1") + len(self._addresses)))
        digest = hashlib.sha256(name.encode())
        claim = Claim(claimant=digest.hexdigest(), tailscale=True, tailscale_addresses=(address,))
        archive = self.joiner.claim(secret_of(line), claim, "198.51.100.9", is_local=name == "vps")
        with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
            texts = {Path(each.name).name: tar.extractfile(each).read() for each in tar if each.name.endswith(".toml")}
        files = {file: tomllib.loads(text.decode()) for file, text in texts.items()}
        paths, key = files["agent.toml"]["paths"], base64.b64encode(digest.digest()).decode()
        member = Member(
            name=name,
            addresses=(address,),
            paths={path["name"]: tuple(path.get("tunnel", {}).get("addresses", ())) for path in paths},
            tunnels={
                path["name"]: Tunnel(key=key, endpoint=path.get("endpoint", ""), relay="endpoint" in path)
                for path in paths
                if "tunnel" in path
            },
        )
        self._cards[name] = seal_card(Card(v=1, fleet="test", member=member), bytes.fromhex(files["keys.toml"]["node"]))
        self.engine.set_key_salts(self.joiner.key_salts)
        self.engine.rosters.on_card(name, self._cards[name])
        presence = replace(build.presence(name), monitor_only=only_monitors(files))
        self.engine.on_message(topics.node("test", name, "presence"), encode(presence), self.now)
        return files

    def join(self, *names: str, monitored: bool | None = None) -> Files:
        files = [self.run(name, self.line(name, monitored=monitored)) for name in names]
        self.settle()
        return files[-1]

    def settle(self) -> None:
        self.membership.tick(0.0)
        assert list(self.engine.rosters.process_cards()) == []
        rosters, evidence = self.engine.rosters, PeerEvidence(True, (), lambda _: False, lambda _: True)
        rosters.peers.review(rosters.members, self.engine.fleet, evidence, self.now)
        list(rosters.due(1))

    def roster(self, name: str) -> Roster:
        self.settle()
        return open_roster(self.engine.rosters.sent[name], self.engine.keys.key(name), "test", name)

    def backup_addresses(self, name: str) -> tuple[str, ...]:
        return next(node.backup_addresses for node in self.joiner.joining().nodes if node.name == name)


def secret_of(line: str) -> str:
    return line.partition(" || ")[0].rpartition("/")[2]


def numbered(count: int, prefix: str = "pi") -> list[str]:
    return [f"{prefix}-{number:03}" for number in range(count)]


def only_monitors(files: Files) -> bool:
    return monitoring.is_monitor_only(files["agent.toml"])


@pytest.fixture
def fleet(tmp_path: Path) -> JoiningFleet:
    fleet = JoiningFleet(tmp_path)
    fleet.join("vps", "tokyo")
    return fleet


@pytest.fixture
def api_server(fleet: JoiningFleet, tmp_path: Path) -> Iterator[ApiServer]:
    with ApiServer(tmp_path / "vagus.db", enrolment=fleet.membership) as server:
        yield server


def test_vagusctl_adds_a_monitored_node_and_changes_it_in_both_directions(fleet: JoiningFleet, ctl: CtlRunner) -> None:
    files = fleet.run("kiosk", ctl("nodes", "add", "kiosk", "--monitor").stdout)
    assert (only_monitors(files), "failover.toml" in files, fleet.backup_addresses("kiosk")) == (True, False, ())
    roster = fleet.roster("kiosk")
    assert (roster.failover, [member.tunnels for member in roster.members]) == (False, [{}] * 3)
    assert "vagus_monitor_only: true" in ctl("nodes", "export", "kiosk").stdout

    line = ctl("nodes", "failover", "on", "kiosk").stdout
    assert fleet.backup_addresses("kiosk") == ()
    assert not only_monitors(fleet.run("kiosk", line))
    assert [len(member.tunnels) for member in fleet.roster("kiosk").members] == [1] * 3

    freed = fleet.backup_addresses("kiosk")
    assert only_monitors(fleet.run("kiosk", ctl("nodes", "failover", "off", "kiosk").stdout))
    fleet.settle()
    fleet.join("berlin")
    assert fleet.backup_addresses("berlin") == freed
    assert "has joined with a join line" in assert_ctl_error(ctl("nodes", "failover", "on", "nobody"), 1)


def test_full_fleet_refuses_the_line_and_the_change_until_a_place_is_free(
    fleet: JoiningFleet, client: httpx2.Client
) -> None:
    fleet.join(*numbered(MAX_FAILOVER_NODES - 2))
    assert "nodes add kiosk --monitor" in assert_problem(client.post("/api/v1/joining", json={"name": "kiosk"}), 409)
    assert "kiosk" not in fleet.joiner.names
    assert client.get("/api/v1/joining").json()["failover_refusal"]
    fleet.run("kiosk", client.post("/api/v1/joining", json={"name": "kiosk", "monitored": True}).json()["line"])
    assert_problem(client.post("/api/v1/joining/kiosk/failover", json={"enabled": True}), 409)
    assert not only_monitors(fleet.run("pi-000", fleet.line("pi-000", again=True)))

    fleet.run("tokyo", client.post("/api/v1/joining/tokyo/failover", json={"enabled": False}).json()["line"])
    fleet.settle()
    line = client.post("/api/v1/joining/kiosk/failover", json={"enabled": True}).json()["line"]
    assert not only_monitors(fleet.run("kiosk", line))
    fleet.settle()
    assert not any(map(fleet.engine.rosters.peers.is_left_out, fleet.joiner.names))


def test_second_line_for_the_last_place_is_refused_before_it_changes_its_machine(fleet: JoiningFleet) -> None:
    fleet.join(*numbered(MAX_FAILOVER_NODES - 3))
    first, second = fleet.line("first"), fleet.line("second")
    assert "vagus_join" in fleet.joiner.script(secret_of(first))
    assert fleet.joiner.script(secret_of(second)).startswith("echo 'vagus: nothing was changed: second cannot")
    with pytest.raises(Refused, match="fleet is full"):
        fleet.run("second", second)
    # The first machine never finishes, so it loses the place.
    fleet.now += 1000
    assert not only_monitors(fleet.run("second", second))
    with pytest.raises(Refused, match="fleet is full"):
        fleet.run("first", first)


def test_node_is_refused_while_monitored_nodes_take_all_links(fleet: JoiningFleet) -> None:
    fleet.engine.rosters.peers.set_every_pair(every_pair=True)
    fleet.join(*numbered(157), monitored=True)
    with pytest.raises(Refused, match="nodes peers few"):
        fleet.line("berlin")
    fleet.engine.rosters.peers.set_every_pair(every_pair=False)
    fleet.settle()
    assert not only_monitors(fleet.join("berlin"))


@pytest.mark.slow
def test_500_monitored_nodes_join_beside_a_cluster_and_fit_into_a_standbys_copy(fleet: JoiningFleet) -> None:
    assert only_monitors(fleet.join(*numbered(MAX_MONITORED_NODES, "kiosk"), monitored=True))
    fleet.join("berlin")
    assert fleet.backup_addresses("berlin") == ("10.87.0.3",)
    config, sent = fleet.engine.config, {}
    config = replace(config, join=replace(config.join, brokers=("a.example", "b.example")))
    leader, standby = (
        Replica(replace(config, name=name), KEY, {"nodes": "content"}, sent.__setitem__, pytest.fail) for name in "ab"
    )
    fleet.joiner.exchange(leader.mailboxes["nodes"])
    leader.publish()
    assert [standby.receive(*message) for message in sent.items()] == [True]
    assert standby.mailboxes["nodes"].pop(Registry) == {"a": registry_file.read(fleet.folder)}


def test_turning_a_fleet_on_spares_the_monitored_nodes_and_those_without_a_place(tmp_path: Path) -> None:
    fleet = JoiningFleet(tmp_path, monitor_only=True)
    fleet.join("vps", "later")
    fleet.join("kiosk", monitored=True)
    assert fleet.membership.set_failover("later", enabled=False, who="ann").line == ""
    with pytest.raises(Refused, match="--enable-failover"):
        fleet.line("berlin", monitored=False)
    *placed, extra = numbered(MAX_FAILOVER_NODES)
    assert "failover.toml" in fleet.join(*placed)
    assert "failover.toml" not in fleet.join(extra)

    fleet.restart(monitor_only=False)
    assert not only_monitors(fleet.run("vps", fleet.line("vps", again=True)))
    assert {name for name in fleet.joiner.names if not fleet.roster(name).failover} == {"kiosk", "later", extra}


def test_monitor_only_is_just_the_default_once_a_cluster_fails_over(fleet: JoiningFleet) -> None:
    fleet.restart(monitor_only=True)
    assert (only_monitors(fleet.join("kiosk")), fleet.backup_addresses("kiosk")) == (True, ())
    assert not only_monitors(fleet.join("berlin", monitored=False))
    assert not only_monitors(fleet.run("tokyo", fleet.line("tokyo", again=True)))


def test_monitored_node_stays_so_after_release_0_6_has_rewritten_the_registry(fleet: JoiningFleet) -> None:
    fleet.join("kiosk", monitored=True)
    file = fleet.folder / registry_file.FILE_NAME
    stored = json.loads(file.read_text())
    for node in stored["nodes"]:
        del node["monitored"]
    file.write_text(json.dumps(stored))
    fleet.restart()
    assert only_monitors(fleet.run("kiosk", fleet.line("kiosk", again=True)))


def test_node_that_the_others_depend_on_keeps_its_backup(tmp_path: Path) -> None:
    fleet = JoiningFleet(tmp_path)
    fleet.run("relay", fleet.membership.add("relay", "", "198.51.100.2:51820", again=False, who="ann").line)
    fleet.join("tokyo", "berlin")
    with pytest.raises(Refused, match="only relay"):
        fleet.membership.set_failover("relay", enabled=False, who="ann")
    fleet.join("vps")
    assert fleet.membership.set_failover("relay", enabled=False, who="ann").line
    with pytest.raises(Refused, match="reach the controller"):
        fleet.membership.set_failover("vps", enabled=False, who="ann")


def test_monitored_node_needs_tailscale_addresses_and_takes_no_endpoint(fleet: JoiningFleet) -> None:
    with pytest.raises(Refused, match="omit the endpoint"):
        fleet.membership.add("kiosk", "", "198.51.100.2:51820", again=False, who="ann", monitored=True)
    fleet.restart(keep_addresses=False)
    with pytest.raises(Refused, match="--keep-addresses"):
        fleet.line("kiosk", monitored=True)
    assert "kiosk" not in fleet.joiner.names
