"""Tests that a restore keeps what the machine knows to be newer. The files are real, and only systemd is simulated."""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import shlex
import shutil
import subprocess
import time
from contextlib import nullcontext
from pathlib import Path

import pytest
from msgspec.structs import replace

from support.accounts_under_test import PASSWORD, VIEWER, make_access
from support.settings_under_test import make_settings_store
from vagus_controller.accounts import entries
from vagus_controller.accounts.access import AccessManager
from vagus_controller.accounts.files import AccountsFile
from vagus_controller.checks.store import REMOVED, CheckStore
from vagus_controller.config import Channel, HeartbeatConfig, Threshold
from vagus_controller.joining import key_salts, registry, registry_file
from vagus_controller.joining.layouts import NodeLayout
from vagus_controller.joining.registry import Registry, RegistryEntry
from vagus_controller.maintenance import commands as command_line
from vagus_controller.maintenance import machine, restore
from vagus_controller.maintenance.backup import back_up
from vagus_controller.models.records import Refused
from vagus_controller.models.service_checks import StoredCheck
from vagus_install import authority
from vagus_install.system import LocalSystem
from vagus_protocol.signing import key_salt

TOKEN, KEY = "a-token-of-some-length", b"\xab" * 32
SETTINGS = """
fleet = "lab"
name = "austin"
fleet_key_file = "{folder}/fleet.key"
http.token_file = "{folder}/state/token"
store.url = "sqlite:///{folder}/state/vagus.db"
mqtt = {{ ca_file = "{folder}/ca.pem", brokers = [{{ host = "127.0.0.1", tls = true }}] }}
[join]
address = "127.0.0.1"
service_networks = ["10.99.0.0/24"]
backup_networks = ["10.88.0.0/24"]
"""
NAS = StoredCheck(target="nas.example:80", node="pi")


class Host:
    def __init__(self, folder: Path) -> None:
        self.folder, self.state = folder, folder / "state"
        self.state.mkdir()
        (folder / "controller.toml").write_text(SETTINGS.format(folder=folder))
        self.set_keys(KEY)
        self.write(self.state / "token", TOKEN)
        self.caller = self.access().authenticate_token(TOKEN, "owner")

    def write(self, file: Path, line: str) -> None:
        file.unlink(missing_ok=True)
        file.touch(0o600)
        file.write_text(line + "\n")

    def set_keys(self, key: bytes) -> None:
        self.write(self.folder / "fleet.key", key.hex())
        (self.folder / "ca.pem").write_text(authority.create_ca()["certificate"])

    def access(self) -> AccessManager:
        return make_access(self.state, TOKEN)[0]

    def checks(self) -> CheckStore:
        store = CheckStore(self.state, lambda *_: None, time.time)
        store.read()
        return store

    def join(self, name: str, salt: str = "") -> None:
        before, entry = (
            registry_file.read(self.state),
            RegistryEntry(name=name, site="Old Town", joined_at=time.time(), monitored=True),
        )
        after = NodeLayout().stamped(before, registry.with_entry(before, entry), int(time.time() * 1000))
        registry_file.save(self.state, key_salts.with_salt(after, entry, salt))

    def as_release_0_9(self) -> None:
        for name in ("accounts.json", "settings.json", "checks.json"):
            if (file := self.state / name).exists():
                document = json.loads(file.read_text())
                document.pop("stamps", None)
                self.write(file, json.dumps(document))

    def back_up(self) -> None:
        back_up(self.folder / "controller.toml", self.folder / "vagus.tar.gz", print)

    def restore(self, *, force: bool = False) -> str:
        lines: list[str] = []
        restore.restore(self.folder / "vagus.tar.gz", "", self.folder, lines.append, force=force)
        shutil.rmtree(self.folder / "backups", ignore_errors=True)
        return "\n".join(lines)

    def run(self, command: str) -> None:
        parser = argparse.ArgumentParser()
        command_line.add_commands(parser.add_subparsers(dest="command"), argparse.ArgumentParser(add_help=False))
        assert command_line.run(parser.parse_args(shlex.split(command)[1:]))


