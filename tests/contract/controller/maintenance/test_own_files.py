"""Tests what a restore does with the files that are no tables, and with the services. Only systemd is simulated."""

from __future__ import annotations

import errno
import os
import shutil
import signal
import sqlite3
import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from support.sources import REPOSITORY
from vagus_controller.joining import issued_keys, provision, registry, registry_file
from vagus_controller.joining.layouts import NodeLayout
from vagus_controller.joining.registry import Registry, RegistryEntry
from vagus_controller.maintenance import backup, keys, machine, restore
from vagus_controller.models.records import Refused
from vagus_controller.settings.loader import load, load_fleet_key
from vagus_install import authority, mosquitto, record
from vagus_install.machine import CONTROLLER, InstallError
from vagus_install.system import LocalSystem

SETTINGS = """
fleet = "lab"
name = "austin"
nodes = ["home", "tokyo"]
fleet_key_file = "{etc}/controller/fleet.key"
store.url = "sqlite:///{state}/vagus.db"
heartbeat.url_file = "{etc}/controller/heartbeat"
notify.channel = [{{ name = "ops", url_file = "{etc}/controller/ops" }}]
[http]
token_file = "{state}/token"
url = "https://vagus.example.org"
[http.oidc]
issuer = "https://id.example.org"
client_id = "vagus"
client_secret_file = "{etc}/controller/oidc-secret"
operators = ["ann@example.org", "lodger@example.org"]
[mqtt]
username = "controller"
password_file = "{etc}/controller/mqtt-password"
ca_file = "{etc}/ca.pem"
brokers = [{{ host = "127.0.0.1", tls = true }}]
[join]
address = "old.example.org"
certificate_file = "{etc}/controller/join.pem"
service_networks = ["10.99.0.0/24"]
backup_networks = ["10.88.0.0/24"]
"""
SECRETS = {"heartbeat": "https://beat.example.org/old", "ops": "json://ops.example.org/old", "oidc-secret": "old"}
LODGER = ', "lodger@example.org"'


