"""Like `ansible/test_advice.py`, for the faults that need a kernel of their own. The tests must run in order."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter

import pytest

from kernel.machine import booted
from kernel.monitored import start_vagus
from support.advice_table import OWN_KERNEL, OWN_KERNEL_SETTINGS, Fault
from support.owner import Owner

# Faults that begin together share a notification, which has advice for only this many.
FAULTS_AT_ONCE = 4


@pytest.fixture(scope="module")
def owner(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Owner]:
    with booted(tmp_path_factory.mktemp("machine"), controller=True) as machine:
        start_vagus(machine, OWN_KERNEL_SETTINGS)
        owner = Owner(machine.run)
        owner.create_user()
        # Faults that a node has when it joins would share one notification.
        machine.run("sleep 180")
        yield owner


@pytest.mark.parametrize("fault", OWN_KERNEL, ids=attrgetter("row"))
def test_advice_shows_the_cause_or_ends_the_fault(owner: Owner, fault: Fault) -> None:
    position = OWN_KERNEL.index(fault)
    if position % FAULTS_AT_ONCE == 0:
        owner.cause(OWN_KERNEL[position : position + FAULTS_AT_ONCE])
    owner.follow_advice(fault)
    if fault.ends:
        owner.wait_for(fault.ends)
