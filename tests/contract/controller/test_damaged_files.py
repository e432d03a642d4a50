"""Damages every file that a real controller has written. The files are found by listing its folder."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path

import pytest
from msgspec.structs import replace

from contract.controller_process import JOIN_SETTINGS, ControllerProcess, fetch_events
from contract.rollback import usage
from contract.rollback.api_recorder import ApiRecorder
from contract.stored.record import sign_in
from contract.webhook_receiver import WebhookReceiver
from support import previous_release
from support.file_damage import DAMAGE, damage
from vagus_controller.accounts.files import accounts_file
from vagus_controller.checks.store import CheckStore
from vagus_controller.core.detect.store.facts import FileFaultKind
from vagus_controller.history.store import HistoryStore
from vagus_controller.joining import provision, registry_file
from vagus_controller.joining.shared_joiner import LINES_FILE
from vagus_controller.maintenance import restore
from vagus_controller.maintenance.backup import back_up
from vagus_controller.models.records import Refused
from vagus_controller.models.views import HistoryQuery
from vagus_controller.recovery.monitor import FileMonitor
from vagus_controller.settings.files import settings_file
from vagus_controller.settings.loader import load
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until
from vagus_lab.ports import free_port

pytestmark = pytest.mark.slow


class UsedController(ControllerProcess):
    def __init__(self, broker: Mosquitto, folder: Path) -> None:
        self.state, self.settings, self.inbox = folder / "state", folder / "controller.toml", WebhookReceiver()
        super().__init__(broker, folder, self.state)
        self.state.mkdir()
        (folder / "token").rename(self.state / "token")
        (folder / "SHA256SUMS").touch()
        join = JOIN_SETTINGS.format(port=free_port(), folder=folder).replace("10.99.0.0/24", "100.64.0.0/10")
        self.extra = f'{join}keep_addresses = true\nrelease = "{folder}"\n'
        self.write_settings(self.extra)
        self.config = load(self.settings)
        login = replace(self.config.mqtt, username="c", password_file=f"{folder}/password", ca_file=f"{folder}/ca.pem")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(provision, "_owners", lambda *names: dict.fromkeys(names, (os.geteuid(), os.getegid())))
            provision.provision(replace(self.config, mqtt=login), folder, (), print)

    @contextmanager
    def running(self, environ: dict[str, str] | None = None) -> Iterator[ApiRecorder]:
        self.start(environ or {})
        try:
            until(self.health, lambda: self.log, every_s=0.1)
            yield ApiRecorder(self)
        finally:
            self.stop()

    def files(self) -> list[Path]:
        """Return every file that has content, except the databases. A link is another name of one of these files."""
        paths = (path for path in sorted(self.state.rglob("*")) if path.is_file() and path.stat().st_size)
        return [path for path in paths if path.suffix not in (".link", ".db", ".db-wal", ".db-shm")]


@pytest.fixture(scope="module")
def used(tmp_path_factory: pytest.TempPathFactory) -> Iterator[UsedController]:
    with Mosquitto() as broker:
        controller = UsedController(broker, tmp_path_factory.mktemp("used"))
        try:
            # The API would need a node that reports.
            CheckStore.FILE.state_file(controller.state).write(
                b'{"checks": {"NAS": {"target": "nas.example:80", "node": "tokyo"}}}\n'
            )
            with controller.running() as api:
                url = controller.inbox.url.replace("127.0.0.1", "localhost")
                api.send("POST", "/notifications", name="phone", url=url, wait_s=0)
                api.send("POST", "/notifications/test", channel="phone")
                api.send("POST", "/joining", name="tokyo")
                api.send("PATCH", "/nodes/tokyo", label="Garage", site="Home")
                api.send("DELETE", f"/join-lines/{api.send('POST', '/join-lines', count=1)['id']}")
                api.send("POST", "/join-lines", count=1)
                usage.add_accounts(api)
            controller.state.rename(controller.folder / "intact")
            yield controller
        finally:
            controller.inbox.stop()


@pytest.fixture
def controller(used: UsedController) -> UsedController:
    shutil.rmtree(used.state, ignore_errors=True)
    subprocess.run(["cp", "-a", used.folder / "intact", used.state], check=True)
    used.write_settings(used.extra)
    used.inbox.received.clear()
    return used


@pytest.mark.parametrize(
    ("kind", "keep_time"), [*((kind, True) for kind in DAMAGE), ("zeroed", False), ("cut short", False)]
)
def test_each_file_in_turn_is_repaired_preserved_and_named(
    controller: UsedController, kind: str, keep_time: bool
) -> None:
    def contents() -> dict[Path, tuple[bytes, int, int]]:
        return {path: (path.read_bytes(), path.stat().st_mode, path.stat().st_uid) for path in controller.files()}

    subprocess.run(["chown", "-R", "4242", controller.state], check=True)
    intact, monitor = contents(), FileMonitor(controller.config)
    assert len(intact) >= 18
    for path in intact:
        damaged = damage(path, DAMAGE[kind], keep_time=keep_time)
        monitor.check()
        assert [fault.kind for fault in monitor.faults] == [FileFaultKind.REPAIRED], f"is {path} in the catalog?"
        assert Path(monitor.faults[0].name).name in path.name
        [preserved] = controller.state.glob("*.damaged")
        assert preserved.read_bytes() == damaged
        preserved.unlink()
        assert contents() == intact


@pytest.mark.parametrize("kind", DAMAGE)
def test_controller_starts_with_every_file_damaged_and_notifies(controller: UsedController, kind: str) -> None:
    files = [path for path in controller.files() if path.suffix != ".copy"]
    # A single bit may hit an unused part of a database, so the next test aims at the values.
    files += [] if kind == "one bit" else controller.state.glob("*.db")
    for path in files:
        damage(path, DAMAGE[kind])
    title = "has repaired damage to accounts.json" if kind == "one bit" else "cannot save its history"
    with controller.running() as api:
        assert sign_in(api.url, *usage.USER)
        assert {user["name"] for user in api.get("/users")} == {"operator", usage.USER[0]}
        assert sorted(line["state"] == "revoked" for line in api.get("/join-lines")) == [False, True]
        assert [(node["name"], node["site"]) for node in api.get("/joining")["nodes"]] == [("tokyo", "Home")]
        assert [check["name"] for check in api.get("/checks")] == ["NAS"]
        until(lambda: title in str(controller.inbox.received), lambda: controller.log, every_s=0.1)
        assert kind == "one bit" or "vagus.db" in str(controller.inbox.received)
        reported = str(fetch_events(controller)) + controller.health()
        assert [path for path in files if str(path) not in reported] == []


def test_emptied_database_is_notified_by_name(controller: UsedController) -> None:
    damage(controller.state / "vagus.db", lambda _: b"")
    with controller.running():
        until(
            lambda: "has lost data in vagus.db" in str(controller.inbox.received), lambda: controller.log, every_s=0.1
        )


@pytest.mark.parametrize("value", [b"ynfo", b"\xe9nfo"], ids=["another letter", "not UTF-8"])
def test_changed_bit_in_a_row_is_reported_once(controller: UsedController, value: bytes) -> None:
    damage(controller.state / "vagus.db", lambda data: data.replace(b"info", value))
    store = HistoryStore(controller.config.store.url, 90, 1000)
    store.start()
    try:
        for expected in ([str(controller.state / "vagus.db")], []):
            store.events(HistoryQuery(100))
            assert store.pop_damaged() == expected
    finally:
        store.stop()


def test_access_that_a_release_without_second_copies_has_withdrawn_never_returns(
    controller: UsedController, tmp_path: Path
) -> None:
    old_tree = previous_release.extract(tmp_path, previous_release.COMMIT_0_7)
    with controller.running(previous_release.environment(old_tree)) as api:
        assert api.get("/fleet")["version"] == "0.7.0"
        api.send("DELETE", f"/users/{usage.USER[0]}")
        api.send("PUT", "/users/operator", password="a password from the rollback")
        api.send("DELETE", f"/tokens/{api.get('/tokens')[0]['id']}")
        [line] = (each for each in api.get("/join-lines") if each["state"] != "revoked")
        api.send("DELETE", f"/join-lines/{line['id']}")
    state, files = controller.state, (accounts_file(controller.state), LINES_FILE.state_file(controller.state))
    state.rename(tmp_path / "rolled-back")
    for change, keep_time in product((bytes, lambda _: b"", *DAMAGE.values()), (True, False)):
        shutil.rmtree(state, ignore_errors=True)
        subprocess.run(["cp", "-a", tmp_path / "rolled-back", state], check=True)
        contents = [damage(file.path, change, keep_time=keep_time) for file in files]
        FileMonitor(controller.config).check()
        assert [(file.path.read_bytes(), file.previous_path.exists()) for file in files] == [
            (each, False) for each in contents
        ]
        assert not list(state.glob("*first-password*"))
        if change is bytes:
            # After the upgrade, the copies hold what the previous release wrote.
            for file in files:
                damage(file.path, DAMAGE["zeroed"])
            assert [file.read() for file in files] == contents


def test_lost_channels_are_in_the_headline_and_stop_the_heartbeat(controller: UsedController) -> None:
    for path in controller.files():
        if "settings.json" in path.name:
            damage(path, DAMAGE["zeroed"])
    controller.write_settings(f'{controller.extra}[heartbeat]\nurl = "{controller.inbox.http_url}"\n')
    with controller.running() as api:
        until(lambda: api.get("/fleet")["leads"] and api.get("/incidents"), lambda: controller.log, every_s=0.2)
        assert "lost its notification channels" in api.get("/fleet")["summary"]
        assert "controller brain cannot read settings.json" in [each["title"] for each in api.get("/incidents")]
        assert api.send("POST", "/heartbeat/test")["state"] == "withheld"
    assert controller.inbox.received == []


def test_backup_uses_the_copies_and_a_restore_discards_them(controller: UsedController, tmp_path: Path) -> None:
    backup, settings = tmp_path / "backup.tar.gz", settings_file(controller.state)
    intact = settings.read(), registry_file.read(controller.state)
    for path in controller.state.glob("*.json"):
        damage(path, DAMAGE["zeroed"])
    back_up(controller.settings, backup, print)
    settings.copies.remove()
    with pytest.raises(Refused, match=settings.name):
        back_up(controller.settings, backup, print)
    with backup.open("rb") as stream:
        restore.unpack(stream, restore.plan_restore(stream, backup, ""))
    assert list(controller.state.glob(".*")) == []
    assert (settings.read(), registry_file.read(controller.state)) == intact