class Host:
    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.etc, self.state, self.file = root / "etc/vagus", root / "state", root / "vagus.tar.gz"
        self.settings, self.passwords = self.etc / "controller.toml", self.etc / "broker/passwords"
        self.drop_in = root / "units/vagus-controller.service.d/proxy.conf"
        self.is_running, self.users_at_start = True, set[str]()
        self.on_command: Callable[[tuple[str, ...]], object] = lambda _: None
        shipped = {file.name: file.read_text() for file in REPOSITORY.glob("*/vagus_*/examples/*")}
        monkeypatch.setattr(LocalSystem.__init__, "__defaults__", (root,))
        monkeypatch.setattr(LocalSystem, "call", self._call)
        monkeypatch.setattr(LocalSystem, "ids", lambda *_: (os.geteuid(), os.getegid()))
        monkeypatch.setattr(LocalSystem, "shipped", lambda _: shipped)
        monkeypatch.setattr(provision, "_owners", lambda *names: dict.fromkeys(names, (os.geteuid(), os.getegid())))
        monkeypatch.setattr(backup, "UNITS", root / "units")
        monkeypatch.setattr(machine, "BROKER_DATABASE", root / "mosquitto.db")
        monkeypatch.setattr(restore, "_BACKUPS", root / "backups")
        monkeypatch.setattr(restore, "set_up", self._set_up)
        for step in ("_check_machine", "_await_nodes", "_rejoin", "live.wait_until_started"):
            monkeypatch.setattr(f"{restore.__name__}.{step}", lambda *_: True)
        self.install(joined_at=1.0)

    def install(self, joined_at: float) -> None:
        for folder in (self.etc, self.state):
            shutil.rmtree(folder, ignore_errors=True)
        self.write(self.settings, SETTINGS.format(etc=self.etc, state=self.state))
        self.write(self.state / "token", "a-token-of-some-length")
        self.write(self.drop_in, "[Service]\nEnvironment=HTTPS_PROXY=http://proxy.example.org")
        for name, secret in SECRETS.items():
            self.write(self.etc / "controller" / name, secret)
        nodes = tuple(RegistryEntry(name=name, joined_at=joined_at) for name in ("kiosk", "pi"))
        self.set_nodes(lambda _: Registry(nodes=nodes))

    def set_nodes(self, change: Callable[[Registry], Registry]) -> None:
        before = registry_file.read(self.state)
        registry_file.save(self.state, NodeLayout().stamped(before, change(before), 2000))
        self.provision()

    def write(self, file: Path, content: str) -> None:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.unlink(missing_ok=True)
        file.touch(0o600)
        file.write_text(content + "\n")

    def edit(self, old: object, new: object) -> None:
        self.settings.write_text(self.settings.read_text().replace(str(old), str(new)))

    def provision(self) -> None:
        provision.provision(load(self.settings), self.etc, (), lambda _: None)

    def run_playbook(self, *nodes: str, retired: str = "") -> None:
        """Write the files as site.yml does for an inventory with these nodes."""
        config = load(self.settings)
        self.edit(str(list(config.nodes)).replace("'", '"'), str(list(nodes)).replace("'", '"'))
        self.write(self.etc / "broker/acl", "# Written by Ansible\n" + mosquitto.acl("lab"))
        self.write(self.passwords, "\n".join(mosquitto.password_line(user, "x") for user in ("controller", *nodes)))
        issued = dict.fromkeys(nodes, "") | (
            {retired: issued_keys.next_salt(load_fleet_key(config), "")} if retired else {}
        )
        self.write(issued_keys.path(config.fleet_key_file), issued_keys.encode(issued))
        self.provision()

    def files(self) -> dict[Path, bytes]:
        return {file: file.read_bytes() for file in self.etc.rglob("*") if file.is_file() and file.suffix != ".tar"}

    def back_up(self) -> None:
        backup.back_up(self.settings, self.file, print)

    def restore(self, address: str = "", *, force: bool = False) -> list[str]:
        lines: list[str] = []
        restore.restore(self.file, address, self.etc, lines.append, force=force)
        return lines

    def _set_up(self, names: list[str], *_: object) -> None:
        provision.provision(load(self.settings), self.etc, names, lambda _: None)
        self._call("systemctl", "start", "vagus-broker", CONTROLLER)

    def _call(self, *command: str) -> subprocess.CompletedProcess[str]:
        if command[1] in ("start", "enable", "stop"):
            if CONTROLLER in command:
                self.is_running = command[1] != "stop"
            if "vagus-broker" in command and command[1] != "stop":
                self.users_at_start = {line.partition(":")[0] for line in self.passwords.read_text().splitlines()}
        self.on_command(command)
        return subprocess.CompletedProcess(command, 0, "", "")


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    return Host(tmp_path, monkeypatch)


def run_printed_commands(lines: list[str]) -> None:
    commands = "\n".join(line for line in lines if line.strip().startswith("sudo"))
    subprocess.run(["sh", "-ec", f'sudo() {{ "$@"; }}; systemctl() {{ :; }}\n{commands}'], check=True)


def test_later_settings_secrets_and_drop_ins_stay_and_the_printed_commands_undo_that(host: Host) -> None:
    host.back_up()
    before = host.files()
    host.edit(LODGER, "")
    for name, secret in SECRETS.items():
        host.write(host.etc / "controller" / name, secret.replace("old", "new"))
    host.write(host.etc / "broker/mosquitto.conf", mosquitto.settings(hosts=["100.64.0.1"]))
    host.drop_in.unlink()
    after, lines = host.files(), host.restore()
    assert host.files().items() >= after.items()
    assert not host.drop_in.exists()
    run_printed_commands(lines)
    assert host.files().items() >= before.items()
    assert "HTTPS_PROXY" in host.drop_in.read_text()


