"""Tests that a machine stays out once it is removed or replaced, with the real registry, engine and `provision`."""

from __future__ import annotations

import base64
import hashlib
import io
import json
import os
import signal
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import Callable
from ipaddress import ip_network
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace
from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion

from sim.engine.engine_harness import KEY, MemoryOutbox
from support import previous_release
from vagus_controller.config import HttpConfig, JoinConfig
from vagus_controller.core.engine import Engine
from vagus_controller.history import restore_marker
from vagus_controller.joining import issued_keys, provision, registry_file
from vagus_controller.joining.joiner import Claim, Joiner
from vagus_controller.joining.membership import FleetMembership, fleet_hooks, known_names
from vagus_controller.joining.registry import LINE_LIFETIME_S
from vagus_controller.maintenance import keys
from vagus_controller.maintenance.remote import RootShell
from vagus_controller.models.records import Refused
from vagus_controller.upgrade.orders import Upgrades
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_install import mosquitto
from vagus_lab.offline import messages as build
from vagus_lab.polling import until
from vagus_lab.ports import free_port, is_listening
from vagus_protocol import topics, upgrades
from vagus_protocol.codec import encode
from vagus_protocol.messages import Card, Desired, Member, Roster, Tunnel
from vagus_protocol.signing import broker_password, node_key, open_roster, open_sealed, seal_card


class Machine(NamedTuple):
    name: str
    number: int
    key: bytes
    password: str

    @property
    def tunnel_key(self) -> str:
        return base64.b64encode(bytes([self.number]) * 32).decode()


class Controller:
    def __init__(self, folder: Path, nodes: tuple[str, ...] = (), **join: Any) -> None:
        folder.mkdir(exist_ok=True)
        for name, text in (("release.json", '{"version": "9.9"}'), ("SHA256SUMS", ""), ("fleet.key", KEY.hex())):
            (folder / name).write_text(text)
        (folder / "fleet.key").chmod(0o600)
        settings = JoinConfig(
            address="203.0.113.7",
            keep_addresses=True,
            service_networks=(ip_network("100.64.0.0/10"),),
            backup_networks=(ip_network("10.87.0.0/24"),),
            certificate_file=str(folder / "join.pem"),
            release=str(folder),
        )
        config = build.config(join=replace(settings, **join), http=HttpConfig(token_file=str(folder / "token")))
        files = {"password_file": str(folder / "password"), "ca_file": str(folder / "ca.pem")}
        mqtt = replace(config.mqtt, username="controller", **files)
        self.config = replace(config, nodes=nodes, fleet_key_file=str(folder / "fleet.key"), mqtt=mqtt)
        self.folder, self.now = folder, 1000.0
        self.provision()
        self.start()

    def start(self, state: bytes = b"") -> None:
        key = bytes.fromhex((self.folder / "fleet.key").read_text())
        hooks = fleet_hooks(lambda: self.engine, lambda: EngineSnapshot(self.engine, self.now))
        self.joiner, self.outbox = Joiner(self.config, key, hooks, lambda: self.now, lambda *_: None), MemoryOutbox()
        self.engine = Engine(self.config, key, "session", self.outbox, self.now, removed=self.joiner.removed)
        self.membership = FleetMembership(self.engine, self.joiner, lambda: None)
        if state:
            assert self.engine.restore(state, self.now) == ""
        self.engine.on_session(True, "", self.now)
        self.engine.on_settled(self.now)
        while not self.engine.leadership.leads:
            self.tick()

    def tick(self) -> None:
        self.now += 1
        self.membership.tick(self.now)
        self.engine.tick(self.now)

    def provision(self) -> None:
        provision.provision(self.config, self.folder, (), lambda _: None)

    def line(self, name: str, *, again: bool = False) -> str:
        return self.membership.add(name, "", "", again=again, who="ann").line

    def run(self, name: str, line: str, number: int, *, is_local: bool = False, key: bytes = b"") -> Machine:
        claim = Claim(
            claimant=f"{number:064x}",
            tailscale=True,
            tailscale_addresses=(f"100.64.0.{number}",),
            key_hash=hashlib.sha256(key.hex().encode()).hexdigest() if key else "",
        )
        secret = line.partition(" || ")[0].rpartition("/")[2]
        machine = unpack(name, number, self.joiner.claim(secret, claim, "198.51.100.9", is_local=is_local))
        self.tick()
        self.provision()
        return machine

    def join(self, name: str, number: int, *, again: bool = False) -> Machine:
        return self.run(name, self.line(name, again=again), number)

    def remove(self, name: str) -> None:
        self.membership.remove(name, who="ann")
        self.start(self.engine.dump_state(self.now))
        self.provision()

    def hear(self, machine: Machine) -> None:
        name, address = machine.name, f"100.64.0.{machine.number}"
        member = Member(
            name=name, addresses=(address,), tunnels={"backup": Tunnel(key=machine.tunnel_key)}, paths={"backup": ()}
        )
        card = seal_card(Card(v=1, fleet="test", member=member), machine.key)
        presence = replace(build.presence(name, "berlin"), card=card)
        self.engine.on_message(topics.node("test", name, "presence"), encode(presence), self.now)
        self.tick()

    def access(self, machine: Machine) -> set[str]:
        """Return what the machine can use, even if it gets its card through to the controller."""
        self.provision()
        self.hear(machine)
        granted = {"backup"} if machine.tunnel_key in self.tunnel_keys() else set()
        if mosquitto.password_line(machine.name, machine.password) in (self.folder / "broker/passwords").read_text():
            granted.add("broker")
        offers = Upgrades(None, KEY, lambda: known_names(self.engine), salt=self.engine.keys.salt)
        try:
            offers.check_token(machine.name, upgrades.download_token(machine.key))
        except Refused:
            return granted
        return granted | {"downloads"}

    def tunnel_keys(self) -> set[str]:
        return {tunnel.key for member in self.engine.rosters.members for tunnel in member.tunnels.values()}

    def edit_registry(self, change: Callable[[Any], object]) -> None:
        content = json.loads((self.folder / registry_file.FILE_NAME).read_text())
        change(content)
        registry_file.state_file(self.folder).write(json.dumps(content).encode())
        self.start()


