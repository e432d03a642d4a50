"""Tests which steps a node finds in its own files after an upgrade."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from vagus_agent.base.schedule import periods
from vagus_agent.diagnostics import upgrade_steps
from vagus_protocol.upgrade_steps import REMEDIES, UpgradeStepCode

SAVED_TABLE = "table inet vagus-copies {\n}\n"


def put(etc: Path, name: str, text: str = "") -> None:
    (etc / name).parent.mkdir(parents=True, exist_ok=True)
    (etc / name).write_text(text)


@pytest.fixture
def etc(tmp_path: Path) -> Path:
    """Return the /etc of a node with Docker, whose owner has not chosen whether to watch the containers."""
    put(tmp_path, "usr/bin/dockerd")
    put(tmp_path, "etc/systemd/system/vagus-agent.service")
    return tmp_path / "etc"


def test_upgrade_prints_the_open_steps_and_on_a_controller_the_note_about_the_nodes(etc: Path) -> None:
    [note] = upgrade_steps.notes(etc)
    assert f"`{REMEDIES[UpgradeStepCode.WATCH_CONTAINERS].command}`" in note
    put(etc, "vagus/containers-answered")
    assert upgrade_steps.notes(etc) == []
    put(etc, "vagus/controller.toml")
    [note] = upgrade_steps.notes(etc)
    assert "`sudo vagusctl upgrade --steps`" in note


def test_host_that_ansible_manages_gets_variables_instead_of_commands(etc: Path) -> None:
    put(etc, "vagus/installed.json", '{"ansible": ["vagus-agent"], "written": {}}')
    printed = "\n".join(upgrade_steps.notes(etc))
    assert "vagus_watch_containers" in printed
    assert "vagus-agent setup" not in printed


def test_agent_reports_its_steps_until_they_are_done(etc: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(periods, "UPGRADE_STEPS_S", 0.01)
    put(etc, "nftables.conf", SAVED_TABLE)
    pending = upgrade_steps.PendingSteps(etc)

    async def wait_for(*codes: str) -> None:
        async with asyncio.timeout(60):
            while pending.codes != codes:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    async def follow() -> None:
        task = asyncio.ensure_future(pending.run())
        await wait_for("repair-firewall", "watch-containers")
        put(etc, "nftables.conf")
        await wait_for("watch-containers")
        put(etc, "vagus/containers-answered")
        await wait_for()
        assert not task.done(), "the agent stops when one of its loops ends"
        task.cancel()

    asyncio.run(follow())


def test_agent_does_not_load_a_huge_firewall(etc: Path) -> None:
    put(etc, "nftables.conf", SAVED_TABLE + "#" * 3_000_000)
    assert upgrade_steps.find([UpgradeStepCode.REPAIR_FIREWALL], etc) == ()