@pytest.mark.parametrize("content", [None, "", "\0" * 40, "{damaged"], ids=["missing", "empty", "zeroed", "garbled"])
@pytest.mark.parametrize(
    "name", ["controller.toml", "controller/fleet.key", "controller/ops", "ca.pem", "broker/ca.key", "broker/key.pem"]
)
def test_damaged_file_comes_from_the_backup(host: Host, name: str, content: str | None) -> None:
    host.back_up()
    before = host.files()
    if content is None:
        (host.etc / name).unlink()
    else:
        host.write(host.etc / name, content)
    lines = host.restore()
    assert host.files().items() >= before.items()
    assert any("controller.toml was unreadable" in line for line in lines) == (name == "controller.toml")


def test_new_address_goes_into_the_kept_settings(host: Host) -> None:
    host.back_up()
    host.edit(LODGER, "")
    for _ in range(2):
        host.restore("new.example.org")
        config = load(host.settings)
        assert (config.join.address, config.join.former_brokers) == ("new.example.org", ("old.example.org",))
        assert config.http.oidc.operators == ("ann@example.org",)
    host.restore()
    assert load(host.settings) == config
    assert "new.example.org" in authority.certificate_hosts((host.etc / "broker/certificate.pem").read_text())


def test_data_goes_where_the_kept_settings_expect_it(host: Host, tmp_path: Path) -> None:
    with closing(sqlite3.connect(host.state / "vagus.db")) as database:
        database.execute("create table backed_up (x)")
    host.back_up()
    host.edit(host.state, tmp_path / "disk")
    host.state = host.state.rename(tmp_path / "disk")
    (host.state / "vagus.db").unlink()
    host.set_nodes(lambda nodes: registry.remove(nodes, "kiosk"))
    host.restore()
    assert not (tmp_path / "state").exists()
    assert b"backed_up" in (host.state / "vagus.db").read_bytes()
    assert host.users_at_start == {"controller", "home", "tokyo", "pi"}


def test_list_of_nodes_stays_while_the_kept_settings_do_not_use_it(host: Host) -> None:
    host.back_up()
    host.set_nodes(lambda nodes: registry.remove(nodes, "kiosk"))
    host.settings.write_text(host.settings.read_text().partition("[join]")[0])
    host.restore()
    assert [node.name for node in registry_file.read(host.state).nodes] == ["pi"]


def test_settings_that_name_a_lost_file_are_refused(host: Host) -> None:
    host.back_up()
    host.edit("controller/ops", "controller/lost")
    with pytest.raises(Refused, match=r"nothing was changed: .*url_file: .*lost is neither here nor in the backup"):
        host.restore()
    assert host.is_running


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_everything_comes_from_the_backup_over_a_new_fleet_of_the_same_name(
    host: Host, monkeypatch: pytest.MonkeyPatch, is_interrupted: bool
) -> None:
    host.back_up()
    before = host.files()
    host.install(joined_at=5.0)
    host.edit(LODGER, "")
    if is_interrupted:
        with monkeypatch.context() as patch:
            fail_to_write(patch, "ca.key")
            with pytest.raises(Refused, match="run it again"):
                host.restore(force=True)
        assert not host.is_running
    host.restore(force=True)
    assert host.files().items() >= before.items()


def test_standbys_file_brings_its_own_settings(host: Host) -> None:
    backup.back_up(host.settings, host.file, print, standby_settings=(wanted := host.settings.read_text()))
    host.edit(LODGER, "")
    host.restore()
    assert host.settings.read_text() == wanted


@pytest.mark.parametrize("damaged", ["", "controller.toml", "broker/passwords"])
def test_broker_under_ansible_starts_without_the_nodes_that_have_left(host: Host, damaged: str) -> None:
    host.run_playbook("home", "tokyo")
    host.back_up()
    host.run_playbook("home", "oslo", retired="tokyo")
    host.set_nodes(lambda nodes: registry.remove(nodes, "kiosk"))
    before = host.passwords.read_text()
    if damaged:
        host.write(host.etc / damaged, "\0" * 40)
    lines = host.restore()
    assert host.users_at_start - {"oslo"} == {"controller", "home", "pi"}
    assert host.passwords.read_text() == before or any("site.yml" in line for line in lines)
    assert (host.passwords.read_text() == before) == (damaged != "broker/passwords")