ALL = {"broker", "backup", "downloads"}


def unpack(name: str, number: int, archive: bytes) -> Machine:
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        files = {Path(each.name).name: tar.extractfile(each).read().decode() for each in tar if each.isfile()}
    return Machine(
        name, number, bytes.fromhex(tomllib.loads(files["keys.toml"])["node"]), files["mqtt-password"].strip()
    )


def has_keys_of_release_0_9(machine: Machine) -> bool:
    return (machine.key, machine.password) == (node_key(KEY, machine.name), broker_password(KEY, machine.name))


@pytest.fixture(autouse=True)
def own_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(provision, "_owners", lambda *names: dict.fromkeys(names, (os.geteuid(), os.getegid())))


@pytest.fixture
def controller(tmp_path: Path) -> Controller:
    return Controller(tmp_path / "main")


def test_removed_machine_stays_out_before_and_after_its_successor_joins(controller: Controller) -> None:
    old = controller.join("tokyo", 1)
    assert controller.access(old) == ALL
    controller.remove("tokyo")
    controller.line("tokyo")
    assert controller.access(old) == set()
    controller.now += LINE_LIFETIME_S
    controller.tick()
    assert controller.access(old) == set()
    controller.start()
    new = controller.join("tokyo", 2)
    assert (controller.access(old), controller.access(new)) == (set(), ALL)


def test_replaced_machine_works_until_the_new_line_is_used(controller: Controller) -> None:
    machines = [controller.join("tokyo", 1)]
    for number in (2, 3):
        line = controller.line("tokyo", again=True)
        assert controller.access(machines[-1]) == ALL
        machines.append(controller.run("tokyo", line, number))
        assert controller.tunnel_keys() == set()
        assert controller.run("tokyo", line, number) == machines[-1]
        assert [controller.access(each) for each in machines] == [set()] * (number - 1) + [ALL]


def test_broker_keeps_no_message_that_was_signed_for_the_replaced_machine(controller: Controller) -> None:
    controller.hear(controller.join("tokyo", 1))
    new, retained = controller.join("tokyo", 2, again=True), controller.outbox.retained
    assert not retained.get(topics.roster("test", "tokyo"))
    assert isinstance(open_sealed(retained[topics.node("test", "tokyo", "desired")], new.key, "test", "tokyo"), Desired)
    controller.hear(new)
    assert isinstance(open_roster(retained[topics.roster("test", "tokyo")], new.key, "test", "tokyo"), Roster)


def test_saved_member_list_brings_back_only_the_current_machine(controller: Controller) -> None:
    controller.hear(controller.join("tokyo", 1))
    before = controller.engine.dump_state(controller.now)
    controller.hear(new := controller.join("tokyo", 2, again=True))
    controller.start(controller.engine.dump_state(controller.now))
    assert controller.tunnel_keys() == {new.tunnel_key}
    controller.start(before)
    assert controller.tunnel_keys() == set()