def commands(output: str) -> dict[str, str]:
    """Return the command that `restore` has printed for each entry that it left out."""
    return dict(re.findall(r"^ +(\S.*): sudo (vagus.*)$", output, re.MULTILINE))


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    monkeypatch.setattr(restore, "_BACKUPS", tmp_path / "backups")
    monkeypatch.setattr(machine, "maintenance_lock", nullcontext)
    monkeypatch.setattr(machine, "BROKER_DATABASE", tmp_path / "mosquitto.db")
    monkeypatch.setattr(LocalSystem, "call", lambda _, *command: subprocess.CompletedProcess(command, 0, "", ""))
    for step in ("_check_machine", "_start_services", "_await_nodes", "_rejoin", "live.wait_until_started"):
        monkeypatch.setattr(f"{restore.__name__}.{step}", lambda *_: True)
    return Host(tmp_path)


@pytest.mark.parametrize("old_files", ["none", "backup", "backup and machine"])
def test_restore_undoes_no_revocation(host: Host, old_files: str) -> None:
    access, owner = host.access(), host.caller
    for name in ("lodger", "ann"):
        asyncio.run(access.add_user(owner, name, "operator", PASSWORD))
    token, secret = asyncio.run(access.add_token(owner, "script", "operator", None))

    async def sign_in() -> str:
        async with access.running():
            return (await access.sign_in("operator", PASSWORD, "192.0.2.1", "")).session

    session = asyncio.run(sign_in())
    if old_files != "none":
        host.as_release_0_9()
    host.back_up()
    standby = AccountsFile(host.state).read()
    access = host.access()

    async def revoke() -> None:
        await access.sign_out([session])
        await access.remove_user(owner, "lodger")
        await access.change_user(owner, "ann", "viewer", "some other words")
        await access.revoke_token(owner, token.id)
        await access.add_user(owner, "later", "viewer", PASSWORD)

    asyncio.run(revoke())
    host.write(host.state / "token", "the-owner's-new-token")
    if old_files == "backup and machine":
        host.as_release_0_9()
    output = host.restore()
    restored = host.access()
    assert restored.users == access.users
    assert (restored.authenticate_token(secret, ""), restored.authenticate_session(session)) == (None, None)
    assert (host.state / "token").read_text() == "the-owner's-new-token\n"
    assert commands(output) == {
        "user ann": "vagusctl users set-role ann --role operator",
        "user lodger": "vagusctl users add lodger --role operator",
        f"token script ({token.id})": "vagusctl tokens create script --role operator",
    }
    assert "user ann, user later" in output
    if old_files != "backup and machine":
        assert entries.merge(standby, entries.as_copy(restored.accounts))[0].users == access.users


def test_restore_keeps_joins_removals_and_a_replaced_nodes_keys(host: Host) -> None:
    for name in ("pi", "stolen"):
        host.join(name)
    host.back_up()
    before = registry_file.read(host.state)
    registry_file.save(host.state, NodeLayout().stamped(before, registry.remove(before, "stolen"), 0))
    host.join("later")
    host.join("pi", salt := key_salt(KEY, "a new card"))
    assert commands(host.restore()) == {"node stolen": "vagusctl nodes add stolen '--site=Old Town' --monitor"}
    after = registry_file.read(host.state)
    assert (key_salts.salts_of(after, KEY, {}), after.removed) == ({"later": "", "pi": salt}, ("stolen",))


