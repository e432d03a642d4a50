"""Tests the controller on a real disk that is full or read-only."""

from __future__ import annotations

import logging
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import httpx2
import pytest

from contract.controller_process import JOIN_SETTINGS, TOKEN, ControllerProcess
from support import wording
from support.settings_under_test import make_settings_store
from unit.controller.history.archive_harness import START, ArchiveHarness, ChartDatabaseFile, _no_write_pauses
from unit.controller.history.store_harness import DatabaseFile, StoreOpener, event, fill_disk, opened, save_state
from vagus_controller.accounts.files import AccountsFile
from vagus_controller.api.auth import load_token
from vagus_controller.history import journals
from vagus_controller.joining import registry, registry_file
from vagus_controller.joining.registry import JoinLine, Registry, RegistryEntry
from vagus_controller.models.views import HistoryQuery
from vagus_controller.storage.state_file import FileCondition
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until
from vagus_lab.ports import free_port

__all__ = ["_no_write_pauses", "opened"]


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """Mount a 1 MiB tmpfs for the test."""
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "vagus-test", disk], check=True, timeout=10)
    yield disk
    subprocess.run(["umount", "--lazy", disk], check=True, timeout=10)


def test_store_reports_full_disk_keeps_working_and_recovers(
    opened: StoreOpener, small_disk: Path, caplog: pytest.LogCaptureFixture
) -> None:
    store = opened(DatabaseFile(small_disk / "vagus.db"))
    assert save_state(store, b"before")
    # The first write is followed by a cleanup, which would free some space again if it ran after the disk is filled.
    until(lambda: store._prune_at, "the store has truncated its write-ahead log")
    ballast = small_disk / "ballast"
    fill_disk(ballast)
    with caplog.at_level(logging.WARNING, "vagus.store"):
        ids = [event(store, text="x" * 500).id for _ in range(3000)]
        until(lambda: store.problem != "", "the problem is told")
        assert "full" in store.problem
        assert wording.MAKE_ROOM in store.problem
        store.save_state("controller", b"while full")
        # This wait has no deadline, so it ends only if the store gives up because the disk is full.
        saved: list[bool] = []
        threading.Thread(
            target=lambda: saved.append(store.wait_for_state("controller", threading.TIMEOUT_MAX)), daemon=True
        ).start()
        assert until(lambda: saved, "the store stops waiting for the full disk") == [False]
        assert store.load_state("controller") == b"while full"
        assert [entry.id for entry in store.events(HistoryQuery(5))] == ids[:-6:-1]
        attempts = [save_state(store, b"still full") for _ in range(50)]
        assert not any(attempts)
        assert len([line for line in caplog.messages if "memory only" in line]) <= 2
        ballast.unlink()
        subprocess.run(["mount", "-o", "remount,size=16m", small_disk], check=True, timeout=10)
        until(lambda: store.problem == "", "the store recovers")
        assert "works again" in caplog.text
    store.stop()
    reopened = opened(DatabaseFile(small_disk / "vagus.db"))
    assert reopened.load_state("controller") == b"still full"
    assert [entry.id for entry in reopened.events(HistoryQuery(1000))] == ids[:-1001:-1]


def test_write_queue_is_bounded_while_disk_is_read_only(
    opened: StoreOpener, small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journals, "MAX_WAITING", 100)
    subprocess.run(["mount", "-o", "remount,ro", small_disk], check=True, timeout=10)
    store = opened(DatabaseFile(small_disk / "vagus.db"))
    assert store.problem
    entries = [event(store) for _ in range(250)]
    assert store.events(HistoryQuery(1000)) == entries[:-101:-1]
    subprocess.run(["mount", "-o", "remount,rw", small_disk], check=True, timeout=10)
    until(lambda: store.problem == "" and not store._events.waiting, "the store recovers")
    assert store.events(HistoryQuery(1000)) == entries[:-101:-1]
    assert event(store).id > entries[-1].id


def test_store_reports_read_only_disk_and_recovers(opened: StoreOpener, small_disk: Path) -> None:
    store = opened(DatabaseFile(small_disk / "vagus.db"))
    first = event(store)
    assert save_state(store, b"1")
    store.stop()
    subprocess.run(["mount", "-o", "remount,ro", small_disk], check=True, timeout=10)
    reopened = opened(DatabaseFile(small_disk / "vagus.db"))
    second = event(reopened)
    until(lambda: reopened.problem != "", "the problem is told")
    assert "give this user write access" in reopened.problem
    assert second in reopened.events(HistoryQuery(10))
    assert not save_state(reopened, b"2")
    subprocess.run(["mount", "-o", "remount,rw", small_disk], check=True, timeout=10)
    until(lambda: reopened.problem == "", "the store recovers")
    assert reopened.events(HistoryQuery(10)) == [second, first]
    assert reopened.load_state("controller") == b"2"


def test_chart_data_collected_while_the_disk_is_full_is_saved_later(
    small_disk: Path, caplog: pytest.LogCaptureFixture
) -> None:
    site = ArchiveHarness(ChartDatabaseFile(small_disk / "vagus.db"))
    site.run(130)
    assert site.archive.problem == ""
    # The archive would otherwise go on writing into the space of its write-ahead log.
    site.database.query("PRAGMA wal_checkpoint(TRUNCATE)")
    fill_disk(small_disk / "ballast")
    with caplog.at_level(logging.ERROR, "vagus.history"):
        site.run(300)
    assert wording.MAKE_ROOM in site.archive.problem
    assert len(caplog.records) == 1, "told once"
    assert site.loads(START + 60, START + 420, 60) == [1.0] * 6
    (small_disk / "ballast").unlink()
    site.run(61)
    assert site.archive.problem == ""
    site.restart(crash=True)
    assert site.loads(START + 60, START + 420, 60) == [1.0] * 6
    site.archive.stop()