def test_standby_without_a_registry_learns_the_keys_from_the_leader(controller: Controller, tmp_path: Path) -> None:
    old, new = controller.join("tokyo", 1), controller.join("tokyo", 2, again=True)
    controller.hear(new)
    standby = Controller(tmp_path / "standby")
    standby.start(controller.engine.dump_state(controller.now))
    standby.hear(old)
    assert (standby.tunnel_keys(), standby.engine.keys.key("tokyo")) == ({new.tunnel_key}, new.key)


def test_standby_gets_the_keys_with_the_list_of_nodes(controller: Controller, tmp_path: Path) -> None:
    old, standby = controller.join("tokyo", 1), Controller(tmp_path / "standby")
    registry_file.save(standby.folder, earlier := controller.joiner.node_list)
    new = controller.join("tokyo", 2, again=True)
    registry_file.save(standby.folder, Joiner.LAYOUT.merge(earlier, controller.joiner.node_list))
    standby.start()
    assert (standby.access(old), standby.access(new)) == (set(), ALL)


def test_first_join_has_keys_that_survive_a_rollback_even_after_unused_lines(controller: Controller) -> None:
    controller.line("tokyo")
    controller.provision()
    controller.now += LINE_LIFETIME_S
    controller.tick()
    controller.provision()
    controller.line("tokyo")
    assert has_keys_of_release_0_9(controller.join("tokyo", 1))


def test_name_that_release_0_9_removed_long_ago_gets_other_keys(controller: Controller) -> None:
    registry_file.save(controller.folder, replace(controller.joiner.node_list, changed={"tokyo": 1}))
    controller.start()
    assert not has_keys_of_release_0_9(controller.join("tokyo", 1))


def test_name_gets_other_keys_after_the_registry_has_lost_it(controller: Controller) -> None:
    old = controller.join("tokyo", 1)
    controller.edit_registry(lambda content: content.update(nodes=[], changed={}))
    controller.join("tokyo", 2)
    assert controller.access(old) == set()


def test_restored_controller_and_standby_trust_no_name_to_be_unused(controller: Controller, tmp_path: Path) -> None:
    restore_marker.write(controller.folder)
    standby = Controller(tmp_path / "standby", brokers=("203.0.113.6", "203.0.113.7"))
    machines = [controller.join("tokyo", 1), standby.join("tokyo", 1)]
    assert not any(map(has_keys_of_release_0_9, machines))
    assert machines[0].key != machines[1].key


def test_node_keeps_its_keys_only_if_its_own_machine_changes_its_settings(controller: Controller) -> None:
    controller.join("tokyo", 1)
    tokyo = controller.join("tokyo", 2, again=True)

    def turn_failover_on(key: bytes) -> Machine:
        return controller.run(
            "tokyo", controller.membership.set_failover("tokyo", enabled=True, who="ann").line, 2, key=key
        )

    assert turn_failover_on(tokyo.key) == tokyo
    assert (other := turn_failover_on(b"")).key != tokyo.key
    assert controller.run("tokyo", controller.line("tokyo", again=True), 2, key=other.key).key != other.key
    own = controller.run("vps", controller.line("vps"), 3, is_local=True)
    assert controller.run("vps", controller.line("vps", again=True), 3, is_local=True, key=own.key) == own


_REWRITE = """
import sys
from pathlib import Path
from vagus_controller.joining import registry, registry_file, registry_merge
folder = Path(sys.argv[1])
before = registry_merge.merge(registry.Registry(), registry_file.read(folder))
after = registry.with_monitored(before, before.nodes[0], monitored=True)
registry_file.save(folder, registry_merge.with_timestamps(before, after, 5000.0))
"""


def test_salt_survives_a_standby_and_a_rollback_of_the_previous_release(controller: Controller, tmp_path: Path) -> None:
    old, new = controller.join("tokyo", 1), controller.join("tokyo", 2, again=True)
    (tmp_path / "old").mkdir()
    environ = os.environ | previous_release.environment(previous_release.extract(tmp_path / "old"))
    subprocess.run([sys.executable, "-P", "-c", _REWRITE, controller.folder], env=environ, check=True)
    controller.start()
    assert controller.joiner.node_list.nodes[0].monitored
    assert (controller.access(old), controller.access(new)) == (set(), ALL)