@pytest.mark.parametrize("is_old", [False, True], ids=["this release", "release 0.9"])
def test_restore_leaves_later_settings_and_prints_commands_that_undo_them_on_a_standby_too(
    host: Host, tmp_path: Path, is_old: bool
) -> None:
    store, limit = make_settings_store(host.state), Threshold(scope="fleet", load_per_core=80.0)
    (tmp_path / "standby").mkdir()
    standby, checks = make_settings_store(tmp_path / "standby"), {"Oma's NAS": NAS, "Camera": replace(NAS, public=True)}

    async def set_up() -> None:
        for name in ("phone", "mail"):
            await store.add_channel(Channel(name=name, url=f"json://127.0.0.1/{name}"), who="ann")
        await store.set_threshold(limit, who="ann")
        await store.set_heartbeat(HeartbeatConfig(url="http://127.0.0.1/beat"), who="ann")
        await host.checks().commit(lambda: checks)

    async def change() -> None:
        await store.remove_channel("mail", who="ann")
        await store.change_channel(replace(store.channel("phone"), url="json://127.0.0.1/new"), who="ann")
        await store.add_channel(Channel(name="later", url="json://127.0.0.1/later"), who="ann")
        await store.set_threshold(replace(limit, load_per_core=800.0), who="ann")
        await store.set_heartbeat(None, who="ann")
        await host.checks().commit(lambda: {"Oma's NAS": REMOVED, "Camera": NAS, "later": NAS})
        await standby.adopt("austin", await store.export())

    def in_effect() -> tuple[object, ...]:
        here = make_settings_store(host.state)
        asyncio.run(standby.adopt("austin", asyncio.run(here.export())))
        urls, on_standby = (
            {
                channel.name: Path(channel.url_file).read_text().strip().split("/")[-1]
                for channel in each.config.notify.channel
            }
            for each in (here, standby)
        )
        assert (urls, here.config.thresholds) == (on_standby, standby.config.thresholds)
        public = {name: check.public for name, check in host.checks().checks.items()}
        return urls, here.config.thresholds[0].load_per_core, bool(here.config.heartbeat), public

    asyncio.run(set_up())
    if is_old:
        host.as_release_0_9()
    host.back_up()
    asyncio.run(change())
    if is_old:
        host.as_release_0_9()
    printed = commands(output := host.restore())
    assert "kept: channel later, channel phone, thresholds for the fleet, check Camera, check later\n" in output
    assert in_effect() == ({"phone": "new", "later": "later"}, 800.0, False, {"Camera": False, "later": False})
    host.run(printed.pop("channel mail"))
    assert in_effect()[:3] == ({"phone": "new", "mail": "mail", "later": "later"}, 800.0, False)
    for command in printed.values():
        host.run(command)
    urls, public = {name: name for name in ("phone", "mail", "later")}, {"Oma's NAS": False, "Camera": True}
    assert in_effect() == (urls, 80.0, True, public | {"later": False})


def test_only_takes_patterns_but_never_gives_access_back(host: Host) -> None:
    host.join("stolen")
    asyncio.run(host.checks().commit(lambda: {"NAS": NAS, "Camera": NAS}))
    host.back_up()
    asyncio.run(host.checks().commit(lambda: {"NAS": REMOVED, "Camera": REMOVED}))
    asyncio.run(host.access().remove_user(host.caller, VIEWER))
    before = registry_file.read(host.state)
    registry_file.save(host.state, NodeLayout().stamped(before, registry.remove(before, "stolen"), 0))
    command = f"vagus-controller restore {host.folder}/vagus.tar.gz --only"
    with pytest.raises(
        Refused, match="nothing was changed: the backup has no setting, check or profile named 'node st"
    ):
        host.run(f"{command} 'check NAS' 'node stolen'")
    assert host.checks().checks == {}
    host.run(f"{command} '*'")
    assert sorted(host.checks().checks) == ["Camera", "NAS"]
    assert (registry_file.read(host.state).nodes, host.access().user(VIEWER)) == ((), None)


def test_name_with_brackets_brings_back_only_its_own_check(host: Host) -> None:
    asyncio.run(host.checks().commit(lambda: {"Cam [1]": NAS, "Cam 1": NAS}))
    host.back_up()
    asyncio.run(host.checks().commit(lambda: {"Cam [1]": REMOVED, "Cam 1": REMOVED}))
    host.run(commands(host.restore())["check Cam [1]"])
    assert [*host.checks().checks] == ["Cam [1]"]


