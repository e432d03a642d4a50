"""Tests which rollouts continue after a restart of the controller."""

from __future__ import annotations

import asyncio
import signal
import sys

import pytest

from vagus_controller.config import HttpConfig
from vagus_controller.upgrade import rollout

PRINT_ARGUMENTS = "import signal, sys, time; print(*sys.argv[5:], flush=True)"


class Controller:
    """Keeps the saved state across restarts. A Python script takes the place of vagusctl."""

    def __init__(self, monkeypatch):
        self._monkeypatch = monkeypatch
        monkeypatch.setattr(rollout, "_RESUME_DELAY_S", 0.0)
        self.saved = None

    def boot(self, script="time.sleep(60)", version="2"):
        self._monkeypatch.setattr(rollout, "_VAGUSCTL", (sys.executable, "-S", "-c", f"{PRINT_ARGUMENTS}; {script}"))
        process = rollout.RolloutProcess(HttpConfig(), version=version, save=lambda data: setattr(self, "saved", data))
        process.resume(self.saved)
        return process

    def interrupt_rollout(self, **options):
        process = self.boot()
        process.start("owner", **{"rollback": False, "force": ""} | options)
        process.suspend()


@pytest.fixture
def controller(monkeypatch):
    return Controller(monkeypatch)


async def outcome(process):
    await asyncio.wait([process._task], timeout=30)
    return process.view()


@pytest.mark.parametrize(
    ("options", "command"),
    [({"force": "new router"}, "upgrade --force=new router"), ({"rollback": True}, "upgrade --rollback --force=")],
)
def test_interrupted_rollout_continues_once_with_its_options(controller, options, command):
    async def run():
        controller.interrupt_rollout(**options)
        view = await outcome(controller.boot("pass"))
        assert (view.state, view.lines[-1]) == ("done", command)
        assert controller.boot().view() is None

    asyncio.run(run())


@pytest.mark.parametrize(
    ("script", "continues"), [("sys.exit(1)", False), (f"signal.raise_signal({signal.SIGTERM:d})", True)]
)
def test_failed_rollout_continues_only_if_systemd_has_stopped_it(controller, script, continues):
    async def run():
        process = controller.boot(script)
        process.start("owner", rollback=False, force="")
        assert (await outcome(process)).state == "failed"
        assert controller.boot().is_running is continues

    asyncio.run(run())


def test_owner_can_stop_a_rollout_before_it_continues(controller):
    async def run():
        controller.interrupt_rollout()
        process = controller.boot()
        assert process.view().state == "running"
        process.stop()
        assert (await outcome(process)).state == "failed"
        assert controller.boot().view() is None

    asyncio.run(run())


def test_another_release_ends_the_rollout_for_good(controller):
    async def run():
        controller.interrupt_rollout()
        assert [controller.boot(version=version).view() for version in "32"] == [None, None]

    asyncio.run(run())


def test_controller_that_keeps_restarting_gives_the_rollout_up(controller):
    async def run():
        controller.interrupt_rollout()
        states = []
        for _ in range(rollout.MAX_RESUMES + 1):
            process = controller.boot()
            states.append(process.view().state)
            process.suspend()
        assert states == ["running"] * rollout.MAX_RESUMES + ["failed"]

    asyncio.run(run())


@pytest.mark.parametrize("saved", [b"{", b"[]", b"\xff"])
def test_damaged_state_starts_nothing(controller, saved):
    controller.saved = saved
    assert controller.boot().view() is None
