"""Tests when the controller checks its files, and how long it reports what it has found."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from sim.engine.health_harness import HealthHarness
from support.file_damage import DAMAGE, damage
from vagus_controller.accounts.files import token_file
from vagus_controller.config import Config
from vagus_controller.core.detect.store.facts import TOKEN_FAULTS, FileFaultKind
from vagus_controller.recovery import monitor as monitor_module
from vagus_controller.recovery.monitor import FileMonitor
from vagus_lab.offline import messages as build

TOKEN = b"the-token-number-2\n"
HOUR = 3600


@pytest.fixture
def config(tmp_path: Path) -> Config:
    token_file(str(tmp_path / "token")).write(TOKEN)
    config = build.config()
    config = replace(config, http=replace(config.http, token_file=str(tmp_path / "token")))
    assert config.http.accounts == tmp_path
    return config


def kinds(monitor: FileMonitor) -> list[FileFaultKind]:
    monitor.check()
    return [fault.kind for fault in monitor.faults]


def test_running_monitor_repairs_damage_every_minute(config: Config, tmp_path: Path, monkeypatch) -> None:
    checked_at, now = [], 0.0

    async def check_after_damage(_name: str, check) -> None:
        damage(tmp_path / "token", DAMAGE["zeroed"])
        check()
        assert (tmp_path / "token").read_bytes() == TOKEN
        checked_at.append(now)

    async def run() -> None:
        nonlocal now
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now)
        task = asyncio.ensure_future(FileMonitor(config).run())
        while now < 200:
            now += 0.25
            await asyncio.sleep(0)
        task.cancel()

    monkeypatch.setattr(monitor_module.threads, "run", check_after_damage)
    asyncio.run(run())
    assert checked_at == pytest.approx([60, 120, 180], abs=5)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [kind for kind in FileFaultKind if kind.is_usable and kind not in TOKEN_FAULTS])
def test_warning_outlasts_a_restart_and_ends_after_a_day(
    config: Config, tmp_path: Path, monkeypatch, kind: FileFaultKind
) -> None:
    def notified(hours: float, wall_hours: float) -> list[tuple[str, bool]]:
        clock = SimpleNamespace(monotonic=lambda: hours * HOUR, time=lambda: time.time() + wall_hours * HOUR)
        monkeypatch.setattr(monitor_module, "time", clock)
        assert set(kinds(monitor)) <= {kind}
        harness.engine.on_disk_problems([], harness.now, monitor.faults)
        return [(each.what, name in each.title + each.text) for each in harness.live(600)]

    harness, monitor, name = HealthHarness(step_s=60), FileMonitor(config), "token"
    if kind is FileFaultKind.LOST_DATA:
        monitor.on_lost_data(name := "vagus.db")
    else:
        damage(tmp_path / name, lambda data: data.replace(b"2", b"3"), keep_time=kind is FileFaultKind.REPAIRED)
    assert notified(0, 0) == [("began", True)]
    monitor = FileMonitor(config)
    # The wall clock jumps ahead after the restart.
    assert notified(0, 12) + notified(11, 1000) == []
    assert [what for what, _ in notified(13, 1002)] == ["over"]


def test_deleting_the_named_file_ends_a_warning(config: Config) -> None:
    monitor = FileMonitor(config)
    monitor.on_lost_data("vagus.db")
    assert kinds(monitor) == [FileFaultKind.LOST_DATA]
    Path(monitor.faults[0].detail.rpartition("delete ")[2]).unlink()
    assert kinds(monitor) == []


def test_token_that_is_lost_with_its_copy_is_not_called_repaired(config: Config, tmp_path: Path) -> None:
    for path in tmp_path.iterdir():
        damage(path, DAMAGE["zeroed"])
    assert kinds(FileMonitor(config)) == [FileFaultKind.MISSING]
