"""Causes faults on a booted host, and pastes the commands from their notifications as an ordinary user with sudo.

`advice_table.py` lists the faults. The tests share one host and must run in order.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from operator import attrgetter

import pytest

from hosts import Hosts
from monitored_host import MonitoredHost, build_release
from support.advice_table import FIRST_ROUND, SECOND_ROUND, Fault
from support.owner import PAGER_OPENED
from vagus_lab.polling import until

ROW = attrgetter("row")


@pytest.fixture(scope="module")
def vps(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> MonitoredHost:
    release = build_release(tmp_path_factory.mktemp("dist"))
    vps = MonitoredHost(booted("austin", real_tailscale=True), "austin", release)
    vps.install()
    # The root disk belongs to the machine that runs the tests.
    vps.run("vagusctl health ignore /")
    vps.owner.create_user()
    return vps


@pytest.fixture(scope="module")
def first_round(vps: MonitoredHost) -> None:
    vps.owner.cause(FIRST_ROUND)
    # Some advice would end another fault before its notification.
    for fault in FIRST_ROUND:
        vps.owner.wait_for(fault.title)


@pytest.fixture(scope="module")
def second_round(vps: MonitoredHost) -> None:
    vps.owner.cause(SECOND_ROUND)


def test_terminal_reveals_missing_sudo_and_pagers(vps: MonitoredHost) -> None:
    assert vps.owner.paste("id -Gn").split() == ["pi"]
    assert "command not found" in vps.owner.paste("sysctl kernel.ostype")
    assert PAGER_OPENED in vps.owner.paste("sudo journalctl -eu ssh")


@pytest.mark.parametrize("fault", FIRST_ROUND, ids=ROW)
def test_first_advice_runs_and_shows_the_cause(vps: MonitoredHost, first_round: None, fault: Fault) -> None:
    vps.owner.follow_advice(fault)


@pytest.mark.parametrize("fault", [fault for fault in FIRST_ROUND if fault.ends], ids=ROW)
def test_first_advice_ends_the_fault(vps: MonitoredHost, first_round: None, fault: Fault) -> None:
    vps.owner.wait_for(fault.ends)


def test_command_for_an_expected_fault_ends_it(vps: MonitoredHost, first_round: None) -> None:
    def has_loop() -> bool:
        return any(fault["subject"].startswith("sync@") for fault in vps.node()["health"])

    assert has_loop()
    [command] = re.findall(r"If this is expected: .*`([^`]+)`", vps.owner.wait_for("keeps restarting"))
    vps.owner.paste(command)
    until(lambda: not has_loop(), "the restart loop to be ignored", every_s=1)


@pytest.mark.parametrize("fault", SECOND_ROUND, ids=ROW)
def test_second_advice_runs_and_shows_the_cause(vps: MonitoredHost, second_round: None, fault: Fault) -> None:
    vps.owner.follow_advice(fault)


@pytest.mark.parametrize("fault", [fault for fault in SECOND_ROUND if fault.ends], ids=ROW)
def test_second_advice_ends_the_fault(vps: MonitoredHost, second_round: None, fault: Fault) -> None:
    vps.owner.wait_for(fault.ends)