@pytest.mark.parametrize("has_broker", [True, False])
def test_keys_that_ansible_has_changed_stay(host: Host, has_broker: bool) -> None:
    host.run_playbook("home", "tokyo")
    if not has_broker:
        shutil.rmtree(host.etc / "broker")
        with record.edit(LocalSystem()) as installed:
            installed.ansible = [CONTROLLER]
    host.back_up()
    host.write(host.etc / "controller/fleet.key", "cd" * 32)
    host.restore(force=True)
    assert load_fleet_key(load(host.settings)) == b"\xcd" * 32


def test_earlier_keys_do_not_silently_replace_a_lost_later_key(host: Host) -> None:
    host.back_up()
    host.write(host.etc / "ca.pem", authority.create_ca()["certificate"])
    (host.etc / "controller/fleet.key").unlink()
    with pytest.raises(Refused, match=r"other keys.*--force"):
        host.restore()


def fail_to_write(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    replace = Path.replace

    def failing(source: Path, target: Path) -> Path:
        if target.name == name:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return replace(source, target)

    monkeypatch.setattr(Path, "replace", failing)


def raise_unless_ignored(number: signal.Signals) -> None:
    """Stand in for a signal, which would end the test run."""
    if signal.getsignal(number) is not signal.SIG_IGN:
        raise SystemExit(number.name)


@pytest.mark.parametrize("step", ["1/4", "2/4", "3/4"])
def test_restore_finishes_after_the_session_has_dropped(host: Host, step: str) -> None:
    host.back_up()
    (host.etc / "controller/ops").unlink()
    lines = []

    def echo(line: str) -> None:
        lines.append(line[:3])
        if step in lines:
            raise_unless_ignored(signal.SIGHUP)
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    assert restore.restore(host.file, "", host.etc, echo, force=False)
    assert host.is_running
    assert (host.etc / "controller/ops").exists()
    assert signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN


@pytest.mark.parametrize("step", ["2/4", "3/4"])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=lambda number: number.name)
def test_signal_does_not_interrupt_the_writing(host: Host, step: str, number: signal.Signals) -> None:
    host.back_up()
    restore.restore(host.file, "", host.etc, lambda line: step in line and raise_unless_ignored(number), force=False)
    assert host.is_running


@pytest.mark.parametrize("name", ["nodes.json", "controller.toml", "homeassistant-password"])
def test_controller_runs_again_after_a_failed_write(host: Host, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    host.settings.write_text(host.settings.read_text() + "[home_assistant]\nenabled = true\n")
    host.back_up()
    host.set_nodes(lambda nodes: registry.remove(nodes, "kiosk"))
    fail_to_write(monkeypatch, name)
    with pytest.raises((Refused, OSError), match="No space left"):
        host.restore()
    assert host.is_running
    assert "kiosk" not in host.users_at_start


@pytest.mark.parametrize("fault", ["SIGINT", "SIGTERM", "error"])
def test_key_change_does_not_leave_the_controller_stopped(
    host: Host, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    def on_command(command: tuple[str, ...]) -> None:
        if command == ("systemctl", "stop", CONTROLLER):
            if fault == "error":
                raise InstallError("systemctl stop failed")
            raise_unless_ignored(signal.Signals[fault])

    monkeypatch.setattr(keys, "_own_node", lambda _: "")
    host.on_command = on_command
    if fault == "error":
        with pytest.raises(InstallError):
            keys.rotate(host.settings, print, user=None, skip=(), force=True)
    else:
        assert keys.rotate(host.settings, print, user=None, skip=(), force=True)
    assert host.is_running
