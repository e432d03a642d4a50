"""Tests that a restore keeps what the machine knows to be newer. The files are real, and only systemd is simulated."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from accounts_under_test import PASSWORD, VIEWER, make_access
from settings_under_test import make_settings_store
from vagus_controller.accounts import entries
from vagus_controller.accounts.access import AccessManager
from vagus_controller.accounts.files import AccountsFile
from vagus_controller.checks.store import REMOVED, CheckStore
from vagus_controller.config import Channel, Threshold
from vagus_controller.joining import key_salts, registry, registry_file
from vagus_controller.joining.registry import Registry, RegistryEntry
from vagus_controller.joining.registry_merge import with_timestamps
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
        before, entry = registry_file.read(self.state), RegistryEntry(name=name, joined_at=time.time())
        after = with_timestamps(before, registry.with_entry(before, entry), time.time())
        registry_file.save(self.state, key_salts.with_salt(after, entry, salt))

    def as_release_0_9(self) -> None:
        for name in ("accounts.json", "settings.json"):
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


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    monkeypatch.setattr(restore, "_BACKUPS", tmp_path / "backups")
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
    assert f"not restored: token script ({token.id}), user lodger" in output
    assert "user ann, user later" in output
    if old_files != "backup and machine":
        assert entries.merge(standby, entries.as_copy(restored.accounts))[0].users == access.users


def test_restore_keeps_joins_removals_and_a_replaced_nodes_keys(host: Host) -> None:
    for name in ("pi", "stolen"):
        host.join(name)
    host.back_up()
    before = registry_file.read(host.state)
    registry_file.save(host.state, with_timestamps(before, registry.remove(before, "stolen"), 0.0))
    host.join("later")
    host.join("pi", salt := key_salt(KEY, "a new card"))
    assert "not restored: node stolen" in host.restore()
    after = registry_file.read(host.state)
    assert (key_salts.salts_of(after, KEY, {}), after.removed) == ({"later": "", "pi": salt}, ("stolen",))


@pytest.mark.parametrize("is_old", [False, True], ids=["this release", "release 0.9"])
def test_restore_brings_back_settings_and_checks_also_on_a_standby(host: Host, tmp_path: Path, is_old: bool) -> None:
    store, limit = make_settings_store(host.state), Threshold(scope="fleet", load_per_core=80.0)
    (tmp_path / "standby").mkdir()
    standby = make_settings_store(tmp_path / "standby")

    async def set_up() -> None:
        for name in ("phone", "mail"):
            await store.add_channel(Channel(name=name, url=f"json://127.0.0.1/{name}"), who="ann")
        await store.set_threshold(limit, who="ann")
        await host.checks().commit(lambda: {"NAS": NAS})

    async def change() -> None:
        await store.remove_channel("mail", who="ann")
        await store.change_channel(replace(store.channel("phone"), url="json://127.0.0.1/new"), who="ann")
        await store.add_channel(Channel(name="later", url="json://127.0.0.1/later"), who="ann")
        await store.set_threshold(replace(limit, load_per_core=800.0), who="ann")
        await host.checks().commit(lambda: {"NAS": REMOVED, "later": NAS})
        await standby.adopt("austin", await store.export())

    asyncio.run(set_up())
    if is_old:
        host.as_release_0_9()
    host.back_up()
    asyncio.run(change())
    if is_old:
        host.as_release_0_9()
    removed_ms = host.checks().get("NAS").changed_ms
    output = host.restore()
    assert "kept: channel later, channel phone, check later" in output
    assert "notified again: channel mail\n" in output
    restored = make_settings_store(host.state)
    asyncio.run(standby.adopt("austin", asyncio.run(restored.export())))
    for each in (restored, standby):
        urls = {
            channel.name: Path(channel.url_file).read_text().split("/")[-1] for channel in each.config.notify.channel
        }
        assert urls == {"phone": "new\n", "mail": "mail\n", "later": "later\n"}
        assert each.config.thresholds == (limit,)
    assert sorted(host.checks().checks) == ["NAS", "later"]
    assert host.checks().get("NAS").changed_ms > removed_ms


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
    assert ("accounts.json was unreadable" in host.restore()) == (loss == "damaged")
    assert host.access().users == users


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
    assert (host.folder / "fleet.key").read_text() == KEY.hex() + "\n"
    assert (registry_file.read(host.state), [user.name for user in host.access().users]) == (
        Registry(),
        ["operator", VIEWER],
    )