@pytest.mark.parametrize("only", ["", "--only '*'"])
def test_controller_is_not_stopped_while_it_cannot_save(host: Host, monkeypatch, only: str) -> None:
    asyncio.run(host.checks().commit(lambda: {"NAS": NAS}))
    host.back_up()
    monkeypatch.setattr(machine, "stop", pytest.fail)
    subprocess.run(["mount", "--bind", "-o", "ro", host.state, host.state], check=True)
    try:
        with pytest.raises(Refused, match="Read-only file system"):
            host.run(f"vagus-controller restore {host.folder}/vagus.tar.gz {only}")
    finally:
        subprocess.run(["umount", "--lazy", host.state], check=True)


@pytest.mark.parametrize("loss", ["deleted", "overwritten", "deleted with its copy"])
def test_second_copy_of_a_lost_file_keeps_a_removal_and_its_loss_is_reported(host: Host, loss: str) -> None:
    asyncio.run(host.checks().commit(lambda: {"NAS": NAS}))
    host.back_up()
    asyncio.run(host.access().remove_user(host.caller, VIEWER))
    asyncio.run(host.checks().commit(lambda: {"NAS": REMOVED}))
    for name in ("accounts.json", "checks.json"):
        for file in [*host.state.glob(f"*{name}*" if loss == "deleted with its copy" else name)]:
            file.unlink()
        if loss == "overwritten":
            host.write(host.state / name, "{dam")
    is_reported = f"user {VIEWER}, check NAS" in host.restore()
    is_back = [host.access().user(VIEWER) is not None, "NAS" in host.checks().checks]
    assert [is_reported, *is_back] == [loss == "deleted with its copy"] * 3


@pytest.mark.parametrize("loss", ["damaged", "started afresh", "started afresh under 0.9", "new machine"])
def test_restore_brings_back_lost_accounts(host: Host, loss: str) -> None:
    users = host.access().users
    host.back_up()
    for file in host.state.glob("*accounts.json*"):
        file.unlink()
    if loss == "damaged":
        host.write(host.state / "accounts.json", '{"users')
    elif loss == "new machine":
        shutil.rmtree(host.state)
    else:
        AccessManager(restore.load(host.folder / "controller.toml").http, TOKEN, print).start()
    if loss.endswith("0.9"):
        host.as_release_0_9()
    output = host.restore()
    assert ("accounts.json was unreadable" in output) == (loss == "damaged")
    assert bool(re.search(f"Lost here, .*user {VIEWER}", output)) == loss.startswith("started afresh")
    assert host.access().users == users
    assert not (host.state / "first-password").exists()


def test_restore_keeps_a_first_password_that_still_works(host: Host) -> None:
    for file in host.state.glob("*accounts.json*"):
        file.unlink()
    AccessManager(restore.load(host.folder / "controller.toml").http, TOKEN, print).start()
    password = (host.state / "first-password").read_text()
    host.back_up()
    host.restore()
    assert (host.state / "first-password").read_text() == password


def test_restore_keeps_keys_that_were_changed_since(host: Host) -> None:
    host.back_up()
    host.set_keys(b"\xcd" * 32)
    certificate = (host.folder / "ca.pem").read_text()
    assert "kept: the fleet's keys" in host.restore()
    assert [(host.folder / name).read_text() for name in ("fleet.key", "ca.pem")] == ["cd" * 32 + "\n", certificate]


def test_nothing_of_another_setup_stays(host: Host) -> None:
    host.back_up()
    for file in host.state.glob("*accounts.json*"):
        file.unlink()
    AccessManager(restore.load(host.folder / "controller.toml").http, TOKEN, print).start()
    host.set_keys(b"\xcd" * 32)
    host.join("other")
    with pytest.raises(Refused, match="--force"):
        host.restore()
    host.restore(force=True)
    assert not [*host.state.glob("*first-password*")]
    assert (host.folder / "fleet.key").read_text() == KEY.hex() + "\n"
    assert (registry_file.read(host.state), [user.name for user in host.access().users]) == (
        Registry(),
        ["operator", VIEWER],
    )
