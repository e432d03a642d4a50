"""Tests every table of the catalog on a real disk that another program keeps full."""

from __future__ import annotations

import asyncio
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from contract.controller.recovery.table_drivers import DRIVERS, Driver
from contract.controller.recovery.table_host import TableHost
from unit.controller.history.store_harness import fill_disk
from vagus_controller.storage.state_file import SaveError


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m,mode=700", "vagus-test", tmp_path], check=True, timeout=10)
    yield tmp_path
    subprocess.run(["umount", "--lazy", tmp_path], check=True, timeout=10)


@pytest.mark.parametrize("driver", DRIVERS, ids=repr)
def test_removals_outlast_a_restart_and_additions_are_refused(disk: Path, driver: Driver) -> None:
    async def run() -> None:
        await (host := TableHost(disk / "first", time.time)).start()
        at_first = driver.observe(host)
        for number in range(1, 13):
            await driver.add(host, number)
        for number, key in enumerate(sorted(driver.observe(host).keys() - at_first.keys())):
            fill_disk(disk / f"ballast-{number}")
            with pytest.raises(SaveError):
                await driver.add(host, 100)
            await driver.remove(host, key)
            await host.start()
            assert key not in driver.observe(host)
        assert driver.observe(host) == at_first

    asyncio.run(run())