def test_broker_ends_the_open_session_of_a_replaced_machine(controller: Controller) -> None:
    old, port, folder = controller.join("tokyo", 1), free_port(), controller.folder
    settings = folder / "test.conf"
    settings.write_text(f"user root\nlistener {port} 127.0.0.1\npassword_file {folder}/broker/passwords\n")
    with subprocess.Popen(["mosquitto", "-c", settings], stderr=subprocess.DEVNULL) as broker:
        client = Client(CallbackAPIVersion.VERSION2, reconnect_on_failure=False)
        try:
            until(lambda: is_listening(port), "the broker listens")
            client.username_pw_set("tokyo", old.password)
            client.connect("127.0.0.1", port)
            client.loop_start()
            until(client.is_connected, "the old machine is connected")
            controller.join("tokyo", 2, again=True)
            broker.send_signal(signal.SIGHUP)
            until(lambda: not client.is_connected(), "the old machine is disconnected")
        finally:
            client.loop_stop()
            broker.terminate()


def test_salt_ends_when_release_0_9_lets_the_node_join_again(controller: Controller) -> None:
    controller.join("tokyo", 1)
    controller.join("tokyo", 2, again=True)
    controller.edit_registry(lambda content: content["nodes"][0].update(joined_at=controller.now + 60))
    assert controller.engine.keys.key("tokyo") == node_key(KEY, "tokyo")


def test_listed_name_gets_other_keys_each_time_it_returns(tmp_path: Path) -> None:
    machines = []
    for number in (1, 2, 3):
        controller = Controller(tmp_path, ("tokyo", "berlin"))
        machines.append(unpack("tokyo", number, (tmp_path / "nodes/tokyo.tar").read_bytes()))
        assert [controller.access(each) for each in machines] == [set()] * (number - 1) + [ALL]
        Controller(tmp_path, ("berlin",))
    assert has_keys_of_release_0_9(machines[0])
    assert has_keys_of_release_0_9(unpack("berlin", 4, (tmp_path / "nodes/berlin.tar").read_bytes()))
    assert Controller(tmp_path).join("tokyo", 5).key not in {each.key for each in machines}


def test_new_fleet_key_ends_the_salts(controller: Controller) -> None:
    controller.join("tokyo", 1)
    controller.join("tokyo", 4, again=True)
    (controller.folder / "fleet.key").write_text("ab" * 32)
    controller.provision()
    controller.start(controller.engine.dump_state(controller.now))
    renewed = unpack("tokyo", 4, (controller.folder / "nodes/tokyo.tar").read_bytes())
    assert renewed.key == controller.engine.keys.key("tokyo") == node_key(b"\xab" * 32, "tokyo")


def test_key_change_gives_nothing_to_a_replaced_machine_that_answers_to_the_name(
    controller: Controller, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new = controller.join("tokyo", 1), controller.join("tokyo", 2, again=True)
    settings, files = controller.folder / "agent.toml", [str(controller.folder / name) for name in ("keys", "b", "c")]
    settings.write_text(
        'fleet = "test"\nnode = "tokyo"\nkeys_file = "{}"\nmqtt.password_file = "{}"\nmqtt.ca_file = "{}"'.format(
            *files
        )
    )
    monkeypatch.setattr(keys, "_AGENT_SETTINGS", str(settings))
    monkeypatch.setattr(keys, "_AGENT_FILES", tuple(files))

    def connect(machine: Machine) -> bytes:
        Path(files[0]).write_text(f'node = "{machine.key.hex()}"')
        shells = {"tokyo": RootShell([], "root", controller.folder)}
        return keys._connect(controller.config, shells, {}, print, KEY, controller.joiner.key_salts)["tokyo"].old_key

    assert connect(new) == new.key
    with pytest.raises(Refused, match="earlier node tokyo"):
        connect(old)


def test_broker_of_ansible_replaces_the_password_of_a_listed_node_that_joins_again(controller: Controller) -> None:
    controller.join("tokyo", 1)
    (controller.folder / "broker/acl").chmod(0o600)
    (controller.folder / "broker/acl").write_text("# Written by Ansible")
    passwords = controller.folder / "broker/passwords"
    passwords.unlink()
    passwords.write_text(
        "".join(mosquitto.password_line(user, "from a playbook") + "\n" for user in ("controller", "tokyo"))
    )
    for number in (2, 3):
        new = controller.join("tokyo", number, again=True)
        assert passwords.read_text().split()[1:] == [mosquitto.password_line("tokyo", new.password)]
    controller.remove("tokyo")
    assert "tokyo" not in passwords.read_text()


def test_damaged_list_of_issued_keys_does_not_keep_a_removed_node_in(controller: Controller) -> None:
    old = controller.join("tokyo", 1)
    issued_keys.path(controller.config.fleet_key_file).write_text("{")
    controller.remove("tokyo")
    assert controller.access(old) == set()
    assert not has_keys_of_release_0_9(controller.join("lima", 2))
