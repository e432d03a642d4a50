"""Tests which steps a node finds in its own files after an upgrade."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from vagus_agent.diagnostics import upgrade_steps
from vagus_agent.schedule import periods
from vagus_install import repair
from vagus_protocol.upgrade_steps import REMEDIES, UpgradeStepCode

SETTINGS = 'addresses = ["100.64.0.1"]\n[[paths]]\ntunnel = {}\n[tailscale]\npath = "overlay"\n'
SAVED_TABLE = "table inet vagus-copies {\n}\n"
NAMES, ACCESS, RESTARTS = "protect-names", "enforce-access", "allow-restarts"


def put(etc: Path, name: str, text: str = "") -> None:
    (etc / name).parent.mkdir(parents=True, exist_ok=True)
    (etc / name).write_text(text)


@pytest.fixture
def etc(tmp_path: Path) -> Path:
    """Return the /etc of a node that was just upgraded from release 0.4."""
    put(tmp_path, "vagus/agent.toml", SETTINGS)
    for unit in ("agent", "names"):
        put(tmp_path, f"systemd/system/vagus-{unit}.service")
    return tmp_path


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("vagus/agent.toml", SETTINGS.replace("100.64", "10.99"), [ACCESS, RESTARTS]),
        ("hosts", "", [NAMES, ACCESS, RESTARTS]),
        ("systemd/system/multi-user.target.wants/vagus-names.service", "", [ACCESS, RESTARTS]),
        ("vagus/agent.toml", f"{SETTINGS}enforce_access = false\n", [NAMES, RESTARTS]),
        ("vagus/agent.toml", f"{SETTINGS}repair = false\n", [NAMES, ACCESS]),
        (repair.REPAIR_FILE.removeprefix("/etc/"), "", [NAMES, ACCESS]),
        (repair.ANSWER_FILE.removeprefix("/etc/"), "", [NAMES, ACCESS]),
        ("vagus/agent.toml", f"{SETTINGS}[steering]\nenabled = false\n", []),
        ("vagus/agent.toml", "[[paths]]\ntunnel = {}\n", []),
        ("vagus/agent.toml", "[tailscale", []),
        ("vagus/agent.toml", "tailscale = 1\n", []),
    ],
)
def test_upgrade_prints_a_command_for_each_choice_that_is_still_open(
    etc: Path, name: str, text: str, expected: list[str]
) -> None:
    put(etc, name, text)
    printed = "\n".join(upgrade_steps.notes("0.4.0", etc))
    assert [code for code in UpgradeStepCode if f"`{REMEDIES[code].command}`" in printed] == expected


def test_later_upgrades_print_only_the_note_about_the_nodes(etc: Path) -> None:
    assert upgrade_steps.notes("0.7.0+g1a2b3c4", etc) == []
    put(etc, "vagus/controller.toml")
    [note] = upgrade_steps.notes("0.7.0", etc)
    assert "`sudo vagusctl upgrade --steps`" in note


def test_host_that_ansible_manages_gets_variables_instead_of_commands(etc: Path) -> None:
    put(etc, "vagus/installed.json", '{"ansible": ["vagus-agent"], "written": {}}')
    printed = "\n".join(upgrade_steps.notes("0.6.0", etc))
    assert "vagus_repair_tailscale" in printed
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
        await wait_for("repair-firewall", RESTARTS)
        put(etc, "nftables.conf")
        await wait_for(RESTARTS)
        put(etc, repair.ANSWER_FILE.removeprefix("/etc/"))
        await wait_for()
        assert not task.done(), "the agent stops when one of its loops ends"
        task.cancel()

    asyncio.run(follow())


def test_agent_does_not_load_a_huge_firewall(etc: Path) -> None:
    put(etc, "nftables.conf", SAVED_TABLE + "#" * 3_000_000)
    assert upgrade_steps.find([UpgradeStepCode.REPAIR_FIREWALL], etc) == ()