def test_expired_install_command_is_removed_once_a_full_disk_has_space_again(small_disk: Path, tmp_path: Path) -> None:
    registry_file.save(
        small_disk, Registry(nodes=(RegistryEntry(name="tokyo", line=JoinLine(secret="0" * 64, ends_at=1.0)),))
    )
    registry_file.state_file(small_disk).copies.remove()
    (small_disk / "token").touch(0o600)
    (small_disk / "token").write_text(TOKEN)
    fill_disk(small_disk / "ballast")
    with Mosquitto() as broker:
        controller = ControllerProcess(broker, tmp_path, small_disk)
        controller.write_settings(JOIN_SETTINGS.format(folder=tmp_path, port=free_port()))
        controller.start()
        try:
            until(lambda: registry_file.FILE_NAME in controller.health(), lambda: controller.log, every_s=0.1)
            (small_disk / "ballast").unlink()
            until(lambda: registry_file.FILE_NAME not in controller.health(), lambda: controller.log, every_s=0.1)
        finally:
            controller.stop()
    assert registry_file.read(small_disk).nodes == ()


def test_state_file_is_repaired_on_a_full_disk_and_saved_without_room_for_its_copy(small_disk: Path) -> None:
    file, nodes = registry_file.state_file(small_disk), Registry(nodes=(RegistryEntry(name="tokyo"),))
    registry_file.save(small_disk, nodes)
    file.path.write_bytes(bytes(file.path.stat().st_size))
    fill_disk(small_disk / "ballast")
    assert (file.repair(), registry_file.read(small_disk)) == (FileCondition.NO_COPY, nodes)
    file.damaged_path.unlink()
    registry_file.save(small_disk, Registry())
    assert (file.copies.checksums(), registry_file.read(small_disk)) == ([], Registry())
    assert file.repair() is FileCondition.INTACT


def test_removals_of_nodes_are_saved_on_a_full_disk(small_disk: Path) -> None:
    nodes = Registry(nodes=tuple(RegistryEntry(name=f"pi-{number}", joined_at=1.0) for number in range(40)))
    registry_file.save(small_disk, nodes)
    for number in range(40):
        # Another program takes all space that becomes free.
        fill_disk(small_disk / f"ballast-{number}")
        with pytest.raises(OSError, match="No space left"):
            registry_file.save(small_disk, registry.with_entry(nodes, RegistryEntry(name="new")))
        nodes = registry.remove(nodes, f"pi-{number}")
        registry_file.state_file(small_disk).write(registry_file.FILE.encode(nodes), is_urgent=True)
        assert registry_file.read(small_disk) == nodes
    file = registry_file.state_file(small_disk)
    file.path.write_bytes(bytes(file.path.stat().st_size))
    assert registry_file.read(small_disk) == nodes


def test_first_start_on_a_full_disk_leaves_no_empty_token_file(small_disk: Path) -> None:
    fill_disk(small_disk / "ballast")
    assert load_token(str(small_disk / "token"))
    assert [file.name for file in small_disk.iterdir()] == ["ballast"]


def test_removals_apply_on_a_read_only_disk_and_are_saved_when_it_recovers(small_disk: Path, tmp_path: Path) -> None:
    registry_file.save(small_disk, Registry(nodes=(RegistryEntry(name="stolen", joined_at=1.0),)))
    (small_disk / "token").touch(0o600)
    (small_disk / "token").write_text(TOKEN)
    with Mosquitto() as broker:
        controller = ControllerProcess(broker, tmp_path, small_disk)
        brokers = f'brokers = ["127.0.0.1", "127.0.0.2"]\nbroker_port = {free_port()}\n'
        controller.write_settings(JOIN_SETTINGS.format(folder=tmp_path, port=free_port()) + brokers)
        controller.start()
        api = httpx2.Client(base_url=f"http://127.0.0.1:{controller.port}/api/v1", timeout=30)
        api.headers["Authorization"] = f"Bearer {TOKEN}"
        try:
            until(controller.health, lambda: controller.log, every_s=0.1)
            api.post("/users", json={"name": "lodger", "role": "viewer", "password": TOKEN}).raise_for_status()
            api.post("/notifications", json={"name": "lodger", "url": "json://127.0.0.1:9"}).raise_for_status()
            subprocess.run(["mount", "--bind", "-o", "ro", small_disk, small_disk], check=True, timeout=10)
            try:
                for path in ("/users/lodger", "/notifications/lodger", "/joining/stolen"):
                    answer = api.delete(path)
                    assert answer.status_code == 503
                    assert "the change applies, but a restart" in answer.json()["detail"]
                assert [user["name"] for user in api.get("/users").json()] == ["operator"]
                assert (api.get("/notifications").json(), api.get("/joining").json()["nodes"]) == ([], [])
            finally:
                subprocess.run(["umount", "--lazy", small_disk], check=True, timeout=10)
            until(lambda: controller.log.count("is running for fleet") == 2, lambda: controller.log, every_s=0.1)
            assert registry_file.read(small_disk).nodes == ()
            assert [user.name for user in AccountsFile(small_disk).read().users] == ["operator"]
            assert make_settings_store(small_disk).config.notify.channel == ()
        finally:
            api.close()
            controller.stop()
